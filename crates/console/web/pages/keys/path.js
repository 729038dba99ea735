// The path of a key or folder, with a link to each folder on the way.

import { ancestors, name, parent } from "../../lib/bytes.js";
import { h } from "../../lib/dom.js";
import { keyParts } from "../../lib/ui.js";

/** @import { Raw } from "../../api.js" */

/** @param {Raw} key @param {boolean} isFolder @param {(prefix: Raw) => string} link */
export function path(key, isFolder, link) {
  const outer = parent(key, isFolder);
  const part = (/** @type {Raw} */ prefix) =>
    h("a", { href: link(prefix) }, keyParts(name(prefix.slice(parent(prefix, true).length))));
  if (!key) return h("span", {}, "All keys");
  return h(
    "span",
    { class: "path" },
    h("a", { href: link(""), class: "top" }, "All keys"),
    h("span", { class: "mono" }, ancestors(outer).map(part), keyParts(name(key.slice(outer.length)))),
  );
}
