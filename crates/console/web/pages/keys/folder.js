// The children of a folder, and what can be done with all its keys.

import { call, repeat } from "../../lib/api.js";
import { isEtcd, isKubernetes } from "../../lib/cluster.js";
import { h, icon } from "../../lib/dom.js";
import { number, size } from "../../lib/format.js";
import { folderHref, href, keyHref } from "../../lib/route.js";
import { badge, button, card, command, empty, keyText, region, row, table, writeButton } from "../../lib/ui.js";
import { editKey, remove } from "./edit.js";
import { path } from "./path.js";
import { exportKeys, importKeys } from "./transfer.js";

/** @import { Child, Raw } from "../../api.js" */

/** A table of children, a page at a time. @param {Raw} prefix @param {string} revision @param {AbortSignal} signal */
export function listing(prefix, revision, signal) {
  /** Where each page up to the shown one begins. */
  const starts = [""];
  /** @param {Child} child */
  const cells = ({ key, folder, keys, moreKeys, size: bytes, lease }) => [
    h(
      "a",
      { class: "entry", href: folder ? folderHref(key) : keyHref(key) },
      icon(folder ? "folder" : "key"),
      keyText(key.slice(prefix.length) || key),
      lease !== "" && badge("unknown", "lease"),
    ),
    folder && `${number(keys)}${moreKeys ? "+" : ""}`,
    !folder && bytes > 0 && size(bytes),
  ];
  /** @param {() => unknown} move */
  const turn = (move) => () => {
    move();
    area.reload();
  };
  const area = region(signal, async (own) => {
    const {
      children,
      next,
      command: line,
    } = await call("children", { key: prefix, from: starts.at(-1), revision }, own);
    const none =
      next === null
        ? empty(
            revision ? "No keys at that moment" : "No keys",
            prefix && "Nothing that you may read begins with this prefix.",
          )
        : empty("No keys on this page");
    const pages =
      (starts.length > 1 || next !== null) &&
      row(
        button(
          "Previous",
          turn(() => starts.pop()),
          { disabled: starts.length === 1 },
        ),
        button(
          "Next",
          turn(() => starts.push(next ?? "")),
          { disabled: next === null },
        ),
      );
    return [children.length ? table(["Name", "Keys>", "Size>"], children.map(cells)) : none, pages, command(line)];
  });
  return area;
}

/**
 * @param {Raw} prefix @param {string} revision @param {() => void} wrote @param {AbortSignal} signal
 * @returns {import("./page.js").View}
 */
export function folder(prefix, revision, wrote, signal) {
  const { element, reload } = listing(prefix, revision, signal);
  const undo = h(
    "a",
    { class: "button", href: href("undo", { kind: "prefix", name: prefix, rev: revision }) },
    "Restore this state…",
  );
  const changes = [
    writeButton("New key", () => editKey(prefix, null, wrote)),
    writeButton("Import", () => importKeys(prefix, wrote)),
    prefix !== "" && writeButton("Delete", () => remove(prefix, true, wrote), "danger"),
  ];
  const tools = [
    button("Export", () => exportKeys(prefix, revision)),
    ...(revision ? [!isEtcd() && undo] : isKubernetes(prefix) ? [] : changes),
  ];
  let isStale = false;
  repeat(1500, signal, async () => {
    if (!isStale || element.contains(document.activeElement)) return;
    isStale = false;
    await reload();
  });
  return {
    element: card(path(prefix, true, folderHref), tools, element),
    changed(changes, isPartial) {
      isStale ||=
        isPartial ||
        changes.some(({ key, created, deleted }) => created || deleted || !key.includes("/", prefix.length));
    },
  };
}
