// Users, roles, and who may read or write a key.

import { call } from "../lib/api.js";
import { line, name, parseName } from "../lib/bytes.js";
import { fill, h } from "../lib/dom.js";
import { go, href } from "../lib/route.js";
import {
  badge,
  callout,
  card,
  command,
  empty,
  form,
  heading,
  input,
  keyText,
  note,
  prose,
  region,
  row,
  table,
} from "../lib/ui.js";

/** @import { Directory, Permission, Raw } from "../api.js" */

const named = (/** @type {string} */ text) => h("bdi", {}, line(text));
const roleBadges = (/** @type {string[]} */ roles) =>
  row(roles.map((role) => badge(role === "root" ? "accent" : "unknown", named(role))));

/** @param {Permission} permission */
function permissionView({ read, write, start, end }) {
  const isPrefix = end === start.slice(0, -1) + String.fromCharCode(start.charCodeAt(start.length - 1) + 1);
  let keys = [keyText(start), " up to ", end === null ? "the end" : keyText(end)];
  if (isPrefix) keys = ["prefix ", keyText(start)];
  if (end === `${start}\0`) keys = ["key ", keyText(start)];
  if (end === null && start <= "\0") keys = ["all keys"];
  return h(
    "div",
    {},
    badge(write ? "warn" : "pass", read && write ? "read, write" : read ? "read" : "write"),
    " ",
    keys,
  );
}

/** @param {Directory} directory @param {Raw} key */
function whoMay({ enabled, users, roles }, key) {
  const covers = (/** @type {Permission} */ { start, end }) => start <= key && (end === null || key < end);
  const rows = users.flatMap((user) => {
    /** @param {"read" | "write"} what */
    const granting = (what) =>
      user.roles.filter(
        (own) =>
          own === "root" || roles.find((role) => role.name === own)?.permissions.some((it) => it[what] && covers(it)),
      );
    const [read, write] = [granting("read"), granting("write")];
    const cell = (/** @type {string[]} */ by) => (by.length ? roleBadges(by) : note("no"));
    return read.length + write.length ? [[named(user.name), cell(read), cell(write)]] : [];
  });
  if (!enabled) return h("p", {}, "Everybody who can connect, because authentication is off.");
  return rows.length ? table(["User", "May read, by role", "May write, by role"], rows) : empty("None of these users");
}

/** @type {import("../lib/route.js").Page} */
export function access(root, { key = "" }, signal) {
  const typed = input({ class: "mono", value: name(key), placeholder: "/a/key", "aria-label": "Key" });
  const ask = form("row", () => go(href("access", { key: parseName(typed.value) })), typed, h("button", {}, "Check"));
  const { element } = region(signal, async (own) => {
    const directory = await call("access", {}, own);
    const { enabled, users, roles, truncated, commands } = directory;
    const roleRows = roles.map((role) => [
      named(role.name),
      role.name === "root"
        ? "everything"
        : role.permissions.length
          ? role.permissions.map(permissionView)
          : note("nothing"),
    ]);
    return [
      !enabled &&
        callout("warn", prose("authentication is off: everybody who can connect may read and write every key.")),
      directory.own &&
        callout("unknown", prose("you see only your own user and roles. Listing all needs the role root.")),
      truncated && callout("warn", prose("there are more users or roles than are shown here.")),
      card(
        "Who may read a key",
        ask,
        key ? whoMay(directory, key) : note("Type a key to see which users can access it, and through which roles."),
      ),
      h(
        "div",
        { class: "columns" },
        card(
          "Users",
          null,
          users.length
            ? table(
                ["User", "Roles"],
                users.map((user) => [named(user.name), roleBadges(user.roles)]),
              )
            : empty("No users"),
          command(commands.users),
        ),
        card(
          "Roles",
          null,
          roles.length ? table(["Role", "Permissions"], roleRows) : empty("No roles"),
          command(commands.roles),
        ),
      ),
    ];
  });
  fill(root, heading("Access", "Users, roles, and their permissions."), element);
}
