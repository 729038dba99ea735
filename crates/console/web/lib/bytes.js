// Converts between bytes and text that is safe to show. Keys, values and names are untrusted.

/** @import { Raw } from "../api.js" */

/** Characters that are invisible, or that reorder or break the text around them. */
const HIDDEN = /[\p{Cc}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}]/gu;
/** One well-formed UTF-8 sequence above ASCII, or else one byte above it. */
const SEQUENCE =
  /[\xc2-\xdf][\x80-\xbf]|(?:\xe0[\xa0-\xbf]|\xed[\x80-\x9f]|[\xe1-\xec\xee\xef][\x80-\xbf])[\x80-\xbf]|(?:\xf0[\x90-\xbf]|\xf4[\x80-\x8f]|[\xf1-\xf3][\x80-\xbf])[\x80-\xbf]{2}|[\x80-\xff]/g;
/** @type {Record<string, string>} */
const NAMED = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/** @param {number} number @param {number} digits */
const hex = (number, digits) => number.toString(16).padStart(digits, "0");

/** @param {string} character */
function escaped(character) {
  const code = character.codePointAt(0) ?? 0;
  return NAMED[character] ?? (code < 0x80 ? `\\x${hex(code, 2)}` : `\\u{${hex(code, 4)}}`);
}

/** @param {Raw} raw */
export const toArray = (raw) => Uint8Array.from(raw, (character) => character.charCodeAt(0));

/** @param {Uint8Array} bytes @returns {Raw} */
export const fromArray = (bytes) => Array.from(bytes, (byte) => String.fromCharCode(byte)).join("");

/** @param {string} text @returns {Raw} */
export const encode = (text) => fromArray(new TextEncoder().encode(text));

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Bytes as text, with an escape for each that is not UTF-8. @param {Raw} raw */
export const decode = (raw) =>
  raw.replace(SEQUENCE, (found) =>
    found.length > 1 ? decoder.decode(toArray(found)) : `\\x${hex(found.charCodeAt(0), 2)}`,
  );

/** Text with hidden characters escaped, except line feeds and tabs. @param {string} text */
export const visible = (text) => text.replace(HIDDEN, (found) => ("\n\t".includes(found) ? found : escaped(found)));

/** Text as one line. @param {string} text */
export const line = (text) => text.replace(HIDDEN, escaped);

/** A key as one line. Different keys never look alike because of an escape. @param {Raw} raw */
export const name = (raw) => line(decode(raw.replaceAll("\\", "\\\\")));

/** The bytes of a key that was typed as `name` shows it. @param {string} typed @returns {Raw} */
export function parseName(typed) {
  return encode(typed).replace(
    /\\(?:x([0-9a-f]{2})|u\{(10[0-9a-f]{4}|[0-9a-f]{1,5})\}|([nrt\\]))/g,
    (_, byte, code, letter) => {
      if (byte) return String.fromCharCode(parseInt(byte, 16));
      if (code) return encode(String.fromCodePoint(parseInt(code, 16)));
      return { n: "\n", r: "\r", t: "\t" }[/** @type {string} */ (letter)] ?? "\\";
    },
  );
}

/** Whether a text field shows these bytes and gives them back unchanged. @param {Raw} raw */
export const isEditable = (raw) => encode(visible(decode(raw))) === raw;

/** Rows of offset, hexadecimal bytes and ASCII. @param {Raw} raw */
export function hexDump(raw) {
  const rows = [];
  for (let at = 0; at < raw.length; at += 16) {
    const part = raw.slice(at, at + 16);
    const bytes = Array.from(part, (character) => hex(character.charCodeAt(0), 2)).join(" ");
    rows.push(`${hex(at, 8)}  ${bytes.padEnd(47)}  ${part.replace(/[^ -~]/g, ".")}`);
  }
  return rows.join("\n");
}

/** The folder that contains a key, or with `isFolder` a folder. @param {Raw} key */
export function parent(key, isFolder = false) {
  return key.slice(0, (isFolder ? key.slice(0, -1) : key).lastIndexOf("/") + 1);
}

/** The folders that contain a key, outermost first, without the root. @param {Raw} key */
export const ancestors = (key) => Array.from(key.matchAll(/\//g), (slash) => key.slice(0, slash.index + 1));
