// The tables of the overview.

import { line } from "../../lib/bytes.js";
import { isEtcd, memberName, state } from "../../lib/cluster.js";
import { h } from "../../lib/dom.js";
import { duration, number, size, time } from "../../lib/format.js";
import { href } from "../../lib/route.js";
import { badge, card, empty, needsDolmen, keyText, note, table } from "../../lib/ui.js";

/** @import { Member, Recent } from "../../api.js" */

const ROWS = 8;
/** Members notice the same event within this many milliseconds. */
const SAME_EVENT = 6000;

/** @param {string} id */
const named = (id) => h("bdi", {}, memberName(id));

/** @param {Recent[]} answers */
export function members(answers) {
  const { leader = null, members = [] } = state.cluster ?? {};
  /** @param {Member} member */
  const cells = ({ id, learner, urls, status, error, connected, conditions }) => {
    const sample = answers.find((answer) => answer.id === id)?.samples.at(-1);
    const role =
      id === leader
        ? badge("accent", "leader")
        : badge("unknown", learner ? "learner" : leader ? "follower" : "no leader");
    const errors = (status?.errors ?? (connected || conditions ? [] : [error ?? ""])).map((text) =>
      h("div", { class: "error" }, line(text.replace(/^memberID:\d+ alarm:/, "Alarm "))),
    );
    return [
      [h("strong", {}, named(id)), h("div", { class: "muted mono" }, id)],
      [
        status || connected ? role : badge("fail", conditions ? "not serving" : "no answer"),
        connected && note("Connected to its peers; not reachable from here"),
        errors,
      ],
      h("span", { class: "mono" }, line(status?.endpoint ?? urls.join(", "))),
      status && line(status.dolmen ? `Dolmen ${status.dolmenVersion ?? ""}` : `etcd ${status.version}`),
      status?.applied,
      status && size(status.sizeInUse),
      sample && size(sample.residentBytes),
      sample && `${number(sample.cpu * 100)} %`,
    ];
  };
  if (!members.length) return empty("No member has answered yet");
  return table(
    ["Member", "Role", "Endpoint", "Version", "Applied index>", "Data>", "Memory>", "CPU>"],
    members.map(cells),
  );
}

/** What the members report about themselves; nothing if they report nothing. */
export function conditions() {
  const words = (/** @type {string} */ name) => name.replace(/\B[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
  const rows = (state.cluster?.members ?? []).flatMap(({ id, conditions }) =>
    (conditions ?? []).map(({ kind, reason, subject, since, last, count, evidence }) => [
      named(id),
      [h("strong", {}, words(kind)), reason !== "Other" && note(words(reason))],
      [!evidence.startsWith(subject) && [named(subject), ": "], line(evidence)],
      h("time", {}, time(since)),
      h("time", {}, time(last)),
      number(count),
    ]),
  );
  return (
    rows.length > 0 &&
    card("Conditions", null, table(["Member", "Condition", "Evidence", "Since", "Last", "Count>"], rows))
  );
}

/** @param {Recent[]} answers */
export function matrix(answers) {
  const ids = state.cluster?.members.map((member) => member.id) ?? [];
  if (ids.length < 2) return empty("A single member has no peers");
  /** @param {string} from @param {string} to */
  const cell = (from, to) => {
    const link = answers.find((answer) => answer.id === from)?.peers.find((peer) => peer.id === to);
    if (from === to || !link) return h("span", { class: "muted" }, from === to ? "–" : "unknown");
    if (!link.sending || !link.receiving) return badge("fail", link.sending || link.receiving ? "one way" : "down");
    return link.roundTrip
      ? badge(link.roundTrip > 0.05 ? "warn" : "pass", duration(link.roundTrip))
      : badge("unknown", "connected");
  };
  const headings = ["From", ...ids.map((id) => `to ${memberName(id)}>`)];
  return table(
    headings,
    ids.map((from) => [named(from), ...ids.map((to) => cell(from, to))]),
  );
}

/** @param {Recent[]} answers */
export function events(answers) {
  if (isEtcd()) return needsDolmen("Dolmen's members record elections, alarms and mass deletions.");
  const all = answers
    .flatMap(({ id, events }) => events.map((event) => ({ ...event, id })))
    .sort((a, b) => b.time - a.time);
  const distinct = all.filter(
    (event, at) =>
      !all
        .slice(Math.max(0, at - 20), at)
        .some(
          (other) =>
            other.text === event.text &&
            other.id !== event.id &&
            (event.kind === "backup" || other.time - event.time < SAME_EVENT),
        ),
  );
  if (!distinct.length) return empty("No events");
  /** @type {Record<string, "fail" | "warn">} */
  const tones = { no_leader: "fail", alarm: "fail", damage: "fail", deletion: "warn" };
  const rows = distinct.slice(0, ROWS).map(({ time: when, kind, text }) => {
    const period = { from: String(when - 300_000), to: String(when + 300_000) };
    const undo = kind === "deletion" && [" ", h("a", { href: href("time", period) }, "Undo…")];
    return [h("time", {}, time(when)), badge(tones[kind] ?? "unknown", kind.replace("_", " ")), [line(text), undo]];
  });
  return table(["Time", "Kind", "Event"], rows);
}

/** @param {Recent[]} answers */
export function callers(answers) {
  const all = answers
    .flatMap(({ id, callers }) => callers.map((caller) => ({ ...caller, id })))
    .sort((a, b) => b.requests - a.requests);
  const rows = all
    .slice(0, ROWS)
    .map((it) => [
      [h("code", {}, it.address), it.user && note(h("bdi", {}, line(it.user)))],
      keyText(it.prefix),
      named(it.id),
      number(it.requests),
      it.connections,
    ]);
  return (
    rows.length > 0 &&
    card("Busiest clients", null, table(["Client", "Prefix", "Member", "Requests/s>", "Connections>"], rows))
  );
}

/** @param {Recent[]} answers */
export function slowRequests(answers) {
  const all = answers.flatMap(({ slow }) => slow).sort((a, b) => b.time - a.time);
  const rows = all
    .slice(0, ROWS)
    .map((it) => [h("time", {}, time(it.time)), [it.method, note(line(it.detail))], duration(it.duration)]);
  return rows.length > 0 && card("Slow requests", null, table(["Time", "Request", "Took>"], rows));
}
