// The dialogs that change keys. Each shows what it will do and its command, and does nothing if the keys change meanwhile.

import { call } from "../../lib/api.js";
import { decode, encode, fromArray, isEditable, name, parseName } from "../../lib/bytes.js";
import { isEtcd } from "../../lib/cluster.js";
import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { go, href } from "../../lib/route.js";
import {
  button,
  callout,
  command,
  dialog,
  failure,
  field,
  form,
  input,
  keyText,
  loading,
  note,
  perform,
  prose,
  stack,
  toast,
} from "../../lib/ui.js";
import { diffView, secret } from "./value.js";

/** @import { Raw, Stored } from "../../api.js" */
/** @import { Content } from "../../lib/dom.js" */

/** Maximum bytes of a file to use as a value. Members accept 1.5 MiB by default. */
const MAX_FILE = 2 << 20;

/** @param {Content[]} content */
export const buttons = (...content) => h("div", { class: "row end" }, ...content);

/**
 * Shows the difference to the key's current value, and writes if the user agrees.
 * @param {import("../../lib/ui.js").Modal} modal @param {Raw} key @param {Raw} value
 * @param {string | null} revision That the user has seen; null: any. @param {HTMLElement} back @param {() => void} wrote
 */
async function review(modal, key, value, revision, back, wrote) {
  const plan = await call("put-plan", { key, value, revision: revision ?? "", reveal: secret.revealed === key });
  const isConflict = plan.conflict && revision !== null;
  const outcome = stack();
  const save = async () => {
    const { revision } = await call("put", { key, value, revision: plan.revision });
    modal.close();
    toast(`Saved at revision ${revision}`);
    wrote();
  };
  const submit = button(
    isConflict ? "Overwrite" : plan.invalidJson ? "Save anyway" : "Save",
    () => perform(submit, outcome, save),
    {
      class: isConflict || plan.invalidJson ? "danger" : "primary",
      disabled: plan.equal,
    },
  );
  const conflict =
    revision === "0"
      ? "this key exists already."
      : `another client has ${plan.revision === "0" ? "deleted" : "changed"} this key since you opened it.`;
  back.autofocus = true;
  modal.show(
    h("p", {}, keyText(key)),
    isConflict && callout("warn", prose(`${conflict} The difference from its current value is shown below.`)),
    plan.invalidJson && callout("warn", prose(`This value is not valid JSON: ${plan.invalidJson}.`)),
    diffView(plan),
    command(plan.command),
    outcome,
    buttons(back, submit),
  );
}

/** @param {Raw} key For a new key, its folder. @param {Stored | null} stored @param {() => void} wrote */
export function editKey(key, stored, wrote) {
  const bytes = stored?.value.bytes ?? "";
  const typed = input({ class: "mono", value: name(key), required: true, readonly: stored !== null });
  const text = h("textarea", { class: "mono", rows: 14, spellcheck: "false", autofocus: stored !== null });
  text.value = decode(bytes);
  const file = h("input", { type: "file", required: !isEditable(bytes) });
  const [firstKey, firstText] = [typed.value, text.value];
  const hasDraft = () => typed.value !== firstKey || text.value !== firstText || file.value !== "";
  const modal = dialog(stored ? "Edit the value" : "New key", hasDraft);
  const [submit, outcome] = [h("button", { class: "primary" }, "Review"), stack()];
  const next = async () => {
    const chosen = file.files?.[0];
    file.setCustomValidity(chosen && chosen.size > MAX_FILE ? "This file is too large for a value." : "");
    if (!file.reportValidity()) return;
    const value = chosen ? fromArray(new Uint8Array(await chosen.arrayBuffer())) : encode(text.value);
    const target = stored ? key : parseName(typed.value);
    const done = stored ? wrote : () => (wrote(), go(href("keys", { key: target })));
    await review(
      modal,
      target,
      value,
      stored?.modRevision ?? "0",
      button("Back", () => modal.show(editor)),
      done,
    );
  };
  file.addEventListener("change", () => file.setCustomValidity(""));
  const editor = form(
    "stack",
    () => perform(submit, outcome, next),
    field("Key", typed),
    isEditable(bytes)
      ? field("Value", text)
      : note("A text field would change some of these bytes. Download the value, edit it, and choose the file."),
    field(isEditable(bytes) ? "Or take the value from a file" : "File with the new value", file),
    outcome,
    buttons(button("Cancel", modal.cancel), submit),
  );
  modal.show(editor);
}

/** @param {Raw} key @param {Raw} value @param {boolean} hadLease @param {() => void} wrote */
export function putBack(key, value, hadLease, wrote) {
  const modal = dialog(hadLease ? "Put this value back, without the lease that it had" : "Put this version back");
  const cancel = button("Cancel", modal.close);
  modal.show(loading());
  const done = () => (wrote(), go(href("keys", { key })));
  review(modal, key, value, null, cancel, done).catch((error) => modal.show(failure(error), buttons(cancel)));
}

/** @param {Raw} key @param {boolean} prefix @param {() => void} wrote */
export async function remove(key, prefix, wrote) {
  const modal = dialog(prefix ? "Delete all keys with this prefix" : "Delete this key");
  const [cancel, outcome] = [button("Cancel", modal.close, { autofocus: true }), stack()];
  modal.show(loading());
  try {
    const plan = await call("delete-plan", { key, prefix });
    const apply = async () => {
      const { keys } = await call("delete", { key, prefix, revision: plan.revision });
      modal.close();
      toast(`Deleted ${count(keys, "key")}`);
      wrote();
    };
    const submit = button(`Delete ${count(plan.keys, "key")}`, () => perform(submit, outcome, apply), {
      class: "danger",
      disabled: plan.keys === 0,
    });
    const after = isEtcd()
      ? callout("warn", prose("etcd has no undo."))
      : note(
          "Undo can bring keys back, without their leases, for as long as the history reaches. It needs permission for dolmen/undo/.",
        );
    modal.show(h("p", {}, keyText(key)), after, command(plan.command), outcome, buttons(cancel, submit));
  } catch (error) {
    modal.show(failure(error), buttons(cancel));
  }
}

/** @param {string} id Of a lease. @param {() => void} wrote */
export async function revoke(id, wrote) {
  const modal = dialog(`Revoke lease ${id}`);
  const [cancel, outcome] = [button("Cancel", modal.close, { autofocus: true }), stack()];
  modal.show(loading());
  try {
    const plan = await call("revoke-plan", { id });
    const apply = async () => {
      await call("revoke", { id, count: plan.count });
      modal.close();
      toast(`Revoked lease ${id}`);
      wrote();
    };
    const submit = button("Revoke the lease", () => perform(submit, outcome, apply), { class: "danger" });
    modal.show(
      h("p", {}, `This deletes ${count(plan.count, "key")}.`),
      plan.keys.map((key) => h("div", {}, keyText(key))),
      plan.count > plan.keys.length && note(`And ${count(plan.count - plan.keys.length, "other key")}.`),
      callout(
        "warn",
        prose("If the lease holds a lock, the next waiter gets it at once. Make sure that the holder has stopped."),
      ),
      command(plan.command),
      outcome,
      buttons(cancel, submit),
    );
  } catch (error) {
    modal.show(failure(error), buttons(cancel));
  }
}
