// The changes under a prefix, as they happen.

import { problemOf, repeat, stream } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { time } from "../../lib/format.js";
import { badge, card, keyLink, keyText, note, row, stack, table } from "../../lib/ui.js";

/** @import { Change, Raw } from "../../api.js" */

const ROWS = 12;

/** @param {Raw} prefix @param {(changes: Change[], isPartial: boolean) => void} changed @param {AbortSignal} signal */
export function liveChanges(prefix, changed, signal) {
  const [list, status] = [stack(note("Nothing has changed since you opened this.")), row()];
  /** @type {(Change & {seen: number})[]} */
  let newest = [];
  // Changes may have been made between the first reading and the start of the watch.
  let [isResumed, isDrawn] = [true, true];

  /** @param {Change & {seen: number}} change */
  const cells = ({ seen, revision, key, created, deleted }) => [
    h("time", {}, time(seen)),
    h("code", {}, revision),
    deleted ? badge("fail", "deleted") : badge(created ? "pass" : "unknown", created ? "created" : "changed"),
    keyLink(key),
  ];

  repeat(1000, signal, async () => {
    const stop = new AbortController();
    try {
      for await (const { changes, busy } of stream("changes", { prefix }, AbortSignal.any([signal, stop.signal]))) {
        fill(status, busy ? badge("warn", "busy: showing a sample") : badge("pass", "live"));
        changed(changes, isResumed);
        isResumed = busy;
        newest = [...changes.map((change) => ({ ...change, seen: Date.now() })).reverse(), ...newest].slice(0, ROWS);
        // Do not move rows while the pointer or the focus is on them.
        isDrawn &&= !changes.length;
        if (!isDrawn && !list.matches(":hover, :focus-within")) {
          fill(list, table(["Seen", "Revision", "Change", "Key"], newest.map(cells)));
          isDrawn = true;
        }
        // A hidden tab closes its stream, because a browser shares a few connections among all tabs.
        if (document.hidden) break;
      }
    } catch (error) {
      if (!signal.aborted)
        fill(status, badge("warn", problemOf(error).kind === "denied" ? "no permission" : "disconnected"));
    }
    stop.abort();
    isResumed = true;
  });
  return card(["Live changes", prefix !== "" && [" in ", keyText(prefix)]], status, list);
}
