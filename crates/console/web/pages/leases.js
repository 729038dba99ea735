// Leases, and who holds and waits for locks and elections.

import { call } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, number } from "../lib/format.js";
import { href } from "../lib/route.js";
import {
  button,
  card,
  command,
  empty,
  heading,
  keyLink,
  keyText,
  note,
  region,
  row,
  table,
  writeButton,
} from "../lib/ui.js";
import { revoke } from "./keys/edit.js";

/** @type {import("../lib/route.js").Page} */
export function leases(root, params, signal) {
  const skip = Math.max(0, parseInt(params.skip ?? "") || 0);
  const { element, reload } = region(signal, async (own) => {
    const { leases, locks, total, page, command: line } = await call("leases", { skip }, own);
    const revokeButton = (/** @type {string | undefined} */ id) =>
      id && writeButton("Revoke", () => revoke(id, reload));
    const lockRows = locks.map(({ name, author, queue: [holder, ...waiting] }) => [
      keyText(name),
      holder && [keyLink(holder), author && h("div", { class: "muted" }, "by ", h("bdi", {}, author))],
      waiting.length ? waiting.map((key) => h("div", {}, keyLink(key))) : "nobody",
      // The key of a holder ends with its lease.
      revokeButton(holder?.match(/\/([0-9a-f]{1,16})$/)?.[1]),
    ]);
    const leaseRows = leases.map(({ id, ttl, granted, keys, count: all }) => [
      h("code", {}, id),
      [h("span", { class: "bar", "--share": ttl / Math.max(1, granted) }), `${duration(ttl)} of ${duration(granted)}`],
      [
        keys.slice(0, 3).map((key) => h("div", {}, keyLink(key))),
        all > 3 && note(`and ${count(all - 3, "other key")}`),
        all === 0 && note("none"),
      ],
      revokeButton(id),
    ]);
    const link = (/** @type {string} */ text, /** @type {number} */ to) =>
      h("a", { class: "button", href: href("leases", { skip: String(to) }) }, text);
    return [
      card(
        "Locks and elections",
        total > page && note("Of the leases on this page"),
        locks.length
          ? table(["Name", "Holder", "Waiting, in order", "Action>"], lockRows)
          : empty("Nobody holds a lock"),
      ),
      card(
        "Leases",
        note(
          total > page
            ? `${number(skip + 1)} to ${number(Math.min(total, skip + page))} of ${number(total)}`
            : count(total, "lease"),
        ),
        leases.length ? table(["ID", "Time left", "Keys", "Action>"], leaseRows) : empty("No leases"),
        row(skip > 0 && link("Previous", Math.max(0, skip - page)), skip + page < total && link("Next", skip + page)),
        command(line),
      ),
    ];
  });
  fill(
    root,
    heading("Leases", "Keys that expire, and the locks that are built on them.", button("Refresh", reload)),
    element,
  );
}
