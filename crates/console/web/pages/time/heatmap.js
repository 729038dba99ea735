// The heat map: a row for each child of a prefix, and a column for each interval of time.

import { name } from "../../lib/bytes.js";
import { h } from "../../lib/dom.js";
import { count, time } from "../../lib/format.js";
import { go, here, keyHref } from "../../lib/route.js";
import { keyParts } from "../../lib/ui.js";

/** @import { Activity, Raw } from "../../api.js" */

const sum = (/** @type {number[]} */ numbers) => numbers.reduce((a, b) => a + b, 0);

/** @param {Activity} activity @param {Raw} prefix */
export function heatmap({ intervals, rows }, prefix) {
  const most = Math.max(2, ...rows.flatMap((row) => row.puts.map((puts, at) => puts + (row.deletions[at] ?? 0))));
  const selection = h("i", { class: "selection", hidden: true });
  /** @type {number | null} The column in which dragging began. */
  let anchor = null;

  /** @param {PointerEvent} event */
  function drag(event) {
    const box = cells.getBoundingClientRect();
    const at = Math.min(
      intervals.length - 1,
      Math.max(0, Math.floor(((event.clientX - box.left) / box.width) * intervals.length)),
    );
    if (event.type === "pointerdown") {
      anchor = at;
      cells.setPointerCapture(event.pointerId);
    }
    if (anchor === null) return;
    const [low, high] = [Math.min(anchor, at), Math.max(anchor, at)];
    selection.hidden = event.type === "pointerup" || event.type === "pointercancel";
    selection.style.inset = `0 ${100 - ((high + 1) / intervals.length) * 100}% 0 ${(low / intervals.length) * 100}%`;
    if (selection.hidden) anchor = null;
    if (event.type !== "pointerup") return;
    const before = intervals.slice(at).find(({ first }) => first !== "0")?.first;
    const period = { from: String(intervals[low]?.from), to: String(intervals[high]?.to), last: "" };
    go(here(low < high ? period : { rev: before && String(BigInt(before) - 1n) }));
  }

  /** @param {Activity["rows"][number]} row */
  const strip = ({ puts, deletions }) =>
    intervals.map(({ from }, at) => {
      const [put, deleted] = [puts[at] ?? 0, deletions[at] ?? 0];
      const heat = put + deleted ? 0.25 + (0.75 * Math.log(put + deleted)) / Math.log(most) : 0;
      const title = `${time(from)}: ${count(put, "put")}, ${count(deleted, "deletion")}`;
      return h("i", {
        class: deleted > put && "deleted",
        "--heat": `${Math.round((deleted > put ? Math.max(heat, 0.6) : heat) * 100)}%`,
        title,
      });
    });

  /** @param {Activity["rows"][number]} row */
  const label = ({ key, folder, puts, deletions }) => {
    const title = `${name(key)}: ${count(sum(puts), "put")}, ${count(sum(deletions), "deletion")}`;
    if (!key) return h("span", { class: "muted" }, "others");
    return h(
      "a",
      { href: folder ? here({ prefix: key }) : keyHref(key), title, class: "mono" },
      h("bdi", {}, keyParts(name(key.slice(prefix.length) || key))),
    );
  };

  const listeners = { onpointerdown: drag, onpointermove: drag, onpointerup: drag, onpointercancel: drag };
  const cells = h(
    "div",
    { class: "cells", role: "img", "aria-label": "Changes over time", "--columns": intervals.length, ...listeners },
    rows.map(strip),
    selection,
  );
  const marks = [intervals[0]?.from, intervals[intervals.length >> 1]?.from, intervals.at(-1)?.to];
  return h(
    "div",
    { class: "heatmap" },
    h("div", { class: "labels" }, rows.map(label)),
    cells,
    h(
      "div",
      { class: "axis" },
      marks.map((mark) => h("span", {}, time(mark ?? 0))),
    ),
    h(
      "div",
      { class: "legend" },
      h("span", { class: "series-0" }, h("i"), "mostly puts"),
      h("span", { class: "deleted" }, h("i"), "mostly deletions"),
      "Drag to zoom. Click to see the keys as they were before.",
    ),
  );
}
