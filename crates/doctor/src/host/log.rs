//! Reads the log of one run of a member: JSON, etcd's two text formats, and what Go and systemd print. Of a record it
//! keeps only the message, the error and a few known fields, because others can hold keys and the command line.

use std::collections::BTreeMap;

use dolmen_host::start_failure::Reason;
use serde_json::Value;

/// The fields of a structured log line whose values are appended to its message.
const DETAILS: [&str; 6] =
    ["error", "panic", "environment-variable", "path", "current-server-version", "determined-cluster-version"];
/// Messages that a member logs right after its process starts.
const STARTED: [&str; 2] = ["Running: ", "etcd Version: "];
const READY: &str = "ready to serve client requests";
const SIGNALED: [&str; 2] = ["received signal; shutting down", " signal, shutting down"];
/// The messages of a member that starts without data.
const BOOTSTRAPPED: [&str; 2] = ["starting local member", "starting member "];
/// Messages that show a recovery. Warnings before them were about a restart or an election that is over.
const RECOVERED: [&str; 5] = [READY, "became active", "established TCP stream", "established a TCP", "elected leader"];
/// The beginnings of messages after which the process ends, whatever their level.
const FATAL: [&str; 15] = [
    "panic: ",
    "fatal error: ",
    "unexpected fault address",
    "runtime: failed to create",
    "runtime/cgo: ",
    "exec ",
    "flag provided but",
    "flag needs an argument",
    "bad flag syntax",
    "invalid value ",
    "invalid boolean ",
    "failed to verify flags",
    "error verifying flags",
    "server error",
    "the member has been permanently removed",
];
/// A warning counts as repeated if it is logged `MIN_REPEATS` times, over at least `MIN_SPAN_MILLIS`, within the last
/// `RECENT_MILLIS`.
const MIN_REPEATS: usize = 3;
const MIN_SPAN_MILLIS: i64 = 2000;
const RECENT_MILLIS: i64 = 60_000;
const MAX_REPEATED: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The line has no known format.
    Unknown,
    Info,
    Warning,
    Error,
    Fatal,
}

/// One line.
#[derive(Clone, Debug)]
pub struct Record {
    /// Milliseconds since 1970.
    pub time: Option<i64>,
    pub level: Level,
    pub text: String,
    /// Why Dolmen cannot start. etcd, and Dolmen up to 0.4.0, log no reason.
    pub reason: Option<Reason>,
}

impl Record {
    pub fn parse(line: &str) -> Record {
        // Container runtimes begin each line with its time, its stream and a tag.
        let (time, line) = match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
            [time, "stdout" | "stderr", _, text] => (millis(time), text),
            _ => (None, line),
        };
        let known = Self::of_json(line).or_else(|| Self::of_console(line)).or_else(|| Self::of_capnslog(line));
        let mut record =
            known.unwrap_or_else(|| Record { time, level: Level::Unknown, text: line.to_owned(), reason: None });
        // k3s logs fatal errors with `level=fatal`.
        if FATAL.iter().any(|pattern| record.text.starts_with(pattern)) || record.text.contains(" level=fatal ") {
            record.level = Level::Fatal;
        }
        Record { time: time.or(record.time), ..record }
    }

    fn of_json(line: &str) -> Option<Record> {
        let fields = serde_json::from_str(line).ok().filter(Value::is_object)?;
        let [time, level, message] = ["ts", "level", "msg"].map(|name| fields[name].as_str().unwrap_or_default());
        Some(match fields["log"].as_str() {
            // Docker wraps each line.
            Some(inner) => Self::parse(inner.trim_end()),
            None => Self::of_zap(millis(time), level, message, &fields),
        })
    }

    /// `--log-format=console`: time, level, caller, message and fields, between tabs.
    fn of_console(line: &str) -> Option<Record> {
        let mut parts: Vec<&str> = line.split('\t').collect();
        let fields = parts.pop_if(|last| last.starts_with('{')).and_then(|last| serde_json::from_str(last).ok());
        let [time, level, .., message] = parts[..] else { return None };
        Some(Self::of_zap(Some(millis(time)?), level, message, &fields.unwrap_or_default()))
    }

    fn of_zap(time: Option<i64>, level: &str, message: &str, fields: &Value) -> Record {
        let level = match level {
            "fatal" | "panic" => Level::Fatal,
            "error" => Level::Error,
            "warn" => Level::Warning,
            _ => Level::Info,
        };
        let details = DETAILS.iter().filter_map(|name| fields[name].as_str());
        let text = [message].into_iter().chain(details).collect::<Vec<_>>().join(": ");
        Record { time, level, text, reason: Reason::parse(&fields["reason"]) }
    }

    /// Up to etcd 3.4: `2026-01-01 10:00:00.000000 C | etcdmain: message`, in local time.
    fn of_capnslog(line: &str) -> Option<Record> {
        let (head, text) = line.split_once(" | ")?;
        let (time, level) = head.rsplit_once(' ')?;
        let time = jiff::tz::TimeZone::system().to_timestamp(time.parse().ok()?).ok()?;
        let level = match level {
            "C" => Level::Fatal,
            "E" => Level::Error,
            "W" => Level::Warning,
            _ => Level::Info,
        };
        let text = text.split_once(": ").map_or(text, |(_package, text)| text);
        Some(Record { time: Some(time.as_millisecond()), level, text: text.to_owned(), reason: None })
    }

    fn has(&self, patterns: &[&str]) -> bool {
        patterns.iter().any(|pattern| self.text.contains(pattern))
    }

    /// The text, without the keys of a request or the value of a variable, which etcd 3.4 puts into it.
    fn shown(&self) -> String {
        match self.text.split_once("request \"") {
            Some((kind, _)) if self.text.contains("took too long") => format!("{kind}request took too long"),
            Some((kind, _)) => format!("{kind}request"),
            None if self.text.contains("environment variable ETCD_") => {
                self.text.split('=').next().unwrap_or_default().to_owned()
            }
            None => self.text.clone(),
        }
    }
}

fn millis(time: &str) -> Option<i64> {
    time.parse::<jiff::Timestamp>().ok().map(|time| time.as_millisecond())
}

/// The log of one run of a member, from its start to its exit.
#[derive(Clone, Debug, Default)]
pub struct Run {
    pub records: Vec<Record>,
    /// The messages of systemd or the container runtime about how the run ended.
    pub ending: Vec<String>,
}

impl Run {
    pub fn of(log: &str) -> Run {
        Run { records: log.lines().map(Record::parse).collect(), ending: Vec::new() }
    }

    /// The last run in a log file that contains several runs.
    pub fn last_of(log: &str) -> Run {
        let mut run = Run::of(log);
        run.records.drain(..run.records.iter().rposition(|record| record.has(&STARTED)).unwrap_or(0));
        run
    }

    pub fn first_time(&self) -> Option<i64> {
        self.records.iter().find_map(|record| record.time)
    }

    pub fn last_time(&self) -> Option<i64> {
        self.records.iter().rev().find_map(|record| record.time)
    }

    pub fn mentions(&self, patterns: &[&str]) -> bool {
        self.records.iter().any(|record| record.has(patterns))
    }

    pub fn was_ready(&self) -> bool {
        self.mentions(&[READY])
    }

    pub fn received_stop_signal(&self) -> bool {
        self.mentions(&SIGNALED)
    }

    pub fn started_without_data(&self) -> bool {
        self.records.iter().any(|record| BOOTSTRAPPED.iter().any(|pattern| record.text.starts_with(pattern)))
    }

    pub fn ended_with(&self, patterns: &[&str]) -> bool {
        self.ending.iter().any(|line| patterns.iter().any(|pattern| line.contains(pattern)))
    }

    /// The error that ended the run. Only meaningful if the run has ended.
    pub fn fatal(&self) -> Option<String> {
        self.fatal_record().map(Record::shown)
    }

    /// The reason that Dolmen gave with that error.
    pub fn reason(&self) -> Option<Reason> {
        self.fatal_record()?.reason
    }

    fn fatal_record(&self) -> Option<&Record> {
        // Errors during a shutdown are not its cause.
        let records = self.records.split(|record| record.has(&SIGNALED)).next()?;
        // Dolmen has no level above "error": it logs one, and exits.
        let last = records.iter().rfind(|record| record.level != Level::Unknown);
        let exited = !self.received_stop_signal() && !self.ended_with(&["code=killed", "timed out", "exit code 137"]);
        let final_error = last.filter(|last| last.level == Level::Error && exited);
        records.iter().find(|record| record.level == Level::Fatal).or(final_error)
    }

    /// If the run ended with an error of Go's runtime, which does not say where it occurred: the innermost function of
    /// etcd or bbolt in the stack trace.
    pub fn crashed_in(&self) -> Option<&str> {
        let trace = self.records.iter().skip_while(|record| !record.text.starts_with("panic: runtime error"));
        let mut stack = trace.take_while(|record| !record.text.starts_with("created by "));
        Some(&stack.find(|record| record.text.starts_with("go.etcd.io/"))?.text)
    }

    pub fn last_line(&self) -> Option<String> {
        self.records.last().map(Record::shown)
    }

    /// The last warning in the last minute of the log that contains one of the patterns.
    pub fn warning(&self, patterns: &[&str]) -> Option<String> {
        let since = self.last_time().map(|last| last - RECENT_MILLIS);
        let recent = self.records.iter().rev().take_while(|record| record.time.is_none() || record.time >= since);
        recent.filter(|record| record.level != Level::Info).find(|record| record.has(patterns)).map(Record::shown)
    }

    /// Recent repeated warnings with their counts, the most frequent first. `now`: milliseconds since 1970.
    pub fn repeated(&self, now: i64) -> Vec<(usize, String)> {
        let mut groups: BTreeMap<String, (String, Vec<i64>)> = BTreeMap::new();
        for record in self.records.iter().rev().take_while(|record| !record.has(&RECOVERED)) {
            let Some(time) = record.time.filter(|time| now - time < RECENT_MILLIS) else { continue };
            // TCP probes cause an EOF.
            if record.level >= Level::Warning && !record.has(&[": EOF", "\"EOF\""]) {
                let text = record.shown();
                // Repetitions differ in times and ports.
                let shape = text.replace(|it: char| it.is_ascii_digit(), "");
                groups.entry(shape).or_insert((text, Vec::new())).1.push(time);
            }
        }
        let lasts = |times: &[i64]| times.len() >= MIN_REPEATS && times[0] - times[times.len() - 1] >= MIN_SPAN_MILLIS;
        let lasting = groups.into_values().filter(|(_, times)| lasts(times));
        let mut repeated: Vec<_> = lasting.map(|(text, times)| (times.len(), text)).collect();
        repeated.sort_by(|one, other| other.cmp(one));
        repeated.truncate(MAX_REPEATED);
        repeated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fatal(lines: &[&str]) -> Option<String> {
        Run::last_of(&lines.join("\n")).fatal()
    }

    #[test]
    fn a_fatal_error_is_found_in_every_format_and_counts_until_the_next_start() {
        for line in [
            r#"2026-01-01T00:00:00Z stderr F {"level":"fatal","msg":"failed","error":"no space","args":"pw"}"#,
            "2026-01-01T00:00:00.1Z\tfatal\tetcdmain/etcd.go:1\tfailed\t{\"error\": \"no space\"}",
            "2026-01-01 00:00:00.000001 C | etcdmain: failed: no space",
            r#"{"log":"2026-01-01 00:00:00.000001 C | etcdmain: failed: no space\n"}"#,
            r#"{"level":"error","msg":"failed","error":"no space"}"#,
        ] {
            assert_eq!(fatal(&[line, "goroutine 1"]).unwrap(), "failed: no space");
            assert_eq!(fatal(&[line, r#"{"level":"info","msg":"Running: "}"#]), None);
            assert_eq!(fatal(&[SIGNALED[0], line]), None);
        }
        assert_eq!(fatal(&["panic: bad page", "goroutine 1"]).unwrap(), "panic: bad page");
        assert_eq!(fatal(&[r#"{"level":"error"}"#, r#"{"level":"info"}"#]), None);
    }

    #[test]
    fn only_recent_warnings_since_the_last_recovery_are_repeated() {
        let record = |at| format!(r#"{{"level":"warn","ts":"1970-01-01T01:00:0{at}.5+0100","msg":"slow {at}"}}"#);
        let log = [1, 2, 3].map(record).join("\n");
        assert_eq!(Run::of(&log).repeated(4000), [(3, "slow 3".to_owned())]);
        assert_eq!(Run::of(&log).repeated(99_000), []);
        assert_eq!(Run::of(&format!("{log}\npeer became active")).repeated(4000), []);
    }
}
