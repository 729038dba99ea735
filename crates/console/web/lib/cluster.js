// The state of the cluster, which every page shares.

import { call, problemOf } from "./api.js";
import { line } from "./bytes.js";

/** @import { Cluster, Problem } from "../api.js" */

/** @type {{cluster: Cluster | null, problem: Problem | null}} `cluster` keeps its last value on a problem. */
export const state = { cluster: null, problem: null };

const events = new EventTarget();

export async function refresh() {
  try {
    Object.assign(state, { cluster: await call("cluster", {}), problem: null });
  } catch (error) {
    state.problem = problemOf(error);
  }
  events.dispatchEvent(new Event("change"));
}

/** Calls `listener` now and after each refresh, until the signal. @param {AbortSignal} signal @param {() => void} listener */
export function follow(signal, listener) {
  events.addEventListener("change", listener, { signal });
  listener();
}

/** A value that changes whenever doctor's checks should run again. */
export const health = () =>
  state.cluster?.members
    .map(({ id, status, connected }) => [id === state.cluster?.leader, connected, status?.errors])
    .join();

/** How long the result of doctor's quick checks is used, in milliseconds. */
const CHECKS_AGE = 30_000;
const startChecks = () => ({ health: health(), time: Date.now(), result: call("doctor", { full: false }) });
/** @type {ReturnType<typeof startChecks> | null} */
let checks = null;

/** The current run of doctor's quick checks, which the header and the overview share. */
export function quickChecks() {
  if (!checks || checks.health !== health() || Date.now() - checks.time > CHECKS_AGE) {
    checks = startChecks();
    checks.result.catch(() => (checks = null));
  }
  return checks;
}

/** @param {string} id */
export const memberName = (id) => line(state.cluster?.members.find((member) => member.id === id)?.name || id);

export const canWrite = () => state.cluster?.write ?? false;

/** Whether all members that respond run etcd. */
export const isEtcd = () => state.cluster?.dolmen === false && state.cluster.members.some((member) => member.status);

/** Whether only kubectl should change this key or prefix. @param {string} key */
export const isKubernetes = (key) => state.cluster?.kubernetes.some((root) => key.startsWith(root)) ?? false;
