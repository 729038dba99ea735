// The keys: a tree, and beside it a folder, a key or the results of a search.

import { decode, encode, parent } from "../../lib/bytes.js";
import { fill, h, icon } from "../../lib/dom.js";
import { current, go, href } from "../../lib/route.js";
import { timebar } from "../../lib/timebar.js";
import { check, form, heading, input, stack } from "../../lib/ui.js";
import { folder } from "./folder.js";
import { forgetKey, keyView } from "./key.js";
import { liveChanges } from "./live.js";
import { results } from "./search.js";
import { tree } from "./tree.js";

/** @import { Change } from "../../api.js" */
/** @import { Params } from "../../lib/route.js" */
/** @typedef {{element: HTMLElement, changed?: (changes: Change[], isPartial: boolean) => void}} View */

/** @type {import("../../lib/route.js").Page} */
export function keys(root, params, signal) {
  const text = input({ type: "search", placeholder: "Search all keys", "aria-label": "Search all keys" });
  const values = h("input", { type: "checkbox" });
  const search = () =>
    go(href("keys", { q: encode(text.value), values: values.checked ? "1" : "", rev: current().params.rev }));
  const [bar, outline, pane] = [timebar(signal), tree(signal), stack()];
  let stop = new AbortController();
  /** @type {string | undefined} */
  let openKey;

  /** @param {Params} params */
  function update(params) {
    stop.abort();
    stop = new AbortController();
    const own = AbortSignal.any([signal, stop.signal]);
    const { key, prefix = "", q, rev = "" } = params;
    const isAnotherKey = key !== openKey;
    if (isAnotherKey) forgetKey();
    openKey = key;
    text.value = decode(q ?? "");
    values.checked = Boolean(params.values);
    const wrote = () => {
      outline.refresh();
      forgetKey();
      update(current().params);
    };
    const view = q ? results(params, own) : key ? keyView(key, params, wrote, own) : folder(prefix, rev, wrote, own);
    /** @param {Change[]} changes @param {boolean} isPartial */
    const changed = (changes, isPartial) => {
      outline.changed(changes, isPartial);
      view.changed?.(changes, isPartial);
    };
    fill(pane, view.element, !q && !rev && liveChanges(key ? parent(key) : prefix, changed, own));
    outline.show(key ?? prefix, !key, rev);
    bar.update();
    const isBelowTree = pane.offsetLeft === outline.element.offsetLeft;
    if (key && isAnotherKey && isBelowTree) pane.scrollIntoView();
  }

  fill(
    root,
    heading(
      "Keys",
      "Everything in the store, now or at an earlier moment.",
      form("row", search, text, check("in values too", values), h("button", {}, icon("search"), "Search")),
    ),
    bar.element,
    h("div", { class: "split" }, outline.element, pane),
  );
  update(params);
  return update;
}
