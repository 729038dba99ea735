// The tree of folders and keys. Only open folders are read, a page at a time.

import { call, problemOf, repeat } from "../../lib/api.js";
import { ancestors, name, parent } from "../../lib/bytes.js";
import { fill, h, icon } from "../../lib/dom.js";
import { number } from "../../lib/format.js";
import { folderHref, go, keyHref } from "../../lib/route.js";
import { keyParts, loading, note } from "../../lib/ui.js";

/** @import { Change, Child, Problem, Raw } from "../../api.js" */
/** @typedef {{children: Child[], next: Raw | null, pages: number, problem?: Problem}} Folder */
/** @typedef {{id: string, depth: number, child?: Child, more?: Raw, text?: string}} Row */

/** @param {AbortSignal} signal */
export function tree(signal) {
  const list = h("div", { role: "tree", "aria-label": "Keys", onkeydown });
  const element = h("div", { class: "card tree" }, loading());
  /** @type {Map<Raw, Folder>} */
  const folders = new Map();
  const [open, stale] = [new Set([""]), /** @type {Set<Raw>} */ (new Set())];
  /** @type {Row[]} */
  let rows = [];
  let [selected, focused, revision] = ["", "", ""];

  /** @param {Raw} key @param {boolean} isFolder */
  const idOf = (key, isFolder) => (isFolder ? "folder " : "key ") + key;

  /** @param {Raw} prefix @param {boolean} [more] Adds the next page. */
  async function load(prefix, more) {
    const [known, asked] = [more ? folders.get(prefix) : undefined, revision];
    /** @type {Folder} */
    let folder;
    try {
      const { children, next } = await call("children", { key: prefix, from: known?.next ?? "", revision }, signal);
      folder = { children: [...(known?.children ?? []), ...children], next, pages: (known?.pages ?? 0) + 1 };
    } catch (error) {
      if (signal.aborted) return;
      folder = { children: [], next: null, pages: 1, problem: problemOf(error) };
      if (folder.problem?.kind === "unavailable") stale.add(prefix);
    }
    if (asked !== revision) return;
    const [only, ...others] = folder.children;
    const opensOnly = !folders.has(prefix) && only?.folder && !others.length && !open.has(only.key);
    folders.set(prefix, folder);
    if (opensOnly) toggle(only.key, true);
    draw();
  }

  /** @param {Raw} prefix @param {boolean} isOpen */
  function toggle(prefix, isOpen) {
    if (isOpen && !open.has(prefix)) load(prefix);
    open[isOpen ? "add" : "delete"](prefix);
  }

  /** @param {Raw} prefix @param {number} depth @returns {Row[]} */
  function rowsOf(prefix, depth) {
    const { children = [], next = null, problem } = folders.get(prefix) ?? {};
    const inner = (/** @type {Child} */ child) =>
      child.folder && open.has(child.key) ? rowsOf(child.key, depth + 1) : [];
    const all = children.flatMap((child) => [{ id: idOf(child.key, child.folder), depth, child }, ...inner(child)]);
    if (next !== null) all.push({ id: `more ${prefix}`, depth, more: prefix, text: "Show more" });
    if (problem)
      all.push({
        id: `problem ${prefix}`,
        depth,
        text: problem.kind === "denied" ? "No permission" : "Cannot be read",
      });
    return all;
  }

  /** @param {Row} row */
  function activate({ id, child, more }) {
    focused = id;
    if (more !== undefined) load(more, true);
    if (child?.folder && id === selected) toggle(child.key, !open.has(child.key));
    else if (child) go(child.folder ? folderHref(child.key) : keyHref(child.key));
    draw();
  }

  /** @param {Row} row @param {boolean} takesFocus */
  function item(row, takesFocus) {
    const { id, depth, child, text } = row;
    const isOpen = child?.folder ? open.has(child.key) : undefined;
    const onclick = (/** @type {Event} */ event) => {
      if (!child?.folder || !(event.target instanceof Element) || !event.target.closest(".chevron"))
        return activate(row);
      toggle(child.key, !isOpen);
      draw();
    };
    const roles = {
      role: "treeitem",
      "aria-level": depth + 1,
      "aria-selected": String(id === selected),
      "aria-expanded": isOpen?.toString(),
    };
    const label = child
      ? name(child.key.slice(parent(child.key, child.folder).length)) || "(this folder's own key)"
      : text;
    return h(
      "div",
      { ...roles, tabindex: takesFocus ? 0 : -1, "--depth": depth, title: child && name(child.key), onclick },
      child?.folder ? icon("chevron") : h("i"),
      child && icon(child.folder ? "folder" : "key"),
      h("bdi", { class: !child && "muted" }, keyParts(label ?? "")),
      child?.folder && h("small", {}, number(child.keys), child.moreKeys && "+"),
    );
  }

  function draw() {
    const hadFocus = list.contains(document.activeElement);
    rows = rowsOf("", 0);
    const stop = rows.find(({ id }) => id === focused) ?? rows[0];
    fill(
      list,
      rows.map((row) => item(row, row === stop)),
    );
    if (!rows.length) fill(element, folders.has("") ? note("No keys") : loading());
    else if (!list.isConnected) fill(element, list);
    if (hadFocus)
      /** @type {HTMLElement | null} */ (list.querySelector('[tabindex="0"]'))?.focus({ preventScroll: true });
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const at = [...list.children].findIndex((child) => child === event.target);
    const row = rows[at];
    if (!row) return;
    focused = row.id;
    const prefix = row.child?.folder ? row.child.key : null;
    const outer = rows.findLast(({ depth }, index) => index < at && depth < row.depth);
    /** @type {Record<string, Row | undefined>} */
    const moves = {
      ArrowDown: rows[at + 1],
      ArrowUp: rows[at - 1],
      ArrowRight: rows[at + 1],
      ArrowLeft: outer,
      Home: rows[0],
      End: rows.at(-1),
    };
    if (event.key === "Enter" || event.key === " ") activate(row);
    else if (prefix !== null && event.key === (open.has(prefix) ? "ArrowLeft" : "ArrowRight"))
      toggle(prefix, !open.has(prefix));
    else if (event.key in moves) focused = moves[event.key]?.id ?? focused;
    else return;
    event.preventDefault();
    draw();
    document.activeElement?.scrollIntoView({ block: "nearest" });
  }

  /** The open folders that can be seen. */
  const shown = () => [...open].filter((prefix) => ancestors(prefix).every((outer) => open.has(outer)));

  repeat(1500, signal, async () => {
    // Only refresh folders with one loaded page: reloading the first page would drop the others.
    const due = shown().filter((prefix) => stale.has(prefix) && folders.get(prefix)?.pages === 1);
    stale.clear();
    for (const prefix of due) await load(prefix);
  });

  return {
    element,
    refresh: () => shown().forEach((prefix) => load(prefix)),
    /** Selects a key or folder, and expands its parents. @param {Raw} key @param {boolean} isFolder @param {string} rev */
    show(key, isFolder, rev) {
      const needsReading = rev !== revision || !folders.has("");
      [revision, selected, focused] = [rev, idOf(key, isFolder), idOf(key, isFolder)];
      if (needsReading) shown().forEach((prefix) => load(prefix));
      ancestors(key).forEach((prefix) => toggle(prefix, true));
      draw();
    },
    /** @param {Change[]} changes @param {boolean} isPartial Some changes are missing from `changes`. */
    changed(changes, isPartial) {
      const keys = changes.filter((change) => change.created || change.deleted).map((change) => change.key);
      for (const prefix of open) if (isPartial || keys.some((key) => key.startsWith(prefix))) stale.add(prefix);
    },
  };
}
