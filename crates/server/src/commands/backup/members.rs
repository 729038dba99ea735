//! The subcommands of `backup` that ask a member: `status`, `now`, and without a repository `list`, `verify` and `drill`.

mod now;

use dolmen_admin::cluster::view::{all, cause};
use dolmen_admin::hints;
use dolmen_cli::json::{self, Object};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Args, Call, Command, Failure, Flag, escape, humanize, note};
use dolmen_client::{Code, Error};
use dolmen_ctl::output::{Format, write_stdout};
use dolmen_ctl::past;
use dolmen_proto::dolmen::NO_REPOSITORY;
use dolmen_proto::dolmen::v1::{
    BackupArchive, BackupBase, BackupDrill, BackupDrillRequest, BackupListRequest, BackupRepository, BackupRun,
    BackupStatusRequest, BackupVerifyRequest,
};

use crate::commands::restore::TO_REV;
use crate::connect::{self, Limit, Link};

const REPO: Flag = Flag::text("repo", "", "One of the member's --backup-repo URLs (default: the first)").alias("from");

pub static STATUS: Command = Command {
    usage: "status",
    short: "Show the backup status of each endpoint (exit code 3 if a repository fails, is behind, has no backup or has a backup timeline conflict)",
    args: Args::None,
    run: Some(status),
    ..Command::NEW
};

pub static LIST: Command = Command {
    usage: "list",
    aliases: &["ls"],
    short: "List the base backups, oldest first, and the revisions that can be restored",
    flags: &[REPO],
    args: Args::None,
    run: Some(list),
    ..Command::NEW
};

pub static NOW: Command = Command {
    usage: "now",
    suggest_for: &["create"],
    short: "Create a base backup now, and wait until it is verified",
    flags: &[
        REPO,
        Flag::text("label", "", "Keep the backup until 'backup release'; without --repo, make it in all repositories"),
    ],
    args: Args::None,
    run: Some(now::run),
    ..Command::NEW
};

pub static VERIFY: Command = Command {
    usage: "verify [base]",
    short: "Verify a base backup; by default the newest, and the archive after it (exit code 3 if damaged)",
    flags: &[REPO, Flag::boolean("all", "Verify the whole repository")],
    args: Args::AtMost(1),
    run: Some(verify),
    ..Command::NEW
};

pub static DRILL: Command = Command {
    usage: "drill [base]",
    short: "Test a backup: restore it, start a temporary member, and report the recovery time",
    flags: &[REPO, Flag::text("at", "", "Use the state at this revision (rev:N)"), TO_REV],
    args: Args::AtMost(1),
    run: Some(drill),
    ..Command::NEW
};

/// The error for a failed call. A member without a repository has exit code 10, so that scripts can recognise it.
fn refused(error: &Error) -> Failure {
    let failure = hints::failure_of_ours(error, "makes no backups");
    if error.code() == Code::FailedPrecondition && error.message() == NO_REPOSITORY {
        let failure = Failure::new(10, failure.text().unwrap_or_default());
        let points = Suggestion::here("dolmen restore points");
        failure.hint(format!(
            "keys deleted within --history-keep can be restored without a backup: run `{points}`, then `undo`"
        ))
    } else {
        failure
    }
}

/// Prints `text` in the format `simple`, and `object` in the format `json`.
fn show(link: &Link, text: impl FnOnce() -> String, object: impl FnOnce() -> Object) -> Result<(), Failure> {
    let shown = match link.printer.format() {
        Format::Simple => text(),
        Format::Json => object().end() + "\n",
        _ => return Err(link.printer.unsupported()),
    };
    write_stdout(shown.as_bytes())
}

/// Prints each damaged backup object on stderr, and fails with exit code 3 if there is any.
fn outcome(damaged: &[String]) -> Result<(), Failure> {
    for what in damaged {
        note(format!("damaged: {what}"));
    }
    if damaged.is_empty() { Ok(()) } else { Err(Failure::silent(3)) }
}

fn object(base: &BackupBase) -> Object {
    Object::new()
        .text("id", &base.id)
        .int("time_unix_millis", base.time)
        .int("revision", base.revision)
        .int("compact_revision", base.compact_revision)
        .uint("hash_kv", base.hash_kv.into())
        .int("records", base.records)
        .int("bytes", base.bytes)
        .text("member", &base.member)
        .text("label", &base.label)
        .boolean("encrypted", base.encrypted)
}

fn line(base: &BackupBase) -> String {
    let BackupBase { id, time, revision, bytes, member, label, .. } = base;
    super::repository::base_line(id, *time, *revision, bytes.unsigned_abs(), member, label)
}

fn status(call: &Call) -> Result<(), Failure> {
    connect::run(call, Limit::Command, async |link| {
        let (mut lines, mut objects, mut well) = (String::new(), Vec::new(), true);
        let clients = link.options.endpoints.iter().map(|endpoint| link.client.at(endpoint));
        let answers =
            all(clients.map(|client| async move { client.backup_status(BackupStatusRequest {}).await }).collect())
                .await;
        let failure = answers.iter().find_map(|answer| answer.as_ref().err()).map(refused);
        if answers.iter().all(Result::is_err) {
            return failure.map_or(Ok(()), Err);
        }
        for (endpoint, answer) in link.options.endpoints.iter().zip(answers) {
            let failed =
                |error: &_| note(format!("Failed to get the backups of endpoint {endpoint} ({})", cause(error)));
            let Ok(answer) = answer.inspect_err(failed) else { continue };
            for repository in &answer.repositories {
                let archived = repository.archive.as_ref().is_none_or(|archive| archive.error.is_empty());
                well &= archived
                    && repository.drill_error.is_empty()
                    && repository.damage.is_empty()
                    && repository.error.is_empty()
                    && repository.newest.is_some();
                lines.push_str(&repository_line(endpoint, repository));
                let object = repository_object(endpoint, answer.interval, repository);
                objects.push(object.text("schedule", &answer.schedule).end());
            }
        }
        show(&link, || lines, || Object::new().list("repositories", objects))?;
        failure.or_else(|| (!well).then(|| Failure::silent(3))).map_or(Ok(()), Err)
    })
}

fn repository_line(endpoint: &str, repository: &BackupRepository) -> String {
    let BackupRepository { url, newest, failures, error, running, same_disk, archive, drill, drill_error, .. } =
        repository;
    let encrypted = newest.as_ref().is_some_and(|base| base.encrypted);
    let none =
        if repository.unknown { "not known yet: the member has not read the repository" } else { "no backup yet" };
    let newest = newest
        .as_ref()
        .map_or(none.to_owned(), |base| format!("revision {} of {}", base.revision, past::shown(base.time)));
    let mut line = format!("{endpoint}  {url}  {newest}");
    if let Some(BackupArchive { revision, lag, .. }) = archive {
        line.push_str(&format!(", archived up to revision {revision}, {lag}s ago"));
    }
    if repository.practice {
        line.push_str(", for practice: 'latest' never selects these backups");
    }
    if *running {
        line.push_str(", backup in progress");
    }
    if *same_disk {
        line.push_str(", ON THE DISK OF THE DATA: add a repository on another disk");
    }
    match drill {
        Some(BackupDrill { time, took, .. }) => {
            line.push_str(&format!(", drilled {} in {:.1}s", past::shown(*time), *took as f64 / 1000.0));
        }
        None if encrypted => line.push_str(", not drilled: no key"),
        None => {}
    }
    if !drill_error.is_empty() {
        line.push_str(&format!(", DRILL FAILED: {drill_error}"));
    }
    if repository.verified > 0 {
        line.push_str(&format!(", last verified {}", past::shown(repository.verified)));
    }
    if !repository.damage.is_empty() {
        line.push_str(&format!(", DAMAGED: {}", repository.damage));
    }
    if *failures == 0 && !error.is_empty() {
        line.push_str(&format!(", ERROR: {error}"));
    } else if !error.is_empty() {
        line.push_str(&format!(", FAILED ({failures} times so far): {error}"));
    }
    if let Some(BackupArchive { failures, error, .. }) = archive.as_ref().filter(|archive| !archive.error.is_empty()) {
        line.push_str(&match failures {
            0 => format!(", BEHIND: {error}"),
            _ => format!(", ARCHIVE FAILED ({failures} times so far): {error}"),
        });
    }
    escape::lines([line])
}

fn repository_object(endpoint: &str, interval: i64, repository: &BackupRepository) -> Object {
    let newest = repository.newest.as_ref().map_or("null".to_owned(), |base| object(base).end());
    Object::new()
        .text("endpoint", endpoint)
        .text("repository", &repository.url)
        .int("interval_seconds", interval)
        .raw("newest", &newest)
        .int("failures", repository.failures)
        .text("error", &repository.error)
        .boolean("running", repository.running)
        .boolean("same_disk", repository.same_disk)
        .raw("drill", &repository.drill.as_ref().map_or("null".to_owned(), |drill| drill_object(drill).end()))
        .text("drill_error", &repository.drill_error)
        .int("verified_unix_millis", repository.verified)
        .text("damage", &repository.damage)
        .raw("archive", &repository.archive.as_ref().map_or("null".to_owned(), archive_object))
        .boolean("unknown", repository.unknown)
        .boolean("practice", repository.practice)
}

fn drill_object(drill: &BackupDrill) -> Object {
    let object = Object::new().int("revision", drill.revision).int("time_unix_millis", drill.time);
    object.float("seconds", drill.took as f64 / 1000.0)
}

fn archive_object(archive: &BackupArchive) -> String {
    let BackupArchive { revision, lag, failures, error } = archive;
    let object = Object::new().int("revision", *revision).int("lag_seconds", *lag);
    object.int("failures", *failures).text("error", error).end()
}

fn list(call: &Call) -> Result<(), Failure> {
    let repository = call.text("repo").to_owned();
    connect::run(call, Limit::IfGiven, async |link| {
        let answer =
            link.client.backup_list(BackupListRequest { repository }).await.map_err(|error| refused(&error))?;
        let bases = || answer.bases.iter().map(|base| object(base).end());
        let runs = || answer.runs.iter().map(|run| run_object(run).end());
        let object =
            || Object::new().list("bases", bases()).list("restorable", runs()).raw("damaged", &texts(&answer.damaged));
        let text = || answer.bases.iter().map(line).chain(answer.runs.iter().map(run_line)).collect();
        show(&link, text, object)?;
        outcome(&answer.damaged)
    })
}

fn run_object(run: &BackupRun) -> Object {
    let BackupRun { first, last, first_time, last_time } = *run;
    let object = Object::new().int("first", first).int("last", last);
    object.int("first_time_unix_millis", first_time).int("last_time_unix_millis", last_time)
}

fn run_line(run: &BackupRun) -> String {
    let BackupRun { first, last, first_time, last_time } = *run;
    super::repository::run_line((first, past::shown(first_time)), (last, past::shown(last_time)))
}

fn texts(texts: &[String]) -> String {
    json::list(texts.iter().map(|text| json::text(text)))
}

fn verify(call: &Call) -> Result<(), Failure> {
    let base = call.args().first().cloned().unwrap_or_default();
    let all = call.boolean("all");
    if all && !base.is_empty() {
        return Err(Failure::new(2, "give either the ID of a base backup or --all, not both"));
    }
    let request = BackupVerifyRequest { repository: call.text("repo").to_owned(), base, all };
    connect::run(call, Limit::IfGiven, async |link| {
        let answer = link.client.backup_verify(request).await.map_err(|error| refused(&error))?;
        let (objects, damaged) = (answer.objects, answer.damaged);
        if all {
            let text =
                || format!("{} read, {} damaged or missing\n", humanize::count(objects, "object"), damaged.len());
            show(&link, text, || Object::new().int("objects", objects).raw("damaged", &texts(&damaged)))?;
            return outcome(&damaged);
        }
        let base = answer.base.unwrap_or_default();
        let good = if damaged.is_empty() { "good" } else { "damaged" };
        let id = escape::line(&base.id);
        let text = || match base.encrypted {
            _ if base.revision == 0 => format!("{id} is {good}\n"),
            true => format!("{id} is {good}: revision {}; members cannot decrypt it\n", base.revision),
            false => format!("{id} is {good}: revision {}, HashKV {}\n", base.revision, base.hash_kv),
        };
        show(&link, text, || object(&base).raw("damaged", &texts(&damaged)))?;
        outcome(&damaged)
    })
}

fn drill(call: &Call) -> Result<(), Failure> {
    let base = call.args().first().cloned().unwrap_or_default();
    let at =
        call.changed("at").then(|| past::moment("at", call.text("at"), &jiff::ZonedDateTime::now())).transpose()?;
    if at.is_some_and(|at| at.revision == 0) {
        return Err(Failure::new(2, "a member can drill a revision (--at rev:N), but not a time")
            .hint("`dolmen backup drill --repo URL --at TIME` runs the drill on this machine"));
    }
    let revision = at.map_or(call.int("to-rev"), |at| at.revision);
    if revision < 0 || revision > 0 && !base.is_empty() || at.is_some() && call.changed("to-rev") {
        return Err(Failure::new(2, "give only one of these: the ID of a base backup, --at or --to-rev"));
    }
    let request = BackupDrillRequest { repository: call.text("repo").to_owned(), base, revision };
    connect::run(call, Limit::IfGiven, async |link| {
        let answer = link.client.backup_drill(request).await.map_err(|error| refused(&error))?;
        let drill = answer.drill.unwrap_or_default();
        let seconds = drill.took as f64 / 1000.0;
        let text =
            || format!("revision {} came back in {seconds:.1} seconds, and was equal to the backup\n", drill.revision);
        show(&link, text, || drill_object(&drill))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_without_a_repository_gives_exit_code_10() {
        let code = |message| refused(&Error::status(Code::FailedPrecondition, message)).code();
        assert_eq!(code(NO_REPOSITORY), 10);
        assert_ne!(code("etcdserver: --backup-repo is none of this member's repositories"), 10);
    }

    #[test]
    fn a_repository_is_formatted_as_one_line() {
        let base =
            BackupBase { id: "1-2-a".into(), revision: 45, bytes: 2000, member: "m1".into(), ..Default::default() };
        assert_eq!(line(&base), "1-2-a    revision 45, 2.0 kB, by m1\n");
        let mut repository = BackupRepository { url: "/b".into(), ..Default::default() };
        assert_eq!(repository_line("e", &repository), "e  /b  no backup yet\n");
        repository =
            BackupRepository { newest: Some(base), failures: 2, error: "full".into(), same_disk: true, ..repository };
        let wanted = "e  /b  revision 45 of , ON THE DISK OF THE DATA: add a repository on another disk, FAILED (2 times so far): full\n";
        assert_eq!(repository_line("e", &repository), wanted);
        let unknown = BackupRepository { unknown: true, ..Default::default() };
        assert_eq!(repository_line("e", &unknown), "e    not known yet: the member has not read the repository\n");
        let drill = Some(BackupDrill { took: 4200, ..Default::default() });
        let drilled = BackupRepository { drill, drill_error: "no room".into(), ..Default::default() };
        assert_eq!(repository_line("e", &drilled), "e    no backup yet, drilled  in 4.2s, DRILL FAILED: no room\n");
        let damaged = BackupRepository { damage: "chunk/1 is missing".into(), ..Default::default() };
        assert_eq!(repository_line("e", &damaged), "e    no backup yet, DAMAGED: chunk/1 is missing\n");
        let sealed = BackupBase { encrypted: true, ..Default::default() };
        let sealed = BackupRepository { newest: Some(sealed), ..Default::default() };
        assert!(repository_line("e", &sealed).ends_with(", not drilled: no key\n"));
        let object = repository_object("e", 60, &repository).end();
        assert!(
            object.starts_with("{\"endpoint\":\"e\",\"repository\":\"/b\",\"interval_seconds\":60,\"newest\":{"),
            "{object}"
        );
    }
}
