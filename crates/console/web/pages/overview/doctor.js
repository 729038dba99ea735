// Doctor's verdict, with the findings in the order to read them.

import { call } from "../../lib/api.js";
import { follow, health, quickChecks } from "../../lib/cluster.js";
import { h, icon } from "../../lib/dom.js";
import { count, time } from "../../lib/format.js";
import { href } from "../../lib/route.js";
import { badge, command, note, prose, region, row, stack } from "../../lib/ui.js";

/** @import { Finding, Status } from "../../api.js" */

/** @param {boolean} full Includes the checks that read the whole store, and so runs once. @param {AbortSignal} signal */
export function verdict(full, signal) {
  /** The sections that the user has opened or closed, kept across redraws. @type {Map<string, boolean>} */
  const toggled = new Map();

  /** @param {string} id @param {boolean} isOpen @param {Node[]} title @param {Node} body */
  function details(id, isOpen, title, body) {
    const onclick = () => toggled.set(id, !element.open);
    /** @type {HTMLDetailsElement} */
    const element = h(
      "details",
      { open: toggled.get(id) ?? isOpen },
      h("summary", { onclick }, icon("chevron"), title),
      body,
    );
    return element;
  }

  /** @param {Finding} finding @param {number} index */
  function item({ check, area, status, summary, evidence, fix, command: line }, index) {
    const body = stack(
      evidence.length > 0 &&
        h(
          "ul",
          {},
          evidence.map((text) => h("li", {}, text)),
        ),
      fix !== "" && prose(fix),
      line !== "" && command(line),
    );
    return details(
      check,
      index === 0 && status === "fail",
      [badge(status, status), prose(summary), h("span", { class: "muted wide" }, area)],
      body,
    );
  }

  const { element, reload } = region(signal, async (own) => {
    const run = full ? { time: Date.now(), result: call("doctor", { full }, own) } : quickChecks();
    const { report, command: line } = await run.result;
    const having = (/** @type {Status[]} */ ...wanted) =>
      report.findings.filter(({ status }) => wanted.includes(status));
    const [failures, warnings] = [having("fail").length, having("warn").length];
    const tone = failures ? "fail" : warnings ? "warn" : having("pass").length ? "pass" : "unknown";
    const titles = {
      fail: `${count(failures, "check")} failed`,
      warn: `Working, with ${count(warnings, "warning")}`,
      pass: "Healthy",
      unknown: "Unknown",
    };
    const rest = `${having("pass").length} passed, ${having("unknown").length} unknown`;
    return [
      h(
        "div",
        { class: `verdict ${tone}` },
        icon(tone),
        h(
          "div",
          {},
          h("h2", {}, titles[tone]),
          note(`${full ? "All" : "The quick"} checks of doctor, at ${time(run.time)}`),
        ),
        row(
          h(
            "a",
            { class: "button", href: href("overview", { doctor: full ? "" : "full" }) },
            full ? "Back to the quick checks" : "Run all checks",
          ),
        ),
      ),
      h(
        "div",
        { class: "findings" },
        having("fail", "warn").map(item),
        details("", false, [note(rest)], stack(h("div", {}, having("unknown", "pass").map(item)), command(line))),
      ),
    ];
  });

  const latest = full ? health : quickChecks;
  let seen = latest();
  follow(signal, () => {
    if (seen !== latest()) reload();
    seen = latest();
  });
  return h("section", { class: "card", "aria-label": "Doctor" }, element);
}
