//! The configuration file: YAML or JSON, with flags as keys. It is read like etcd's: types are strict, case is ignored,
//! durations are nanoseconds, and settings for TLS, sockets and discovery are in sections. Flags that etcd lacks also
//! accept the values of the command line: `24h`, `4GiB`.
//!
//! What etcd ignores must not prevent a start, but gets a warning: unknown keys, overridden ones, further documents.

use std::collections::BTreeMap;
use std::io::Read as _;

use dolmen_cli::golang;

use crate::error::SettingsError;
use crate::libyaml::SyntaxError;
use crate::old::{Replacement, find_old};
use crate::values::{Severity, Values};
use crate::yaml::{self, Entry, Map, Value};
use crate::{CLIENT_ALLOWED_CN, Flag, FlagKind, all, find};

/// Size limit of the file in bytes.
const MAX_BYTES: u64 = 1 << 20;

/// The keys of a section, and the flags that they set.
type Keys = &'static [(&'static str, &'static str)];

/// The sections: path, separated by dots; name of its type in etcd; keys and their flags.
const SECTIONS: &[(&str, &str, Keys)] = &[
    (
        "client-transport-security",
        "embed.securityConfig",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-cn", CLIENT_ALLOWED_CN.name),
            ("allowed-hostname", "client-cert-allowed-hostname"),
        ],
    ),
    (
        "peer-transport-security",
        "embed.securityConfig",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
        ],
    ),
    // Go matches fields without a key by their names. This is etcd's only way to name a revocation list in a file.
    ("ClientTLSInfo", "transport.TLSInfo", &[("CRLFile", "client-crl-file")]),
    ("PeerTLSInfo", "transport.TLSInfo", &[("CRLFile", "peer-crl-file")]),
    (
        "socket-options",
        "transport.SocketOpts",
        &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")],
    ),
    ("discovery-config", "v3discovery.DiscoveryConfig", &[("token", "discovery-token")]),
    (
        "discovery-config.client",
        "clientv3.ConfigSpec",
        &[
            ("endpoints", "discovery-endpoints"),
            ("dial-timeout", "discovery-dial-timeout"),
            ("request-timeout", "discovery-request-timeout"),
            ("keepalive-time", "discovery-keepalive-time"),
            ("keepalive-timeout", "discovery-keepalive-timeout"),
        ],
    ),
    (
        "discovery-config.client.secure",
        "clientv3.SecureConfig",
        &[
            ("cert", "discovery-cert"),
            ("key", "discovery-key"),
            ("cacert", "discovery-cacert"),
            ("insecure-transport", "discovery-insecure-transport"),
            ("insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
        ],
    ),
    (
        "discovery-config.client.auth",
        "clientv3.AuthConfig",
        &[("username", "discovery-user"), ("password", "discovery-password")],
    ),
    // Sections that etcd does not have. Their keys are the flags without the section's name.
    ("history", "embed.historyConfig", &[("keep", "history-keep"), ("max-bytes", "history-max-bytes")]),
    (
        "backup",
        "embed.backupConfig",
        &[
            ("repo", "backup-repo"),
            ("encrypt-to", "backup-encrypt-to"),
            ("interval", "backup-interval"),
            ("schedule", "backup-schedule"),
            ("drill-schedule", "backup-drill-schedule"),
            ("keep", "backup-keep"),
            ("rpo", "backup-rpo"),
        ],
    ),
];

/// Keys that etcd reads as text and parses itself. Its errors name a different type for them.
const TEXT_KEYS: &[&str] = &[
    "listen-peer-urls",
    "listen-client-urls",
    "listen-client-http-urls",
    "initial-advertise-peer-urls",
    "advertise-client-urls",
    "cors",
    "host-whitelist",
    "feature-gates",
    "client-transport-security",
    "peer-transport-security",
];

/// The sections that etcd does not have.
const OWN_SECTIONS: [&str; 2] = ["history", "backup"];

/// In Dolmen's own durations, a bare number below this means seconds. Larger ones are nanoseconds, as in etcd's keys.
const SECONDS_BELOW: f64 = 1e8;

/// Flags that have no key: etcd does not read them from a file.
const NO_KEY: &[&str] = &[
    "client-crl-file",
    "config-file",
    "discovery-fallback",
    "peer-crl-file",
    "raft-read-timeout",
    "raft-write-timeout",
    "version",
];

/// Reads the flags from a configuration file.
///
/// # Errors
/// The reason why it cannot be read or used, in etcd's words.
pub fn read(path: &str) -> Result<Values, SettingsError> {
    let mut values = parse(&text(path)?)?;
    values.set_file(path.to_owned());
    Ok(values)
}

/// The text of a YAML file.
pub fn text(path: &str) -> Result<String, SettingsError> {
    let shown = |error: std::io::Error| {
        let text = match error.kind() {
            std::io::ErrorKind::NotFound => format!("open {path}: no such file or directory"),
            std::io::ErrorKind::PermissionDenied => format!("open {path}: permission denied"),
            _ => format!("read {path}: {error}"),
        };
        SettingsError::of_io(text, &error)
    };
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(shown)?;
    let length = file.take(MAX_BYTES + 1).read_to_end(&mut bytes).map_err(shown)?;
    if length as u64 > MAX_BYTES {
        return Err(format!("read {path}: larger than {MAX_BYTES} bytes").into());
    }
    yaml::decode(&bytes).map_err(|why| format!("read {path}: {why}; save it as UTF-8").into())
}

/// Reads the flags in the text of a file.
///
/// # Errors
/// The reason why the file cannot be used, in etcd's words.
pub fn parse(text: &str) -> Result<Values, String> {
    let document = yaml::parse(text).map_err(|error| syntax(text, &error))?;
    let mut reader = Reader::default();
    if let Some(line) = document.ignored_from {
        let text = "everything from here on is ignored, because the first YAML document has ended; remove the --- or ... \
                    above it, or indent it like the first key";
        reader.note(Severity::Security, line, text);
    }
    match &document.root {
        Value::Null => return Ok(reader.values),
        Value::Map(top) => reader.section("", top)?,
        other => return Err(unmarshal_error(other, "value", "embed.configYAML")),
    }
    let mut values = reader.values;
    // A file that sets where to listen but not what to advertise keeps the default; on the command line that is an
    // error.
    if let Some(flag) = find("advertise-client-urls").filter(|flag| !values.is_given(flag.name)) {
        values.give(flag, flag.default.to_owned());
    }
    Ok(values)
}

fn syntax(text: &str, SyntaxError { line, problem }: &SyntaxError) -> String {
    let place = if *line == 1 { String::new() } else { format!("line {line}: ") };
    let content = |line: usize| text.lines().nth(line - 1).unwrap_or_default().trim_start_matches(' ');
    // The parser may report a no-break space one line late, so the previous line is searched too.
    let no_break_space = (line.saturating_sub(1).max(1)..=*line).find(|line| content(*line).contains('\u{a0}'));
    let hint = match no_break_space {
        _ if content(*line).starts_with('\t') => " (indent with spaces, not tabs)".to_owned(),
        _ if content(*line).starts_with("```") => " (remove the ``` lines of Markdown)".to_owned(),
        Some(line) => format!(" (line {line} has a no-break space; replace it by a space)"),
        None => String::new(),
    };
    format!("error converting YAML to JSON: yaml: {place}{problem}{hint}")
}

#[derive(Default)]
struct Reader {
    values: Values,
    /// The line that has set each flag.
    lines: BTreeMap<&'static str, usize>,
}

impl Reader {
    fn note(&mut self, severity: Severity, line: usize, text: &str) {
        self.values.note(severity, format!("configuration file, line {line}: {text}"));
    }

    fn overridden(&mut self, key: &str, line: usize, by: usize) {
        self.note(
            Severity::of_ignored(key),
            line,
            &format!("{key:?} is ignored, because line {by} overrides it; keep one of them"),
        );
    }

    /// Reads the section with a dotted path, or the top level. Keys that differ in case all count, as in Go.
    fn section(&mut self, path: &str, map: &Map) -> Result<(), String> {
        let mut sections = Vec::new();
        for (written, entry) in map {
            let whole = dotted(path, written);
            let mut paths = SECTIONS.iter().map(|(path, ..)| *path).filter(|_| !written.contains('.'));
            if let Some(inner) = paths.find(|inner| inner.eq_ignore_ascii_case(&whole)) {
                sections.push((inner, &entry.value));
            } else if let Some((key, flag)) = keys(path).find(|(key, _)| key.eq_ignore_ascii_case(written)) {
                self.set(path, key, flag, entry)?;
                // A template produces an empty value when its variable is not set.
                if flag.name == "backup-encrypt-to" && self.values.list(flag.name).is_empty() {
                    self.note(
                        Severity::Security,
                        entry.line,
                        "empty \"encrypt-to\" encrypts nothing; give it a public key",
                    );
                }
            } else {
                self.unknown(path, written, entry);
                continue;
            }
            if let Some(line) = entry.overridden {
                self.overridden(&whole, line, entry.line);
            }
        }
        // Last, because a key in a section overrides the same flag at the top level.
        for (inner, value) in sections {
            match value {
                Value::Map(map) => self.section(inner, map)?,
                // etcd ignores empty sections, except this one.
                Value::Null if inner == "peer-transport-security" => return Err(format!("invalid {inner}")),
                Value::Null => {}
                _ if OWN_SECTIONS.contains(&inner) => {
                    let keys: Vec<&str> = keys(inner).map(|(key, _)| key).collect();
                    return Err(format!("invalid {inner}: expected a section with the keys {}", keys.join(", ")));
                }
                other => {
                    let name = inner.rsplit('.').next().unwrap_or(inner);
                    return Err(unmarshal_error(other, &field(path, name), section_type(inner)));
                }
            }
        }
        Ok(())
    }

    fn unknown(&mut self, path: &str, key: &str, entry: &Entry) {
        let advice = advice(path, key);
        // By convention, keys with an anchor or the prefix `x-` hold values that other keys refer to.
        let is_template = advice.is_none() && (entry.has_anchor || key.starts_with("x-"));
        if !is_template && entry.value != Value::Null {
            let (whole, advice) = (dotted(path, key), advice.map(|text| format!("; {text}")).unwrap_or_default());
            let text = format!("unknown key {whole:?} is ignored{advice}");
            let severity = Severity::of_ignored(&format!("{whole}{advice}")).max(severity_inside(&entry.value));
            self.note(severity, entry.line, &text);
        }
    }

    fn set(&mut self, path: &str, key: &str, flag: &'static Flag, entry: &Entry) -> Result<(), String> {
        let before = (self.values.text(flag.name).to_owned(), self.lines.get(flag.name).copied());
        match (flag.kind, &entry.value) {
            (_, Value::Null) => return Ok(()),
            (FlagKind::List, Value::List(items)) => {
                let item = |item| list_item(item).ok_or_else(|| wrong_type(item, path, key, flag, "string"));
                let items = items.iter().map(item).collect::<Result<Vec<_>, _>>()?;
                if items.is_empty() {
                    return Ok(());
                }
                self.values.give_list(flag, items);
            }
            (_, value) => {
                let text = self.text(&dotted(path, key), flag, entry);
                let text = text.ok_or_else(|| wrong_type(value, path, key, flag, go_type(flag)))?;
                let Some(text) = checked(key, flag, text)? else { return Ok(()) };
                self.values.give(flag, text);
            }
        }
        self.lines.insert(flag.name, entry.line);
        if let (text, Some(line)) = before
            && text != self.values.text(flag.name)
        {
            self.overridden(flag.name, line, entry.line);
        }
        Ok(())
    }

    /// A scalar in the form of the command line; `None`: it has the wrong type.
    fn text(&mut self, key: &str, flag: &Flag, entry: &Entry) -> Option<String> {
        match (flag.kind, &entry.value) {
            (FlagKind::Bool, Value::Bool(_, value)) => Some(value.to_string()),
            (FlagKind::Int, value) => Some(i64::try_from(whole_number(value)?).ok()?.to_string()),
            (FlagKind::Uint, value) => Some(u64::try_from(whole_number(value)?).ok()?.to_string()),
            (FlagKind::Size, value @ (Value::Number(text, _) | Value::Text(text))) => {
                Some(whole_number(value).map_or_else(|| text.to_string(), |bytes| bytes.to_string()))
            }
            (FlagKind::Duration, Value::Number(_, nanos)) => i64::try_from((*nanos)?).ok().map(golang::format_duration),
            (FlagKind::OwnDuration, Value::Number(text, _) | Value::Text(text)) => {
                let Some((nanos, unit)) = bare_duration(text.trim()) else { return Some(text.to_string()) };
                let meant = golang::format_duration(nanos);
                if nanos != 0 {
                    let note = format!("{key}: {} has no unit and is read as {unit}: {meant}", text.trim());
                    self.note(Severity::Info, entry.line, &note);
                }
                Some(meant)
            }
            (FlagKind::List, Value::Text(text)) if is_own(flag) => Some(text.to_string()),
            (FlagKind::Text | FlagKind::Urls, value) => string(value),
            _ => None,
        }
    }
}

/// How serious it is that the keys below a misspelt section are ignored.
fn severity_inside(value: &Value) -> Severity {
    let Value::Map(map) = value else { return Severity::Warning };
    let inside = map.iter().map(|(key, entry)| Severity::of_ignored(key).max(severity_inside(&entry.value)));
    inside.max().unwrap_or(Severity::Warning)
}

fn dotted(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// Whether a flag belongs to a section that etcd does not have.
fn is_own(flag: &Flag) -> bool {
    OWN_SECTIONS.iter().any(|section| flag.name.starts_with(section))
}

/// The keys of a section or of the top level, and their flags.
fn keys(path: &str) -> impl Iterator<Item = (&'static str, &'static Flag)> {
    let top = all().filter(move |flag| path.is_empty() && !NO_KEY.contains(&flag.name)).map(|flag| (flag.name, flag));
    let inside = SECTIONS.iter().filter(move |(section, ..)| *section == path).flat_map(|(_, _, keys)| *keys);
    let flag = |name| find(name).or((name == CLIENT_ALLOWED_CN.name).then_some(&CLIENT_ALLOWED_CN));
    top.chain(inside.filter_map(move |(key, name)| Some((*key, flag(*name)?))))
}

/// What to write instead of an unknown key.
fn advice(path: &str, key: &str) -> Option<String> {
    // No key is this long, and comparing takes time.
    let key: String = key.trim().chars().take(64).map(|c| if c == '_' { '-' } else { c }).collect();
    match find_old(&key).filter(|_| path.is_empty()) {
        Some(Replacement::Flag(name)) => return Some(format!("it is now called {name:?}")),
        Some(Replacement::Gate(gate)) => return Some(format!("use \"feature-gates: {gate}=true\"")),
        Some(Replacement::Gone(_, why)) => return Some(why.to_owned()),
        None => {}
    }
    let distance = |name: &str| dolmen_cli::distance(&key, name);
    let here = keys(path).map(|(key, flag)| (distance(key).min(distance(flag.name)), key));
    let sections = SECTIONS.iter().map(|(section, ..)| section.rsplit_once('.').unwrap_or(("", section)));
    let sections = sections.filter(|(outer, _)| *outer == path).map(|(_, name)| (distance(name), name));
    let (edits, nearest) = here.chain(sections).min()?;
    let paths = std::iter::once("").chain(SECTIONS.iter().map(|(path, ..)| *path));
    let everywhere = paths.flat_map(|path| keys(path).map(move |(key, flag)| (path, key, flag)));
    let elsewhere: Vec<String> = everywhere
        .filter(|(_, known, flag)| known.eq_ignore_ascii_case(&key) || flag.name == key)
        .map(|(path, key, _)| match path {
            "" => format!("{key:?} at the top level"),
            _ => format!("{key:?} in the section {path:?}"),
        })
        .collect();
    if edits > 0 && !elsewhere.is_empty() {
        return Some(format!("did you mean {}?", elsewhere.join(" or ")));
    }
    // Short names allow fewer differences.
    let is_near = edits <= if key.len() < 6 { 1 } else { 2 };
    (is_near || OWN_SECTIONS.contains(&path)).then(|| format!("did you mean {nearest:?}?"))
}

/// Checks a value; `None` if it stands for the default.
fn checked(key: &str, flag: &Flag, text: String) -> Result<Option<String>, String> {
    let empty_is_default = matches!(flag.kind, FlagKind::Urls | FlagKind::List)
        || matches!(flag.name, "initial-cluster-state" | "cors" | "host-whitelist");
    if text.is_empty() && empty_is_default {
        return Ok(None);
    }
    flag.check(&text).map_err(|error| match flag.kind {
        FlagKind::Urls => format!("unexpected error setting up {key}: {error}"),
        _ if flag.name == "initial-cluster-state" => format!("unexpected clusterState {text:?}"),
        _ => format!("invalid value {text:?} for {}: {error}", flag.name),
    })?;
    // A validity of 0 is only an error on the command line.
    Ok(Some(if flag.name == "self-signed-cert-validity" && text == "0" { "1".to_owned() } else { text }))
}

/// The nanoseconds that a number without a unit means in Dolmen's own keys, and the unit that it is read in.
fn bare_duration(text: &str) -> Option<(i64, &'static str)> {
    let Value::Number(_, whole) = yaml::number(text)? else { return None };
    let number = whole.map(|whole| whole as f64).or_else(|| text.replace('_', "").parse().ok())?;
    if number.abs() >= SECONDS_BELOW {
        return Some((i64::try_from(whole?).ok()?, "nanoseconds"));
    }
    let nanos = whole.map_or((number * 1e9).round() as i64, |seconds| seconds as i64 * 1_000_000_000);
    Some((nanos, "seconds"))
}

/// Whether a number is a string in YAML 1.2: `007`, `1_000`. Either meaning is accepted, with or without quotes.
fn is_string_too(number: &str) -> bool {
    number.contains('_') || (number.starts_with('0') && number.len() > 1 && number.bytes().all(|b| b.is_ascii_digit()))
}

fn whole_number(value: &Value) -> Option<i128> {
    match value {
        Value::Number(_, whole) => *whole,
        Value::Text(text) if text.contains('_') || text.starts_with('0') => whole_number(&yaml::number(text)?),
        _ => None,
    }
}

fn string(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) => Some(text.to_string()),
        Value::Number(text, _) if is_string_too(text) => Some(text.to_string()),
        _ => None,
    }
}

/// Like [`string`]; in a list, `y` and `no` are words as in YAML 1.2.
fn list_item(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::Bool(text, value) if !text.eq_ignore_ascii_case(&value.to_string()) => Some(text.to_string()),
        other => string(other),
    }
}

/// The message for a value of the wrong type: etcd's, unless the key is Dolmen's own.
fn wrong_type(value: &Value, path: &str, key: &str, flag: &Flag, wanted: &str) -> String {
    let expected = match flag.kind {
        FlagKind::OwnDuration => "a duration such as 30s, 1h30m or 7d",
        FlagKind::Size => "a size such as 500MB or 4GiB",
        FlagKind::List if is_own(flag) => "a path or URL, or a list of them",
        _ if flag.name == "backup-keep" => "a string such as within=48h,daily=14",
        _ if is_own(flag) => "a string in quotes",
        _ => return unmarshal_error(value, &field(path, key), wanted),
    };
    format!("invalid value for {}: expected {expected}", dotted(path, key))
}

/// The type of a section, or of the whole file.
fn section_type(path: &str) -> &'static str {
    SECTIONS.iter().find(|(section, ..)| *section == path).map_or("embed.configYAML", |(_, of, _)| of)
}

/// A key as in Go's error messages: its type, the surrounding type, and its path.
fn field(path: &str, key: &str) -> String {
    let (_, own) = section_type(path).split_once('.').unwrap_or_default();
    let whole = dotted(path, key);
    let top = whole.split('.').next().unwrap_or_default();
    let around = if TEXT_KEYS.contains(&top) { "configJSON" } else { "Config" };
    format!("struct field {own}.{around}.{whole}")
}

/// Go's words for a value of the wrong type.
fn unmarshal_error(value: &Value, into: &str, wanted: &str) -> String {
    let found = match value {
        Value::Null => "null".to_owned(),
        Value::Bool(..) => "bool".to_owned(),
        Value::Number(number, _) if wanted.contains("int") => format!("number {number}"),
        Value::Number(..) => "number".to_owned(),
        Value::Text(_) => "string".to_owned(),
        Value::List(_) => "array".to_owned(),
        Value::Map(_) => "object".to_owned(),
    };
    format!(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {found} into Go {into} of type {wanted}"
    )
}

fn go_type(flag: &Flag) -> &'static str {
    match (flag.kind, flag.name) {
        (_, "snapshot-count" | "snapshot-catchup-entries") => "uint64",
        (_, "max-concurrent-streams") => "uint32",
        (_, "quota-backend-bytes") => "int64",
        (FlagKind::Bool, _) => "bool",
        (FlagKind::Int, _) => "int",
        (FlagKind::Uint | FlagKind::Size, _) => "uint",
        (FlagKind::Duration | FlagKind::OwnDuration, _) => "time.Duration",
        (FlagKind::List, _) => "[]string",
        (FlagKind::Text | FlagKind::Urls, _) => "string",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_but_a_few_has_a_key() {
        let nested: Vec<&str> = SECTIONS.iter().flat_map(|(_, _, keys)| *keys).map(|(_, name)| *name).collect();
        for name in nested.iter().chain(NO_KEY) {
            assert!(find(name).is_some() || *name == CLIENT_ALLOWED_CN.name, "{name}");
        }
    }

    #[test]
    fn keys_are_flags_and_sections_hold_those_of_tls() {
        let values = parse(
            "name: a\n\
             data-dir: /d\n\
             listen-client-urls: https://127.0.0.1:2379,http://127.0.0.1:2382\n\
             heartbeat-interval: 500\n\
             auto-compaction-retention: '8'\n\
             pre-vote: false\n\
             log-outputs: [stderr, stdout]\n\
             warning-apply-duration: 5000000000\n\
             experimental-initial-corrupt-check: true\n\
             nobody-knows-this: {a: [1]}\n\
             wal-dir:\n\
             cors:\n\
             proxy: 'off'\n\
             client-transport-security:\n  cert-file: /c\n  client-cert-auth: true\n\
             peer-transport-security: {cert-file: /p, allowed-cn: [x, y]}\n\
             discovery-config: {client: {secure: {insecure-transport: false}}}\n",
        )
        .expect("fine");
        assert_eq!((values.text("name"), values.text("data-dir")), ("a", "/d"));
        assert_eq!((values.text("cors"), values.is_given("wal-dir")), ("*", false), "a key without a value is none");
        assert_eq!(values.list("log-outputs"), ["stderr", "stdout"]);
        assert_eq!(values.duration("warning-apply-duration"), 5_000_000_000);
        assert_eq!((values.unsigned("heartbeat-interval"), values.text("auto-compaction-retention")), (500, "8"));
        assert!(!values.boolean("pre-vote") && values.boolean("client-cert-auth"));
        assert_eq!((values.text("cert-file"), values.text("peer-cert-file")), ("/c", "/p"));
        assert_eq!(values.list("peer-cert-allowed-cn"), ["x", "y"]);
        assert!(!values.boolean("discovery-insecure-transport"));
        assert_eq!(values.feature_gates(), ",", "etcd passes old keys over in a file");
        assert_eq!(parse("{\"name\": \"json\"}").expect("JSON is YAML").text("name"), "json");
        assert_eq!(parse("").expect("empty").text("name"), "default");
    }

    #[test]
    fn history_and_backup_are_sections_too() {
        let values = parse(
            "history: {keep: 0s, max-bytes: 4GiB, unknown: 1}\n\
             backup:\n  repo: [/backups, 's3://bucket/path']\n  rpo: 5000000000\n  interval: 1h\n  keep: daily=7\n\
             scrub-interval: 12h\n",
        )
        .expect("fine");
        assert_eq!((values.duration("history-keep"), values.bytes("history-max-bytes")), (0, 4 << 30));
        assert_eq!(values.list("backup-repo"), ["/backups", "s3://bucket/path"]);
        assert_eq!((values.duration("backup-rpo"), values.text("backup-interval")), (5_000_000_000, "1h"));
        assert_eq!((values.text("backup-keep"), values.text("scrub-interval")), ("daily=7", "12h"));
        let refused = |text: &str| parse(text).expect_err(text);
        assert_eq!(
            refused("history: {keep: 1y}"),
            "invalid value \"1y\" for history-keep: unknown unit \"y\": use ms, s, m, h, d (24 hours) or w (7 days)"
        );
        assert!(refused("history-max-bytes: -1").ends_with("or a number of bytes"));
        assert_eq!(refused("history: 24h"), "invalid history: expected a section with the keys keep, max-bytes");
        assert_eq!(
            refused("backup: {rpo: no}"),
            "invalid value for backup.rpo: expected a duration such as 30s, 1h30m or 7d"
        );
        let values = parse("history: {keep: 1d, max-bytes: 4 GB}\nbackup: {repo: /backups}").expect("fine");
        assert_eq!(
            (values.duration("history-keep"), values.bytes("history-max-bytes")),
            (86_400_000_000_000, 4_000_000_000)
        );
        assert_eq!(values.list("backup-repo"), ["/backups"]);
        for (path, _, keys) in &SECTIONS[SECTIONS.len() - 2..] {
            for flag in all() {
                let Some(key) = flag.name.strip_prefix(path).and_then(|rest| rest.strip_prefix('-')) else { continue };
                assert!(keys.contains(&(key, flag.name)), "{} has no key", flag.name);
            }
        }
    }

    /// The only note about a file.
    fn note(text: &str) -> (Severity, String) {
        let values = parse(text).expect(text);
        let [(severity, note)] = values.notes() else { panic!("{text}: {:?}", values.notes()) };
        (*severity, note.trim_start_matches("configuration file, ").to_owned())
    }

    #[test]
    fn a_bare_number_is_seconds_only_in_our_own_keys() {
        for (written, millis) in [
            ("3600", 3_600_000),
            ("'3600'", 3_600_000),
            ("1.5", 1_500),
            ("86_400", 86_400_000),
            ("99999999", 99_999_999_000),
            ("100000000", 100),
            ("5e9", 5_000),
        ] {
            let values = parse(&format!("backup: {{interval: {written}}}\nscrub-interval: {written}")).expect(written);
            assert_eq!(
                ["backup-interval", "scrub-interval"].map(|flag| values.duration(flag)),
                [millis * 1_000_000; 2]
            );
        }
        let read = "line 2: backup.interval: 3600 has no unit and is read as seconds: 1h0m0s";
        assert_eq!(note("backup:\n  interval: 3600"), (Severity::Info, read.to_owned()));
        assert_eq!(parse("corrupt-check-time: 3600").expect("etcd's key").duration("corrupt-check-time"), 3600);
    }

    #[test]
    fn security_settings_arrive_however_they_are_written() {
        for text in [
            "common: &ca {client-cert-auth: true}\nclient-transport-security:\n  <<: *ca\n  cert-file: c",
            "x-all: &all {client-transport-security: {client-cert-auth: on}}\n<<: *all",
            "a: &a {client-cert-auth: yes}\nb: &b {client-cert-auth: no}\nclient-transport-security: {<<: [*a, *b]}",
            "peer-transport-security: &tls {client-cert-auth: true}\nclient-transport-security: *tls",
            "\u{feff}name: a\n\u{feff}client-transport-security: {client-cert-auth: true}",
            "pre-vote: &t yes\nclient-transport-security: {client-cert-auth: *t}",
            "Client-Transport-Security: {CLIENT-CERT-AUTH: true}\nclient-transport-security: {cert-file: c}",
            "client-transport-security: {Client-Cert-Auth: true, client-cert-auth: ~}",
            "\u{feff}---\r\nclient-transport-security:\r\n  client-cert-auth: true\r\n---\r\n",
        ] {
            let values = parse(text).expect(text);
            assert!(values.boolean("client-cert-auth"), "{text}");
            assert_eq!(values.notes(), [], "{text}");
        }
        let text = "client-transport-security: {allowed-cn: ['Doe, Jo', '']}\nClientTLSInfo: {CRLFile: c}\npeertlsinfo: {crlfile: p}";
        let values = parse(text).expect("fine");
        assert_eq!(values.common_names(CLIENT_ALLOWED_CN.name), ["Doe, Jo", ""]);
        assert_eq!((values.text("client-crl-file"), values.text("peer-crl-file")), ("c", "p"));
    }

    #[test]
    fn what_etcd_ignores_gets_a_warning() {
        use Severity::{Security, Warning};
        let tls = "client-transport-security";
        for (text, severity, begin, end) in [
            ("backup: {repos: /b}".into(), Warning, "line 1: unknown key \"backup.repos\"", "did you mean \"repo\"?"),
            ("backup: {backup-repo: /b}".into(), Warning, "line 1: unknown", "did you mean \"repo\"?"),
            ("history: {maximum-size: 1}".into(), Warning, "line 1: unknown", "did you mean \"max-bytes\"?"),
            ("backup:\nrepo: /b".into(), Warning, "line 2: unknown", "\"repo\" in the section \"backup\"?"),
            ("backups: &b {repo: /b}".into(), Warning, "line 1: unknown", "did you mean \"backup\"?"),
            ("experimental-max-learners: 2".into(), Warning, "line 1: unknown", "now called \"max-learners\""),
            ("backup: {encrypt_to: k}".into(), Security, "line 1: unknown", "did you mean \"encrypt-to\"?"),
            ("backup: {encrypt-to: null}".into(), Security, "line 1: empty", "give it a public key"),
            ("backups: {encrypt-to: k}".into(), Security, "line 1: unknown", "did you mean \"backup\"?"),
            ("client-crl-file: c".into(), Security, "line 1: unknown", "in the section \"ClientTLSInfo\"?"),
            (format!("{tls}:\n  client_cert_auth: true"), Security, "line 2: unknown", "\"client-cert-auth\"?"),
            (format!("{tls}:\n  tls-min-version: TLS1.3"), Security, "line 2: unknown", "at the top level?"),
            (format!("{tls}:\n\u{a0}\u{a0}client-cert-auth: true"), Security, "line 2: unknown key \"\\u{a0}", "?"),
            (
                format!("{tls}: {{auto-tls: true}}\n{tls}:"),
                Security,
                "line 1: ",
                "line 2 overrides it; keep one of them",
            ),
            (format!("a: &a {{auto-tls: no}}\n{tls}:\n  auto-tls: yes\n  <<: *a"), Security, "line 3: ", "one of them"),
            (format!("auto-tls: true\n{tls}: {{auto-tls: false}}"), Security, "line 1: ", "one of them"),
            ("Name: a\nname: b".into(), Warning, "line 1: \"name\" is ignored", "one of them"),
            ("name: a\n---\nauto-tls: true".into(), Security, "line 3: everything", "first key"),
            (" name: a\nauto-tls: true".into(), Security, "line 2: everything", "first key"),
        ] {
            let (found, note) = note(&text);
            assert!(found == severity && note.starts_with(begin) && note.ends_with(end), "{text}: {found:?} {note}");
        }
    }

    #[test]
    fn faults_of_pasted_text_are_named() {
        for (text, hint) in [
            ("backup:\n\trepo: /b", "not tabs"),
            ("```yaml\nname: a\n```", "Markdown"),
            ("name:\u{a0}a\ndata-dir: d", "line 1 has a no-break space"),
        ] {
            let refused = parse(text).expect_err(text);
            assert!(refused.contains(hint), "{refused}");
        }
    }

    #[test]
    fn files_are_read_as_people_and_editors_write_them() {
        let quota = |text: &str| parse(text).map(|values| values.signed("quota-backend-bytes"));
        for (written, bytes) in
            [("8_000_000_000", 8_000_000_000), ("8e9", 8_000_000_000), ("010000", 4096), ("0x10", 16)]
        {
            assert_eq!(quota(&format!("quota-backend-bytes: {written}\n")), Ok(bytes), "{written}");
        }
        for text in ["\u{feff}name: a\n", "---\nname: a\n---\n", "name: a\n---\nname: b\n", "name: a\r\n"] {
            assert_eq!(parse(text).map(|values| values.text("name").to_owned()), Ok("a".to_owned()), "{text:?}");
        }
        assert!(quota("quota-backend-bytes: 8.5").is_err());
        for (text, name, pre_vote) in [
            ("name: 'y'\npre-vote: Off", "y", false),
            ("{\"name\": \"no\", \"pre-vote\": yes}", "no", true),
            ("name: oN", "oN", true),
        ] {
            let values = parse(text).expect(text);
            assert_eq!((values.text("name"), values.boolean("pre-vote")), (name, pre_vote), "{text}");
        }
    }

    #[test]
    fn wrong_files_are_refused_in_etcds_words() {
        let json = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal";
        for (text, wanted) in [
            (
                "name: a: b",
                "error converting YAML to JSON: yaml: mapping values are not allowed in this context".to_owned(),
            ),
            (
                "snapshot-count: \"10\"",
                format!("{json} string into Go struct field configYAML.Config.snapshot-count of type uint64"),
            ),
            (
                "snapshot-count: -5",
                format!("{json} number -5 into Go struct field configYAML.Config.snapshot-count of type uint64"),
            ),
            (
                "pre-vote: \"true\"",
                format!("{json} string into Go struct field configYAML.Config.pre-vote of type bool"),
            ),
            ("name: [a]", format!("{json} array into Go struct field configYAML.Config.name of type string")),
            (
                "log-outputs: stderr",
                format!("{json} string into Go struct field configYAML.Config.log-outputs of type []string"),
            ),
            (
                "warning-apply-duration: 5s",
                format!(
                    "{json} string into Go struct field configYAML.Config.warning-apply-duration of type time.Duration"
                ),
            ),
            (
                "auto-compaction-retention: 5",
                format!(
                    "{json} number into Go struct field configYAML.Config.auto-compaction-retention of type string"
                ),
            ),
            ("name: true", format!("{json} bool into Go struct field configYAML.Config.name of type string")),
            ("name: y", format!("{json} bool into Go struct field configYAML.Config.name of type string")),
            ("{name: Off}", format!("{json} bool into Go struct field configYAML.Config.name of type string")),
            ("cors: 5", format!("{json} number into Go struct field configYAML.configJSON.cors of type string")),
            (
                "log-outputs: [stderr, 5]",
                format!("{json} number into Go struct field configYAML.Config.log-outputs of type string"),
            ),
            (
                "peer-transport-security: {cert-file: 5}",
                format!(
                    "{json} number into Go struct field securityConfig.configJSON.peer-transport-security.cert-file of type string"
                ),
            ),
            (
                "discovery-config: {client: 5}",
                format!(
                    "{json} number into Go struct field DiscoveryConfig.Config.discovery-config.client of type clientv3.ConfigSpec"
                ),
            ),
            ("[]", format!("{json} array into Go value of type embed.configYAML")),
            ("peer-transport-security:", "invalid peer-transport-security".to_owned()),
            ("initial-cluster-state: old", "unexpected clusterState \"old\"".to_owned()),
            (
                "listen-peer-urls: nope",
                "unexpected error setting up listen-peer-urls: URL scheme must be http, https, unix, or unixs: nope"
                    .to_owned(),
            ),
        ] {
            let refused = parse(text).expect_err(text);
            assert!(refused.starts_with(&wanted), "{text}: {refused}");
        }
        // Expanding these nested aliases would exceed any memory.
        let bomb: String = (1..40).map(|n| format!("a{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(9))).collect();
        assert!(parse(&format!("a0: &a0 [x]\n{bomb}")).is_err());
    }
}
