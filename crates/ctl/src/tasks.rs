//! The top-level commands of `dolmen` that work on a cluster or its backups.
//!
//! Each runs a command of etcdctl or etcdutl, with etcdctl's global flags and variables. Unlike those tools, they
//! discover the local cluster if none is named.

use std::process::ExitCode;

use dolmen_cli::{Call, Command, Failure, Flag, Tool, complain, words};
use dolmen_utl as utl;

use crate::commands::{backup, cluster, console, doctor, history, quota, restore, rewind, space, top, undo};
use crate::tool::GLOBAL_FLAGS;

/// The id and title of their group in `dolmen --help`.
pub const GROUP: (&str, &str) = ("tasks", "Tasks");

const FOOTER: &str = "
Without --endpoints, --cacert, --cert or --key, dolmen finds this machine's cluster (kubeadm, k3s, RKE2, Kubespray,
dolmen.service), or else uses 127.0.0.1:2379. `dolmen ctl options` lists all global flags, such as --user and -w json.";

static TOOL: Tool = Tool { env_prefix: Some("ETCDCTL_"), footer: FOOTER, own: true, ..Tool::new(&ROOT) };

static ROOT: Command = Command {
    usage: "dolmen",
    groups: &[GROUP],
    persistent: GLOBAL_FLAGS,
    commands: &[&DOCTOR, &CONSOLE, &UNDO, &HISTORY, &SPACE, &BACKUP, &RESTORE, &RESCUE, &TOP, &QUOTA, &REWIND, &BRANCH],
    ..Command::NEW
};

const fn task(command: &Command, short: &'static str) -> Command {
    Command { short, group: GROUP.0, hidden: false, own: true, ..*command }
}

/// `dolmen doctor`
pub static DOCTOR: Command = task(&doctor::COMMAND, "Say what is wrong with a cluster, and how to fix it");
/// `dolmen console`
pub static CONSOLE: Command = task(&console::COMMAND, "Open a web console for a cluster");
/// `dolmen undo`
pub static UNDO: Command = task(&undo::COMMAND, "Bring back deleted or overwritten keys, while the cluster runs");
/// `dolmen history`
pub static HISTORY: Command = task(&history::COMMAND, "Show what changed, when, and who changed it");
/// `dolmen space`
pub static SPACE: Command = Command {
    example: "  dolmen space --cluster\n  dolmen top                  # which keys fill the store",
    ..task(&space::COMMAND, "Show disk and quota usage; `dolmen top` shows which keys fill the store")
};
/// `dolmen restore`
pub static RESTORE: Command = Command {
    example: "  dolmen restore points --from /var/backups/etcd\n  \
              dolmen restore --repo /var/backups/etcd --at 14:03 --data-dir /var/lib/dolmen/restored\n  \
              dolmen restore FILE --data-dir DIR                 # from a snapshot file instead\n  \
              dolmen rewind --at 14:03                           # a running cluster, without a backup",
    ..task(&restore::COMMAND, "Build a new cluster from a backup, at its latest state or at a time")
};
/// `dolmen rescue`
pub static RESCUE: Command = task(&cluster::BY_MEMBERS, "Continue with one member after the quorum is lost");
static TOP: Command = task(&top::COMMAND, top::COMMAND.short);
static QUOTA: Command = task(&quota::COMMAND, quota::COMMAND.short);
static REWIND: Command = task(&rewind::COMMAND, rewind::COMMAND.short);
static BRANCH: Command = task(&utl::BRANCH, utl::BRANCH.short);

/// `dolmen backup`
pub static BACKUP: Command = Command {
    long: "Create, list, verify and test backups. Members write them to their --backup-repo.\n\n\
           status and now ask a member. So do list, verify and drill, unless you give --repo without --endpoints: then they read\n\
           the repository directly and need no cluster, like all the others.",
    commands: &[
        &backup::STATUS,
        &LIST,
        &backup::NOW,
        &VERIFY,
        &DRILL,
        &utl::CHECK_REPO,
        &utl::COPY,
        &utl::EXPORT,
        &utl::PRUNE,
        &utl::TIMELINE,
        &utl::RELEASE,
        &utl::RESTORE,
    ],
    ..task(&backup::COMMAND, "Create, list, verify and test backups")
};

static LIST: Command = Command {
    flags: &with_optional_repo::<{ utl::LS.flags.len() }>(utl::LS.flags),
    run: Some(|call| on_member_or_repository(call, &backup::LIST, &utl::LS)),
    ..backup::LIST
};

static VERIFY: Command = Command {
    flags: &with_optional_repo::<{ utl::VERIFY.flags.len() }>(utl::VERIFY.flags),
    run: Some(|call| on_member_or_repository(call, &backup::VERIFY, &utl::VERIFY)),
    ..backup::VERIFY
};

static DRILL: Command = Command {
    flags: &with_optional_repo::<{ utl::DRILL.flags.len() }>(utl::DRILL.flags),
    run: Some(|call| on_member_or_repository(call, &backup::DRILL, &utl::DRILL)),
    ..backup::DRILL
};

/// Replaces the first flag, which is the mandatory `--repo`.
const fn with_optional_repo<const N: usize>(flags: &[Flag]) -> [Flag; N] {
    let mut flags = *flags.first_chunk::<N>().expect("N is their number");
    flags[0] = Flag::text("repo", "", "Directory or URL of the repository (default: ask a member about its first one)");
    flags
}

fn on_member_or_repository(call: &Call, on_member: &Command, on_repository: &Command) -> Result<(), Failure> {
    // ETCDCTL_ENDPOINTS is ignored here, because it may still be set after the cluster is lost.
    let command = if call.changed("repo") && !call.changed("endpoints") { on_repository } else { on_member };
    let mut given = call.command().flags.iter().map(|flag| flag.name).filter(|name| call.changed(name));
    if let Some(name) = given.find(|name| command.flags.iter().all(|flag| flag.name != *name)) {
        return Err(Failure::bad_args(format!("--{name} needs --repo, without --endpoints")));
    }
    command.run.expect("both commands can run")(call)
}

/// Whether a command was started as a top-level command of `dolmen`, and not through etcdctl.
pub(crate) fn is_top_level(call: &Call) -> bool {
    std::ptr::eq(call.root(), &raw const ROOT)
}

/// Whether these arguments of `dolmen` are for [`main`].
pub fn accepts(args: &[String]) -> bool {
    let is_task = |word: &String| ROOT.commands.iter().any(|task| task.name() == word);
    let Some((first, rest)) = args.split_first() else { return false };
    match first.split('=').next() {
        Some("help") => rest.first().is_some_and(is_task),
        // Other leading flags belong to the server, which has none of these.
        Some("--endpoints" | "--cacert" | "--cert" | "--key" | "--user") => rest.iter().any(is_task),
        _ => is_task(first),
    }
}

/// Runs a command. `args`: the words after `dolmen`.
pub fn main(args: Vec<String>) -> ExitCode {
    // The arguments of these commands are paths, never keys, so they must be UTF-8.
    if args.first().is_some_and(|name| ["backup", "restore", "rescue", "branch"].contains(&name.as_str()))
        && let Err(error) = words::require_utf8(&args)
    {
        complain(format!("Error: {error}\n"));
        return ExitCode::FAILURE;
    }
    TOOL.main(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_no_faults() {
        assert_eq!(ROOT.faults(), Vec::<String>::new());
    }

    #[test]
    fn backup_has_every_command_and_flag_of_both_tools() {
        let of_utl = utl::ROOT.commands.iter().find(|command| command.name() == "backup").unwrap();
        for old in backup::COMMAND.commands.iter().chain(of_utl.commands) {
            let new = BACKUP.commands.iter().find(|new| new.name() == old.name() || new.aliases.contains(&old.name()));
            let new = new.unwrap_or_else(|| panic!("{} is missing", old.name()));
            for flag in old.flags {
                assert!(new.flags.iter().any(|it| (it.name, it.kind) == (flag.name, flag.kind)), "--{}", flag.name);
            }
        }
    }

    #[test]
    fn the_servers_arguments_are_not_taken() {
        let accepts = |line: &str| accepts(&line.split_whitespace().map(String::from).collect::<Vec<_>>());
        for line in ["doctor", "help undo", "--endpoints a:1 space", "--user=root top"] {
            assert!(accepts(line), "{line}");
        }
        for line in ["", "help", "help up", "--name doctor", "--cert-file backup", "ctl undo", "--endpoints a:1"] {
            assert!(!accepts(line), "{line}");
        }
    }
}
