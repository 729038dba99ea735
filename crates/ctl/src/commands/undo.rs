//! `undo`: restores deleted keys, or a prefix to its earlier state, on a running cluster.
//!
//! It first makes a plan, which is only applied if its hash is given or the user agrees ([`dolmen_admin::undo`]).
//! Changes are new revisions: watchers see ordinary events, and concurrent writes by others are kept.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use dolmen_admin::undo::deletions::Deletion;
use dolmen_admin::undo::journal::{Run, StoredRequest};
use dolmen_admin::undo::plan::{Keys, Plan};
use dolmen_admin::undo::request::{Point, Restore, Source, Target, UndoRequest};
use dolmen_admin::undo::review::Warning;
use dolmen_admin::undo::{UndoError, snapshot};
use dolmen_backup::command_line::is_repository;
use dolmen_cli::json::Object;
use dolmen_cli::moment::Moment;
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Call, Command, Failure, Flag, ValueKind, complain, escape, note, parse, shell, words};
use dolmen_client::{Client, Code};
use jiff::ZonedDateTime;

use super::rewind;
use crate::connect::{self, Limit, Link, Options};
use crate::output::{Format, write_stdout};
use crate::process::{self, Stop};
use crate::tool::KV;
use crate::undo::alternatives;
use crate::{archived, past, undo};

/// The command `undo`.
pub static COMMAND: Command = Command {
    usage: "undo [options] [key]",
    short: "Restores deleted keys, or the earlier state of a prefix",
    long: "Restores deleted keys, or the earlier state of a prefix.\n\n\
           Without --at or --from, it undoes the last deletion of these keys: on a terminal, it shows the plan and asks.\n\
           Otherwise it only prints the plan and its hash, until you add --apply.\n\
           `undo list` shows earlier runs, which you can continue or revert.\n",
    group: KV,
    // Hidden, because etcdctl does not have it and the help texts are compared.
    hidden: true,
    commands: &[&LIST],
    flags: &[
        Flag::text(
            "at",
            "",
            "Restore the state at this time or revision (rev:N, 14:03, 14:03:11, -20m, a date and time); default: before the last deletion",
        ),
        FROM,
        IDENTITY,
        Flag::boolean("prefix", "Restore all keys with this prefix"),
        Flag::text("namespace", "", "Restore a Kubernetes namespace, except objects that controllers recreate"),
        Flag::text("crd", "", "Restore the CustomResourceDefinition with this `name`, its objects, and what they own"),
        ETCD_PREFIX,
        WAIT,
        WATCH,
        Flag::boolean("exact", "Also revert changed keys and delete keys created since"),
        Flag::boolean("with-leased", "Also restore keys that had a lease, without the lease"),
        Flag::boolean(
            "with-volatile",
            "With --namespace or --crd, also restore events and objects that controllers recreate",
        ),
        Flag::boolean("force", "Also restore values whose encryption key no existing value uses"),
        Flag::boolean("apply", "Apply the plan; needs --plan-hash"),
        Flag::text("plan-hash", "", "Hash of the plan to apply, as printed without --apply"),
        Flag::text("revert", "", "Revert the changes of the run with this `id`"),
        Flag::text("continue", "", "Continue the interrupted run with this `id`"),
    ],
    run: Some(run),
    ..Command::NEW
};

/// The command `undo list`.
static LIST: Command = Command {
    usage: "list",
    short: "Lists undo and rewind runs",
    // Hidden subcommands have to be typed in full, so that keys are not mistaken for them.
    hidden: true,
    run: Some(list),
    ..Command::NEW
};

/// Read by [`source`].
pub(super) const FROM: Flag = Flag::text(
    "from",
    "",
    "Read the values from this `source`: a snapshot file, or a backup repository (directory or URL)",
);
/// Read by [`source`].
pub(super) const IDENTITY: Flag =
    Flag::text("identity", "", "File with the age secret key of an encrypted repository; may be repeated").repeatable();

/// For `undo`, `rewind` and `restore points`.
pub(super) const ETCD_PREFIX: Flag =
    Flag::text("etcd-prefix", "", "The API server's --etcd-prefix, if it is neither /registry nor /kubernetes.io");
/// For `undo` and `rewind`.
pub(super) const WAIT: Flag = Flag::new(
    "wait",
    ValueKind::OwnDuration,
    "5m",
    "Longest time to wait for Kubernetes to stop deleting these objects, before making the plan; 0s: do not check",
);
/// For `undo` and `rewind`.
pub(super) const WATCH: Flag = Flag::new(
    "watch",
    ValueKind::OwnDuration,
    "10s",
    "Time to wait after writing Kubernetes objects, before checking that they were not deleted again",
);

fn duration(call: &Call, flag: &str) -> Duration {
    Duration::from_nanos(u64::try_from(call.duration(flag)).unwrap_or(0))
}

/// Reads the revision and keys of the request's snapshot or repository. Must be called outside a runtime, because a
/// repository has its own.
fn read_saved(request: &UndoRequest) -> Result<Option<(i64, Keys)>, Failure> {
    let UndoRequest::Restore(restore) = request else { return Ok(None) };
    let scope = request.scope();
    let read = |path: &Path| {
        snapshot::keys(path, &scope).map_err(|error| Failure::bad_args(format!("{}: {error}", path.display())))
    };
    match &restore.source {
        Source::History(_) | Source::LastDeletion => Ok(None),
        Source::Snapshot(path) => read(Path::new(path)).map(Some),
        Source::Repository { url, identity, at } => {
            let at = at.map(|at| match at {
                Point::Revision(revision) => Moment::Revision(revision),
                Point::Time(time) => Moment::Time(time),
            });
            archived::read(url, identity, at, |path| Ok(read(path)?.1)).map(Some)
        }
    }
}

fn run(call: &Call) -> Result<(), Failure> {
    match call.text("continue") {
        "" => propose(call, request(call)?),
        id => resume(call, id_of(id)?),
    }
}

fn id_of(word: &str) -> Result<i64, Failure> {
    let id = word.parse().ok().filter(|id| *id > 0);
    id.ok_or_else(|| {
        Failure::bad_args(format!("invalid run ID {word}: expected a positive number")).hint(undo::list_hint())
    })
}

fn request(call: &Call) -> Result<UndoRequest, Failure> {
    if !call.text("revert").is_empty() {
        let id = id_of(call.text("revert"))?;
        if !call.args().is_empty() || ["at", "from", "namespace", "crd"].iter().any(|flag| call.changed(flag)) {
            return Err(Failure::bad_args(
                "--revert reverts a whole run and cannot be combined with a key, --at, --from, --namespace or --crd",
            ));
        }
        return Ok(UndoRequest::Revert(id));
    }
    let (namespace, crd) = (call.text_bytes("namespace"), call.text_bytes("crd"));
    let target = match (call.args(), namespace.is_empty(), crd.is_empty()) {
        ([], true, true) => {
            return Err(Failure::bad_args("undo command needs a key, --prefix and a prefix, --namespace or --crd"));
        }
        ([], false, true) => Target::Namespace(namespace),
        ([], true, false) if crd.contains(&b'.') => Target::Crd(crd),
        ([], true, false) => return Err(Failure::bad_args("--crd takes the full name, such as widgets.example.org")),
        ([_], true, true) if call.boolean("prefix") => Target::Prefix(call.arg_bytes(0)),
        ([_], true, true) => Target::Key(call.arg_bytes(0)),
        _ => return Err(Failure::bad_args("undo command takes one key, or --namespace, or --crd")),
    };
    restore(call, target, call.boolean("exact"))
}

/// Reads the flags that `undo` and `rewind` share.
pub(super) fn restore(call: &Call, target: Target, exact: bool) -> Result<UndoRequest, Failure> {
    let (with_leased, with_volatile, force) =
        (call.boolean("with-leased"), call.boolean("with-volatile"), call.boolean("force"));
    let (source, etcd_prefix) = (source(call, &target)?, call.text("etcd-prefix").to_owned());
    Ok(UndoRequest::Restore(Restore { target, source, exact, with_leased, with_volatile, force, etcd_prefix }))
}

/// The source of old values: `--at` or `--from`.
///
/// # Errors
/// Neither flag for a rewind; both with a snapshot, which has only one state; an invalid point in time; no such repository.
fn source(call: &Call, target: &Target) -> Result<Source, Failure> {
    let point = |text: &str| {
        Moment::read_past("at", text, &ZonedDateTime::now()).map(|at| match at {
            Moment::Revision(revision) => Point::Revision(revision),
            Moment::Time(time) => Point::Time(time),
        })
    };
    match (call.text("at"), call.text("from")) {
        // Most likely a shell variable that is not set.
        ("", from) if call.changed("at") && !from.is_empty() => {
            Err(Failure::bad_args("--at is empty: give a time or rev:N, or leave the flag out for the newest state"))
        }
        ("", "") if call.changed("from") => {
            Err(Failure::bad_args("--from is empty: give a snapshot or repository, or leave the flag out"))
        }
        ("", "") if call.changed("at") || *target == Target::All => {
            let name = call.command().name();
            let failure = Failure::bad_args(format!("{name} command needs a value for --at: a time or rev:N"));
            let points = Suggestion::here("etcdctl restore points");
            Err(failure.hint(format!("`{points}` shows the revision before each deletion")))
        }
        ("", "") => Ok(Source::LastDeletion),
        (at, "") => Ok(Source::History(point(at)?)),
        (at, from) if is_repository(from) => {
            let at = (!at.is_empty()).then(|| point(at)).transpose()?;
            let (url, identity) = dolmen_backup::command_line::with_identities(from, call.texts("identity"))?;
            Ok(Source::Repository { url, identity, at })
        }
        ("", from) => Ok(Source::Snapshot(from.into())),
        _ => {
            let failure = Failure::bad_args("`--at` and `--from` cannot be set at the same time, choose one");
            Err(failure.hint("a saved snapshot has one moment; a backup repository, a folder or a URL, has many"))
        }
    }
}

/// Shows the plan, and carries it out if its hash is given or the user agrees.
///
/// # Errors
/// Kubernetes keeps deleting; the plan cannot be made or has changed; errors while carrying it out.
pub(super) fn propose(call: &Call, mut request: UndoRequest) -> Result<(), Failure> {
    let wait = duration(call, "wait");
    let (options, deletions) = connect::block_on(async {
        let link = Options::read(call).await?.link(Limit::IfGiven).await?;
        check_format(&link)?;
        let (client, _) = past::history_source(&link).await?;
        request.detect_prefix(&client).await.map_err(undo::failure)?;
        undo::wait::until_at_rest(&client, request.scope(), wait).await?;
        let deletions = request.resolve(&client).await.map_err(|error| alternatives::failure(&request, error))?;
        Ok((link.options, deletions))
    })?;
    let saved = read_saved(&request)?;
    connect::block_on(async {
        let link = options.link(Limit::IfGiven).await?;
        let (client, _) = past::history_source(&link).await?;
        let make_plan = async |saved| {
            let plan = request.plan(&client, saved, 0).await;
            let mut plan = plan.map_err(|error| alternatives::failure(&request, error))?;
            if let Some(deletion) = deletions.last() {
                plan.warn_of_rewritten(deletion);
            }
            Ok::<_, Failure>(plan)
        };
        let mut plan = make_plan(saved).await?;
        if call.boolean("apply") {
            check_hash(call, &plan)?;
        }
        let mut is_approved = call.boolean("apply") && !plan.steps.is_empty();
        while !is_approved {
            if !show(&link, &request, &plan, &deletions)? {
                return if plan.steps.is_empty() {
                    undo::without_steps(&request, &plan, !deletions.is_empty())
                } else {
                    Ok(())
                };
            }
            // A deletion that was at rest may have gone on while the user read the plan, which is from the history.
            is_approved = !plan.cancels_deletion() || wait.is_zero() || make_plan(None).await?.hash() == plan.hash();
            if !is_approved {
                note("the deletion has gone on meanwhile, so the plan is made again");
                undo::wait::until_at_rest(&client, request.scope(), wait).await?;
                plan = make_plan(None).await?;
            }
        }
        let words = command_line(&request.clone().pinned(plan.at.revision));
        let user = announce(&client, &words).await?;
        let stop = Stop::new()?;
        let run = Run::begin(&link.client, user, request.clone(), &plan, plan.hash()).await.map_err(|error| {
            if !matches!(error, UndoError::ConcurrentStart) {
                return undo::failure(error);
            }
            let again = undo::plan::repeat_command(&request, plan.at.revision);
            undo::failure(error).hint(format!("nothing was changed: run `{again}`"))
        })?;
        undo::apply(run, &link, &request, &plan, BTreeMap::new(), duration(call, "watch"), stop).await
    })
}

fn check_hash(call: &Call, plan: &Plan) -> Result<(), Failure> {
    let own = plan.hash();
    let text = match call.text("plan-hash") {
        given if given == own => return Ok(()),
        "" => "--apply needs --plan-hash: look at the plan first, and give its hash".to_owned(),
        _ => {
            format!("the keys changed after this plan was made, or the hash is wrong: the current plan has hash {own}")
        }
    };
    Err(Failure::error(text).hint("the same command without --apply shows the plan"))
}

/// Has the member log what is about to happen, and returns the caller's user name.
pub(crate) async fn announce(client: &Client, words: &[String]) -> Result<String, Failure> {
    match client.history_announce(shell::join(words)).await {
        Ok(answer) => Ok(answer.user),
        // A member of an earlier release does not have this call.
        Err(error) if error.code() == Code::Unimplemented => Ok(String::new()),
        Err(error) => Err(past::refused(&error)),
    }
}

fn check_format(link: &Link) -> Result<(), Failure> {
    let known = matches!(link.printer.format(), Format::Simple | Format::Json);
    if known { Ok(()) } else { Err(link.printer.unsupported()) }
}

/// Prints the plan, and returns whether the user wants it applied. That is asked only if the request had no moment and
/// `deletions` were searched for it: with `--at`, the command only prints, as scripts on a terminal expect.
fn show(link: &Link, request: &UndoRequest, plan: &Plan, deletions: &[Deletion]) -> Result<bool, Failure> {
    if link.printer.format() == Format::Json {
        return write_stdout((undo::plan::json(request, plan).end() + "\n").as_bytes()).map(|()| false);
    }
    write_stdout(undo::plan::text(request, plan, deletions).as_bytes())?;
    let is_one_key =
        matches!(request, UndoRequest::Restore(Restore { target: Target::Key(key), .. }) if !key.is_empty());
    let end = match plan.steps.len() {
        0 if !plan.not_reverted.is_empty() => "Nothing can be reverted.\n".to_owned(),
        0 if plan.warnings.contains_key(&Warning::MaybeDeleting) => "Nothing was changed.\n".to_owned(),
        0 if is_one_key => "Nothing to do. For all keys that begin with this one, add --prefix.\n".to_owned(),
        0 => "Nothing to do.\n".to_owned(),
        _ if !deletions.is_empty() && process::is_interactive() => {
            let agreed = process::confirm("Apply this plan?")?;
            return if agreed { Ok(true) } else { Err(Failure::error("cancelled: nothing was changed")) };
        }
        _ => format!(
            "Nothing was changed. To apply this plan, add --apply --plan-hash {} to the command.\n",
            plan.hash()
        ),
    };
    write_stdout(end.as_bytes()).map(|()| false)
}

/// The command line that makes this request.
pub(crate) fn command_line(request: &UndoRequest) -> Vec<String> {
    let restore = match request {
        UndoRequest::Restore(restore) => restore,
        UndoRequest::Revert(id) => return vec!["undo".to_owned(), format!("--revert={id}")],
    };
    let is_rewind = restore.target == Target::All;
    let mut line = vec![if is_rewind { "rewind" } else { "undo" }.to_owned()];
    let (at, from, identity) = match &restore.source {
        Source::History(at) => (Some(*at), "", ""),
        Source::LastDeletion => (None, "", ""),
        Source::Snapshot(path) => (None, path.as_str(), ""),
        Source::Repository { url, identity, at } => (*at, url.as_str(), identity.as_str()),
    };
    line.extend(at.map(|at| match at {
        Point::Revision(revision) => format!("--at=rev:{revision}"),
        Point::Time(time) => format!("--at=@{}", time / 1000),
    }));
    let (flag, name) = match &restore.target {
        Target::Namespace(name) => ("namespace", words::from_bytes(name.clone())),
        Target::Crd(name) => ("crd", words::from_bytes(name.clone())),
        _ => ("", String::new()),
    };
    let values = [("from", from), ("identity", identity), (flag, &name), ("etcd-prefix", &restore.etcd_prefix)];
    line.extend(values.iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| format!("--{name}={value}")));
    let switches = [
        ("prefix", matches!(restore.target, Target::Prefix(_))),
        ("exact", restore.exact && !is_rewind),
        ("with-leased", restore.with_leased),
        ("with-volatile", restore.with_volatile),
        ("force", restore.force),
    ];
    line.extend(switches.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| format!("--{name}")));
    if let Target::Key(key) | Target::Prefix(key) = &restore.target {
        line.extend(["--".to_owned(), words::from_bytes(key.clone())]);
    }
    line
}

pub(crate) fn command_of(run: &Run) -> Vec<String> {
    match &run.request {
        StoredRequest::Typed(request) => command_line(request),
        StoredRequest::Command(words) => words.clone(),
    }
}

/// Parses the command line in a journal record of version 1.
fn parse_request(words: &[String]) -> Result<UndoRequest, Failure> {
    let unknown = |why: &dyn std::fmt::Display| Failure::error(format!("the run's command cannot be read: {why}"));
    match words.split_first() {
        Some((name, words)) if name == COMMAND.name() => request(&parse(&COMMAND, words).map_err(|why| unknown(&why))?),
        Some((name, words)) if name == rewind::COMMAND.name() => {
            rewind::request(&parse(&rewind::COMMAND, words).map_err(|why| unknown(&why))?)
        }
        _ => Err(unknown(&shell::join(words))),
    }
}

/// Carries out the remaining steps of a run's plan.
fn resume(call: &Call, id: i64) -> Result<(), Failure> {
    let (options, mut run) = connect::block_on(async {
        let link = Options::read(call).await?.link(Limit::IfGiven).await?;
        check_format(&link)?;
        let run = Run::find(&link.client, id).await.map_err(undo::failure)?;
        Ok((link.options, run))
    })?;
    if run.ended {
        return Err(Failure::error(format!("run {id} has finished: nothing is left to do")));
    }
    let request = match &run.request {
        StoredRequest::Typed(request) => request.clone(),
        StoredRequest::Command(words) => parse_request(words)?,
    };
    let saved = read_saved(&request)?;
    connect::block_on(async {
        let link = options.link(Limit::IfGiven).await?;
        let (client, _) = past::history_source(&link).await?;
        let mut plan = request.plan(&client, saved, id).await.map_err(undo::failure)?;
        // The release that wrote version 1 chose and ordered Kubernetes objects differently, so its hash cannot match.
        // Two revisions of the history still determine the plan; a file may have been replaced.
        let is_from_history = matches!(
            request,
            UndoRequest::Revert(_) | UndoRequest::Restore(Restore { source: Source::History(_), .. })
        );
        let has_objects = plan.steps.iter().any(|(key, ..)| plan.layout.name(key).is_some());
        let has_grown = matches!(request, UndoRequest::Revert(_)) && plan.steps.len() as u64 > run.keys;
        if matches!(run.request, StoredRequest::Command(_)) && is_from_history && has_objects && !has_grown {
            note(format!("run {id} was started by an older release, and continues with this plan:"));
            complain(undo::plan::text(&request, &plan, &[]));
            run.keys = plan.steps.len() as u64;
        } else if plan.hash() != run.plan_hash {
            let failure = Failure::error(format!("the plan of run {id} has changed since the run started"));
            let again = shell::join(&command_line(&request));
            return Err(
                failure.hint(format!("start a new run, which skips the keys that are already restored: {again}"))
            );
        }
        let user = announce(&client, &["undo".to_owned(), format!("--continue={id}")]).await?;
        if !user.is_empty() {
            run.continued_by.push(user);
        }
        let written = run.skip_done(&client, &mut plan).await.map_err(undo::failure)?;
        undo::apply(run, &link, &request, &plan, written, duration(call, "watch"), Stop::new()?).await
    })
}

fn list(call: &Call) -> Result<(), Failure> {
    connect::run(call, Limit::Command, async |link| {
        check_format(&link)?;
        let lines = if link.printer.format() == Format::Json { object } else { text };
        for run in Run::list(&link.client).await.map_err(undo::failure)? {
            write_stdout(lines(&run.map_err(undo::failure)?).as_bytes())?;
        }
        Ok(())
    })
}

/// `9670131    2026-12-20 14:10:03  61 of 61 keys          by root, ada  undo --namespace=shop --at=rev:9670130`
fn text(run: &Run) -> String {
    let keys = format!("{} of {} keys", run.done, run.total());
    let left = if run.ended { String::new() } else { format!("  (not ended: {})", undo::continue_command(run.id)) };
    // Who continued their own run is named once.
    let mut users: Vec<&str> = std::iter::once(&run.user).chain(&run.continued_by).map(String::as_str).collect();
    users.retain(|user| !user.is_empty());
    users.dedup();
    let by = if users.is_empty() { String::new() } else { format!("by {}  ", users.join(", ")) };
    let (time, command) = (past::shown(run.time), shell::join(&command_of(run)));
    escape::lines([format!("{:<10} {time:<19}  {keys:<22} {by}{command}{left}", run.id)])
}

fn object(run: &Run) -> String {
    let object = Object::new()
        .int("id", run.id)
        .int("time_unix_millis", run.time)
        .texts("command", &command_of(run))
        .text("plan_hash", &run.plan_hash)
        .text("user", &run.user)
        .texts("continued_by", &run.continued_by)
        .uint("keys", run.keys)
        .uint("done", run.done)
        .uint("changed_meanwhile", run.kept)
        .uint("not_reverted", run.not_reverted)
        .boolean("ended", run.ended);
    object.end() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_shown_as_its_command_line() {
        for line in [
            "undo --at=rev:7 --prefix --exact -- /a",
            "undo --revert=5",
            "undo --crd=a.example.org --etcd-prefix=/mine",
            "undo --from=f --namespace=n --force",
            "rewind --at=rev:3 --with-leased",
        ] {
            let words: Vec<String> = line.split(' ').map(String::from).collect();
            assert_eq!(parse_request(&words).map(|request| command_line(&request)), Ok(words));
        }
        assert!(parse_request(&["put".to_owned()]).is_err() && parse_request(&[]).is_err());
    }

    #[test]
    fn what_does_not_go_together_is_refused() {
        for words in [
            &[][..],
            &["a", "--at", ""],
            &["a", "--from", ""],
            &["--crd", "widgets"],
            &["--crd", "a.b", "--namespace", "n"],
            &["a", "--at", "2999-01-01"],
            &["--at", "rev:5"],
            &["--at", "rev:5", "--namespace", "n", "a"],
            &["--at", "rev:5", "--from", "f", "a"],
            &["--revert", "5", "a"],
            &["--revert", "five"],
        ] {
            let words: Vec<String> = words.iter().map(ToString::to_string).collect();
            assert!(request(&parse(&COMMAND, &words).expect("known flags")).is_err(), "{words:?}");
        }
    }
}
