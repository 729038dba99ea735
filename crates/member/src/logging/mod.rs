//! Writes log lines in the format of etcd's zap logger: JSON objects with `level`, `ts`, `caller`, `msg` and fields, or
//! console lines.

pub mod audit;
pub mod files;
mod queue;
pub mod raft;

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dolmen_cli::{escape, redact, stdio};
use dolmen_flags::SettingsError;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::logging::audit::AuditOutput;
use crate::logging::files::{RotatingFile, Rotation};
use crate::logging::queue::{Item, LogQueue};

/// Lines per second that are written from each source location; beyond that, only every hundredth. As in etcd.
const LINES_PER_SECOND: u64 = 100;
/// How long the end of the process waits for an output that has stalled.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The socket of systemd's journal.
const JOURNAL: &str = "/run/systemd/journal/socket";

/// Where and how to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    pub level: Level,
    pub json: bool,
    pub outputs: Vec<String>,
    /// The output of the audit log.
    pub audit: Option<String>,
    /// Rotation of the only file among the outputs, and of the audit log.
    pub rotation: Option<Rotation>,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self { level: Level::INFO, json: true, outputs: vec!["default".into()], audit: None, rotation: None }
    }
}

/// Sends this process's log lines to the outputs in `config`; only the first call in a process has an effect.
///
/// # Errors
/// A log file cannot be opened.
pub fn init(config: &LogConfig) -> Result<(), SettingsError> {
    let mut sinks = Vec::new();
    if !config.outputs.iter().any(|output| output == "/dev/null") {
        for output in &config.outputs {
            sinks.push(Sink::open(output, config.rotation.as_ref())?);
        }
    }
    let audit = config.audit.as_ref().map(|output| AuditOutput::open(output, config.rotation.as_ref())).transpose()?;
    let format: Format = if config.json { json_line } else { console_line };
    let outputs = sinks.into_iter().map(|mut sink| LogQueue::start(move |item| sink.write(item, format)));
    let outputs = outputs
        .collect::<Result<_, _>>()
        .map_err(|error| SettingsError::of_io(format!("cannot start the log: {error}"), &error))?;
    let logger = Logger { level: config.level, format, written: Mutex::default(), outputs, audit };
    // In tests, several servers in one process share the first one's log.
    let _already = tracing::subscriber::set_global_default(logger);
    Ok(())
}

/// Waits for lines that are not written yet. Call it before the process ends.
pub fn flush() {
    // The audit log is flushed first, because flushing it may write a warning to the server log.
    if let Some(audit) = audit_output() {
        audit.flush(FLUSH_TIMEOUT);
    }
    tracing::dispatcher::get_default(|dispatch| {
        if let Some(logger) = dispatch.downcast_ref::<Logger>() {
            logger.outputs.iter().for_each(|output| output.flush(FLUSH_TIMEOUT));
        }
    });
}

/// The audit log that [`init`] has opened.
pub fn audit_output() -> Option<Arc<AuditOutput>> {
    tracing::dispatcher::get_default(|dispatch| dispatch.downcast_ref::<Logger>()?.audit.clone())
}

enum Sink {
    Stream(Stream),
    File(File),
    Rotating(RotatingFile),
    /// The journal, and stderr for lines that it does not accept.
    Journal(UnixDatagram, Stream),
}

impl Sink {
    fn open(output: &str, rotation: Option<&Rotation>) -> Result<Self, SettingsError> {
        Ok(match output {
            "default" | "stderr" => Self::Stream(duplicate(&std::io::stderr())?),
            "stdout" => Self::Stream(duplicate(&std::io::stdout())?),
            "systemd/journal" => {
                let journal = journal()
                    .map_err(|error| SettingsError::of_io(format!("cannot use the journal: {error}"), &error))?;
                Self::Journal(journal, duplicate(&std::io::stderr())?)
            }
            path => {
                let opened = match rotation {
                    Some(rotation) => RotatingFile::open(Path::new(path), rotation.clone()).map(Self::Rotating),
                    None => crate::logging::files::append(Path::new(path)).map(Self::File),
                };
                opened.map_err(|error| {
                    SettingsError::of_io(format!("cannot open log output {path:?}: {error}"), &error)
                })?
            }
        })
    }

    fn file(&self) -> Option<&File> {
        match self {
            Self::File(file) => Some(file),
            Self::Rotating(rotating) => Some(rotating.file()),
            Self::Stream(_) | Self::Journal(..) => None,
        }
    }

    fn write(&mut self, item: Item, format: Format) {
        let (level, line) = match item {
            Item::Line(level, line) => (level, line),
            Item::Dropped(count) => {
                let message = "dropped log lines while this log output was blocked".to_owned();
                let fields = Fields { message, rest: Map::from_iter([("lines".to_owned(), count.into())]) };
                (Level::WARN, format(Level::WARN, format!("dolmen_member/logging.rs:{}", line!()), fields))
            }
        };
        // There is nowhere to report that the log cannot be written.
        let _lost = self.write_line(level, &line);
    }

    fn write_line(&mut self, level: Level, line: &str) -> std::io::Result<()> {
        match self {
            Self::Stream(stream) => stream.write_all(line.as_bytes()),
            Self::File(file) => file.write_all(line.as_bytes()),
            Self::Rotating(file) => file.write_line(line.as_bytes()),
            Self::Journal(socket, stderr) => to_journal(socket, stderr, level, line),
        }
    }
}

/// Makes a line of its level, caller and fields.
type Format = fn(Level, String, Fields) -> String;

type Stream = stdio::Output<File>;

/// Duplicates stdout or stderr, which avoids their buffer and lock.
fn duplicate(stream: &impl AsFd) -> Result<Stream, SettingsError> {
    let file = stream
        .as_fd()
        .try_clone_to_owned()
        .map_err(|error| SettingsError::of_io(format!("cannot open log output: {error}"), &error))?;
    Ok(stdio::Output(file.into()))
}

fn journal() -> std::io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(JOURNAL)?;
    Ok(socket)
}

/// Writes a line with its priority in the journal's format, or to stderr if the journal does not accept it.
fn to_journal(socket: &UnixDatagram, stderr: &mut Stream, level: Level, line: &str) -> std::io::Result<()> {
    let priority = match level {
        Level::ERROR => 3,
        Level::WARN => 4,
        Level::INFO => 6,
        _ => 7,
    };
    let entry =
        format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=etcd\nMESSAGE={}\n", line.trim_end().replace('\n', " "));
    socket.send(entry.as_bytes()).map(|_| ()).or_else(|_| stderr.write_all(line.as_bytes()))
}

/// The last second in which a source location logged, and the number of lines in it.
#[derive(Default)]
struct Written {
    second: u64,
    lines: u64,
}

impl Written {
    /// Counts a line; returns whether to write it.
    fn admits(&mut self, second: u64) -> bool {
        if self.second != second {
            *self = Self { second, lines: 0 };
        }
        self.lines += 1;
        self.lines <= LINES_PER_SECOND || self.lines.is_multiple_of(LINES_PER_SECOND)
    }
}

struct Logger {
    level: Level,
    format: Format,
    /// One entry per source location that logs.
    written: Mutex<HashMap<Identifier, Written>>,
    outputs: Vec<Arc<LogQueue>>,
    audit: Option<Arc<AuditOutput>>,
}

impl Logger {
    /// A line with the field `security` reports a security setting that is not in effect. No log level hides it.
    fn level_of(&self, metadata: &Metadata<'_>) -> Level {
        let level = *metadata.level();
        if metadata.fields().field("security").is_some() { level.min(self.level) } else { level }
    }
}

impl Subscriber for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        // Only warnings of libraries matter to an operator.
        let ours = metadata.target().starts_with("dolmen");
        self.level_of(metadata) <= self.level && (ours || *metadata.level() <= Level::WARN)
    }

    fn new_span(&self, _span: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let second = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        if !self.written.lock().entry(event.metadata().callsite()).or_default().admits(second) {
            return;
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        let level = self.level_of(event.metadata());
        let line = (self.format)(level, caller(event.metadata()), fields);
        self.outputs.iter().for_each(|output| output.push(level, line.clone()));
        if !dolmen_node::is_urgent_thread() {
            self.outputs.iter().for_each(|output| output.wait());
        }
    }

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}

#[derive(Default)]
struct Fields {
    message: String,
    rest: Map<String, Value>,
}

impl Fields {
    fn put(&mut self, field: &Field, mut value: Value) {
        hide_credentials(&mut value);
        if field.name() == "message" {
            self.message = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        } else {
            // etcd's field names contain dashes, which Rust does not allow.
            self.rest.insert(field.name().replace('_', "-"), value);
        }
    }
}

/// Any field may quote a URL from the settings.
fn hide_credentials(value: &mut Value) {
    match value {
        Value::String(text) if text.contains("://") => *text = redact::without_credentials(text),
        Value::Array(items) => items.iter_mut().for_each(hide_credentials),
        _ => {}
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let text = format!("{value:?}");
        // Lists are logged as JSON lists. Other debug output is text, even if it is in brackets.
        let list = text.starts_with('[').then(|| serde_json::from_str::<Vec<Value>>(&text).ok()).flatten();
        self.put(field, list.map_or_else(|| text.into(), Value::Array));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value.into());
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value.into());
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value.into());
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, value.into());
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value.into());
    }
    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.put(field, value.to_string().into());
    }
}

fn level_name(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    }
}

/// `crate/file.rs:line`, in zap's short form.
fn caller(metadata: &Metadata<'_>) -> String {
    let file = metadata.file().unwrap_or("unknown");
    let (module, name) = (metadata.target().split("::").next().unwrap_or(""), file.rsplit('/').next().unwrap_or(file));
    format!("{module}/{name}:{}", metadata.line().unwrap_or(0))
}

fn json_line(level: Level, caller: String, fields: Fields) -> String {
    let head = [
        ("level", level_name(level).to_owned()),
        ("ts", timestamp(SystemTime::now())),
        ("caller", caller),
        ("msg", fields.message),
    ];
    // Formatted by hand for the order of fields: people and tools expect the level first.
    let mut line = String::from("{");
    for (at, (name, value)) in head.into_iter().enumerate() {
        let comma = if at == 0 { "" } else { "," };
        // Writing to a string cannot fail.
        let _ = write!(line, "{comma}\"{name}\":{}", Value::from(value));
    }
    for (name, value) in fields.rest {
        let _ = write!(line, ",{}:{value}", Value::from(name));
    }
    line.push('}');
    // JSON itself lets C1 and bidirectional controls through.
    escape::lines([line])
}

fn console_line(level: Level, caller: String, fields: Fields) -> String {
    let (time, message) = (timestamp(SystemTime::now()), escape::line(fields.message));
    let mut line = format!("{time}\t{}\t{caller}\t{message}", level_name(level));
    if !fields.rest.is_empty() {
        // Writing to a string cannot fail.
        let _ = write!(line, "\t{}", escape::line(Value::Object(fields.rest).to_string()));
    }
    line.push('\n');
    line
}

/// Formats a time as `2006-01-02T15:04:05.000000Z`, in UTC.
pub fn timestamp(now: SystemTime) -> String {
    dolmen_tls::date::timestamp(now.duration_since(UNIX_EPOCH).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_control_character_reaches_the_log() {
        let nasty = "a\n\x1b\x7f\u{9b}\u{202e}";
        let fields = || Fields { message: nasty.into(), rest: Map::from_iter([("key".to_owned(), nasty.into())]) };
        let [json, console] = [json_line, console_line].map(|format| format(Level::WARN, "a.rs:1".into(), fields()));
        for line in [&json, &console] {
            assert!(line.trim_end().chars().all(|c| c == '\t' || (' '..='~').contains(&c)), "{line:?}");
        }
        let read: Value = serde_json::from_str(&json).expect("JSON");
        assert!(read["msg"] == nasty && read["key"] == nasty, "{read}");
    }

    #[test]
    fn a_flood_of_one_line_is_thinned_out() {
        let mut place = Written::default();
        assert_eq!((0..1000).filter(|_| place.admits(7)).count(), 109);
        assert!(place.admits(8), "the next second begins anew");
    }
}
