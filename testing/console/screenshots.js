// Stages two minutes in the life of a cluster, and saves every page in both themes to the folder in the first argument.

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { launch, visit } from "./browser.js";
import { folder, startCluster } from "./cluster.js";
import * as demo from "./demo.js";

const out = process.argv[2];
mkdirSync(out, { recursive: true });
const cluster = await startCluster({
  size: 3,
  flags: [`--backup-repo=${folder}/backups`, "--auto-compaction-retention=5m"],
});
const objects = demo.kubernetes();
await cluster.putAll([...objects, ...demo.application()]);
await demo.lock(cluster);
await demo.users(cluster);

const pick = (list) => list[Math.floor(Math.random() * list.length)];
const of = (resource) =>
  objects.filter(([key]) => key.startsWith(`/registry/${resource}/`) && !key.includes("/payments"));
let second = 0;
/** Calls `act` about `rate(second)` times a second. */
async function traffic(rate, act) {
  for (; ; await sleep(250)) {
    for (let left = rate(second) / 4 + Math.random(); left >= 1; left--) await act().catch(() => {});
  }
}
const during = (from, to, rate) => (now) => (now >= from && now < to ? rate : rate / 60);
traffic(
  () => 12,
  () => cluster.put(...demo.nodeLease(pick(demo.NODES))),
);
traffic(
  (now) => 90 + 40 * Math.sin(now / 9),
  () => cluster.get(pick(objects)[0], pick(cluster.members)),
);
traffic(during(25, 48, 30), () => cluster.put(...pick(of("pods"))));
traffic(during(25, 60, 18), () =>
  cluster.put(...demo.object("events", "v1", "Event", "shop", `web.${Date.now().toString(16)}`)),
);
traffic(
  () => 1,
  () => cluster.put(...pick(of("minions"))),
);
traffic(during(70, 80, 4), () => cluster.put(...pick(of("configmaps"))));
traffic(during(25, 45, 3), () => cluster.put(...pick(of("services"))));

let rollout;
const story = {
  25: async () => (rollout = await cluster.put(...demo.deployment("shop", "web", 12, "1.9.0"))),
  50: () => cluster.ctl("backup", "now", "--label=before-upgrade"),
  55: () => cluster.ctl("backup", "drill"),
  65: () => cluster.ctl("del", "--prefix", "/app/flags/"),
  68: async () => {
    const { plan_hash } = JSON.parse(await cluster.ctl("undo", "--prefix", "/app/flags/", "-w", "json"));
    await cluster.ctl("undo", "--prefix", "/app/flags/", "--apply", `--plan-hash=${plan_hash}`);
  },
  95: async () => {
    const [key, value] = objects.find(([key]) => key === "/registry/namespaces/payments");
    await cluster.put(key, value.replace('"uid"', `"deletionTimestamp":"${new Date().toISOString()}","uid"`));
    for (const [inside] of objects.filter(([key]) => key.includes("/payments/"))) await cluster.delete(inside);
    await cluster.delete(key);
  },
};
for (; second < 120; second++) await Promise.all([story[second]?.(), sleep(1000)]);

const browser = await launch();
const tab = await visit(browser, (await cluster.console("--write")).link, { viewport: { width: 1360, height: 860 } });
const views = {
  time: "time?prefix=/registry/",
  overview: "overview",
  folder: "keys?prefix=/registry/",
  key: `keys?key=/registry/deployments/shop/web&diff=${rollout}`,
  past: `keys?key=/registry/secrets/payments/ledger&rev=${rollout}`,
  search: "keys?q=enterprise&values=1",
  leases: "leases",
  undo: "undo?kind=namespace&name=payments",
  space: "space",
  backups: "backups",
  access: "access?key=/app/config/motd",
};
for (const [name, view] of Object.entries(views)) {
  // Last, because everything needs a user from then on.
  if (name === "access") {
    await cluster.ctl("auth", "enable");
    await tab.page.goto((await cluster.console("--user=root:root")).link);
  }
  await tab.open(view);
  await sleep(1500);
  for (const colorScheme of ["light", "dark"]) {
    await tab.page.emulateMedia({ colorScheme });
    await tab.page.screenshot({ path: join(out, `${name}-${colorScheme}.png`), fullPage: true });
  }
  await tab.page.setViewportSize({ width: 390, height: 800 });
  await tab.page.screenshot({ path: join(out, `${name}-narrow.png`), fullPage: true });
  await tab.page.setViewportSize({ width: 1360, height: 860 });
}
await browser.close();
process.exit(0);
