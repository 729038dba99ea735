//! Compares etcdutl's command table with the output of etcdutl 3.7.3.
//!
//! `testdata/etcdutl.golden` was written by running Go's etcdutl: `######## COMMAND LINE`, the exit code, stdout,
//! stderr. The descriptions of commands and flags were then replaced by those of the table below.
//! None of its command lines gets as far as running a command, so the commands here do nothing.

use crate::{Args, Call, Command, Failure, Flag, Help, Tool, completion, output};

fn nothing(_: &Call) -> Result<(), Failure> {
    Ok(())
}

static DEFRAG: Command = Command {
    usage: "defrag",
    short: "Free the unused space of a stopped member",
    flags: &[Flag::text("data-dir", "", "Data directory of the stopped member (required)").required().dir()],
    run: Some(nothing),
    ..Command::NEW
};

static RESTORE: Command = Command {
    usage: "restore <filename> --data-dir {output dir} [options]",
    short: "Create a member's data directory from a snapshot",
    flags: &[
        Flag::text("data-dir", "", "Data directory to create").dir(),
        Flag::text("wal-dir", "", "Write the WAL here instead of into the data directory").dir(),
        Flag::text(
            "initial-cluster",
            "default=http://localhost:2380",
            "All members of the new cluster, as NAME=PEER_URL,...",
        ),
        Flag::text("initial-cluster-token", "etcd-cluster", "Token that makes the new cluster's IDs unique"),
        Flag::text(
            "initial-advertise-peer-urls",
            "http://localhost:2380",
            "URLs at which the other members reach this one",
        ),
        Flag::text("name", "default", "This member's name in --initial-cluster"),
        Flag::boolean("skip-hash-check", "Do not verify the checksum; a copy of member/snap/db has none"),
        Flag::uint64("initial-memory-map-size", "10737418240", "No effect: Dolmen maps no memory for a restore"),
        Flag::uint64("bump-revision", "0", "Add this number to the snapshot's revision; needs --mark-compacted"),
        Flag::boolean(
            "mark-compacted",
            "Treat all earlier revisions as compacted, so that watchers start over; needs --bump-revision",
        ),
    ],
    run: Some(nothing),
    ..Command::NEW
};

static STATUS: Command = Command {
    usage: "status <filename>",
    short: "Show a snapshot's hash, revision, number of keys and size",
    run: Some(nothing),
    ..Command::NEW
};

static SNAPSHOT: Command = Command {
    usage: "snapshot <subcommand>",
    short: "Work with snapshot files",
    commands: &[&RESTORE, &STATUS],
    ..Command::NEW
};

static HASHKV: Command = Command {
    usage: "hashkv <filename>",
    short: "Hash the keys and their revisions in a database file",
    flags: &[Flag::int64("rev", "0", "Hash up to this revision; 0: the newest")],
    args: Args::Exactly(1),
    run: Some(nothing),
    ..Command::NEW
};

static VERSION: Command = Command {
    usage: "version",
    short: "Show which etcdutl release this tool matches",
    run: Some(nothing),
    ..Command::NEW
};

static MIGRATE: Command = Command {
    usage: "migrate",
    short: "Convert a data directory to another etcd release's storage version",
    flags: &[
        Flag::text("data-dir", "", "Data directory to convert").required().dir(),
        Flag::text("target-version", "", "Storage version to convert to, as MAJOR.MINOR; 3.5 or newer").required(),
        Flag::boolean("force", "Set the version even if the conversion fails, which is unsafe"),
    ],
    run: Some(nothing),
    ..Command::NEW
};

static ROOT: Command = Command {
    usage: "etcdutl",
    short: "Work offline on snapshots, backups and data directories.",
    suggest_for: &["etcdutl"],
    persistent: &[
        Flag::duration("timeout", "10s", "Time limit for locking the database file; 0: none"),
        Flag::text("write-out", "simple", "Output format: simple, table, json, fields or protobuf")
            .short('w')
            .choices(&["fields", "json", "protobuf", "simple", "table"]),
    ],
    commands: &[&DEFRAG, &SNAPSHOT, &HASHKV, &VERSION, &completion::COMMAND, &MIGRATE],
    ..Command::NEW
};

static TOOL: Tool = Tool { prefix_matching: true, help: Help::Usage, repeat_error: true, ..Tool::new(&ROOT) };

/// Splits at spaces; `'...'` holds an empty word or one with backquotes.
fn words(line: &str) -> Vec<String> {
    line.split(' ').skip(1).map(|word| word.trim_matches('\'').to_owned()).collect()
}

#[test]
fn the_table_has_no_faults() {
    assert_eq!(ROOT.faults(), Vec::<String>::new());
}

#[test]
fn output_matches_etcdutl() {
    let golden = include_str!("testdata/etcdutl.golden");
    let mut wrong = Vec::new();
    let mut count = 0;
    for block in golden.split("######## ").skip(1) {
        let Some((line, expected)) = block.split_once('\n') else { continue };
        let (code, out, err) = output::captured(|| TOOL.run(&words(line)));
        let found = format!("# exit {code}\n# stdout\n{out}# stderr\n{err}\n");
        if found != expected {
            wrong.push(format!("{line}\n--- etcdutl\n{expected}--- ours\n{found}"));
        }
        count += 1;
    }
    assert!(wrong.is_empty(), "{} of {count} command lines differ:\n\n{}", wrong.len(), wrong.join("\n"));
    assert!(count > 80, "only {count} command lines");
}
