//! Reads the last runs of a service from systemd's journal.

use std::io;
use std::process::Command;

use dolmen_host::host_root;
use dolmen_host::systemd::output;
use serde_json::Value;

use super::log::{Level, Record, Run};

const JOURNAL_FIELDS: &str = "MESSAGE,PRIORITY,UNIT,INVOCATION_ID,_SYSTEMD_UNIT,_SYSTEMD_INVOCATION_ID,_TRANSPORT";
/// How many journal lines are read at first, and how many if those may contain only the stack traces that Go prints
/// after some errors.
const JOURNAL_LINES: [usize; 2] = [600, 4000];
/// systemd's messages about failures have this priority or a more urgent one.
const NOTICE: u8 = 5;

/// The last runs of a service that runs as `user`, the oldest first.
pub fn runs(name: &str, user: u32) -> io::Result<Vec<Run>> {
    let runs = read_journal(name, user, JOURNAL_LINES[0])?;
    let is_cut = runs.len() <= 2 && runs[0].mentions(&["goroutine "]) && runs.iter().all(|run| run.fatal().is_none());
    if is_cut { read_journal(name, user, JOURNAL_LINES[1]) } else { Ok(runs) }
}

fn read_journal(name: &str, user: u32, lines: usize) -> io::Result<Vec<Run>> {
    let (unit, user) = (format!("{name}.service"), format!("_UID={user}"));
    let mut command = Command::new("journalctl");
    command.args(Some(host_root()).filter(|root| !root.is_empty()).map(|root| format!("--root={root}")));
    command.args(["--all", "-o", "json", "-n", &lines.to_string(), "--output-fields", JOURNAL_FIELDS]);
    command.arg(format!("_SYSTEMD_UNIT={unit}"));
    command.args(["+", &format!("UNIT={unit}"), "_UID=0", &user]);
    // etcd 3.4 sends datagrams, whose unit journald cannot find out once the process has ended.
    command.args(["+", &format!("SYSLOG_IDENTIFIER={name}"), &user]);
    Ok(split_runs(&output(&mut command)?, &unit))
}

fn split_runs(journal: &str, unit: &str) -> Vec<Run> {
    let (mut runs, mut run, mut current) = (Vec::new(), Run::default(), String::new());
    for entry in journal.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let field = |name: &str| entry[name].as_str().unwrap_or_default();
        let is_of_systemd = field("UNIT") == unit;
        if !is_of_systemd && !["", unit].contains(&field("_SYSTEMD_UNIT")) {
            continue;
        }
        let invocation = field(if is_of_systemd { "INVOCATION_ID" } else { "_SYSTEMD_INVOCATION_ID" });
        if !invocation.is_empty() && invocation != current {
            if !current.is_empty() {
                runs.push(std::mem::take(&mut run));
            }
            invocation.clone_into(&mut current);
        }
        let priority = field("PRIORITY").parse().unwrap_or(u8::MAX);
        if is_of_systemd {
            // systemd's "Ignoring ..." messages quote lines of the unit's files, which may contain credentials.
            let is_quote = field("MESSAGE").contains("gnoring");
            run.ending.extend((priority <= NOTICE && !is_quote).then(|| field("MESSAGE").to_owned()));
            continue;
        }
        let mut record = Record::parse(field("MESSAGE").trim_end());
        record.time = field("__REALTIME_TIMESTAMP").parse::<i64>().ok().map(|micros| micros / 1000);
        if record.level == Level::Unknown && field("_TRANSPORT") == "journal" {
            record.level = match priority {
                ..=2 => Level::Fatal,
                3 => Level::Error,
                4 => Level::Warning,
                _ => Level::Info,
            };
        }
        run.records.push(record);
    }
    runs.push(run);
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_log_lines_without_a_unit_belong_to_the_current_run() {
        let journal = r#"{"UNIT":"e","INVOCATION_ID":"1","PRIORITY":"4","MESSAGE":"killed"}
            {"UNIT":"e","INVOCATION_ID":"2","PRIORITY":"6","MESSAGE":"Starting"}
            {"_SYSTEMD_UNIT":"other","_TRANSPORT":"journal","PRIORITY":"2","MESSAGE":"foreign"}
            {"_TRANSPORT":"journal","PRIORITY":"2","MESSAGE":"walpb: crc mismatch"}"#;
        let runs = split_runs(journal, "e");
        assert_eq!(runs[0].ending, ["killed"]);
        assert_eq!(runs[1].fatal().unwrap(), "walpb: crc mismatch");
    }
}
