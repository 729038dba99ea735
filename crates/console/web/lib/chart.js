// A line chart over time.

import { fill, h, svg } from "./dom.js";
import { time } from "./format.js";

/** @typedef {{label: string, points: [number, number | null][]}} Series Times with values; null: nothing was measured. */

/** Points that are further apart than this many milliseconds are not connected. */
const GAP = 15_000;

/** The next of 1, 2, 4, 6, 8, 10, 20 and so on. @param {number} value */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 4, 6, 8].find((step) => step * unit >= value) ?? 10);
}

/** @param {string} title @param {(value: number) => string} format @param {number} least The lowest top of the scale. */
export function chart(title, format, least) {
  const picture = svg("svg", {
    viewBox: "0 0 1000 100",
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": title,
  });
  const [scale, axis, legend] = [
    h("div", { class: "scale" }),
    h("div", { class: "axis" }),
    h("div", { class: "legend" }),
  ];
  const cursor = h("i", { class: "cursor", hidden: true });
  /** @type {{series: Series[], from: number, to: number}} */
  let shown = { series: [], from: 0, to: 1 };
  /** @type {number | null} The pointer's share of the width. */
  let pointer = null;

  function drawLegend() {
    const at = shown.from + (pointer ?? 1) * (shown.to - shown.from);
    const entries = shown.series.map(({ label, points }, index) => {
      const value = points.findLast(([when]) => when <= at && when > at - GAP)?.[1] ?? null;
      return h(
        "span",
        { class: `series-${index % 5}` },
        h("i"),
        h("bdi", {}, label),
        h("b", {}, value === null ? "–" : format(value)),
      );
    });
    fill(legend, entries, pointer !== null && h("span", {}, time(at)));
    cursor.hidden = pointer === null;
    cursor.style.left = `${(pointer ?? 0) * 100}%`;
  }

  /** @param {PointerEvent} event */
  function point(event) {
    const box = picture.getBoundingClientRect();
    pointer = event.type === "pointerleave" ? null : Math.min(1, Math.max(0, (event.clientX - box.left) / box.width));
    drawLegend();
  }

  /** @param {Series[]} series @param {number} from @param {number} to */
  function draw(series, from, to) {
    shown = { series, from, to };
    const top = ceiling(Math.max(least, ...series.flatMap(({ points }) => points.map(([, value]) => value ?? 0))));
    const lines = series.map(({ points }, index) => {
      let last = -Infinity;
      const steps = points.flatMap(([when, value]) => {
        if (value === null) return [];
        const place = `${(((when - from) / (to - from)) * 1000).toFixed(1)} ${(100 - (value / top) * 100).toFixed(1)}`;
        const step = when - last > GAP ? `M${place}h0` : `L${place}`;
        last = when;
        return [step];
      });
      return svg("path", { class: `line series-${index % 5}`, d: steps.join("") });
    });
    fill(picture, svg("path", { class: "rule", d: "M0 0H1000M0 50H1000M0 100H1000" }), lines);
    fill(
      scale,
      [format(top), format(top / 2), "0"].map((text) => h("span", {}, text)),
    );
    fill(axis, h("span", {}, time(from)), h("span", {}, time(to)));
    drawLegend();
  }

  const plot = h("div", { class: "plot", onpointermove: point, onpointerleave: point }, picture, cursor);
  return { element: h("div", { class: "chart" }, h("h3", {}, title), scale, plot, axis, legend), draw };
}
