// What uses the space, and when the quota will be full.

import { call } from "../lib/api.js";
import { encode, line } from "../lib/bytes.js";
import { isEtcd, memberName, state } from "../lib/cluster.js";
import { fill, h } from "../lib/dom.js";
import { count, duration, number, size } from "../lib/format.js";
import { href } from "../lib/route.js";
import {
  callout,
  card,
  command,
  empty,
  figure,
  heading,
  keyParts,
  needsDolmen,
  note,
  problemView,
  prose,
  region,
  stack,
  table,
  tabs,
} from "../lib/ui.js";

/** @import { Member, PrefixQuota, Usage } from "../api.js" */

/** The parts of a member's disk, with their bytes. @param {NonNullable<Member["status"]>} status @param {Usage} [usage] @returns {[string, number][]} */
function parts(status, usage) {
  if (!usage)
    return [
      ["In use", status.sizeInUse],
      ["Free until defragmented", status.size - status.sizeInUse],
    ];
  const { live, superseded, history, log, disk } = usage;
  return [
    ["Live", live - superseded],
    ["Superseded", superseded],
    ["History", history],
    ["Garbage", Math.max(0, disk - live - history)],
    ["Log", log],
  ];
}

/** @param {string} id @param {[string, number][]} used @param {number | null} free */
function memberBar(id, used, free) {
  const sum = used.reduce((sum, [, bytes]) => sum + bytes, 0);
  /** @type {[string, number][]} */
  const parts = free === null ? used : [...used, ["Free", free]];
  const total = sum + (free ?? 0);
  return stack(
    h("div", { class: "row apart" }, h("strong", {}, h("bdi", {}, memberName(id))), note(`${size(sum)} used`)),
    h(
      "div",
      { class: "stacked" },
      parts.map(([, bytes], at) => h("i", { class: `series-${at}`, "--share": bytes / Math.max(1, total) })),
    ),
    h(
      "div",
      { class: "legend" },
      parts.map(([label, bytes], at) => h("span", { class: `series-${at}` }, h("i"), label, h("b", {}, size(bytes)))),
    ),
  );
}

/** @param {AbortSignal} signal */
async function memberCards(signal) {
  const { members: answers, command: text } = await call("space", {}, signal);
  const members = (state.cluster?.members ?? []).flatMap(({ id, status }) =>
    status ? [{ status, ...answers.find((answer) => answer.id === id), id }] : [],
  );
  // etcd's quota counts its whole file.
  const used = (/** @type {(typeof members)[number]} */ { status, usage }) =>
    usage?.live ?? (status.dolmen ? status.sizeInUse : status.size);
  const fullest = members.toSorted((a, b) => used(b) - used(a))[0];
  if (!fullest) return empty("No member answers");
  const [quota, fullIn] = [fullest.usage?.quota ?? fullest.status.quota, fullest.usage?.fullIn];
  const damaged = members.reduce((sum, { usage }) => sum + (usage?.damaged ?? 0), 0);
  const restricted = new Map(answers.flatMap((answer) => answer.restricted ?? []));
  const first = state.cluster?.history?.first.time;
  return [
    h(
      "div",
      { class: "figures" },
      figure(
        "Quota used",
        quota > 0 ? `${number((used(fullest) / quota) * 100)} %` : "–",
        `${size(used(fullest))}${quota > 0 ? ` of ${size(quota)}` : ""}`,
      ),
      figure(
        "Full in",
        fullIn ? duration(fullIn) : "–",
        fullIn
          ? "at the last day's growth"
          : fullest.usage
            ? "no growth, or under an hour of data"
            : "not reported by the member",
      ),
      fullest.usage && figure("Keys", number(fullest.usage.keys)),
      Boolean(first) &&
        figure(
          "Undo reaches back",
          duration(Math.round((Date.now() - (first ?? 0)) / 1000)),
          fullest.usage && `${size(fullest.usage.history)} of history, outside the quota`,
        ),
    ),
    restricted.size > 0 &&
      callout(
        "fail",
        prose(
          "These keys grew above the quota and may not grow further. Stop their writer, and delete what is not needed.",
        ),
        [...restricted].map(([name, bytes]) =>
          h("p", {}, h("bdi", { class: "mono" }, keyParts(line(name))), `: ${size(bytes)} of the newest data`),
        ),
      ),
    damaged > 0 &&
      callout("fail", prose(`${count(damaged, "damaged record")} waiting for repair. See doctor on the overview.`)),
    card(
      "Disk of each member",
      null,
      members.map(({ id, status, usage, problem }) =>
        problem
          ? stack(h("strong", {}, memberName(id)), problemView(problem))
          : memberBar(id, parts(status, usage), usage?.free ?? null),
      ),
      !isEtcd() && note("Live and superseded data count for the quota. Compaction turns superseded data into history."),
      !isEtcd() && command(text),
    ),
  ];
}

/** A group's name, as a link to its keys. @param {string} by @param {string} name @param {string} prefix */
function groupLink(by, name, prefix) {
  if (!name) return note("others");
  const text = h("bdi", { class: "mono key-name" }, keyParts(line(name)));
  if (name === "(none)" || !prefix) return text;
  // The objects of a namespace are spread over the folders of all resources.
  return h("a", { href: href("keys", by === "namespace" ? { q: encode(`/${name}/`) } : { prefix }) }, text);
}

/** @param {PrefixQuota[]} quotas */
function quotaTable(quotas) {
  /** @param {number} used @param {number} limit @param {(value: number) => string} format */
  const cell = (used, limit, format) =>
    limit > 0 ? `${format(used)} of ${format(limit)} (${number((used / limit) * 100)} %)` : format(used);
  const rows = quotas.map(({ name, prefix, bytes, maxBytes, keys, maxKeys }) => [
    groupLink("prefix", name, prefix),
    cell(bytes, maxBytes, size),
    cell(keys, maxKeys, number),
  ]);
  return table(["Prefix with a quota", "Size>", "Keys>"], rows);
}

/** @param {string} asked @param {number} depth @param {AbortSignal} signal */
async function groupTable(asked, depth, signal) {
  const answer = await call("space-groups", { by: asked, depth }, signal);
  const { by, groups, quotas, total, uncounted, command: text } = answer;
  const most = Math.max(1, ...groups.map(({ bytes, superseded }) => bytes + superseded));
  const rows = groups.map(({ name, prefix, keys, bytes, superseded, rate, watchers }) => [
    groupLink(by, name, prefix),
    [h("span", { class: "bar", "--share": (bytes + superseded) / most }), size(bytes + superseded)],
    size(superseded),
    number(keys),
    rate === null ? "–" : number(rate),
    number(watchers),
  ]);
  /** @type {[string, string, boolean][]} */
  const choices = ["resource", "namespace"].map((one) => [`By ${one}`, href("space", { by: one }), by === one]);
  for (const one of [1, 2, 3])
    choices.push([
      one === 1 ? "By prefix" : `${one} levels`,
      href("space", { by: "prefix", depth: String(one) }),
      by === "prefix" && depth === one,
    ]);
  return [
    tabs("Grouping", choices),
    rows.length ? table(["Group", "Size", "Superseded>", "Keys>", "Writes/s>", "Watchers>"], rows) : empty("No keys"),
    total > groups.length && note(`And ${count(total - groups.length, "smaller group")}.`),
    uncounted > 0 &&
      note(`Watchers are not counted on ${count(uncounted, "member")} that did not respond or run etcd.`),
    command(text),
    quotas ? quotas.length > 0 && quotaTable(quotas) : note("The quotas of prefixes could not be read."),
  ];
}

/** @type {import("../lib/route.js").Page} */
export function space(root, { by = "", depth = "1" }, signal) {
  const levels = Math.min(9, Math.max(1, parseInt(depth) || 1));
  const groups = isEtcd()
    ? needsDolmen("Dolmen's members report which keys use the space, and when the quota will be full.")
    : region(signal, (own) => groupTable(by, levels, own)).element;
  fill(
    root,
    heading("Space", "What uses the space, and when the quota will be full."),
    region(signal, memberCards).element,
    card("Largest groups of keys", null, groups),
  );
}
