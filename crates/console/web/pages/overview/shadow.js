// What a shadow has compared with etcd. Other clusters show nothing here.

import { call, repeat } from "../../lib/api.js";
import { state } from "../../lib/cluster.js";
import { fill, h } from "../../lib/dom.js";
import { ago, count, duration, number, size, time } from "../../lib/format.js";
import { badge, callout, card, failure, note, prose, table } from "../../lib/ui.js";

/** @param {import("../../api.js").Shadow | null} report */
function view(report) {
  if (!report) return card("Shadow", null, note("For its report, start the console with the shadow's client URL."));
  const { differences, endpoints, problems, rounds } = report;
  const known = (/** @type {number} */ bytes) => (bytes ? size(bytes) : "–");
  return card(
    "Shadow",
    rounds > 0 && badge(differences.length ? "fail" : "pass", count(differences.length, "difference")),
    problems.length > 0 && callout("warn", problems.map(prose)),
    report.notes.length > 0 && note(report.notes.join(" ")),
    rounds > 0 &&
      note(
        `Compared with etcd for ${duration((report.last_time - report.first_time) / 1000)}, last ${ago(report.last_time)}. `,
        `Hashes: ${number(report.hashes)}, keys: ${number(report.keys)}, watch events: ${number(report.events)} (${size(report.bytes)}).`,
      ),
    differences.length > 0 &&
      table(
        ["Found", "Revision>", "Kind", "Key", "Endpoint", "etcd", "Shadow"],
        differences.map((it) => [time(it.time), it.revision, it.kind, it.key, it.endpoint, it.etcd, it.shadow]),
      ),
    table(
      ["Endpoint", "Version", "Memory>", "Store>", "History>"],
      endpoints.map((it) => [
        it.endpoint,
        it.version,
        ...[it.memory_bytes, it.store_bytes, it.history_bytes].map(known),
      ]),
    ),
  );
}

/** @param {AbortSignal} signal */
export function shadow(signal) {
  const element = h("div", { hidden: true });
  repeat(5000, signal, async () => {
    element.hidden = !state.cluster?.members.some((member) => member.shadow);
    if (element.hidden || getSelection()?.type === "Range") return;
    fill(element, await call("shadow", {}, signal).then(view, (error) => card("Shadow", null, failure(error))));
  });
  return element;
}
