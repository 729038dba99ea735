// One key: its value, and its versions with their differences.

import { call, repeat } from "../../lib/api.js";
import { line as oneLine, toArray } from "../../lib/bytes.js";
import { isEtcd, isKubernetes } from "../../lib/cluster.js";
import { fill, h } from "../../lib/dom.js";
import { size, time } from "../../lib/format.js";
import { folderHref, here, href } from "../../lib/route.js";
import {
  badge,
  blank,
  button,
  card,
  command,
  download,
  empty,
  input,
  note,
  prose,
  region,
  row,
  stack,
  table,
  tabs,
  writeButton,
} from "../../lib/ui.js";
import { editKey, putBack, remove } from "./edit.js";
import { path } from "./path.js";
import { diffView, formsOf, secret, valueView } from "./value.js";

/** @import { Raw, Stored, Version } from "../../api.js" */

/** Listing versions reads the whole history, so it is not repeated while one key stays open.
 * @type {{key: Raw, answer: import("../../api.js").Calls["versions"][1]} | null} */
let listed = null;

/** Masks the secret again, and drops the versions. */
export function forgetKey() {
  secret.revealed = listed = null;
}

/** @param {Stored} stored */
function facts({ version, createRevision, modRevision, lease, value }) {
  const all = [
    ["Size", size(value.size)],
    ["Format", value.format],
    ["Version", version],
    ["Created", `revision ${createRevision}`],
    ["Changed", `revision ${modRevision}`],
    ["Lease", lease],
  ];
  return h(
    "dl",
    { class: "facts" },
    all.filter(([, text]) => text).map(([label, text]) => h("div", {}, h("dt", {}, label), h("dd", {}, text))),
  );
}

/** @param {Raw} key @param {string} shown The revision of the page. @param {AbortSignal} signal */
async function versionTable(key, shown, signal) {
  const {
    versions,
    older,
    authors,
    audit,
    command: line,
  } = listed?.key === key ? listed.answer : (listed = { key, answer: await call("versions", { key }, signal) }).answer;
  /** @param {Version} version @param {number} at */
  const cells = ({ revision, time: when, deleted, created, size: bytes, author, manager }, at) => [
    h(
      "a",
      {
        href: here({ rev: at === 0 ? "" : revision, diff: "" }),
        "aria-current": revision === shown && "true",
        class: "mono",
      },
      revision,
    ),
    when > 0 && h("time", {}, time(when)),
    deleted ? badge("fail", "deleted") : badge(created ? "pass" : "unknown", created ? "created" : "changed"),
    ...(authors ? [[h("bdi", {}, author), manager && note("field manager ", h("bdi", {}, oneLine(manager)))]] : []),
    !deleted && size(bytes),
    deleted
      ? h("a", { href: href("undo", { kind: "key", name: key, rev: String(BigInt(revision) - 1n) }) }, "Undo…")
      : !created && h("a", { href: here({ diff: revision }) }, "What changed"),
  ];
  const headings = ["Revision", "Time", "Change", ...(authors ? ["Author"] : []), "Size>", "Details>"];
  const [list, filter] = [
    stack(),
    input({ type: "search", placeholder: "Filter by author", "aria-label": "Filter by author" }),
  ];
  const show = () => {
    const rows = versions.flatMap((it, at) =>
      `${it.author} ${it.manager ?? ""}`.includes(filter.value) ? [cells(it, at)] : [],
    );
    fill(
      list,
      rows.length
        ? table(headings, rows)
        : empty(filter.value ? "No change by this author" : "No change within the history"),
    );
  };
  filter.addEventListener("input", show);
  show();
  return [
    authors && versions.length > 1 && row(filter),
    list,
    older && note("There are older versions."),
    !authors && !isEtcd() && note("Only users with the role root can see authors."),
    audit && [note("To find who requested the deletion, search Kubernetes' audit log:"), command(audit)],
    isEtcd()
      ? note("etcd knows only the versions since the key's creation and the last compaction, and no times.")
      : command(line),
  ];
}

/**
 * @param {Raw} key @param {import("../../lib/route.js").Params} params @param {() => void} wrote @param {AbortSignal} signal
 * @returns {import("./page.js").View}
 */
export function keyView(key, { rev = "", view, diff = "" }, wrote, signal) {
  const tools = row();
  const reveal = (/** @type {boolean} */ isShown) => () => {
    secret.revealed = isShown ? key : null;
    value.reload();
    changes?.reload();
  };
  let hasVersions = false;
  const value = region(signal, async (own) => {
    const { found, command: line } = await call("key", { key, revision: rev, reveal: secret.revealed === key }, own);
    if (!found) {
      fill(tools);
      return [empty(rev ? "This key did not exist at that moment" : "This key does not exist"), command(line)];
    }
    const { bytes, masked } = found.value;
    const forms = formsOf(found.value);
    const form = forms.find((one) => one === view) ?? forms[0];
    const edits = rev
      ? [bytes !== null && writeButton("Put this version back", () => putBack(key, bytes, found.lease !== "", wrote))]
      : [
          bytes !== null && writeButton("Edit", () => editKey(key, found, wrote)),
          writeButton("Delete", () => remove(key, false, wrote), "danger"),
        ];
    fill(
      tools,
      (masked || secret.revealed === key) && button(masked ? "Reveal" : "Mask", reveal(masked)),
      bytes !== null && button("Download", () => download("value", toArray(bytes))),
      isKubernetes(key) ? h("span", { class: "muted" }, "Change it with kubectl") : edits,
    );
    const label = (/** @type {string} */ one) => ({ text: "Text", hex: "Hex" })[one] ?? one.toUpperCase();
    return [
      facts(found),
      forms.length > 0 &&
        tabs(
          "Form of the value",
          forms.map((one) => [label(one), here({ view: one }), one === form]),
        ),
      ...(form
        ? [valueView(found.value, form)].flat()
        : [blank("leases", "Masked", prose("this looks like a secret, so it is not sent until you reveal it."))]),
      command(line),
    ];
  });
  const changes = !/^[1-9]\d*$/.test(diff)
    ? null
    : region(signal, async (own) => {
        const found = await call(
          "diff",
          { key, since: String(BigInt(diff) - 1n), revision: diff, reveal: secret.revealed === key },
          own,
        );
        return [diffView(found), !isEtcd() && command(found.command)];
      });
  const versions = region(signal, (own) => versionTable(key, rev, own).finally(() => (hasVersions = true)));
  const refresh = button("Show new versions", () => ((refresh.hidden = true), (listed = null), versions.reload()), {
    hidden: true,
  });
  let isStale = false;
  repeat(1000, signal, async () => {
    if (!isStale || getSelection()?.type === "Range") return;
    isStale = false;
    await value.reload();
  });
  return {
    element: stack(
      changes && card(`What revision ${diff} changed`, h("a", { href: here({ diff: "" }) }, "Close"), changes.element),
      card(path(key, false, folderHref), tools, value.element),
      card("Versions", refresh, versions.element),
    ),
    changed(made, isPartial) {
      const isChanged = made.some((change) => change.key === key);
      isStale ||= isChanged || isPartial;
      if (isChanged && hasVersions) refresh.hidden = false;
    },
  };
}
