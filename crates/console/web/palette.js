// The command palette: pages, actions, and whatever key or text is typed.

import { encode, parseName } from "./lib/bytes.js";
import { fill, h } from "./lib/dom.js";
import { go, href } from "./lib/route.js";
import { dialog, input, note } from "./lib/ui.js";

/** @typedef {[label: string, run: () => void]} Action */

/** @param {string} typed @returns {Action[]} */
function ofText(typed) {
  const raw = parseName(typed);
  return [
    [`Search keys for ${typed}`, () => go(href("keys", { q: encode(typed) }))],
    [`Open ${typed}`, () => go(href("keys", raw.endsWith("/") ? { prefix: raw } : { key: raw }))],
    [`Undo the last deletion of the prefix ${typed}`, () => go(href("undo", { kind: "prefix", name: raw }))],
    [`Undo the last deletion of the namespace ${typed}`, () => go(href("undo", { kind: "namespace", name: raw }))],
    [`Who may read ${typed}`, () => go(href("access", { key: raw }))],
  ];
}

/** @param {Action[]} fixed */
export function openPalette(fixed) {
  if (document.querySelector("dialog")) return;
  const list = h("ul", { id: "actions", class: "actions", role: "listbox", "aria-label": "Actions" });
  const roles = {
    role: "combobox",
    "aria-controls": "actions",
    "aria-expanded": "true",
    "aria-label": "Page, action or key",
  };
  const typed = input({
    ...roles,
    placeholder: "Type a page, an action or a key",
    oninput: () => select(0),
    onkeydown,
  });
  const { show, close } = dialog("Go to");
  /** @type {Action[]} */
  let shown = [];
  let selected = 0;

  /** @param {number} index */
  function select(index) {
    const text = typed.value.trim();
    shown = [
      ...fixed.filter(([label]) => label.toLowerCase().includes(text.toLowerCase())),
      ...(text ? ofText(text) : []),
    ];
    selected = (index + shown.length) % shown.length;
    const option = (/** @type {Action} */ [label], /** @type {number} */ at) =>
      h(
        "li",
        { id: `action-${at}`, role: "option", "aria-selected": String(at === selected), onclick: () => run(at) },
        label,
      );
    fill(list, shown.map(option));
    typed.setAttribute("aria-activedescendant", `action-${selected}`);
  }

  /** @param {number} index */
  function run(index) {
    close();
    shown[index]?.[1]();
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    if (event.key === "ArrowDown") select(selected + 1);
    else if (event.key === "ArrowUp") select(selected - 1);
    else if (event.key === "Enter") run(selected);
    else return;
    event.preventDefault();
  }

  select(0);
  show(typed, list, note("↑ ↓ choose · Enter opens · Esc closes"));
}
