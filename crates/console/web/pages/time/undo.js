// The plan of an undo, applying it, and its outcome.

import { call, Refusal } from "../../lib/api.js";
import { parent } from "../../lib/bytes.js";
import { canWrite, isEtcd } from "../../lib/cluster.js";
import { fill, h } from "../../lib/dom.js";
import { count, number, time } from "../../lib/format.js";
import { go, here, href } from "../../lib/route.js";
import {
  button,
  callout,
  card,
  check,
  command,
  empty,
  failure,
  heading,
  keyText,
  needsDolmen,
  note,
  notice,
  perform,
  prose,
  region,
  row,
  stack,
  undoOnEtcd,
  writeButton,
} from "../../lib/ui.js";
import { selectionCards } from "./rows.js";

/** @import { Calls, Plan } from "../../api.js" */

/** @type {Record<string, string>} */
const KINDS = { crd: "CRD", release: "Helm release" };

/** @param {Plan["warnings"][number]} warning */
function warningView({ text, count: all, keys }) {
  const list = [
    h("summary", {}, count(all, "key")),
    keys.map((key) => h("div", {}, keyText(key))),
    all > keys.length && note(`And ${number(all - keys.length)} more.`),
  ];
  return callout("warn", prose(text), all > 0 && h("details", { open: all <= 5 }, ...list));
}

/** @param {Calls["undo"][1]} outcome @param {string} keys The URL of the restored keys. */
function outcomeView({ id, complete, text, notes }, keys) {
  const links = row(
    h("a", { class: "button primary", href: keys }, "Show the keys"),
    h("a", { class: "button", href: href("undo", { kind: "revert", rev: id }) }, "Revert this run…"),
  );
  const result = h(
    "div",
    { role: "status" },
    callout(complete ? "pass" : "fail", h("strong", {}, text), notes.map(prose)),
  );
  return card(`Run ${id}`, null, result, links);
}

/** Selectors as one parameter of the URL. @param {string[]} selectors */
const pack = (selectors) => selectors.map((one) => one.replaceAll("%", "%25").replaceAll(",", "%2c")).join(",");

/** @param {string | undefined} text */
const unpack = (text) => (text ? text.split(",").map((one) => one.replaceAll("%2c", ",").replaceAll("%25", "%")) : []);

/** @type {import("../../lib/route.js").Page} */
export function undo(root, params, signal) {
  const { kind = "prefix", name = "", rev = "", exact, leased, from, to } = params;
  const title = heading(
    kind === "revert" ? "Revert a run" : "Undo",
    "Read the plan, then apply it.",
    h("a", { class: "button", href: href("time") }, "Back to Time"),
  );
  if (isEtcd()) {
    return fill(root, title, undoOnEtcd(), card("Plan", null, needsDolmen("Dolmen keeps a history to undo from.")));
  }
  /** @type {[number, number] | null} */
  const period = from && to ? [parseInt(from), parseInt(to)] : null;
  /** @type {Calls["undo"][0]} */
  const request = {
    period,
    include: unpack(params.include),
    exclude: unpack(params.exclude),
    kind,
    name,
    revision: rev,
    exact: Boolean(exact),
    leased: Boolean(leased),
  };
  const selection = () => ({ include: pack(request.include), exclude: pack(request.exclude) });
  /** @param {Plan} plan */
  function subject({ deletion }) {
    if (period)
      return [`Revert changes from ${time(period[0])} to ${time(period[1])}`, name && [" in ", keyText(name)]];
    if (kind === "revert") return `Revert run ${rev}`;
    if (name) return [`Restore the ${KINDS[kind] ?? kind} `, keyText(name)];
    if (!deletion) return "Restore all keys";
    if (!deletion.name) return "Restore the deleted keys";
    const what = deletion.kind === "namespace" && !deletion.whole ? "objects deleted in" : KINDS[deletion.kind];
    return [`Restore the ${what ?? deletion.kind} `, keyText(deletion.name)];
  }
  /** @param {string} label @param {"exact" | "leased"} name */
  const option = (label, name) =>
    check(
      label,
      h("input", {
        type: "checkbox",
        checked: request[name],
        onchange: () => go(here({ [name]: request[name] ? "" : "1" })),
      }),
    );

  /** Makes the plan again. Until then, the old one can be neither applied nor changed. @param {string} row */
  async function changed(row) {
    // The selection is stored in the URL, so that it survives a change of options and a reload.
    history.replaceState(null, "", here(selection()));
    element.inert = true;
    await reload();
    element.inert = false;
    Array.from(element.querySelectorAll("input"))
      .findLast(({ value }) => value === row || value === row.replace(/@\w+$/, ""))
      ?.focus();
  }

  const { element, reload } = region(signal, async (own) => {
    const plan = await call("undo-plan", request, own);
    const outcome = stack();
    const apply = async () => {
      fill(outcome, note("Writing. For Kubernetes objects, it then waits ten seconds to check that they stay."));
      try {
        const done = await call("undo", { ...request, hash: plan.hash });
        const first = plan.steps[0]?.key ?? "";
        fill(
          element,
          outcomeView(
            done,
            href("keys", kind === "key" ? { key: name } : { prefix: kind === "prefix" ? parent(name) : parent(first) }),
          ),
        );
        if (!element.isConnected) notice(element);
      } catch (error) {
        if (!element.isConnected || !(error instanceof Refusal) || error.problem.kind !== "conflict") throw error;
        fill(outcome, failure(error), row(button("Make the plan again", reload)));
      }
    };
    const submit = writeButton(
      `Apply: write ${count(plan.total, "key")}`,
      () => perform(submit, outcome, apply),
      "primary",
    );
    const counts = plan.counts.flatMap(({ count: keys, what }) => [h("strong", {}, number(keys)), h("span", {}, what)]);
    const generated = plan.deletion?.generated ?? 0;
    const cards = selectionCards(plan, kind === "revert" ? null : request, period !== null, changed);
    return [
      cards.edits,
      card(
        subject(plan),
        kind !== "revert" && [
          !period &&
            option(
              ["deletion", "release"].includes(kind)
                ? "Also replace keys that were created again"
                : "Also revert changes, and delete newer keys",
              "exact",
            ),
          option("Include keys that had a lease", "leased"),
        ],
        !period &&
          (plan.deletion
            ? note(`Deleted ${time(plan.deletion.time)}.`)
            : note(`To the state at revision ${plan.at.revision}${plan.at.time ? `, ${time(plan.at.time)}` : ""}.`)),
        plan.deletion?.partial &&
          row(
            h(
              "a",
              { class: "button", href: href("undo", { kind: "deletion", rev: plan.deletion.id, ...selection() }) },
              "Plan the whole deletion",
            ),
          ),
        counts.length > 0 && h("div", { class: "counts" }, counts),
        generated > 0 &&
          note(
            `This includes ${count(generated, "object")} that a controller generated, such as a ReplicaSet. ` +
              "The list of deletions does not count those.",
          ),
        plan.warnings.map(warningView),
        plan.total === 0 && empty("Nothing to write"),
      ),
      cards.rows,
      plan.total > 0 &&
        card(
          "Apply the plan",
          null,
          command(plan.command),
          outcome,
          row(
            submit,
            !canWrite() && note("This console is read-only. Run the command, or start the console with --write."),
          ),
        ),
    ];
  });
  fill(root, title, element);
}
