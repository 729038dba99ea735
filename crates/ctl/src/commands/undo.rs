//! `undo`: restores deleted keys, or a prefix to its earlier state, on a running cluster.
//!
//! It first makes a plan ([`crate::plan`]), which is only carried out if its hash is given ([`crate::journal`]).
//! Changes are new revisions: watchers see ordinary events, and concurrent writes by others are kept.

use std::path::PathBuf;

use dolmen_cli::json::Object;
use dolmen_cli::moment::Moment as Point;
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Call, Command, Failure, Flag, escape, parse, shell};
use dolmen_client::history::Moment;
use dolmen_client::{Client, Code};
use dolmen_utl::Archived;
use jiff::ZonedDateTime;

use super::get::range;
use super::rewind;
use crate::connect::{self, Limit, Link};
use crate::journal::{self, Run};
use crate::output::{Format, write_stdout};
use crate::plan::{Plan, Scope};
use crate::tool::KV;
use crate::{past, saved};

/// The command `undo`.
pub static COMMAND: Command = Command {
    usage: "undo [options] [key]",
    short: "Brings deleted keys back, or a prefix as it stood at an earlier moment",
    long: "Brings deleted keys back, or a prefix as it stood at an earlier moment.\n\n\
           It shows what it would do, and does it with --apply and the hash of that plan. `undo list` shows what was\n\
           undone; each run can be continued and reverted.\n",
    group: KV,
    // Hidden, because etcdctl does not have it and the help texts are compared.
    hidden: true,
    commands: &[&LIST],
    flags: &[
        Flag::text(
            "at",
            "",
            "as it stood at this moment, to the second and with nothing later (rev:N, 14:03, 14:03:11, -20m, a date and time)",
        ),
        FROM,
        IDENTITY,
        Flag::boolean("prefix", "all keys with matching prefix"),
        Flag::text(
            "namespace",
            "",
            "all that Kubernetes keeps of a namespace, but for what its controllers make again",
        ),
        Flag::boolean("exact", "also put back what was changed since, and delete what was created since"),
        Flag::boolean("with-leased", "also what had a lease; it comes back without one"),
        Flag::boolean("with-volatile", "with --namespace: also pods, events, endpoints and their like"),
        Flag::boolean("force", "also what is encrypted with a key that nothing else is encrypted with"),
        Flag::boolean("apply", "carry the plan out"),
        Flag::text("plan-hash", "", "the hash of the plan that is meant, as printed without --apply"),
        Flag::text("revert", "", "take back what the run with this `id` has written"),
        Flag::text("continue", "", "go on with the run of this `id`, which was cut off"),
    ],
    run: Some(run),
    ..Command::NEW
};

/// The command `undo list`.
static LIST: Command = Command {
    usage: "list",
    short: "Lists what was undone",
    // Hidden subcommands have to be typed in full, so that keys are not mistaken for them.
    hidden: true,
    run: Some(list),
    ..Command::NEW
};

/// Read by [`source`].
pub(super) const FROM: Flag = Flag::text(
    "from",
    "",
    "as it stands in this `place`, a saved snapshot or a backup repository (folder or URL), which --at may go with",
);
/// Read by [`source`].
pub(super) const IDENTITY: Flag =
    Flag::text("identity", "", "file with the secret key of age, where that repository is encrypted");

/// What is to come back, and from where.
pub(super) struct Wish {
    pub scope: Scope,
    pub source: Source,
}

pub(super) enum Source {
    Past(Moment),
    /// A saved snapshot.
    File(PathBuf),
    Repository(Box<Archived>),
    /// What stood before a run.
    Run(i64),
}

impl Wish {
    /// Makes the plan. `seen`: the revision at which to make it; 0: now.
    async fn plan(self, client: &Client, seen: i64) -> Result<Plan, Failure> {
        let Wish { mut scope, source } = self;
        match source {
            Source::Past(at) => Plan::of_history(client, &scope, at, seen).await,
            Source::File(path) => {
                let (at, keys) = saved::keys(&path, |key| scope.holds(key))?;
                Plan::of_keys(client, &scope, at, keys, seen).await
            }
            Source::Repository(archived) => {
                // A repository has a runtime of its own, which cannot run or end on the thread of another.
                let read = || {
                    let archived = archived;
                    archived
                        .read(|path| saved::keys(path, |key| scope.holds(key)))
                        .map(|read| (read, archived.revision()))
                };
                let read = std::thread::scope(|threads| threads.spawn(read).join());
                let ((_, keys), at) = read.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                Plan::of_keys(client, &scope, at, keys, seen).await
            }
            Source::Run(id) => {
                let written = Run::find(client, id).await?.written(client).await?;
                let (Some((first, _)), Some((last, _))) = (written.first_key_value(), written.last_key_value()) else {
                    return Err(Failure::error(format!("run {id} has written nothing")));
                };
                (scope.key, scope.range_end) = (first.clone(), [last, &[0][..]].concat().into());
                scope.untouched = Some(written);
                Plan::of_history(client, &scope, Moment { revision: id, time: 0 }, seen).await
            }
        }
    }
}

fn run(call: &Call) -> Result<(), Failure> {
    match call.text("continue") {
        "" => propose(call, wish(call)?),
        id => go_on(call, id_of(id)?),
    }
}

fn id_of(word: &str) -> Result<i64, Failure> {
    let id = word.parse().ok().filter(|id| *id > 0);
    id.ok_or_else(|| Failure::bad_args(format!("{word} is no run")).hint(journal::list_hint()))
}

fn wish(call: &Call) -> Result<Wish, Failure> {
    if !call.text("revert").is_empty() {
        let id = id_of(call.text("revert"))?;
        if !call.args().is_empty() || ["at", "from", "namespace"].iter().any(|flag| call.changed(flag)) {
            return Err(Failure::bad_args("undo --revert takes back a run as a whole: it goes with --apply alone"));
        }
        let scope = Scope { exact: true, with_leased: true, with_volatile: true, force: true, ..Scope::default() };
        return Ok(Wish { scope, source: Source::Run(id) });
    }
    let namespace = call.text_bytes("namespace");
    let (key, range_end) = match (call.args(), &namespace[..]) {
        ([], []) => return Err(Failure::bad_args("undo command needs a key, --prefix and a prefix, or --namespace")),
        ([], _) => range(crate::kubernetes::ROOT.to_vec(), None, true, false),
        ([_], []) => range(call.arg_bytes(0), None, call.boolean("prefix"), false),
        _ => return Err(Failure::bad_args("undo command takes one key, or --namespace")),
    };
    let scope = Scope {
        key: key.into(),
        range_end: range_end.into(),
        exact: call.boolean("exact"),
        with_leased: call.boolean("with-leased"),
        // Keys that are named explicitly are meant to be restored.
        with_volatile: namespace.is_empty() || call.boolean("with-volatile"),
        force: call.boolean("force"),
        namespace: (!namespace.is_empty()).then(|| namespace.into()),
        untouched: None,
    };
    Ok(Wish { scope, source: source(call)? })
}

/// The source of old values: `--at` or `--from`.
///
/// # Errors
/// Neither flag; both with a snapshot, which has only one state; an invalid point in time; no such repository.
pub(super) fn source(call: &Call) -> Result<Source, Failure> {
    match (call.text("at"), call.text("from")) {
        // Most likely a shell variable that is not set.
        ("", from) if call.changed("at") && !from.is_empty() => {
            Err(Failure::bad_args("--at is empty: give a time or rev:N, or leave the flag out for the newest state"))
        }
        ("", "") => {
            let name = call.command().name();
            let failure = Failure::bad_args(format!("{name} command needs --at: the moment before the mistake"));
            let points = Suggestion::here("etcdctl restore points");
            Err(failure.hint(format!("`{points}` shows when much was deleted, and `history` each change")))
        }
        (at, "") => Ok(Source::Past(past::moment("at", at, &ZonedDateTime::now())?)),
        (at, from) if Archived::is_repository(from) => {
            let at = Some(at).filter(|at| !at.is_empty()).map(|at| Point::read("at", at, &ZonedDateTime::now()));
            Ok(Source::Repository(Box::new(Archived::find(call, from, at.transpose()?)?)))
        }
        ("", from) => Ok(Source::File(from.into())),
        _ => {
            let failure = Failure::bad_args("`--at` and `--from` cannot be set at the same time, choose one");
            Err(failure.hint("a saved snapshot has one moment; a backup repository, a folder or a URL, has many"))
        }
    }
}

/// Shows the plan, or carries it out if its hash is given.
///
/// # Errors
/// The plan cannot be made or has changed; errors while carrying it out.
pub(super) fn propose(call: &Call, wish: Wish) -> Result<(), Failure> {
    connect::run(call, Limit::IfGiven, async |link| {
        check_format(&link)?;
        let (client, _) = past::teller(&link).await?;
        let one_key = !wish.scope.key.is_empty() && wish.scope.range_end.is_empty();
        let plan = wish.plan(&client, 0).await?;
        let (own, given) = (plan.hash(), call.text("plan-hash"));
        if !call.boolean("apply") {
            return show(&link, &plan, &own, one_key);
        }
        if given != own {
            let failure = Failure::error(if given.is_empty() {
                "--apply needs --plan-hash: look at the plan first, and give its hash".to_owned()
            } else {
                format!("the plan is another by now: its hash is {own}")
            });
            return Err(failure.hint("the same command without --apply shows the plan"));
        }
        if plan.steps.is_empty() {
            return show(&link, &plan, &own, one_key);
        }
        let words = words(call, plan.at.revision);
        let user = announce(&client, &words).await?;
        let run = Run::begin(&link.client, user, words, &plan, own).await?;
        run.carry_out(&link, &plan.steps).await
    })
}

/// Has the member log what is about to happen, and returns the caller's user name.
async fn announce(client: &Client, words: &[String]) -> Result<String, Failure> {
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

/// `one_key`: the request was for a single key.
fn show(link: &Link, plan: &Plan, hash: &str, one_key: bool) -> Result<(), Failure> {
    if link.printer.format() == Format::Json {
        return write_stdout((plan.object(hash).end() + "\n").as_bytes());
    }
    let end = match plan.steps.len() {
        0 if one_key => "Nothing to do. (--prefix takes in all keys that begin so.)\n".to_owned(),
        0 => "Nothing to do.\n".to_owned(),
        _ => format!("Nothing is changed yet. The same command with --apply --plan-hash {hash} does it.\n"),
    };
    write_stdout((plan.text() + &end).as_bytes())
}

/// The arguments of the command for the journal, with the moment in `--at` converted to the revision `at`.
fn words(call: &Call, at: i64) -> Vec<String> {
    let mut words = vec![call.command().name().to_owned()];
    for flag in call.command().flags.iter().filter(|flag| call.changed(flag.name)) {
        match flag.name {
            "apply" | "plan-hash" => {}
            "at" => words.push(format!("--at=rev:{at}")),
            name if call.boolean(name) => words.push(format!("--{name}")),
            name => words.push(format!("--{name}={}", call.text(name))),
        }
    }
    // The newest state of a repository changes, so the revision is recorded.
    if !call.changed("at") && Archived::is_repository(call.text("from")) {
        words.push(format!("--at=rev:{at}"));
    }
    if !call.args().is_empty() {
        words.push("--".to_owned());
        words.extend(call.args().iter().cloned());
    }
    words
}

/// Parses the arguments stored with a run.
fn wish_again(words: &[String]) -> Result<Wish, Failure> {
    let unknown = |why: String| Failure::error(format!("the run's command cannot be read: {why}"));
    match words.split_first() {
        Some((name, words)) if name == COMMAND.name() => wish(&parse(&COMMAND, words).map_err(unknown)?),
        Some((name, words)) if name == rewind::COMMAND.name() => {
            rewind::wish(&parse(&rewind::COMMAND, words).map_err(unknown)?)
        }
        _ => Err(unknown(shell::join(words))),
    }
}

/// Carries out the remaining steps of a run's plan.
fn go_on(call: &Call, id: i64) -> Result<(), Failure> {
    connect::run(call, Limit::IfGiven, async |link| {
        check_format(&link)?;
        let (client, _) = past::teller(&link).await?;
        let mut run = Run::find(&link.client, id).await?;
        if run.ended {
            return Err(Failure::error(format!("run {id} has come to its end: nothing is left to do")));
        }
        let mut plan = wish_again(&run.words)?.plan(&client, id).await?;
        if plan.hash() != run.plan_hash {
            let failure = Failure::error(format!("the plan of run {id} comes out differently now"));
            return Err(failure.hint("undo anew, from the same moment: what is back already is left alone"));
        }
        let user = announce(&client, &["undo".to_owned(), format!("--continue={id}")]).await?;
        if !user.is_empty() {
            run.continued_by.push(user);
        }
        let written = run.written(&client).await?;
        plan.steps.retain(|(key, ..)| !written.contains_key(key));
        run.done = written.len() as u64;
        run.carry_out(&link, &plan.steps).await
    })
}

fn list(call: &Call) -> Result<(), Failure> {
    connect::run(call, Limit::Command, async |link| {
        check_format(&link)?;
        let lines = if link.printer.format() == Format::Json { object } else { text };
        let shown: String = Run::list(&link.client).await?.iter().map(lines).collect();
        write_stdout(shown.as_bytes())
    })
}

/// `9670131    2026-12-20 14:10:03  61 of 61 keys          by root, ada  undo --namespace=shop --at=rev:9670130`
fn text(run: &Run) -> String {
    let keys = format!("{} of {} keys", run.done, run.keys);
    let left = if run.ended { String::new() } else { format!("  (not ended: {})", journal::continue_command(run.id)) };
    // Who continued their own run is named once.
    let mut users: Vec<&str> = std::iter::once(&run.user).chain(&run.continued_by).map(String::as_str).collect();
    users.retain(|user| !user.is_empty());
    users.dedup();
    let by = if users.is_empty() { String::new() } else { format!("by {}  ", users.join(", ")) };
    let (time, command) = (past::shown(run.time), shell::join(&run.words));
    escape::lines([format!("{:<10} {time:<19}  {keys:<22} {by}{command}{left}", run.id)])
}

fn object(run: &Run) -> String {
    let object = Object::new()
        .int("id", run.id)
        .int("time_unix_millis", run.time)
        .texts("command", &run.words)
        .text("plan_hash", &run.plan_hash)
        .text("user", &run.user)
        .texts("continued_by", &run.continued_by)
        .uint("keys", run.keys)
        .uint("done", run.done)
        .uint("changed_meanwhile", run.kept)
        .boolean("ended", run.ended);
    object.end() + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn again(words: &[&str]) -> Vec<String> {
        let words: Vec<String> = words.iter().map(ToString::to_string).collect();
        super::words(&parse(&COMMAND, &words).expect("an undo"), 7)
    }

    #[test]
    fn a_command_can_be_given_again_from_the_journal() {
        let given = again(&["--prefix", "--at", "-20m", "--apply", "--plan-hash", "00", "--exact", "/my app"]);
        assert_eq!(given, ["undo", "--at=rev:7", "--prefix", "--exact", "--", "/my app"]);
        let wish = wish_again(&given).unwrap_or_else(|_| panic!("it is read"));
        assert!(matches!(wish.source, Source::Past(Moment { revision: 7, time: 0 })));
        assert_eq!((&wish.scope.key[..], wish.scope.exact, wish.scope.force), (&b"/my app"[..], true, false));
        assert_eq!(again(&["--revert", "5", "--apply"]), ["undo", "--revert=5"]);
        let rewound = ["rewind", "--at=rev:3"].map(String::from);
        assert!(wish_again(&rewound).is_ok_and(|wish| wish.scope.range_end == [0][..]));
        assert!(wish_again(&["put".to_owned()]).is_err() && wish_again(&[]).is_err());
    }

    #[test]
    fn what_does_not_go_together_is_refused() {
        for words in [
            &[][..],
            &["a"],
            &["--at", "rev:5"],
            &["--at", "rev:5", "--namespace", "n", "a"],
            &["--at", "rev:5", "--from", "f", "a"],
            &["--revert", "5", "a"],
            &["--revert", "five"],
        ] {
            let words: Vec<String> = words.iter().map(ToString::to_string).collect();
            assert!(wish(&parse(&COMMAND, &words).expect("known flags")).is_err(), "{words:?}");
        }
    }
}
