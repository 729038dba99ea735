// Starts members and consoles on loopback. DOLMEN names the binary, and ETCD Go etcd's.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, symlinkSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

export const folder = mkdtempSync(join(tmpdir(), "dolmen-console-"));
const children = new Set();
const path = (name) => resolve(process.env[name] || missing(name));
// Started by name, so that suggested commands are as short as a user's.
symlinkSync(path("DOLMEN"), join(folder, "dolmen"));
const env = { PATH: `${folder}:${process.env.PATH}` };

function missing(name) {
  throw new Error(`${name} must name the binary: run \`cargo xtask console\``);
}

export function stopAll() {
  for (const child of children) child.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
}
process.on("exit", stopAll);

function start(program, args, stdout = "ignore") {
  const child = spawn(program, args, { env, cwd: folder, stdio: ["ignore", stdout, "pipe"] });
  let last = "";
  child.stderr.on("data", (data) => (last = data));
  child.on("exit", (code) => code && console.error(`${program} exited with ${code}: ${last}`));
  children.add(child);
  return child;
}

/** Repeats `check` until it returns something true, and returns that. */
export async function until(what, check, seconds = 30) {
  let last;
  for (const end = Date.now() + seconds * 1000; Date.now() < end; await sleep(100)) {
    try {
      if ((last = await check())) return last;
    } catch (error) {
      last = error;
    }
  }
  throw new Error(`timed out waiting for ${what}: ${last}`);
}

/** Above the ports of the Rust tests and below those of outgoing connections, which could take one before its member. */
let nextPort = 30_000 + Math.floor(Math.random() * 2_000);
export async function freePort() {
  for (;;) {
    const server = createServer().listen(++nextPort, "127.0.0.1");
    const isFree = await once(server, "listening").then(Boolean, () => false);
    if (isFree) return new Promise((done) => server.close(() => done(nextPort)));
  }
}

export const run = async (program, args) => (await promisify(execFile)(program, args, { env, cwd: folder })).stdout;
const base64 = (bytes) => Buffer.from(bytes).toString("base64");

export async function startCluster({ size = 1, etcd = false, flags = [], advertise = (url) => url }) {
  const members = [];
  for (let at = 1; at <= size; at++) {
    const [url, peer] = [`http://127.0.0.1:${await freePort()}`, `http://127.0.0.1:${await freePort()}`];
    members.push({ name: `cp-${at}`, url, peer });
  }
  const initial = members.map(({ name, peer }) => `${name}=${peer}`).join();
  for (const member of members) {
    const { name, url, peer } = member;
    const args = [`--name=${name}`, `--data-dir=${mkdtempSync(join(folder, "data-"))}`, `--initial-cluster=${initial}`];
    args.push(`--listen-client-urls=${url}`, `--advertise-client-urls=${advertise(url)}`, "--bcrypt-cost=4", ...flags);
    args.push(`--listen-peer-urls=${peer}`, `--initial-advertise-peer-urls=${peer}`);
    member.start = () => (member.process = etcd ? start(path("ETCD"), args) : start("dolmen", ["serve", ...args]));
    member.kill = () => member.process.kill("SIGKILL");
    member.start();
  }
  const endpoints = `--endpoints=${members.map(({ url }) => url).join()}`;

  async function post(route, body, member = members[0]) {
    const response = await fetch(`${member.url}/v3/${route}`, { method: "POST", body: JSON.stringify(body) });
    if (!response.ok) throw new Error(await response.text());
    return response.json();
  }

  const cluster = {
    members,
    post,
    ctl: (...args) => run("dolmen", ["ctl", endpoints, ...args]),
    /** Returns the revision. */
    put: async (key, value, lease) =>
      (await post("kv/put", { key: base64(key), value: base64(value), lease })).header.revision,
    get: async (key, member) => {
      const [kv] = (await post("kv/range", { key: base64(key) }, member)).kvs ?? [];
      return kv && Buffer.from(kv.value ?? "", "base64").toString();
    },
    delete: (key) => post("kv/deleterange", { key: base64(key) }),
    async putAll(pairs) {
      for (let at = 0; at < pairs.length; at += 100) {
        const success = pairs
          .slice(at, at + 100)
          .map(([key, value]) => ({ requestPut: { key: base64(key), value: base64(value) } }));
        await post("kv/txn", { success });
      }
    },
    async leader() {
      const ids = await Promise.all(members.map((member) => post("maintenance/status", {}, member).catch(() => ({}))));
      return members[ids.findIndex(({ leader, header }) => leader && leader === header.member_id)];
    },
    /** Returns its link, and a function that waits for the next one. */
    async console(...args) {
      const child = start("dolmen", ["ctl", "console", `--endpoints=${members[0].url}`, ...args], "pipe");
      const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
      const nextLink = async () => (await lines.next()).value;
      return { link: await nextLink(), nextLink, stop: () => child.kill() };
    },
    stop: () => members.forEach((member) => member.kill()),
  };
  // A majority can have a leader before the other members listen.
  await until("a read from every member", () => Promise.all(members.map((member) => cluster.get("/", member))));
  return cluster;
}
