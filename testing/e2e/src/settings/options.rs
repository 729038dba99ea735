//! What the commands that take settings share: their options, and running a scenario in one setting.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use dolmen_harness::setting::{Setting, Value};

use crate::go::GoBinary;
use crate::hostile::World;
use crate::run::{self, Arguments, Result};
use crate::{builds, mount_namespace, upgrade};

/// The values with TLS and users.
pub const SECURED: &[Value] = &[Value::Tls, Value::Password];
/// For a scenario that begins with etcd's files.
pub const ONLY_ETCD: Limit =
    (&[Value::Founded, Value::Restored, Value::Upgraded], "it begins with the files of a running etcd");

/// Values that a scenario cannot take, and the reason.
pub type Limit = (&'static [Value], &'static str);

pub struct Limits(pub &'static [Limit]);

impl Limits {
    pub const NONE: Self = Self(&[]);

    pub fn values(&self) -> Vec<Value> {
        self.0.iter().flat_map(|(values, _)| *values).copied().collect()
    }

    pub fn print(&self, scenario: &str) {
        println!("{scenario}");
        for (values, why) in self.0 {
            let names: Vec<String> = values.iter().map(Value::to_string).collect();
            println!("    not {}: {why}", names.join(", "));
        }
    }
}

pub struct Options {
    /// The command of xtask.
    command: &'static str,
    pub quick: bool,
    pub seed: u64,
    pub setting: Option<Setting>,
    only: Option<String>,
    server: Option<PathBuf>,
    etcd: Option<PathBuf>,
    from: Option<String>,
}

impl Options {
    pub fn new(command: &'static str) -> Self {
        Self { command, quick: false, seed: 1, setting: None, only: None, server: None, etcd: None, from: None }
    }

    /// Takes the argument `name`, with its value.
    pub fn take(&mut self, name: &str, arguments: &mut Arguments) -> Result {
        let path = |text: &str| Path::new(text).canonicalize().map_err(|error| format!("{text}: {error}"));
        match name {
            "--quick" => self.quick = true,
            "--seed" => self.seed = arguments.parsed(name)?,
            "--setting" => self.setting = Some(arguments.value(name)?.parse()?),
            "--only" => self.only = Some(arguments.value(name)?.to_owned()),
            "--server" => self.server = Some(path(arguments.value(name)?)?),
            "--etcd" => self.etcd = Some(path(arguments.value(name)?)?),
            "--from" => self.from = Some(arguments.value(name)?.to_owned()),
            other => return Err(format!("unknown argument {other}")),
        }
        Ok(())
    }

    /// The wanted scenarios. `describe` returns the name of one, and whether `--quick` includes it.
    pub fn select<'s, T>(&self, all: &'s [T], describe: fn(&T) -> (&'static str, bool)) -> Result<Vec<&'s T>> {
        let Some(only) = &self.only else {
            return Ok(all.iter().filter(|scenario| !self.quick || describe(scenario).1).collect());
        };
        let find = |name| all.iter().find(|scenario| describe(scenario).0 == name);
        only.split(',').map(|name| find(name).ok_or(format!("no scenario {name:?}; --list names them"))).collect()
    }

    /// Builds the programs. As root, this first restarts the process in a mount namespace of its own.
    pub fn runner(&self) -> Result<Runner> {
        let may_mount = run::text(Command::new("unshare").args(["--mount", "true"])).is_ok();
        if may_mount {
            mount_namespace::enter()?;
        }
        Ok(Runner {
            command: self.command,
            may_mount,
            server: self.server.clone().map_or_else(|| builds::program("dolmen"), Ok)?,
            etcd: self.etcd.clone().map_or_else(|| GoBinary::Etcd36.build(), Ok)?,
            previous: self.from.as_deref().map(upgrade::earlier_server).transpose()?,
            failures: Vec::new(),
            requires_a_run: self.only.is_some(),
            has_run: false,
        })
    }
}

/// Runs scenarios, and reports each.
pub struct Runner {
    command: &'static str,
    may_mount: bool,
    server: PathBuf,
    etcd: PathBuf,
    previous: Option<PathBuf>,
    /// The commands that repeat them.
    failures: Vec<String>,
    /// Whether scenarios were named, so that skipping all of them is a failure.
    requires_a_run: bool,
    has_run: bool,
}

impl Runner {
    /// Runs a scenario in a new folder, or reports why it is skipped. `work` returns its measurements.
    pub fn run(&mut self, name: &str, cannot: &Limits, setting: Setting, work: impl FnOnce(&World) -> Result<String>) {
        let title = format!("{name} in {setting}");
        if let Some(why) = self.obstacle(cannot, setting) {
            return run::skip(&title, why);
        }
        let begin = Instant::now();
        let world = World::in_setting(&self.server, name, setting, &self.etcd, self.previous.as_deref());
        let outcome = match world.and_then(|world| Ok((work(&world)?, world.skipped()))) {
            Ok((_, Some(why))) => return run::skip(&title, why),
            outcome => outcome.map(|(measured, _)| measured),
        };
        self.has_run = true;
        let took = begin.elapsed().as_secs_f64();
        run::count(outcome.is_ok().into(), outcome.is_err().into());
        match outcome {
            Ok(measured) => println!("{title}: ok in {took:.1} s: {measured}"),
            Err(why) => {
                println!("{title}: FAILED in {took:.1} s: {why}");
                let from = self.previous.as_ref().filter(|_| setting.has(Value::Upgraded));
                let from = from.map(|path| format!(" --from {}", path.display())).unwrap_or_default();
                self.failures.push(format!("cargo xtask {} --only {name} --setting {setting}{from}", self.command));
            }
        }
        run::flush();
    }

    fn obstacle(&self, cannot: &Limits, setting: Setting) -> Option<&'static str> {
        if let Some((_, why)) = cannot.0.iter().find(|(values, _)| values.iter().any(|value| setting.has(*value))) {
            Some(why)
        } else if setting.needs_root() && !self.may_mount {
            Some("this setting needs root")
        } else if setting.has(Value::Upgraded) && self.previous.is_none() {
            Some("it needs the previous release: give --from")
        } else {
            None
        }
    }

    pub fn finish(self) -> Result {
        if self.requires_a_run && !self.has_run {
            return Err("none of the named scenarios has run; the reasons are above".into());
        }
        if self.failures.is_empty() {
            return Ok(());
        }
        Err(format!("these commands repeat the failures:\n{}", self.failures.join("\n")))
    }
}
