//! Reads a systemd service from its files, which also works in a container and while systemd has not loaded them.
//! Where systemd runs, it is asked for what the files do not show: which of them apply, and what specifiers mean.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::Path;

use dolmen_flags::file;

use super::environment::EnvironmentFile;
use super::settings::{Start, Variable};
use super::{Host, is_trusted};
use crate::setup::CREDENTIALS;
use crate::{Mistake, Unit, UnitState};

/// Directories of unit files, by precedence: the first one that contains a file wins.
const UNIT_DIRS: [&str; 6] = [
    "/run/systemd/transient",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];
const ENABLED: &str = "/etc/systemd/system/multi-user.target.wants";

/// Whether `text` names a file in the unit directories of packages, as opposed to those of the administrator.
pub(super) fn names_packaged_file(text: &str) -> bool {
    text.contains("/lib/systemd/")
}

#[derive(Default)]
pub struct Service {
    pub unit: Unit,
    /// The first argument is the program.
    pub start: Start,
    pub environment_files: Vec<String>,
    pub mistakes: Vec<Mistake>,
    /// See [`crate::Local::doubts`].
    pub doubts: Vec<String>,
    /// One of its files exists, and cannot be read.
    pub is_incomplete: bool,
}

impl Host {
    /// The services that may run a member: those that an administrator wrote or enabled, and those named like one.
    /// The name of a template ends with `@`.
    pub(super) fn service_names(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        for dir in UNIT_DIRS.into_iter().chain([ENABLED]) {
            for path in self.entries(dir) {
                let Some(name) = file_name(&path).strip_suffix(".service") else { continue };
                let is_alias = dir != ENABLED && Path::new(&path).is_symlink();
                if !is_alias && (!dir.contains("/lib/") || is_named_like_a_member(name)) {
                    names.insert(name.to_owned());
                }
            }
        }
        names
    }

    pub(super) fn is_enabled(&self, name: &str) -> bool {
        self.existing(&format!("{ENABLED}/{name}.service")).is_some()
    }

    pub(super) fn is_masked(&self, name: &str) -> bool {
        let link = std::fs::read_link(self.path(&format!("/etc/systemd/system/{name}.service")));
        link.is_ok_and(|target| target == Path::new("/dev/null"))
    }

    pub(super) fn has_timer(&self, name: &str) -> bool {
        UNIT_DIRS.iter().any(|dir| self.existing(&format!("{dir}/{name}.timer")).is_some())
    }

    /// The unit and its drop-ins, in the order in which they apply.
    fn unit_files(&self, name: &str) -> Vec<String> {
        let usual = self.usual_files(name);
        // Debian 12's systemd does not notice that a unit's first drop-in needs a reload.
        let has_all = |loaded: &Vec<String>| {
            let mut drop_ins = usual.iter().filter(|path| path.ends_with(".conf"));
            drop_ins.all(|path| loaded.iter().any(|it| file_name(it) == file_name(path)))
        };
        self.loaded_files(name).filter(has_all).unwrap_or(usual)
    }

    /// The files that systemd has loaded, unless they have changed since. Each question takes a process, so it is only
    /// asked about services that are named like a member.
    fn loaded_files(&self, name: &str) -> Option<Vec<String>> {
        if !self.root.is_empty() || !is_named_like_a_member(name) {
            return None;
        }
        let state = UnitState::ask(name, "LoadState,NeedDaemonReload,FragmentPath,DropInPaths");
        let is_current = state.get("LoadState") == "loaded" && state.get("NeedDaemonReload") == "no";
        let files = [state.get("FragmentPath").to_owned()].into_iter().chain(words(state.get("DropInPaths")));
        is_current.then(|| files.collect())
    }

    fn usual_files(&self, name: &str) -> Vec<String> {
        let template = name.split_once('@').map(|(prefix, _)| format!("{prefix}@"));
        let names = [name].into_iter().chain(template.as_deref());
        let places: Vec<String> = names.flat_map(|name| UNIT_DIRS.map(|dir| format!("{dir}/{name}.service"))).collect();
        let mut drop_ins = BTreeMap::new();
        for path in places.iter().flat_map(|place| self.entries(&format!("{place}.d"))) {
            drop_ins.entry(file_name(&path).to_owned()).or_insert(path);
        }
        let unit = places.iter().map(|place| self.path(place)).find(|path| Path::new(path).is_file());
        unit.into_iter().chain(drop_ins.into_values().filter(|path| path.ends_with(".conf"))).collect()
    }

    pub(super) fn service(&self, name: &str) -> Service {
        let mut service = Service { unit: Unit { name: name.to_owned(), ..Unit::default() }, ..Service::default() };
        let (mut environment_files, mut unset) = (Vec::new(), Vec::new());
        for path in self.unit_files(name) {
            let text = service.or_incomplete(file::text(&path).map_err(String::from));
            service.is_incomplete |= !is_trusted(&path);
            service.unit.files.push(path.clone());
            for (key, value) in directives(&text) {
                let value = self.with_specifiers(&value, name);
                match key.as_str() {
                    "ExecStart" => (service.start.file, service.start.arguments) = (path.clone(), words(&value)),
                    "Environment" if value.is_empty() => service.start.variables.clear(),
                    "Environment" => {
                        service.start.variables.extend(Variable::all(assignments(&words(&value)), &path));
                    }
                    "UnsetEnvironment" if value.is_empty() => unset.clear(),
                    "UnsetEnvironment" => unset.extend(words(&value)),
                    "EnvironmentFile" if value.is_empty() => environment_files.clear(),
                    "EnvironmentFile" => environment_files.push(value),
                    "LoadCredential" if value.is_empty() => service.unit.credentials.clear(),
                    "LoadCredential" => {
                        let named = value.split_once(':').filter(|(_, source)| source.starts_with('/'));
                        service.unit.credentials.extend(named.map(|(id, source)| (id.to_owned(), self.path(source))));
                    }
                    _ if key.starts_with("--") => service.mistakes.push(Mistake {
                        problem: format!("the command in {path} ends before {}", words(&key)[0]),
                        fix: "End each line of ExecStart= but the last with a backslash, with nothing after it",
                    }),
                    _ => drop(service.unit.directives.insert(key, value)),
                }
            }
        }
        self.expand_with_systemd(name, &mut service.start.variables);
        let directory = ("CREDENTIALS_DIRECTORY".to_owned(), format!("{CREDENTIALS}/{name}.service"));
        service.start.variables.extend(Variable::all([directory], "systemd"));
        for named in environment_files {
            self.read_environment_files(&named, &mut service);
        }
        for word in unset {
            service.start.unset(&word);
        }
        self.resolve_command(&mut service);
        service
    }

    /// `named`: the value of an `EnvironmentFile=`. It may have wildcards, and a leading `-` if it need not exist.
    fn read_environment_files(&self, named: &str, service: &mut Service) {
        let pattern = named.trim_start_matches('-');
        let mut found: Vec<String> = self.existing(pattern).into_iter().collect();
        if found.is_empty() && pattern.contains('%') {
            service.doubts.push(format!("only systemd knows which file EnvironmentFile={named} means"));
        } else if found.is_empty() && pattern.contains(['*', '?', '[']) {
            found = self.matching(pattern).map_err(|why| service.doubts.push(why)).unwrap_or_default();
        }
        if found.is_empty() {
            let path = self.path(pattern);
            if !named.starts_with('-') && !named.contains('%') {
                service.doubts.push(format!("the EnvironmentFile {path} does not exist"));
                service.unit.missing_files.push(path.clone());
            }
            service.environment_files.push(path);
        }
        for path in found {
            service.add_environment(&path);
            service.unit.files.push(path.clone());
            service.environment_files.push(path);
        }
    }

    /// The paths that match a pattern with wildcards, sorted.
    pub(super) fn matching(&self, pattern: &str) -> Result<Vec<String>, String> {
        let failed = |error: &dyn std::fmt::Display| format!("cannot list the files of {pattern}: {error}");
        let below_root = glob::Pattern::escape(&self.root) + pattern;
        let paths = glob::glob(&below_root).map_err(|error| failed(&error))?;
        let mut paths = paths.collect::<Result<Vec<_>, _>>().map_err(|error| failed(&error))?;
        // No wildcard matches a leading dot. The library's option for that panics at a name that is not UTF-8.
        let is_hidden = |name: &OsStr| name.as_encoded_bytes().starts_with(b".");
        paths.retain(|path| {
            let mut names = path.iter().rev().zip(Path::new(&below_root).iter().rev());
            names.all(|(name, wanted)| !is_hidden(name) || is_hidden(wanted))
        });
        Ok(paths.iter().map(|path| path.display().to_string()).collect())
    }

    fn with_specifiers(&self, text: &str, name: &str) -> String {
        if !text.contains('%') {
            return text.to_owned();
        }
        let (prefix, instance) = name.split_once('@').unwrap_or((name, ""));
        let host = ["/proc/sys/kernel/hostname", "/etc/hostname"].iter().find_map(|it| file::text(&self.path(it)).ok());
        let host = host.as_deref().unwrap_or_default().trim();
        let unit = format!("{name}.service");
        let credentials = format!("{CREDENTIALS}/{unit}");
        let known = [
            ("%p", prefix),
            ("%i", instance),
            ("%I", instance),
            ("%N", name),
            ("%n", &unit),
            ("%H", host),
            ("%S", "/var/lib"),
            ("%E", "/etc"),
            ("%d", &credentials),
        ];
        known.iter().fold(text.to_owned(), |text, (specifier, value)| text.replace(specifier, value))
    }

    /// Takes the member's variables that still have a specifier from systemd, which has expanded them.
    fn expand_with_systemd(&self, name: &str, given: &mut [Variable]) {
        let is_open = |variable: &Variable| variable.name.starts_with("ETCD_") && variable.value.contains('%');
        if !self.root.is_empty() || !given.iter().any(is_open) {
            return;
        }
        let loaded = words(UnitState::ask(name, "Environment").get("Environment"));
        for variable in given.iter_mut().filter(|variable| is_open(variable)) {
            let expanded = loaded.iter().find_map(|word| word.strip_prefix(&variable.name)?.strip_prefix('='));
            if let Some(value) = expanded {
                value.clone_into(&mut variable.value);
            }
        }
    }
}

impl Service {
    /// Records why one of its files cannot be read.
    fn or_incomplete<T: Default>(&mut self, content: Result<T, String>) -> T {
        self.is_incomplete |= content.is_err();
        content.map_err(|why| self.doubts.push(why)).unwrap_or_default()
    }

    fn add_environment(&mut self, path: &str) {
        let EnvironmentFile { assignments: assigned, doubts } = self.or_incomplete(EnvironmentFile::read(path));
        self.doubts.extend(doubts);
        for (name, value) in &assigned {
            if name.starts_with("export ETCD_") {
                let problem = format!("systemd ignores the line `{name}` in {path}");
                self.mistakes.push(Mistake { problem, fix: "Remove the word `export` from each line" });
            } else if name.starts_with("--") {
                let problem = format!("systemd ignores the line with {name} in {path}");
                self.mistakes.push(Mistake { problem, fix: "Put a value that has several lines in quotes" });
            } else if name.starts_with("ETCD_") && value.contains(" #") {
                let problem = format!("systemd reads the comment after {name} in {path} as part of its value");
                self.mistakes.push(Mistake { problem, fix: "Move each comment to a line of its own" });
            } else if name.starts_with("ETCD_") && (value.contains("${") || value.contains("$(")) {
                let problem = format!("systemd does not expand the `$` in {name} in {path}");
                self.mistakes.push(Mistake { problem, fix: "Replace the variable with its value" });
            }
        }
        self.start.variables.extend(Variable::all(assigned, path));
    }
}

fn is_named_like_a_member(name: &str) -> bool {
    name.contains("etcd") || name == "dolmen"
}

pub fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Splits at white space outside quotes.
pub fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            ('\\', _) => word.get_or_insert_default().extend(letters.next()),
            ('"' | '\'', None) => {
                word.get_or_insert_default();
                quote = Some(letter);
            }
            _ if quote == Some(letter) => quote = None,
            (' ' | '\t' | '\n' | '\r', None) => words.extend(word.take()),
            _ => word.get_or_insert_default().push(letter),
        }
    }
    words.extend(word);
    words
}

/// Parses the `NAME=VALUE` lines of a unit. A `--flag` line without `=` gives a name with an empty value.
fn directives(text: &str) -> Vec<(String, String)> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])).collect();
    let assignment = |line: &str| {
        let (name, value) = line.split_once('=').or(line.trim_start().starts_with("--").then_some((line, "")))?;
        Some((name.trim().to_owned(), value.trim().to_owned()))
    };
    lines.join("\n").replace("\\\n", " ").lines().filter_map(assignment).collect()
}

/// The words of the form `NAME=VALUE`.
pub fn assignments(words: &[String]) -> impl Iterator<Item = (String, String)> {
    words.iter().filter_map(|word| word.split_once('=')).map(|(name, value)| (name.to_owned(), value.to_owned()))
}
