// The results of a search, as they arrive.

import { problemOf, stream } from "../../lib/api.js";
import { decode } from "../../lib/bytes.js";
import { isEtcd } from "../../lib/cluster.js";
import { fill, h } from "../../lib/dom.js";
import { count, number, size } from "../../lib/format.js";
import { badge, button, card, check, empty, keyLink, note, problemView, row, stack, table } from "../../lib/ui.js";

/** @import { Content } from "../../lib/dom.js" */

/** @param {import("../../lib/route.js").Params} params @param {AbortSignal} signal @returns {import("./page.js").View} */
export function results({ q = "", values, rev = "" }, signal) {
  const [list, progress, tools] = [stack(), h("p", { class: "muted", role: "status" }), row()];
  const secrets = h("input", { type: "checkbox", onchange: () => start() });
  let stop = new AbortController();

  function start() {
    /** @type {Content[][]} */
    const rows = [];
    let [from, revision, examined] = ["", rev, 0];
    fill(list);

    async function more() {
      stop.abort();
      const attempt = (stop = new AbortController());
      const [own, before] = [AbortSignal.any([signal, attempt.signal]), examined];
      const tell = (/** @type {string} */ end) =>
        fill(progress, `${number(rows.length)} found in ${count(examined, "key")}. ${end}`);
      const halt = () => {
        attempt.abort();
        tell("Stopped before the end.");
        fill(tools, button("Search again", start));
      };
      fill(tools, button("Stop", halt));
      tell("Searching…");
      try {
        for await (const piece of stream(
          "search",
          { prefix: "", text: q, values: Boolean(values), from, revision, reveal: secrets.checked },
          own,
        )) {
          rows.push(
            ...piece.matches.map(({ child, inValue }) => [
              keyLink(child.key),
              badge("unknown", inValue ? "value" : "name"),
              child.size > 0 && size(child.size),
            ]),
          );
          [from, revision, examined] = [piece.next, piece.revision ?? revision, before + piece.examined];
          if (piece.matches.length) fill(list, table(["Key", "Found in", "Size>"], rows));
          tell("Searching…");
        }
        tell(from ? "There are more keys to examine." : "That is all of them.");
        fill(tools, from !== "" && button("Continue", more, { class: "primary" }));
        if (!from && !rows.length) fill(list, empty("No match"));
      } catch (error) {
        if (own.aborted) return;
        halt();
        list.append(problemView(problemOf(error)));
      }
    }
    more();
  }

  start();
  const slow = isEtcd() && note("etcd cannot search, so the console reads the keys. That is slow in a large store.");
  return {
    element: card(
      ["Search for ", h("bdi", { class: "mono" }, decode(q))],
      [Boolean(values) && check("in secrets too", secrets), tools],
      progress,
      slow,
      list,
    ),
  };
}
