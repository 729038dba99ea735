//! The old spellings of Dolmen's commands. Each has been released, so it keeps its behaviour and its exit codes.
//!
//! A command can ask [`dolmen_cli::Call::is_old_spelling`]. Old spellings search for no local cluster, and are listed
//! only in the table that `cargo xtask reference` makes of these rows.

use dolmen_cli::{Command, Spelling};

use crate::commands::backup::{drill, members, repository, sites, timelines};
use crate::commands::{branch, console, doctor, history, quota, rescue, restore, rewind, space, top, undo};

/// The old words, the present words, and what runs. If both tools have a spelling, suggested commands use the first.
pub static SPELLINGS: &[Spelling] = &[
    // etcdutl has no connection flags, so its spellings only read repositories and directories.
    etcdutl("backup", "backup", &BACKUP),
    etcdutl("backup ls", "backup list", &repository::LS),
    etcdutl("backup verify", "backup verify", &repository::VERIFY),
    etcdutl("backup export", "backup export", &restore::EXPORT),
    etcdutl("backup restore", "restore", &restore::WITHOUT_POINTS),
    etcdutl("backup prune", "backup prune", &repository::PRUNE),
    etcdutl("backup timeline", "backup timeline", &timelines::TIMELINE),
    etcdutl("backup release", "backup release", &timelines::RELEASE),
    etcdutl("backup copy", "backup copy", &sites::COPY),
    etcdutl("backup check-repo", "backup check-repo", &sites::CHECK_REPO),
    etcdutl("backup drill", "backup drill", &drill::COMMAND),
    etcdutl("branch", "branch", &branch::COMMAND),
    etcdutl("restore", "restore", &restore::WITHOUT_POINTS),
    etcdutl("rescue", "rescue", &rescue::directories::RESCUE),
    etcdctl("history", "history", &history::COMMAND),
    etcdctl("undo", "undo", &undo::COMMAND),
    etcdctl("rewind", "rewind", &rewind::COMMAND),
    etcdctl("restore", "restore", &restore::WITHOUT_POINTS),
    etcdctl("restore points", "restore points", &restore::points::COMMAND),
    etcdctl("space", "space", &space::COMMAND),
    etcdctl("top", "top", &top::COMMAND),
    etcdctl("quota", "quota", &quota::COMMAND),
    etcdctl("backup", "backup", &BACKUP),
    etcdctl("backup status", "backup status", &members::STATUS),
    etcdctl("backup now", "backup now", &members::NOW),
    // These three ask a member, even with --repo.
    etcdctl("backup list", "backup list", &members::LIST),
    etcdctl("backup verify", "backup verify", &members::VERIFY),
    etcdctl("backup drill", "backup drill", &members::DRILL),
    etcdctl("backup check-repo", "backup check-repo", &sites::CHECK_REPO),
    etcdctl("backup copy", "backup copy", &sites::COPY),
    etcdctl("backup export", "backup export", &restore::EXPORT),
    etcdctl("backup prune", "backup prune", &repository::PRUNE),
    etcdctl("backup timeline", "backup timeline", &timelines::TIMELINE),
    etcdctl("backup release", "backup release", &timelines::RELEASE),
    etcdctl("backup restore", "restore", &restore::WITHOUT_POINTS),
    etcdctl("cluster", "rescue", &CLUSTER),
    etcdctl("cluster rescue", "rescue", &rescue::COMMAND),
    etcdctl("console", "console", &console::COMMAND),
    etcdctl("doctor", "doctor", &doctor::COMMAND),
    dolmen("backup restore", "restore", &restore::WITHOUT_POINTS),
];

static BACKUP: Command =
    Command { usage: "backup <subcommand>", short: "Create, list, verify and test backups", ..Command::NEW };

static CLUSTER: Command =
    Command { usage: "cluster <subcommand>", short: "Help a cluster that has lost its quorum", ..Command::NEW };

const fn dolmen(old: &'static str, new: &'static str, command: &'static Command) -> Spelling {
    Spelling { program: "dolmen", old, new, command }
}

const fn etcdctl(old: &'static str, new: &'static str, command: &'static Command) -> Spelling {
    Spelling { program: "etcdctl", old, new, command }
}

const fn etcdutl(old: &'static str, new: &'static str, command: &'static Command) -> Spelling {
    Spelling { program: "etcdutl", old, new, command }
}

#[cfg(test)]
mod tests {
    use dolmen_cli::Tool;

    use super::*;
    use crate::table;

    /// The words of the command that `line` reaches in `tool`.
    fn reached(tool: &Tool, line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(String::from).collect();
        tool.path(&words)[1..].iter().map(|command| command.name()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn every_row_leads_from_one_command_to_another() {
        let tools = [table::dolmen(), table::etcdctl(), table::etcdutl()];
        for Spelling { program, old, new, .. } in SPELLINGS {
            let tool = tools.iter().find(|tool| tool.root.name() == *program).expect("a known program");
            assert_eq!(reached(tool, old), *old, "{program}");
            assert_eq!(reached(&Tool::new(&table::ROOT), new), *new, "{program} {old}");
        }
    }

    #[test]
    fn help_lists_no_old_spelling_but_leads_from_it_to_the_present_one() {
        let lists = |help: &str, name: &str| help.contains(&format!("\n  {name} "));
        let etcdctl = table::etcdctl().help(&[]);
        assert!(lists(&etcdctl, "get") && !lists(&etcdctl, "undo") && etcdctl.contains("undo"), "{etcdctl}");
        assert!(!lists(&table::etcdutl().help(&[]), "backup"));
        let backup = table::dolmen().help(&["backup"]);
        assert!(lists(&backup, "prune") && !lists(&backup, "restore"), "{backup}");
        assert!(table::etcdctl().help(&["cluster", "rescue"]).contains("`dolmen rescue`"));
        assert!(table::etcdctl().help(&["quota", "set"]).contains("`dolmen quota set`"));
    }

    /// `history`, `restore`, `rewind` and `undo` have the same prefixes as these.
    #[test]
    fn old_spellings_do_not_break_abbreviations_of_etcd_commands() {
        let etcdctl = table::etcdctl();
        for (short, full) in [("h", "help"), ("u", "user"), ("r", "role"), ("und", "")] {
            assert_eq!(reached(&etcdctl, short), full);
        }
    }
}
