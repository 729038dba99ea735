//! The commands of `dolmen` itself, which are not programs of etcd.

pub mod grpc_proxy;
mod links;
pub mod shadow;
pub mod tcp_gateway;
pub mod up;

use dolmen_cli::{Args, Command, Failure, Flag, Tool, completion, print};
use dolmen_ctl::tasks;

use crate::flags::help;
use crate::version;

const SERVERS: &str = tasks::GROUP.0;
const TOOLS: &str = "tools";

/// The commands of `dolmen`, with their flags and help.
pub static TOOL: Tool = Tool { help_group: TOOLS, own: true, ..Tool::new(&ROOT) };

const LONG: &str = "\
Dolmen is etcd v3 in one binary: the server, the command-line client, and the offline tools.
With flags but no command, it runs the server. Further commands: top, quota, rewind, branch, grpc-proxy, gateway.";

static ROOT: Command = Command {
    usage: "dolmen",
    short: "Dolmen is etcd v3 in one binary: the server, the command-line client, and the offline tools.",
    long: LONG,
    groups: &[tasks::GROUP, (TOOLS, "etcd's programs, and this binary")],
    commands: &[
        &UP,
        &listed(&tasks::DOCTOR),
        &listed(&tasks::CONSOLE),
        &listed(&tasks::UNDO),
        &listed(&tasks::HISTORY),
        &listed(&tasks::SPACE),
        &listed(&tasks::BACKUP),
        &listed(&tasks::RESTORE),
        &listed(&tasks::RESCUE),
        &shadow::COMMAND,
        &SERVE,
        &CTL,
        &UTL,
        &DEFRAG,
        &INSTALL_LINKS,
        &VERSION,
        &COMPLETION,
    ],
    ..Command::NEW
};

static UP: Command = Command {
    usage: "up",
    short: "Start a test cluster on this machine",
    long: "Starts one member or three on 127.0.0.1, waits until they are ready, and prints their endpoints. Ctrl-C stops them; their data\n\
           is kept for the next run. To change the number of members, or the ports of a three-member cluster,\n\
           use another --dir.\n\n\
           If a member exits, this is reported and the others keep running: kill one of three to see a failover.\n\n\
           Flags of `dolmen serve`, such as --backup-repo, go to every member. Names, directories and URLs cannot be changed.",
    example: "  dolmen up\n  dolmen up --members 3 --restart\n  dolmen up --backup-repo \"$PWD/backups\" --auto-compaction-retention 1h",
    group: SERVERS,
    flags: &[
        Flag::int("members", "1", "Number of members, 1 or 3"),
        Flag::text("dir", "dolmen-data", "Directory for data and logs").dir(),
        Flag::int("base-port", "2379", "First port; each member uses two"),
        Flag::boolean("restart", "Restart a member when it exits"),
        Flag::text(
            "cors",
            "",
            "Origins whose web pages may read responses; * is any; without one, all web pages are refused",
        ),
        Flag::text("host-whitelist", "127.0.0.1,localhost", "Hosts that HTTP requests may name; * is any"),
        Flag::text(up::SERVER_FLAG, "", "A flag for every member, as NAME=VALUE").repeatable().hidden(),
    ],
    args: Args::None,
    run: Some(up::run),
    ..Command::NEW
};

/// A program with its own command line: `main` passes its arguments on before this table is used.
const fn program(usage: &'static str, short: &'static str, long: &'static str, group: &'static str) -> Command {
    Command { usage, short, long, group, raw: true, run: Some(elsewhere), no_flags_in_usage: true, ..Command::NEW }
}

/// A command that `main` runs from another command table, which has the connection flags. This entry exists only for
/// help and completion.
const fn listed(command: &Command) -> Command {
    Command { run: Some(elsewhere), ..*command }
}

static SERVE: Command = Command {
    flags: &help::COMPLETION,
    ..program(
        "serve [flags]",
        "Run one member: etcd's server, with etcd's flags and ETCD_ variables",
        "Runs one member, as `etcd` does. For its flags, run dolmen serve --help",
        TOOLS,
    )
};

static CTL: Command = program(
    "ctl [command]",
    "Read, write and watch keys, and manage a cluster (etcdctl)",
    "Runs etcdctl. For its commands, run dolmen ctl --help",
    TOOLS,
);

static UTL: Command = program(
    "utl [command]",
    "Work offline on snapshots, backups and data directories (etcdutl)",
    "Runs etcdutl. For its commands, run dolmen utl --help",
    TOOLS,
);

static DEFRAG: Command = program(
    "defrag [flags]",
    "Defragment members one at a time, by rules (etcd-defrag)",
    "Runs etcd-defrag. For its flags, run dolmen defrag --help",
    TOOLS,
);

static INSTALL_LINKS: Command = Command {
    usage: "install-links <dir>",
    short: "Create links named etcd, etcdctl, etcdutl and etcd-defrag",
    long: "Creates etcd, etcdctl, etcdutl and etcd-defrag in a directory, as links to this binary. The name of a link selects the\n\
           program that runs. Existing files are not replaced.",
    example: "  dolmen install-links /usr/local/bin",
    group: TOOLS,
    flags: &[Flag::boolean("create", "Create the directory if it does not exist")],
    args: Args::Exactly(1),
    run: Some(links::run),
    ..Command::NEW
};

static VERSION: Command = Command {
    usage: "version",
    short: "Print Dolmen's version, and the etcd version that it is compatible with",
    group: TOOLS,
    args: Args::None,
    run: Some(|_| {
        print(version::text());
        Ok(())
    }),
    ..Command::NEW
};

static COMPLETION: Command = Command { group: TOOLS, ..completion::COMMAND };

/// Runs a command of [`TOOL`], or points to the one of etcdctl that was meant.
pub fn main(arguments: Vec<String>) -> std::process::ExitCode {
    let name = arguments.first().cloned().unwrap_or_default();
    if matches!(name.as_str(), "__complete" | "__completeNoDesc") {
        return complete(arguments);
    }
    let has = |root: &Command| root.commands.iter().any(|command| command.name() == name);
    let code = TOOL.main(arguments);
    if !has(&ROOT) && has(&dolmen_ctl::tool::ROOT) {
        dolmen_cli::note(format!("hint: use `dolmen ctl {name}`"));
    }
    code
}

/// Answers `__complete WORDS...` from the table that would run these words.
fn complete(mut arguments: Vec<String>) -> std::process::ExitCode {
    // The last word is still being typed.
    let finished = arguments.get(1..arguments.len() - 1).unwrap_or_default();
    let program = match finished.first().map(String::as_str) {
        Some("ctl") => dolmen_ctl::main,
        Some("utl") => dolmen_utl::main,
        Some("defrag") => dolmen_ctl::defrag_main,
        Some("shadow") => return shadow::TOOL.main(arguments),
        Some("gateway") => return tcp_gateway::TOOL.main(arguments),
        Some("grpc-proxy") => return grpc_proxy::TOOL.main(arguments),
        _ if tasks::accepts(finished) => return tasks::main(arguments),
        _ => return TOOL.main(arguments),
    };
    // These programs' tables do not have their own name as a command.
    arguments.remove(1);
    program(arguments)
}

/// Only called when flags precede the name of a program.
fn elsewhere(call: &dolmen_cli::Call) -> Result<(), Failure> {
    Err(Failure::bad_args(format!("`{}` must be the first argument", call.command_path())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_no_faults() {
        assert_eq!(ROOT.faults(), Vec::<String>::new());
    }

    #[test]
    fn every_command_answers_help() {
        for words in [
            &["help"][..],
            &["-h"],
            &["--help"],
            &["up", "--help"],
            &["up", "help"],
            &["help", "up"],
            &["help", "ctl"],
            &["version"],
        ] {
            let words = words.iter().map(ToString::to_string).collect();
            assert_eq!(TOOL.main(words), std::process::ExitCode::SUCCESS);
        }
    }
}
