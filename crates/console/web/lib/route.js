// The URL of each view: `#/page?name=value`. It is a fragment, so that keys are never sent or logged. Values are bytes.

/** @typedef {Record<string, string | undefined>} Params */
/**
 * A page fills `root`. If it returns a function, that is called when only the parameters change.
 * @typedef {(root: HTMLElement, params: Params, signal: AbortSignal) => ((params: Params) => void) | void} Page
 */

/** @returns {{page: string, params: Params}} */
export function current() {
  const [path = "", query = ""] = location.hash.slice(1).split("?", 2);
  const decode = (/** @type {string} */ text) =>
    text.replace(/%([0-9a-f]{2})/gi, (_, byte) => String.fromCharCode(parseInt(byte, 16)));
  const pairs = Array.from(query.matchAll(/(\w+)=([^&]*)/g), ([, name, value = ""]) => [name, decode(value)]);
  return { page: path.slice(1) || "overview", params: Object.fromEntries(pairs) };
}

/** Parameters that are empty are left out. @param {string} page @param {Params} params */
export function href(page, params = {}) {
  const encode = (/** @type {string} */ raw) =>
    raw.replace(/[^\w./:-]/g, (character) => `%${character.charCodeAt(0).toString(16).padStart(2, "0")}`);
  const pairs = Object.entries(params).flatMap(([name, value]) => (value ? [`${name}=${encode(value)}`] : []));
  return `#/${page}${pairs.length ? "?" : ""}${pairs.join("&")}`;
}

/** The current view with some parameters changed. @param {Params} changes */
export const here = (changes) => href(current().page, { ...current().params, ...changes });

/** @param {string} target */
export function go(target) {
  location.hash = target;
}

/** The page of a key, at the moment that is being shown. @param {string} key */
export const keyHref = (key) => href("keys", { key, rev: current().page === "undo" ? "" : current().params.rev });

/** The page of a folder, at the moment that is being shown. @param {string} prefix */
export const folderHref = (prefix) => href("keys", { prefix, rev: current().params.rev });
