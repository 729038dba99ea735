// Shows values and differences.

import { decode, hexDump } from "../../lib/bytes.js";
import { h } from "../../lib/dom.js";
import { size } from "../../lib/format.js";
import { note } from "../../lib/ui.js";

/** @import { Diff, Value } from "../../api.js" */

/** The key that the user has asked to see. It is in no URL. @type {{revealed: import("../../api.js").Raw | null}} */
export const secret = { revealed: null };

/** Maximum characters to show, and the maximum with colours. */
const [SHOWN, COLOURED] = [256 << 10, 64 << 10];
/** A name before a colon, a string, or a number or constant, in JSON or YAML. */
const TOKEN =
  /((?:"(?:[^"\\\n]|\\.)*"|(?<=^ *(?:- )*)[\w./#-]+)(?=:(?: |$)))|("(?:[^"\\\n]|\\.)*")|((?<= )(?:-?\d[\d.e+]*|true|false|null)(?=,?$))/gm;

/** @param {string} text */
function coloured(text) {
  const parts = [];
  let end = 0;
  for (const found of text.length <= COLOURED ? text.matchAll(TOKEN) : []) {
    parts.push(
      text.slice(end, found.index),
      h("span", { class: found[1] ? "name" : found[2] ? "string" : "constant" }, found[0]),
    );
    end = found.index + found[0].length;
  }
  return [...parts, text.slice(end)];
}

/** The names of the forms that a value has, the most suitable first. @param {Value} value */
export function formsOf({ bytes, json, format }) {
  const structured = json === null ? [] : format === "JSON" ? ["json", "yaml"] : ["yaml", "json"];
  // eslint-disable-next-line no-control-regex
  const isBinary = /[\x00-\x08]/.test(bytes ?? "") || format.startsWith("encrypted");
  return [...structured, ...(bytes === null ? [] : isBinary ? ["hex", "text"] : ["text", "hex"])];
}

/** @param {Value} value @param {string} form */
export function valueView({ bytes, json, yaml }, form) {
  if (bytes === "") return note("The value is empty.");
  const whole = (form === "json" ? json : form === "yaml" ? yaml : bytes) ?? "";
  const part = whole.slice(0, form === "hex" ? SHOWN / 4 : SHOWN);
  const content = form === "hex" ? hexDump(part) : form === "text" ? decode(part) : coloured(part);
  return [
    h("pre", { class: `value ${form}`, tabindex: 0, role: "region", "aria-label": "Value" }, content),
    part.length < whole.length &&
      note(`Only the first ${size(part.length)} are shown. Download the value for the rest.`),
  ];
}

/** @param {Diff} diff */
export function diffView({ lines, masked, equal }) {
  if (equal) return note("The values are equal.");
  if (masked) return note("The values differ. They are masked, because this looks like a secret.");
  if (!lines.length)
    return note("No line differs: only the encoding or metadata.managedFields does, or the value is empty.");
  /** @param {string} text */
  const row = (text) => h(text[0] === "+" ? "ins" : text[0] === "-" ? "del" : "span", {}, text.replace(/^@/, "…"));
  return h("pre", { class: "value diff", tabindex: 0, role: "region", "aria-label": "Differences" }, lines.map(row));
}
