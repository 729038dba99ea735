// Builds elements. Strings become text nodes with hidden characters escaped; nothing here or elsewhere parses markup.

import { line, visible } from "./bytes.js";

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | Leaf[] | (Leaf | Leaf[])[]} Content */
/**
 * Attributes. `onNAME` adds a listener, `--NAME` sets a CSS variable, and false leaves the attribute out.
 * @typedef {Record<string, string | number | boolean | undefined | ((event: never) => unknown)>} Attributes
 */

/** Replaces the children of an element. @param {Element} element @param {Content[]} content */
export function fill(element, ...content) {
  const shown = content.flat(2).filter((item) => item !== false && item !== null && item !== undefined);
  element.replaceChildren(...shown.map((item) => (item instanceof Node ? item : visible(String(item)))));
}

/** @template {HTMLElement | SVGElement} E @param {E} element @param {Attributes} attributes @param {Content[]} content */
function build(element, attributes, content) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") {
      element.addEventListener(name.slice(2), /** @type {EventListener} */ (value));
    } else if (name.startsWith("--")) {
      element.style.setProperty(name, String(value));
    } else if (value !== false && value !== undefined) {
      element.setAttribute(name, value === true ? "" : line(String(value)));
    }
  }
  fill(element, ...content);
  return element;
}

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag @param {Attributes} attributes @param {Content[]} content
 */
export const h = (tag, attributes = {}, ...content) => build(document.createElement(tag), attributes, content);

/**
 * @template {keyof SVGElementTagNameMap} T
 * @param {T} tag @param {Attributes} attributes @param {Content[]} content
 */
export const svg = (tag, attributes = {}, ...content) =>
  build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, content);

const ICONS = {
  overview: "M3 12h4l3-8 4 16 3-8h4",
  keys: "M4 4v13a2 2 0 0 0 2 2h4M4 9h6M13 6h7v6h-7zM13 16h7v5h-7z",
  leases: "M6 11h12v9H6zM9 11V7a3 3 0 0 1 6 0v4",
  time: "M4 12a8 8 0 1 0 3-6.2L4 8.5M4 4v4.5h4.5M12 8v4l3 2",
  space: "M11 4a8.5 8.5 0 1 0 9 9h-9zM15 3v6h6a6 6 0 0 0-6-6z",
  backups: "M3 5h18v4H3zM5 9v11h14V9M10 13h4",
  access: "M12 3l8 3v6c0 4-3 7.5-8 9-5-1.5-8-5-8-9V6zM9 12l2 2 4-4",
  search: "M11 4a7 7 0 1 0 0 14 7 7 0 0 0 0-14zM16 16l5 5",
  theme: "M20 14a8 8 0 1 1-10-10 7 7 0 0 0 10 10z",
  folder: "M3 6h6l2 2h10v11H3z",
  key: "M6 3h8l4 4v14H6zM14 3v4h4",
  chevron: "M9 6l6 6-6 6",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  pass: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM8 12l3 3 5-6",
  warn: "M12 4l10 16H2zM12 10v4M12 17v.1",
  fail: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM9 9l6 6M15 9l-6 6",
  unknown: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM12 11v5M12 8v.1",
  empty: "M3 13l3-8h12l3 8v6H3zM3 13h5l1 2h6l1-2h5",
};

/** @typedef {keyof typeof ICONS} Icon */

/** @param {Icon} name */
export const icon = (name) =>
  svg("svg", { class: `icon ${name}`, viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));
