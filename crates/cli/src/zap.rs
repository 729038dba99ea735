//! Log lines on stderr in the format of Go's zap: JSON for etcdctl, tab-separated for etcdutl.

use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

use crate::json;
use crate::output;

/// Severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
    /// Logged before the process ends.
    Fatal,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::Fatal => "fatal",
        }
    }
}

/// The value of a field, as JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field(String);

impl Field {
    /// A string, with zap's escapes.
    pub fn text(value: &str) -> Field {
        Field(zap_text(value))
    }

    /// An unsigned number.
    pub fn uint(value: u64) -> Field {
        Field(value.to_string())
    }

    /// A signed number.
    pub fn int(value: i64) -> Field {
        Field(value.to_string())
    }

    /// A boolean.
    pub fn boolean(value: bool) -> Field {
        Field(value.to_string())
    }

    /// A list of strings, as zap writes `[]string`.
    pub fn texts(values: &[String]) -> Field {
        Field(json::list(values.iter().map(|value| zap_text(value))))
    }

    /// A value that is already JSON.
    pub fn json(value: String) -> Field {
        Field(value)
    }
}

/// zap does not escape `<`, `>` and `&`, and escapes control characters by number.
fn zap_text(value: &str) -> String {
    let text = json::text(value);
    if !text.contains('\\') {
        return text;
    }
    let pairs = [("\\u003c", "<"), ("\\u003e", ">"), ("\\u0026", "&"), ("\\b", "\\u0008"), ("\\f", "\\u000c")];
    // A backslash in the text itself is written as two, and does not start an escape.
    let parts =
        text.split("\\\\").map(|part| pairs.iter().fold(part.to_owned(), |part, (from, to)| part.replace(from, to)));
    parts.collect::<Vec<_>>().join("\\\\")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Json,
    Console,
}

/// Writes lines in one format, from a minimum level on.
#[derive(Clone, Copy, Debug)]
pub struct Logger {
    encoding: Encoding,
    from: Level,
    name: &'static str,
}

impl Logger {
    /// etcdctl's format: one JSON object per line, times to the microsecond, from `Info` on.
    pub const fn json() -> Logger {
        Logger { encoding: Encoding::Json, from: Level::Info, name: "" }
    }

    /// etcdutl's format: `TIME<TAB>info<TAB>caller<TAB>message<TAB>{"key": "value"}`, from `Info` on.
    pub const fn console() -> Logger {
        Logger { encoding: Encoding::Console, from: Level::Info, name: "" }
    }

    /// Adds a `logger` field: `etcd-client`.
    pub const fn named(self, name: &'static str) -> Logger {
        Logger { name, ..self }
    }

    /// Suppresses lines below `level`.
    pub const fn from(self, level: Level) -> Logger {
        Logger { from: level, ..self }
    }

    /// Writes a line. `caller`: `snapshot/v3_snapshot.go:248`, or empty.
    pub fn log(&self, level: Level, caller: &str, message: &str, fields: &[(&str, Field)]) {
        if level >= self.from {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            output::complain(self.line(since.as_micros() as u64, level, caller, message, fields));
        }
    }

    /// The line, with its line feed. `micros`: since 1970, in UTC.
    fn line(&self, micros: u64, level: Level, caller: &str, message: &str, fields: &[(&str, Field)]) -> String {
        match self.encoding {
            Encoding::Json => {
                let mut object = json::Object::new().raw("level", &format!("\"{}\"", level.name()));
                object = object.raw("ts", &format!("\"{}\"", time(micros, true)));
                if !self.name.is_empty() {
                    object = object.raw("logger", &zap_text(self.name));
                }
                if !caller.is_empty() {
                    object = object.raw("caller", &zap_text(caller));
                }
                object = object.raw("msg", &zap_text(message));
                for (name, Field(value)) in fields {
                    object = object.raw(name, value);
                }
                object.end() + "\n"
            }
            Encoding::Console => {
                let mut parts = vec![time(micros, false), level.name().to_owned()];
                parts.extend([self.name, caller].iter().filter(|part| !part.is_empty()).map(|part| (*part).to_owned()));
                parts.push(message.to_owned());
                if !fields.is_empty() {
                    let fields: Vec<String> =
                        fields.iter().map(|(name, Field(value))| format!("{}: {value}", zap_text(name))).collect();
                    parts.push(format!("{{{}}}", fields.join(", ")));
                }
                parts.join("\t") + "\n"
            }
        }
    }
}

/// `2026-08-20T14:13:00Z`, or with microseconds. `micros`: since 1970.
pub fn time(micros: u64, fraction: bool) -> String {
    let micros = i64::try_from(micros).unwrap_or(i64::MAX);
    let time = Timestamp::from_microsecond(micros).unwrap_or(Timestamp::MAX);
    if fraction { format!("{time:.6}") } else { format!("{time:.0}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines() {
        let fields = [("path", Field::text("a<b\"\\u003c")), ("n", Field::uint(3))];
        let line =
            Logger::json().named("etcd-client").line(1_796_044_439_525_942, Level::Warn, "a.go:1", "said", &fields);
        let expected = r#"{"level":"warn","ts":"2026-11-30T13:13:59.525942Z","logger":"etcd-client","caller":"a.go:1","msg":"said","path":"a<b\"\\u003c","n":3}"#;
        assert_eq!(line, expected.to_owned() + "\n");
        let line = Logger::console().line(951_782_400_000_000, Level::Info, "a.go:1", "said", &fields[1..]);
        assert_eq!(line, "2000-02-29T00:00:00Z\tinfo\ta.go:1\tsaid\t{\"n\": 3}\n");
    }
}
