// The backup repositories: what can be restored, how fresh it is, and whether it was tested.

import { call } from "../lib/api.js";
import { line } from "../lib/bytes.js";
import { isEtcd } from "../lib/cluster.js";
import { fill, h } from "../lib/dom.js";
import { ago, count, duration, size, time } from "../lib/format.js";
import {
  badge,
  blank,
  button,
  callout,
  card,
  command,
  dialog,
  empty,
  field,
  figure,
  form,
  heading,
  input,
  needsDolmen,
  note,
  notice,
  perform,
  prose,
  region,
  stack,
  table,
  writeButton,
} from "../lib/ui.js";
import { buttons } from "./keys/edit.js";

/** @import { Backups, Repository } from "../api.js" */
/** @import { Content } from "../lib/dom.js" */

/**
 * A dialog that explains an action, shows its command, and runs it.
 * @param {string} title @param {Content} about @param {string} text @param {() => Promise<Content>} action @param {() => void} done
 */
function confirm(title, about, text, action, done) {
  const modal = dialog(title);
  const [submit, outcome] = [
    h("button", { class: "primary", autofocus: true }, "Start"),
    h("div", { class: "stack", role: "status" }),
  ];
  const run = async () => {
    fill(outcome, note("Working. The operation continues if you close this dialog."));
    fill(outcome, await action().finally(done));
    submit.hidden = true;
    if (!outcome.isConnected) notice(outcome);
  };
  modal.show(
    form(
      "stack",
      () => perform(submit, outcome, run),
      about,
      command(text),
      outcome,
      buttons(button("Close", modal.close), submit),
    ),
  );
}

/** @param {Repository} found @param {() => void} done */
function actions({ url: repository, commands }, done) {
  const verify = async () => {
    const { damaged, encrypted } = await call("backup-verify", { repository });
    const good = encrypted ? "All its objects are intact. Members cannot decrypt them." : "The newest backup is good.";
    return callout(damaged.length ? "fail" : "pass", (damaged.length ? damaged : [good]).map(prose));
  };
  const drill = async () => {
    const { revision, took } = await call("backup-drill", { repository });
    return callout(
      "pass",
      prose(`Revision ${revision} came back in ${duration(took / 1000)}, and was equal to the backup.`),
    );
  };
  const backUp = () => {
    const label = input({});
    const make = async () =>
      callout(
        "pass",
        prose(
          `Backed up and verified revision ${(await call("backup-now", { repository, label: label.value })).revision}.`,
        ),
      );
    confirm(
      "Back up now",
      field("Label, to keep this backup until it is released (--label)", label),
      commands.now,
      make,
      done,
    );
  };
  return [
    button("Verify", () =>
      confirm("Verify", note("Reads the newest base backup and the archive after it."), commands.verify, verify, done),
    ),
    writeButton("Drill", () =>
      confirm(
        "Drill",
        note("Restores the newest state into a temporary member, and compares it."),
        commands.drill,
        drill,
        done,
      ),
    ),
    writeButton("Back up now", backUp, "primary"),
  ];
}

/** The restorable periods as a band, with a mark for each base. @param {Backups} backups */
function coverage({ runs, bases }) {
  const [from, to] = [Math.min(...runs.map((run) => run.from)), Math.max(Date.now(), ...runs.map((run) => run.to))];
  const share = (/** @type {number} */ millis) => `${Math.max(0, ((millis - from) / Math.max(1, to - from)) * 100)}%`;
  const spans = runs.map((run) => h("i", { "--from": share(run.from), "--to": share(run.to) }));
  const marks = bases.map((base) => h("b", { "--from": share(base.time), title: `Base at ${time(base.time)}` }));
  return stack(
    h("div", { class: "coverage", role: "img", "aria-label": "Restorable periods and base backups" }, spans, marks),
    h("div", { class: "axis" }, h("span", {}, time(from)), h("span", {}, "now")),
    runs
      .slice(-5)
      .map((run) =>
        h(
          "p",
          {},
          run.first === run.last
            ? `Revision ${run.first} (${time(run.from)})`
            : `Every revision from ${run.first} (${time(run.from)}) to ${run.last} (${time(run.to)})`,
        ),
      ),
  );
}

/** @param {Repository} repository @param {AbortSignal} signal */
async function content({ url, commands }, signal) {
  const found = await call("backup-list", { repository: url }, signal);
  const timelines = found.timelines.map(({ id, own, state, origin, parent, fork, began, lastWrite, revision }) => [
    [h("code", {}, id), " ", own && badge("accent", "this cluster")],
    badge(state === "latest" ? "pass" : ["disputed", "conflict"].includes(state) ? "fail" : "unknown", state),
    [origin, parent !== "" && note(`from ${parent} at revision ${fork}`)],
    time(began),
    time(lastWrite),
    revision,
  ]);
  const bases = found.bases.map(({ id, time: when, revision, bytes, member, label, encrypted }) => [
    h("code", {}, id),
    h("time", {}, time(when)),
    h("bdi", {}, line(member)),
    [label !== "" && badge("accent", line(label)), " ", encrypted && badge("unknown", "encrypted")],
    revision,
    size(bytes),
  ]);
  return [
    ...found.damaged.map((text) => callout("fail", prose(`Damaged: ${text}`))),
    h("h3", {}, "What can be restored"),
    found.runs.length ? coverage(found) : empty("Nothing yet"),
    timelines.length > 0 && [
      h("h3", {}, "Timelines"),
      table(["Timeline", "State", "Origin", "Began", "Last write", "Revision>"], timelines),
    ],
    bases.length > 0 && [
      h("h3", {}, "Base backups"),
      table(["Base", "Time", "Made by", "Label", "Revision>", "Size>"], bases),
    ],
    found.total > bases.length && note(`And ${count(found.total - bases.length, "older base")}.`),
    command(commands.list),
  ];
}

/** @param {Repository} repository @param {string} schedule @param {() => void} reload @param {AbortSignal} signal */
function repositoryCard(repository, schedule, reload, signal) {
  const { url, newest, archive, drill, verified, running, sameDisk, unknown, practice, errors } = repository;
  return card(
    [
      h("bdi", { class: "mono" }, line(url)),
      " ",
      running && badge("accent", "backing up"),
      practice && badge("warn", "practice"),
    ],
    actions(repository, reload),
    errors.map((text) => callout("fail", prose(text))),
    sameDisk &&
      callout(
        "warn",
        prose(
          "this repository is on the same disk as the data, and would be lost with it. Add a repository on another disk.",
        ),
      ),
    h(
      "div",
      { class: "figures" },
      figure("Newest base", newest ? ago(newest.time) : unknown ? "Not read yet" : "None", schedule),
      figure(
        "Archive lag",
        archive ? duration(archive.lag) : "No archive",
        archive && `up to revision ${archive.revision}`,
      ),
      figure(
        "Last verified again",
        verified ? ago(verified) : "Not yet",
        "each base was first verified when it was made",
      ),
      figure("Last drill", drill ? ago(drill.time) : "Never", drill && `recovered in ${duration(drill.took / 1000)}`),
    ),
    region(signal, (own) => content(repository, own)).element,
  );
}

/** @type {import("../lib/route.js").Page} */
export function backups(root, _, signal) {
  const about = "What can be restored, and when it was last tested.";
  if (isEtcd())
    return fill(
      root,
      heading("Backups", about),
      card(
        "Repositories",
        null,
        needsDolmen("Dolmen's members back up every revision, verify it, and practise restoring it."),
      ),
    );
  const area = region(signal, async (own) => {
    const { repositories, interval, schedule } = await call("backups", {}, own);
    const none = blank(
      "warn",
      "This cluster makes no backups",
      prose(
        "start the members with `--backup-repo` and a directory or a bucket's URL. Undo needs no backup, but its history does not survive the loss of the disks.",
      ),
    );
    const when = schedule ? `schedule: ${schedule}` : `one every ${duration(interval)}`;
    return repositories.length
      ? repositories.map((repository) => repositoryCard(repository, when, () => area.reload(), own))
      : card("Repositories", null, none);
  });
  fill(root, heading("Backups", about, button("Refresh", area.reload)), area.element);
}
