// Numbers and times for people.

/** @param {number} value */
export const number = (value) => value.toLocaleString("en-US", { maximumFractionDigits: Math.abs(value) < 10 ? 1 : 0 });

/** `1 key`, `2 keys`. @param {number} value @param {string} noun */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;

/** In powers of 1000, as the command line prints sizes. @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, bytes)) / 3));
  return `${number(bytes / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds > 0 && seconds < 0.001) return `${(seconds * 1000).toFixed(2)} ms`;
  if (seconds > 0 && seconds < 1) return `${number(seconds * 1000)} ms`;
  if (seconds < 120) return `${number(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${number(seconds / 86400)} days`;
}

/** In the browser's time zone, with the date unless it is today. @param {number} millis */
export function time(millis) {
  if (!millis) return "unknown";
  const date = new Date(millis);
  // The Swedish locale formats dates and times as ISO 8601 does.
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString("sv") : date.toLocaleString("sv");
}

/** @param {number} millis */
export const ago = (millis) => `${duration(Math.max(0, Math.round((Date.now() - millis) / 1000)))} ago`;

/** @param {string} text */
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
