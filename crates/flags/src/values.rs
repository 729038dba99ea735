//! Reads the server's flags: from the command line, and then only from the configuration file if one is named, or else
//! from the `ETCD_` variables. Parsing follows Go's `flag` package.

use std::collections::BTreeMap;

use dolmen_cli::{golang, redact, units};

use crate::old::{Replacement, deprecation, drops_v2, find_old};
use crate::{Flag, FlagKind, Support, all, find, own_duration};

/// The reason why the flags cannot be used, which determines output and exit code.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FlagError {
    /// Rejected by Go's `flag` package: usage on stderr, exit code 2.
    #[error("{0}")]
    Usage(String),
    /// `-h`: usage, exit code 0.
    #[error("help requested")]
    Help,
    /// Rejected by etcd's own checks: logged, exit code 1.
    #[error("{0}")]
    Invalid(String),
    /// A variable and its flag are both set: logged with the variable's name, exit code 1.
    #[error(
        "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment \
         variable or disable flag))"
    )]
    Shadowed(String),
}

/// How a note about the configuration is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Info,
    Warning,
    /// A warning that may concern who can connect or read the data. It is logged at every log level.
    Security,
}

impl Severity {
    /// How serious it is that a flag, variable or key of this name is ignored.
    pub fn of_ignored(name: &str) -> Self {
        const SECURITY_WORDS: &[&str] = &[
            "allow",
            "auth",
            "ca-file",
            "cert",
            "cipher",
            "cors",
            "crl",
            "crypt",
            "identity",
            "key-file",
            "password",
            "secur",
            "tls",
            "users",
            "whitelist",
        ];
        let name = name.to_ascii_lowercase().replace('_', "-");
        if SECURITY_WORDS.iter().any(|word| name.contains(word)) { Self::Security } else { Self::Warning }
    }
}

/// The values of all flags, and which of them were set.
#[derive(Clone, Debug, Default)]
pub struct Values {
    given: BTreeMap<&'static str, String>,
    /// The items of the lists in a configuration file, which may contain commas.
    items: BTreeMap<&'static str, Vec<String>>,
    /// Notes about the configuration file, to be logged once there is a log.
    notes: Vec<(Severity, String)>,
    /// Feature gates set by flags of older releases: `InitialCorruptCheck=true`.
    old_gates: Vec<String>,
    /// Warnings about old flags, to be logged once there is a log.
    warnings: Vec<String>,
    /// Names and values of the variables that were used.
    from_environment: Vec<(String, String)>,
    /// `ETCD_*` variables that match no flag. Their values may be secrets of something else, such as
    /// `ETCD_ROOT_PASSWORD`.
    unknown_environment: Vec<String>,
    /// The configuration file, if the values come from one.
    file: Option<String>,
    /// See [`drops_v2`]. A configuration file has no key for it, and so does not replace it.
    pub drops_v2: bool,
}

/// Variables that etcd reads without having a flag of that name.
const SPECIAL: &[&str] = &["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY", "ETCD_CONFIG_FILE"];

/// The flag for a name on the command line.
#[derive(Clone, Copy)]
enum Named {
    Flag(&'static Flag),
    Old(Replacement),
}

impl Named {
    fn of(name: &str) -> Option<Self> {
        find(name).map(Self::Flag).or_else(|| find_old(name).map(Self::Old))
    }

    fn kind(self) -> FlagKind {
        match self {
            Self::Flag(flag) => flag.kind,
            Self::Old(now) => now.kind(),
        }
    }

    fn check(self, name: &str, value: &str) -> Result<(), String> {
        match self {
            Self::Flag(flag) => flag.check(value),
            Self::Old(now) => now.check(name, value),
        }
    }
}

impl Values {
    /// Parses the command line, without the program's name.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub fn of_arguments(arguments: impl IntoIterator<Item = String>) -> Result<Self, FlagError> {
        let mut values = Self::default();
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let Some(text) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else {
                return Err(FlagError::Invalid(format!("{argument:?} is not a valid flag")));
            };
            if text.is_empty() {
                // Arguments after `--` are positional, which the server does not accept.
                match arguments.next() {
                    Some(left) => return Err(FlagError::Invalid(format!("{left:?} is not a valid flag"))),
                    None => break,
                }
            }
            if text.starts_with('-') || text.starts_with('=') {
                return Err(FlagError::Usage(format!("bad flag syntax: {argument}")));
            }
            let (name, inline) = match text.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (text, None),
            };
            let Some(named) = Named::of(name) else {
                return Err(match name {
                    "h" | "help" => FlagError::Help,
                    _ => FlagError::Usage(format!("flag provided but not defined: -{name}{}", typo_hint(name))),
                });
            };
            let value = match (inline, named.kind()) {
                (Some(value), _) => value,
                (None, FlagKind::Bool) => "true".to_owned(),
                (None, _) => {
                    arguments.next().ok_or_else(|| FlagError::Usage(format!("flag needs an argument: -{name}")))?
                }
            };
            named.check(name, &value).map_err(|what| {
                let shown = if named.kind() == FlagKind::Bool { "boolean value" } else { "value" };
                FlagError::Usage(format!("invalid {shown} {value:?} for flag -{name}: {what}"))
            })?;
            if values.given.get(name).is_some_and(|earlier| *earlier != value) {
                values.note(Severity::of_ignored(name), format!("--{name} is repeated; only its last value is used"));
            }
            values.put(name, named, value);
        }
        Ok(values)
    }

    /// The configuration file named by the flag, or else by the variable. All other flags and variables are then
    /// ignored.
    pub fn config_file(&self, environment: &[(String, String)]) -> Option<String> {
        let variable =
            || environment.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE").map(|(_, value)| value.clone());
        let given = self.given.get("config-file").cloned();
        given.filter(|path| !path.is_empty()).or_else(variable).filter(|path| !path.is_empty())
    }

    /// Replaces the flags by the values of a configuration file, and notes the security settings that this discards.
    pub fn replace_by_file(&mut self, file: Self, environment: &[(String, String)]) {
        let file = Self { drops_v2: self.drops_v2, ..file };
        let flags = std::mem::replace(self, file).given;
        let flags = flags.iter().map(|(name, value)| (format!("--{name}"), (*name).to_owned(), value));
        let variables = environment.iter().filter_map(|(variable, value)| {
            Some((variable.clone(), variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"), value))
        });
        for (written, name, value) in flags.chain(variables) {
            let is_security = Severity::of_ignored(&name) == Severity::Security || value.contains("encrypt-to=");
            if is_security && !value.is_empty() && self.text(&name) != value {
                let note = format!("{written} is ignored, because a configuration file is used; set it there");
                self.note(Severity::Security, note);
            }
        }
    }

    /// Reads the environment variables for flags that are not on the command line.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub fn add_environment(&mut self, environment: &[(String, String)]) -> Result<(), FlagError> {
        let mut found: Vec<(String, &String, &String)> = environment
            .iter()
            .filter(|(variable, value)| variable.starts_with("ETCD_") && !value.is_empty())
            .map(|(variable, value)| (variable["ETCD_".len()..].to_lowercase().replace('_', "-"), variable, value))
            .collect();
        // Current names first, because old ones only apply if the current one is unset.
        found.sort_by_key(|(name, ..)| (find(name).is_none(), name.clone()));
        let makes_backups = self.is_given("backup-repo") || found.iter().any(|(name, ..)| name == "backup-repo");
        for (name, variable, value) in found {
            let (seen, given) = ((variable.clone(), value.clone()), |name| self.given.contains_key(name));
            match Named::of(&name) {
                _ if SPECIAL.contains(&variable.as_str()) => continue,
                // etcd ignores these variables, so they may be those of a backup script.
                Some(Named::Flag(flag))
                    if !makes_backups && name.starts_with("backup-") && flag.check(value).is_err() =>
                {
                    self.note(
                        Severity::Warning,
                        format!("{variable} is ignored: it is invalid, and backup-repo is not set"),
                    );
                    continue;
                }
                Some(Named::Flag(flag)) if flag.name != "version" => {
                    if given(flag.name) {
                        return Err(FlagError::Shadowed(variable.clone()));
                    }
                }
                Some(Named::Old(Replacement::Gate(_))) => {}
                Some(Named::Old(_)) if drops_v2(&name, value) => {}
                Some(Named::Old(Replacement::Flag(name))) if !given(name) => {}
                _ => {
                    self.unknown_environment.push(variable.clone());
                    continue;
                }
            }
            let Some(named) = Named::of(&name) else { continue };
            named
                .check(&name, value)
                .map_err(|what| FlagError::Invalid(format!("invalid value {value:?} for {variable}: {what}")))?;
            self.put(&name, named, value.clone());
            self.from_environment.push(seen);
        }
        Ok(())
    }

    fn put(&mut self, name: &str, named: Named, value: String) {
        match named {
            Named::Flag(flag) => {
                self.give(flag, value);
                return;
            }
            Named::Old(Replacement::Flag(now)) => {
                if let Some(flag) = find(now) {
                    self.give(flag, value);
                }
            }
            Named::Old(Replacement::Gate(gate)) => self.old_gates.push(format!("{gate}={value}")),
            Named::Old(Replacement::Gone(..)) => self.drops_v2 |= drops_v2(name, &value),
        }
        if let Named::Old(now) = named {
            self.warnings.push(now.warning(name));
        }
    }

    /// Sets a flag to a value that has been checked.
    pub fn give(&mut self, flag: &Flag, value: String) {
        self.given.insert(flag.name, value);
    }

    /// Sets a [`FlagKind::List`] flag.
    pub fn give_list(&mut self, flag: &Flag, items: Vec<String>) {
        self.give(flag, items.join(","));
        self.items.insert(flag.name, items);
    }

    /// Keeps a note for the log.
    pub fn note(&mut self, severity: Severity, text: String) {
        self.notes.push((severity, text));
    }

    /// The notes so far.
    pub fn notes(&self) -> &[(Severity, String)] {
        &self.notes
    }

    /// Remarks on settings that are accepted with a warning, or have no effect.
    pub fn remarks(&self) -> Vec<String> {
        let unknown = self.unknown_environment.iter().map(|variable| format!("{variable} is not recognized"));
        let idle = all().filter(|flag| self.is_given(flag.name)).filter_map(|flag| match flag.support {
            Support::NoEffect(why) => Some(format!("--{} has no effect: {why}", flag.name)),
            _ => None,
        });
        let notes = self.notes.iter().map(|(_, note)| note);
        notes.chain(&self.warnings).cloned().chain(unknown).chain(idle).collect()
    }

    /// Records that the values come from this configuration file.
    pub fn set_file(&mut self, path: String) {
        self.file = Some(path);
    }

    /// Whether the flag was set explicitly.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// The value of a flag, or its default.
    pub fn text(&self, name: &str) -> &str {
        match self.given.get(name) {
            Some(value) => value,
            None => find(name).map_or("", |flag| flag.default),
        }
    }

    /// The value of a [`FlagKind::Bool`] flag.
    pub fn boolean(&self, name: &str) -> bool {
        golang::parse_bool(self.text(name)).unwrap_or(false)
    }

    /// The value of a [`FlagKind::Uint`] flag.
    pub fn unsigned(&self, name: &str) -> u64 {
        golang::parse_uint(self.text(name), 0).unwrap_or(0)
    }

    /// The value of a [`FlagKind::Size`] flag, in bytes.
    pub fn bytes(&self, name: &str) -> u64 {
        units::parse_size(self.text(name)).unwrap_or(0)
    }

    pub fn signed(&self, name: &str) -> i64 {
        golang::parse_int(self.text(name), 0).unwrap_or(0)
    }

    /// The value of a [`FlagKind::Duration`] or [`FlagKind::OwnDuration`] flag in nanoseconds.
    pub fn duration(&self, name: &str) -> i64 {
        own_duration(self.text(name)).unwrap_or(0)
    }

    /// The comma-separated parts of a value, without the blanks around them and without empty ones.
    pub fn list(&self, name: &str) -> Vec<String> {
        self.text(name).split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    /// A list of common names, exactly as written: blanks, and in a file commas, are part of a name.
    pub fn common_names(&self, name: &str) -> Vec<String> {
        let split = || self.text(name).split(',').filter(|part| !part.is_empty()).map(str::to_owned).collect();
        self.items.get(name).cloned().unwrap_or_else(split)
    }

    /// The flags that were given, and the durations and sizes of Dolmen's own, as they were understood. Without secrets.
    fn settings(&self) -> String {
        let mut shown = BTreeMap::new();
        for (name, value) in &self.given {
            let value = redact::flag_value(name, value);
            shown.insert(*name, if value.contains(char::is_whitespace) { format!("{value:?}") } else { value });
        }
        let makes_backups = !self.list("backup-repo").is_empty();
        let is_pod = !self.text("statefulset").is_empty();
        let applies = |name: &str| {
            (makes_backups || !name.starts_with("backup-")) && (is_pod || !name.starts_with("statefulset-"))
        };
        for flag in all().filter(|flag| applies(flag.name)) {
            let value = match flag.kind {
                FlagKind::OwnDuration => golang::format_duration(self.duration(flag.name)),
                FlagKind::Size => self.bytes(flag.name).to_string(),
                _ if flag.name == "backup-keep" && !self.is_given(flag.name) => flag.default.to_owned(),
                _ => continue,
            };
            shown.insert(flag.name, value);
        }
        shown.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    }

    /// The value of `--feature-gates`, preceded by the gates from old flags, so that it overrides them.
    pub fn feature_gates(&self) -> String {
        format!("{},{}", self.old_gates.join(","), self.text("feature-gates"))
    }

    /// Logs where the values come from, what they are, and which flags have no effect.
    pub fn log(&self) {
        if let Some(path) = &self.file {
            tracing::info!(
                path,
                "loaded server configuration, other configuration command line flags and environment variables will be ignored \
                 if provided"
            );
        }
        for (variable, value) in &self.from_environment {
            let value = redact::flag_value(variable, value);
            tracing::info!(
                variable_name = variable,
                variable_value = value,
                "recognized and used environment variable"
            );
        }
        for variable in &self.unknown_environment {
            if Severity::of_ignored(variable) == Severity::Security {
                tracing::warn!(security = true, environment_variable = variable, "unrecognized environment variable");
            } else {
                tracing::warn!(environment_variable = variable, "unrecognized environment variable");
            }
        }
        for warning in &self.warnings {
            tracing::warn!("{warning}");
        }
        for (severity, note) in self.notes() {
            let note = redact::without_keys(note);
            match severity {
                Severity::Info => tracing::info!("{note}"),
                Severity::Security => tracing::warn!(security = true, "{note}"),
                Severity::Warning => tracing::warn!("{note}"),
            }
        }
        tracing::info!(settings = self.settings(), "settings in force");
        if self.list("backup-repo").is_empty() && self.given.keys().any(|name| name.starts_with("backup-")) {
            tracing::warn!("no backups are made: there are backup settings, but backup-repo is not set");
        }
        for flag in all().filter(|flag| self.is_given(flag.name)) {
            if let Some(warning) = deprecation(flag.name) {
                tracing::warn!("{warning}");
            }
            if let Support::NoEffect(why) = flag.support {
                tracing::info!(flag = flag.name, why, "flag has no effect");
            }
        }
    }
}

/// A suggestion for a misspelt flag; empty if no flag is similar.
fn typo_hint(name: &str) -> String {
    // Short names allow fewer differences.
    let max_edits = if name.len() < 6 { 1 } else { 2 };
    let near = crate::FLAGS
        .iter()
        .flat_map(|group| group.flags)
        .map(|flag| (dolmen_cli::distance(name, flag.name), flag.name));
    match near.min().filter(|(distance, _)| *distance <= max_edits) {
        Some((_, flag)) => format!("; did you mean --{flag}?"),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &[&str]) -> Result<Values, FlagError> {
        Values::of_arguments(arguments.iter().map(ToString::to_string))
    }

    fn with_environment(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Values, FlagError> {
        let mut values = parse(arguments)?;
        let environment: Vec<_> = environment.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
        values.add_environment(&environment)?;
        Ok(values)
    }

    #[test]
    fn flags_are_read_as_go_reads_them() {
        let values =
            parse(&["-name=a", "--data-dir", "d", "--auto-tls", "--heartbeat-interval", "0x64"]).expect("fine");
        assert_eq!((values.text("name"), values.text("data-dir")), ("a", "d"));
        assert!(values.boolean("auto-tls"));
        assert_eq!(values.unsigned("heartbeat-interval"), 100);
        assert_eq!(values.text("initial-cluster-token"), "etcd-cluster");
        for (text, bytes) in [("4GiB", 4 << 30), ("0x10", 16), ("500", 500), ("3MiB", 3 << 20), ("4 GB", 4_000_000_000)]
        {
            let values = parse(&["--history-max-bytes", text]).expect("a size");
            assert_eq!(values.bytes("history-max-bytes"), bytes, "{text}");
        }
        for (arguments, wanted) in [
            (&["--nope"][..], FlagError::Usage("flag provided but not defined: -nope".into())),
            (
                &["--data-dri", "x"],
                FlagError::Usage("flag provided but not defined: -data-dri; did you mean --data-dir?".into()),
            ),
            (&["--name"], FlagError::Usage("flag needs an argument: -name".into())),
            (
                &["--history-keep", "60"],
                FlagError::Usage(
                    "invalid value \"60\" for flag -history-keep: 60 has no unit: write 60s, 60m, 60h or 60d".into(),
                ),
            ),
            (
                &["--corrupt-check-time", "1d"],
                FlagError::Usage(
                    "invalid value \"1d\" for flag -corrupt-check-time: parse error: write 24h, 90m or 30s".into(),
                ),
            ),
            (&["--auto-tls", "false"], FlagError::Invalid("\"false\" is not a valid flag".into())),
            (&["-h"], FlagError::Help),
            (
                &["--initial-cluster-state=old"],
                FlagError::Usage("invalid value \"old\" for flag -initial-cluster-state: invalid value".into()),
            ),
            (
                &["--v2-deprecation=later"],
                FlagError::Usage("invalid value \"later\" for flag -v2-deprecation: invalid value \"later\"".into()),
            ),
            (
                &["--pre-vote=maybe"],
                FlagError::Usage("invalid boolean value \"maybe\" for flag -pre-vote: parse error".into()),
            ),
        ] {
            assert_eq!(parse(arguments).expect_err("refused"), wanted, "{arguments:?}");
        }
    }

    #[test]
    fn the_environment_fills_in_and_must_not_be_shadowed() {
        let environment = [("ETCD_NAME", "env"), ("ETCD_DATA_DIR", "")];
        let values = with_environment(&[], &environment).expect("fine");
        assert_eq!(values.text("name"), "env");
        assert!(!values.is_given("data-dir"), "an empty variable is unset");
        let shadowed = with_environment(&["--name=cli"], &environment);
        assert_eq!(shadowed.expect_err("refused"), FlagError::Shadowed("ETCD_NAME".into()));
        let unknown = with_environment(&[], &[("ETCD_WHAT", "1"), ("ETCD_ENABLE_V2", "true")]).expect("only a warning");
        assert_eq!(unknown.unknown_environment, ["ETCD_ENABLE_V2", "ETCD_WHAT"]);
    }

    #[test]
    fn old_flags_map_to_their_current_names() {
        let values = parse(&[
            "--experimental-initial-corrupt-check=true",
            "--experimental-watch-progress-notify-interval=5s",
            "--enable-v2",
        ])
        .expect("taken");
        assert_eq!(values.duration("watch-progress-notify-interval"), 5_000_000_000);
        assert!(values.feature_gates().starts_with("InitialCorruptCheck=true,"));
        assert_eq!(
            values.warnings,
            [
                "--experimental-initial-corrupt-check is deprecated in v3.6 and will be decommissioned in v3.7. Use \
                 '--feature-gates=InitialCorruptCheck=true' instead.",
                "--experimental-watch-progress-notify-interval is deprecated in v3.6 and will be decommissioned in v3.7. Use \
                 '--watch-progress-notify-interval' instead.",
                "--enable-v2 has no effect: the v2 API ended with etcd 3.6",
            ]
        );
        assert!(parse(&["--experimental-name=a"]).is_err(), "never had that name");
        let both = [("ETCD_EXPERIMENTAL_MAX_LEARNERS", "2"), ("ETCD_MAX_LEARNERS", "3")];
        assert_eq!(with_environment(&[], &both).expect("taken").signed("max-learners"), 3);
        assert_eq!(with_environment(&["--max-learners=4"], &both[..1]).expect("taken").signed("max-learners"), 4);
    }

    #[test]
    fn flags_that_etcd_does_not_use_leave_the_next_one_alone() {
        for name in ["force", "v", "snapshot", "config", "test.coverprofile"] {
            let flag = format!("--{name}");
            let values = parse(&[&flag, "--data-dir=/x", &format!("{flag}=anything"), &flag]);
            assert_eq!(values.expect("taken").text("data-dir"), "/x", "{name}");
        }
    }

    #[test]
    fn the_log_shows_settings_as_understood_and_no_secrets() {
        let repo = "--backup-repo=s3://b?endpoint=http://me:pw@h/&encrypt-to=AGE-SECRET-KEY-1X";
        let values = parse(&[repo, "--history-keep=1d 1h", "--history-max-bytes=1k", "--discovery-password=pw"]);
        assert_eq!(
            values.expect("fine").settings(),
            "backup-interval=6h0m0s backup-keep=within=48h,daily=14,weekly=8,monthly=12 \
             backup-repo=\"s3://b?endpoint=http://(not shown)@h/&encrypt-to=(a secret key)\" backup-rpo=10s \
             discovery-password=\"(not shown)\" history-keep=25h0m0s history-max-bytes=1000 max-in-flight-bytes=0 \
             scrub-interval=24h0m0s"
        );
    }

    #[test]
    fn blanks_in_lists_are_dropped_except_in_common_names() {
        let values = parse(&["--cors=http://a:1, http://b:1,\r\n", "--peer-cert-allowed-cn=a, b"]).expect("fine");
        assert_eq!(values.list("cors"), ["http://a:1", "http://b:1"]);
        assert_eq!(values.common_names("peer-cert-allowed-cn"), ["a", " b"]);
    }

    #[test]
    fn a_configuration_file_is_named_by_flag_or_variable() {
        let environment = [("ETCD_CONFIG_FILE".to_owned(), "b".to_owned())];
        assert_eq!(parse(&[]).expect("fine").config_file(&environment).as_deref(), Some("b"));
        assert_eq!(parse(&["--config-file=a"]).expect("fine").config_file(&environment).as_deref(), Some("a"));
        assert_eq!(parse(&[]).expect("fine").config_file(&[]), None);
    }

    #[test]
    fn an_invalid_backup_variable_is_refused_only_beside_a_repository() {
        let interval = ("ETCD_BACKUP_INTERVAL", "daily");
        let values = with_environment(&[], &[interval]).expect("it has no effect");
        assert!(!values.is_given("backup-interval") && values.remarks()[0].contains(interval.0));
        assert!(with_environment(&["--backup-repo=/backups"], &[interval]).is_err());
        assert!(with_environment(&[], &[interval, ("ETCD_BACKUP_REPO", "/backups")]).is_err());
    }
}
