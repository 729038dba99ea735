//! Prints what `salvage` has recovered, how far it can be trusted, and what to do next.

use std::collections::BTreeMap;
use std::path::Path;

use dolmen_cli::json::{self, Object};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Call, escape, humanize, print};
use dolmen_kubernetes::Layout;
use dolmen_salvage::{Authentication, Basis, Doubt, Loss, Program, Reason, Report, Verdict};

/// The text names this many losses, damaged files, and keys for each reason. JSON has all.
const SHOWN: usize = 8;

pub fn print_json(report: &Report, target: Option<&Path>) {
    let loss = |loss: &Loss| {
        let object = Object::new().text("kind", loss.name()).text("text", &loss.to_string());
        let ranges = if let Loss::Revisions(ranges) = loss { &ranges[..] } else { &[] };
        object
            .list_or_none("revisions", ranges.iter().map(|range| format!("[{},{}]", range.start(), range.end())))
            .end()
    };
    let damaged_files: Vec<String> = report.damaged_files.iter().map(|path| path.display().to_string()).collect();
    let authentication = match report.authentication {
        Authentication::Off => "off",
        Authentication::On => "on",
        Authentication::RootOnly => "root-only",
    };
    let doubt = |doubt: &Doubt| {
        let object = Object::new().bytes("key", &doubt.key).text("reason", doubt.reason.name());
        object.boolean("included", doubt.is_included).end()
    };
    let checks = Object::new()
        .boolean("checksums", report.checks.has_checksums)
        .boolean("secondTree", report.checks.has_second_tree)
        .uint("loggedValues", report.checks.logged_values);
    let object = Object::new()
        .text_or_none("file", &target.map(Path::to_string_lossy).unwrap_or_default())
        .text("program", if report.program == Program::Etcd { "etcd" } else { "dolmen" })
        .int("revision", report.revision)
        .text("verdict", report.verdict().name())
        .boolean("exact", report.is_exact())
        .uint("index", report.index)
        .uint("latestIndex", report.latest_index)
        .raw("checks", &checks.end())
        .uint("keys", report.keys)
        .uint("leases", report.leases as u64)
        .uint("users", report.users as u64)
        .text("authentication", authentication)
        .uint("replayedEntries", report.replayed_entries)
        .uint("voters", report.voters as u64)
        .texts("damagedFiles", &damaged_files)
        .text_or_none("usedCopy", &report.used_copy.as_deref().map(Path::to_string_lossy).unwrap_or_default())
        .list("lost", report.losses.iter().map(loss))
        .texts("limits", &limits(report))
        .raw("doubtful", &json::list(report.doubtful.iter().map(doubt)));
    print(object.end() + "\n");
}

pub fn print_text(call: &Call, report: &Report, target: Option<&Path>) {
    let sections = [summary(report, target), verdict(call, report), access(report), next_steps(call, report, target)];
    let sections: Vec<String> = sections.into_iter().filter(|lines| !lines.is_empty()).map(escape::lines).collect();
    print(sections.join("\n"));
}

fn summary(report: &Report, target: Option<&Path>) -> Vec<String> {
    let content = format!(
        "revision {}, with {}, {} and {}",
        report.revision,
        humanize::count(report.keys, "key"),
        humanize::count(report.leases as u64, "lease"),
        humanize::count(report.users as u64, "user")
    );
    let data = if report.program == Program::Etcd { "etcd's database" } else { "Dolmen's store" };
    let entries = match report.replayed_entries {
        1 => "1 entry".to_owned(),
        count => format!("{count} entries"),
    };
    let basis = match report.basis {
        Basis::Log => format!("  from the log alone: {entries}"),
        Basis::Stored { revision } if report.replayed_entries == 0 => format!("  from {data} at revision {revision}"),
        Basis::Stored { revision } => format!("  from {data} at revision {revision}, and {entries} of the log"),
    };
    let written = match target {
        Some(target) => format!("Wrote {}: {content}.", target.display()),
        None => format!("A snapshot would have {content}. Nothing was written."),
    };
    let damaged = report.damaged_files.iter().map(|path| format!("damaged: {}", path.display()));
    let copy = report.used_copy.iter().map(|path| format!("  read in place of db: {}", path.display()));
    [vec![written, basis], copy.collect(), first_few(damaged.collect())].concat()
}

/// Indents the first lines, and counts the others.
fn first_few(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > SHOWN + 1 {
        let others = lines.split_off(SHOWN).len();
        lines.push(format!("and {others} more"));
    }
    lines.into_iter().map(|line| format!("  {line}")).collect()
}

fn verdict(call: &Call, report: &Report) -> Vec<String> {
    let mut lines = match report.verdict() {
        Verdict::Verified => {
            vec![
                "It is verified: checksums cover the state at that revision, and no file shows a later one.".to_owned(),
            ]
        }
        Verdict::Consistent => consistent(report),
        Verdict::Incomplete => incomplete(call, report),
    };
    let limits = limits(report);
    if !limits.is_empty() {
        lines.push("What these files cannot tell:".to_owned());
        lines.extend(first_few(limits));
    }
    lines
}

fn consistent(report: &Report) -> Vec<String> {
    let tree = match report.checks.has_second_tree {
        true => "  the database's two trees lead to the same keys",
        false => "  the database has no second whole tree to compare with",
    };
    let log = match report.checks.logged_values {
        0 => "  the log confirms none of the stored values".to_owned(),
        count => format!("  the log confirms {count} of the stored values"),
    };
    vec!["It is consistent: no file contradicts it, or shows a later state.".to_owned(), tree.to_owned(), log]
}

/// What is missing, then the keys with evidence against them, and then the general doubt.
fn incomplete(call: &Call, report: &Report) -> Vec<String> {
    let mut lines = vec!["It is INCOMPLETE.".to_owned()];
    let (included, missing): (Vec<&Doubt>, Vec<&Doubt>) = report.doubtful.iter().partition(|doubt| doubt.is_included);
    if !missing.is_empty() {
        lines.push(format!("{} may be missing:", humanize::count(missing.len() as u64, "key")));
        lines.extend(first_few(by_kind(&missing)));
    }
    lines.extend(losses(report));
    // A wrong checksum casts the same doubt on every key.
    let is_general = |doubt: &&Doubt| {
        doubt.reason.is_general() || doubt.reason == Reason::Damaged && report.losses.contains(&Loss::Checksum)
    };
    let (general, specific): (Vec<&Doubt>, Vec<&Doubt>) = included.into_iter().partition(is_general);
    let mut by_reason: BTreeMap<Reason, Vec<String>> = BTreeMap::new();
    specific.iter().for_each(|doubt| by_reason.entry(doubt.reason).or_default().push(escape::name(&doubt.key)));
    for (reason, names) in by_reason {
        lines.push(format!("{}, where {}:", humanize::count(names.len() as u64, "doubtful key"), reason.text()));
        lines.extend(first_few(names));
        if reason == Reason::Malformed {
            lines.push(
                "  such a key breaks every list of its kind: after the restore, remove it with `etcdctl del`".into(),
            );
        }
    }
    if !general.is_empty() {
        let keys = humanize::count(general.len() as u64, if specific.is_empty() { "key" } else { "other key" });
        lines.push(format!("What is lost may also have affected {keys}, but nothing points to a particular one."));
    }
    if !report.doubtful.is_empty() || report.losses.len() > SHOWN + 1 {
        lines.push(format!("To list all: {} --plan -w json", again(call)));
    }
    lines
}

/// Counts Kubernetes' objects by kind and namespace, and names all other keys.
fn by_kind(doubts: &[&Doubt]) -> Vec<String> {
    let layout = Layout::default();
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut others = Vec::new();
    for doubt in doubts {
        let Some(name) = layout.name(&doubt.key) else {
            others.push(escape::name(&doubt.key));
            continue;
        };
        let namespace = name.namespace.filter(|_| name.resource != "namespaces");
        let place = namespace.map(|namespace| format!(" in {}", escape::name(namespace))).unwrap_or_default();
        *counts.entry(escape::name(name.resource.as_bytes()) + &place).or_default() += 1;
    }
    counts.into_iter().map(|(kind, count)| format!("{kind}: {count}")).chain(others).collect()
}

fn losses(report: &Report) -> Vec<String> {
    let mut lines = first_few(report.losses.iter().map(Loss::to_string).collect());
    if report.latest_index > report.index {
        lines
            .push(format!("  it reaches log entry {}, and the files show entry {}", report.index, report.latest_index));
    }
    if report.losses.contains(&Loss::Log) {
        lines.push("  if the member ran with --wal-dir, salvage again with that flag".to_owned());
    }
    if report.losses.contains(&Loss::IncompleteLog) {
        lines.push(
            "  check that the right disk is mounted for the log, and that no mount covers another log".to_owned(),
        );
    }
    if !lines.is_empty() {
        lines.insert(0, "What is lost:".to_owned());
    }
    lines
}

/// This command with the same source.
fn again(call: &Call) -> Suggestion {
    let command = Suggestion::elsewhere("dolmen salvage").arg(&call.args()[0]).flag("wal-dir", call.text("wal-dir"));
    command.flag("identity", call.text("identity"))
}

/// What may be wrong even with an exact snapshot.
fn limits(report: &Report) -> Vec<String> {
    let limits = [
        (
            report.program == Program::Etcd && report.basis != Basis::Log && !report.checks.has_checksums,
            "etcd's pages have no checksums, so a changed value or an old page may go unnoticed",
        ),
        (
            report.program == Program::Etcd && report.basis != Basis::Log && report.checks.has_checksums,
            "a snapshot's hash does not show damage from before it was saved",
        ),
        (
            !report.is_exact() && report.replayed_entries > 0,
            "a replay on incomplete data may count other revisions than the cluster did",
        ),
        (report.has_log, "a lost end of the log looks like a torn write"),
        (!report.has_log, "without a log, writes after the last stored one leave no trace"),
        (report.voters > 1, "the other members may have later writes"),
    ];
    limits.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

fn access(report: &Report) -> Vec<String> {
    let lines: &[&str] = match report.authentication {
        Authentication::Off => &[],
        Authentication::On => &["Authentication is on, with the same users and passwords."],
        Authentication::RootOnly if report.has_new_password => &[
            "Authentication was or may have been on, so it is on. Only root is left, with the new password.",
            "  Log in as root, and add the other users again, or run `etcdctl --user root auth disable`.",
        ],
        Authentication::RootOnly => &[
            "Authentication was or may have been on, so it is on. Only root is left, without a password.",
            "  Do not restore this file, unless you have a client certificate with CN=root: nobody else could log in.",
        ],
    };
    let is_changed = report.authentication == Authentication::On && report.has_new_password;
    let lines =
        if is_changed { &["Authentication is on, with the same users. Root has the new password."] } else { lines };
    lines.iter().map(|line| (*line).to_owned()).collect()
}

fn next_steps(call: &Call, report: &Report, target: Option<&Path>) -> Vec<String> {
    if report.authentication == Authentication::RootOnly && !report.has_new_password {
        return vec![
            "To regain root, write a new password into a file, and salvage again:".to_owned(),
            format!("  {} --to NEW-FILE --root-password-file FILE", again(call)),
        ];
    }
    let Some(target) = target else { return Vec::new() };
    let restore = Suggestion::elsewhere("dolmen restore").arg(&target.to_string_lossy());
    let mut lines = vec![
        "If the other members still have a quorum, do not restore this file: replace the damaged member.".to_owned(),
    ];
    if report.voters > 1 {
        lines.push(
            "Otherwise stop all members, salvage each, and compare the reports: even a verified file may be far behind."
                .to_owned(),
        );
        lines.push(
            "Build a new cluster from the one with the highest revision, if its losses allow. On each member:"
                .to_owned(),
        );
    } else {
        lines.push("Otherwise build a new cluster from it, which raises the revision:".to_owned());
    }
    lines.push(format!(
        "  {restore} --data-dir NEW-DIR --name NAME --initial-cluster NAME=PEER-URL{} --initial-advertise-peer-urls PEER-URL",
        if report.voters > 1 { ",..." } else { "" }
    ));
    lines
}
