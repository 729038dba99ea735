//! A member's settings from its arguments, variables and configuration file, and where each is written.

use std::collections::BTreeMap;
use std::path::Path;

use dolmen_flags::old::{Replacement, find_old};
use dolmen_flags::{FlagKind, SettingsError, file};

use super::Host;
use super::unit::names_packaged_file;
use crate::Local;

/// Flags by name, without dashes.
pub type Settings = BTreeMap<String, String>;

/// A mistyped flag differs from the right one in at most so many adjacent letters.
const MAX_TYPO: usize = 2;

#[derive(Clone)]
pub struct Variable {
    pub name: String,
    pub value: String,
    /// The file or process environment that sets the variable.
    pub file: String,
}

impl Variable {
    pub fn all(assignments: impl IntoIterator<Item = (String, String)>, file: &str) -> Vec<Variable> {
        assignments.into_iter().map(|(name, value)| Variable { name, value, file: file.to_owned() }).collect()
    }

    pub fn flag(&self, prefix: &str) -> Option<String> {
        Some(self.name.strip_prefix(prefix)?.to_lowercase().replace('_', "-"))
    }
}

/// How a member is started.
#[derive(Default)]
pub struct Start {
    /// The file or command line that the arguments come from.
    pub file: String,
    pub arguments: Vec<String>,
    pub variables: Vec<Variable>,
    /// The paths in its container that come from the host, each with its path there.
    pub mounts: Vec<(String, String)>,
    /// The member's working directory; `None` unless its arguments, variables and mounts are all known.
    pub working_dir: Option<String>,
}

impl Start {
    pub fn variable(&self, name: &str) -> Option<&str> {
        Some(&self.variables.iter().rfind(|variable| variable.name == name)?.value)
    }

    /// Applies a word of `UnsetEnvironment=`: a name, or an assignment that must match the variable's final value.
    pub fn unset(&mut self, word: &str) {
        let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        if value.is_none() || value == self.variable(name) {
            self.variables.retain(|variable| variable.name != name);
        }
    }

    /// The variables that have `prefix` and a value, named as flags.
    pub fn with_prefix(&self, prefix: &str) -> Settings {
        let mut settings: Settings =
            self.variables.iter().filter_map(|it| Some((it.flag(prefix)?, it.value.clone()))).collect();
        settings.retain(|_, value| !value.is_empty());
        settings
    }

    /// The member's settings, with paths as the member itself sees them.
    pub fn settings(&self) -> Settings {
        let mut settings = self.with_prefix("ETCD_");
        settings.extend(of_arguments(&self.arguments).filter(|(_, value)| !value.contains(['$', '`'])));
        settings
    }

    /// Whether the arguments have this flag.
    pub fn has_flag(&self, flag: &str) -> bool {
        of_arguments(&self.arguments).any(|(name, _)| name == flag)
    }

    pub fn is_mounted(&self, path: &str) -> bool {
        self.mounts.is_empty() || self.mounts.iter().any(|(at, _)| Path::new(path).starts_with(at))
    }

    fn origins(&self) -> Settings {
        let origin = |it: &Variable| Some((it.flag("ETCD_")?, format!("{} in {}", it.name, it.file)));
        let mut origins: Settings = self.variables.iter().filter_map(origin).collect();
        for (name, _) in of_arguments(&self.arguments) {
            // The flag may be inside a variable, such as Debian's DAEMON_ARGS.
            let carrier = self.variables.iter().rfind(|variable| variable.value.contains(&format!("--{name}")));
            let origin = format!("--{name} in {}", carrier.map_or(&self.file, |variable| &variable.file));
            origins.insert(name, origin);
        }
        // A package's unit holds only defaults. Changes belong in another file, so the unit is not reported as the
        // origin.
        origins.retain(|_, origin| !(origin.starts_with("ETCD_") && names_packaged_file(origin)));
        origins
    }
}

pub fn is_path(flag: &str) -> bool {
    flag.ends_with("file") || flag.ends_with("-dir")
}

impl Host {
    /// Translates the paths among the settings into paths for this process.
    pub(super) fn translate(&self, mut settings: Settings, start: &Start) -> Settings {
        // A container directory outside its volumes is unrelated to the host directory with the same path.
        settings.retain(|name, value| !name.ends_with("-dir") || start.is_mounted(value));
        for (_, value) in settings.iter_mut().filter(|(name, value)| is_path(name) && !value.is_empty()) {
            let path = Path::new(start.working_dir.as_deref().unwrap_or_default()).join(&value);
            let mounted = start.mounts.iter().filter_map(|(at, host)| Some((host, path.strip_prefix(at).ok()?)));
            let innermost = mounted.min_by_key(|(_, rest)| rest.as_os_str().len());
            let on_host = innermost.map_or(path.clone(), |(host, rest)| Path::new(host).join(rest));
            *value = self.path(on_host.to_string_lossy().trim_end_matches('/'));
        }
        settings
    }

    /// Describes a member, except for its supervisor (the unit or pod that runs it).
    pub(super) fn member(&self, source: &str, start: &Start) -> Local {
        let mut local = Local { source: source.to_owned(), origins: start.origins(), ..Local::default() };
        let mut settings = start.settings();
        let variables = start.with_prefix("ETCD_");
        local.repeated =
            of_arguments(&start.arguments).map(|(name, _)| name).filter(|it| variables.contains_key(it)).collect();
        local.unresolved = of_arguments(&start.arguments).map(|(name, _)| name).collect();
        local.unresolved.retain(|name| !settings.contains_key(name));
        let names = of_arguments(&start.arguments).map(|(name, _)| name);
        local.successors =
            names.filter_map(|name| Some((name.clone(), successor(&name, settings.get(&name)?)?))).collect();
        if let Some(file) = self.translate(settings.clone(), start).get("config-file") {
            match of_config_file(file) {
                // The file replaces all other settings.
                Ok(of_file) => {
                    local.origins = of_file.keys().map(|name| (name.clone(), format!("{name} in {file}"))).collect();
                    settings.retain(|name, _| name == "config-file");
                    settings.extend(of_file);
                }
                Err(why) => local.config_error = Some(why),
            }
        }
        let is_known = local.config_error.is_none() && !local.unresolved.iter().any(|flag| flag == "data-dir");
        if start.working_dir.is_some() && is_known {
            let of_etcd = format!("{}.etcd", settings.get("name").map_or("default", String::as_str));
            let default = start.variable("DOLMEN_DEFAULT_DATA_DIR").map_or(of_etcd, str::to_owned);
            settings.entry("data-dir".to_owned()).or_insert(default);
        }
        Local { flags: self.translate(settings, start), ..local }
    }
}

/// What to write in place of a flag of an older release, or of a mistyped one.
fn successor(name: &str, value: &str) -> Option<String> {
    match find_old(name) {
        Some(Replacement::Flag(flag)) => Some(format!("--{flag}")),
        Some(Replacement::Gate(gate)) => Some(format!("--feature-gates={gate}={value}")),
        Some(Replacement::Gone(..)) => None,
        None if name.ends_with("ca-file") && dolmen_flags::find(name).is_none() => {
            Some(format!("--{}trusted-ca-file", if name.starts_with("peer") { "peer-" } else { "" }))
        }
        None => intended_flag(name).map(|flag| format!("--{flag}")),
    }
}

/// The flag of which `name` seems to be a misspelling.
pub fn intended_flag(name: &str) -> Option<&'static str> {
    let (distance, nearest) = dolmen_flags::all().map(|flag| (difference(name, flag.name), flag.name)).min()?;
    (1..=MAX_TYPO).contains(&distance).then_some(nearest)
}

/// The length of what remains of the longer name without their common beginning and end.
fn difference(one: &str, other: &str) -> usize {
    let front = one.bytes().zip(other.bytes()).take_while(|(a, b)| a == b).count();
    let (one, other) = (&one.as_bytes()[front..], &other.as_bytes()[front..]);
    let back = one.iter().rev().zip(other.iter().rev()).take_while(|(a, b)| a == b).count();
    one.len().max(other.len()) - back
}

pub fn of_config_file(path: &str) -> Result<Settings, SettingsError> {
    let values = file::parse(&file::text(path)?).map_err(|why| format!("{path}: {why}"))?;
    let changed = dolmen_flags::all().filter(|flag| values.text(flag.name) != flag.default);
    Ok(changed.map(|flag| (flag.name.to_owned(), values.text(flag.name).to_owned())).collect())
}

/// Whether a word is a member's flag whose value is the next word.
pub fn needs_value(word: &str) -> bool {
    let name = word.trim_start_matches('-');
    word.starts_with('-') && dolmen_flags::find(name).is_some_and(|flag| flag.kind != FlagKind::Bool)
}

pub fn of_arguments(words: &[String]) -> impl Iterator<Item = (String, String)> {
    words.iter().enumerate().filter(|(_, word)| word.starts_with('-')).map(|(at, word)| {
        let next = words.get(at + 1).filter(|next| !next.starts_with('-')).map_or("true", String::as_str);
        let (name, value) = word.split_once('=').unwrap_or((word, next));
        (name.trim_start_matches('-').to_owned(), value.to_owned())
    })
}
