// The client for Node's etcd3. The library resumes watches and renews leases by itself.

import { createInterface } from "node:readline";
import { Etcd3, EtcdLockFailedError } from "etcd3";

const TTL_SECONDS = 45;
const TIMEOUT_MS = 15_000;
const CONSUMED_BYTES_PER_MS = 4000;

const client = new Etcd3({
  hosts: process.argv[2].split(","),
  grpcOptions: { "grpc.max_receive_message_length": -1 },
  defaultCallOptions: (call) => (call.isStream ? {} : { deadline: Date.now() + TIMEOUT_MS }),
});
/** @type {Map<string, import("etcd3").Watcher>} */
const watchers = new Map();
/** @type {Map<string, import("etcd3").Lock>} */
const locks = new Map();

/** @param {unknown[]} words */
function record(...words) {
  console.log(words.join(" ").replaceAll("\n", " "));
}

/**
 * Blocks the event loop, as a busy application does.
 * @param {string} name
 * @param {import("etcd3").IWatchResponse} response
 */
function consume(name, { events, header }) {
  for (const { type, kv } of events) {
    record("event", name, type.toUpperCase(), kv.mod_revision, kv.key, kv.value.length);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, kv.value.length / CONSUMED_BYTES_PER_MS);
  }
  record("header", name, header.revision, header.raft_term);
}

/** @type {Record<string, (...words: string[]) => Promise<string | void>>} */
const commands = {
  async put(key) {
    return (await client.put(key).value(key)).header.revision;
  },

  async get(key) {
    return (await client.get(key).exec()).kvs[0].mod_revision;
  },

  async watch(name, prefix, revision) {
    const watcher = client.watch().prefix(prefix).startRevision(revision).watcher();
    watcher.on("data", (response) => consume(name, response));
    watcher.on("disconnected", (error) => record("broken", name, error));
    watcher.on("error", (error) => record("ended", name, error.message));
    watchers.set(name, watcher);
  },

  async cancel(name) {
    await watchers.get(name)?.cancel();
  },

  async lease(key) {
    const lease = client.lease(TTL_SECONDS);
    await lease.put(key).value(key);
    lease.on("keepaliveSucceeded", () => record("renewed"));
    lease.on("lost", () => record("lost"));
  },

  async lock(owner) {
    const lock = client.lock("/locks/node").ttl(TTL_SECONDS);
    try {
      locks.set(owner, await lock.acquire());
      return "held";
    } catch (error) {
      if (error instanceof EtcdLockFailedError) return "busy";
      await lock.release();
      throw error;
    }
  },

  async unlock(owner) {
    await locks.get(owner)?.release();
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...words] = line.split(" ");
  try {
    record("ok", await commands[command](...words));
  } catch (error) {
    record("error", error);
  }
}
process.exit();
