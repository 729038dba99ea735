// The dialogs that export a prefix to a file, and import one.

import { call } from "../../lib/api.js";
import { name, parseName } from "../../lib/bytes.js";
import { fill, h } from "../../lib/dom.js";
import { count, number } from "../../lib/format.js";
import {
  badge,
  button,
  callout,
  check,
  command,
  dialog,
  download,
  field,
  form,
  input,
  keyText,
  note,
  perform,
  prose,
  stack,
  table,
  toast,
} from "../../lib/ui.js";
import { buttons } from "./edit.js";

/** @import { Raw } from "../../api.js" */

/** Maximum bytes of a file; the console accepts no larger request. */
const MAX_FILE = 40 << 20;

/** @param {Raw} prefix @param {string} revision */
export function exportKeys(prefix, revision) {
  const modal = dialog("Export");
  const [secrets, submit, outcome] = [
    h("input", { type: "checkbox" }),
    h("button", { class: "primary" }, "Download"),
    stack(),
  ];
  const save = async () => {
    const {
      text,
      keys,
      omitted,
      command: line,
    } = await call("export", { key: prefix, revision, reveal: secrets.checked });
    download("keys.json", text);
    const left = omitted ? ` Left out as secrets: ${count(omitted, "key")}.` : "";
    fill(outcome, callout(omitted ? "warn" : "pass", prose(`Exported ${count(keys, "key")}.${left}`)), command(line));
  };
  const what = h(
    "p",
    {},
    prefix ? ["The keys that begin with ", keyText(prefix)] : "All keys",
    revision && `, at revision ${revision}`,
    ".",
  );
  modal.show(
    form(
      "stack",
      () => perform(submit, outcome, save),
      what,
      check("Include secrets", secrets),
      note(
        "Secrets are recognized only by words in the key, such as secret, password or token, and by PEM private keys. " +
          "A password inside another value, such as a URL or a ConfigMap, is exported. Check the file before you share it.",
      ),
      outcome,
      buttons(button("Close", modal.close), submit),
    ),
  );
}

/** @param {Raw} prefix @param {() => void} wrote */
export function importKeys(prefix, wrote) {
  /** @type {HTMLInputElement} */
  const file = h("input", {
    type: "file",
    required: true,
    accept: ".json",
    onchange: () =>
      file.setCustomValidity(file.files?.[0] && file.files[0].size > MAX_FILE ? "This file is too large." : ""),
  });
  const [from, to] = [input({ class: "mono" }), input({ class: "mono", placeholder: name(prefix) })];
  const modal = dialog("Import", () => [file, from, to].some(({ value }) => value !== ""));
  const [overwrite, submit, outcome] = [
    h("input", { type: "checkbox" }),
    h("button", { class: "primary" }, "Review"),
    stack(),
  ];

  async function review() {
    const request = {
      text: (await file.files?.[0]?.text()) ?? "",
      from: parseName(from.value),
      to: parseName(to.value),
      overwrite: overwrite.checked,
    };
    const plan = await call("import-plan", request);
    const [total, result] = [plan.created + plan.replaced, stack()];
    const apply = async () => {
      await call("import", { ...request, hash: plan.hash }).finally(wrote);
      modal.close();
      toast(`Imported ${count(total, "key")}`);
    };
    const write = button(`Write ${count(total, "key")}`, () => perform(write, result, apply), {
      class: "primary",
      disabled: total === 0,
    });
    modal.show(
      h(
        "p",
        {},
        `${number(plan.created)} new, ${number(plan.replaced)} replaced, ${number(plan.unchanged)} unchanged.`,
      ),
      plan.kept > 0 &&
        callout("warn", prose(`Kept, because they exist with another value: ${count(plan.kept, "key")}.`)),
      plan.leased > 0 &&
        callout("warn", prose(`Leases are not imported. The file has ${count(plan.leased, "key")} with one.`)),
      total > 0 &&
        table(
          ["Key", "Change>"],
          plan.keys.map(({ key, exists }) => [
            keyText(key),
            badge(exists ? "warn" : "pass", exists ? "replace" : "create"),
          ]),
        ),
      total > plan.keys.length && note(`And ${number(total - plan.keys.length)} more.`),
      command(plan.command),
      result,
      buttons(
        button("Back", () => modal.show(editor), { autofocus: true }),
        write,
      ),
    );
  }

  const editor = form(
    "stack",
    () => perform(submit, outcome, review),
    field("An export, or the output of get --prefix -w json", file),
    note("Keys keep the names that they have in the file, unless you replace their prefix."),
    h("div", { class: "columns" }, field("Replace this prefix", from), field("with this one", to)),
    check("Overwrite keys that exist", overwrite),
    outcome,
    buttons(button("Cancel", modal.cancel), submit),
  );
  modal.show(editor);
}
