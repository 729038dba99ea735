//! `cargo xtask previous`: the last release's own tests of the binary, unedited, against this one.
//!
//! Today's tests change along with the product, so they cannot show that it still behaves as it did. A test of the release
//! may fail only as [`differences`] lists it.

mod build;
mod differences;
mod results;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dolmen_harness::draw::Draw;

use self::build::Release;
use self::differences::Difference;
use self::results::Results;
use crate::run::{self, Arguments, Result};
use crate::{builds, plan};

/// The commit of the last release.
pub const RELEASE: &str = "90a53890";

/// A part that takes longer hangs.
const TIME_LIMIT: Duration = Duration::from_secs(3600);

/// One run of a test program of the release.
struct Part {
    name: &'static str,
    /// The arguments of `dolmen-e2e`, which the server's path follows. `None` for the Rust tests.
    e2e: Option<&'static str>,
    /// The flag that selects some of its tests, if it has one.
    filter: Option<&'static str>,
}

const PARTS: &[Part] = &[
    Part { name: "outside", e2e: None, filter: Some("--") },
    Part { name: "doctor", e2e: Some("doctor --server"), filter: Some("--only") },
    Part { name: "hostile", e2e: Some("hostile --quick --server"), filter: Some("--only") },
    Part { name: "settings", e2e: Some("settings --quick --seed=1 --server"), filter: Some("--only") },
    Part { name: "crash-points", e2e: Some("crash-points --quick --draw=2 --seed=1 --server"), filter: Some("--only") },
    Part { name: "salvage", e2e: Some("salvage --directories=150 --server"), filter: None },
    Part { name: "operations", e2e: Some("interop --quick --suite=operations --server"), filter: None },
    Part { name: "scripts", e2e: Some("interop --quick --suite=scripts --server"), filter: Some("--run") },
    Part { name: "undo", e2e: Some("interop --quick --suite=undo --server"), filter: None },
    Part { name: "shadow", e2e: Some("interop --quick --suite=shadow --server"), filter: Some("--run") },
    Part { name: "metrics", e2e: Some("interop --suite=metrics --server"), filter: None },
    Part { name: "tools-diff", e2e: Some("tools-diff --tools"), filter: Some("--only") },
    Part { name: "disasters", e2e: Some("recovery --only=disasters --server"), filter: None },
    Part { name: "versions", e2e: Some("recovery --only=versions --server"), filter: None },
    Part { name: "controllers", e2e: Some("controllers --only=plain --server"), filter: Some("--only") },
    Part { name: "uninstall", e2e: Some("controllers --only=uninstall --server"), filter: None },
    Part { name: "every-kind", e2e: Some("controllers --only=every-kind --server"), filter: None },
    Part { name: "runaway", e2e: Some("controllers --only=runaway-creations --server"), filter: None },
];

/// The Rust tests that read the release's sources, and start no binary.
const OF_SOURCES: [&str; 2] = ["compat::", "released::interface::protobuf_fields"];

/// A part, or some of its tests.
struct Selection<'a> {
    part: &'static Part,
    filter: Option<&'a str>,
}

/// Runs `cargo xtask previous`.
pub fn run(arguments: &[String]) -> Result {
    let (mut server, mut selections) = (None, Vec::new());
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--server" => server = Some(PathBuf::from(arguments.value(name)?)),
            "--list" => {
                PARTS.iter().for_each(|part| println!("{}{}", part.name, part.filter.map_or("", |_| "[=FILTER]")));
                return Ok(());
            }
            _ => selections.push(Selection::parse(name)?),
        }
    }
    if selections.is_empty() {
        selections.extend(PARTS.iter().map(|part| Selection { part, filter: None }));
    }
    let listed = differences::read(&PARTS.iter().map(|part| part.name).collect::<Vec<_>>())?;
    let server = server.map_or_else(|| builds::program("dolmen"), Ok)?;
    let server = server.canonicalize().map_err(|error| format!("{}: {error}", server.display()))?;
    let release = Release::build(RELEASE)?;
    plan::all(selections.iter().map(|selection| {
        run::stage(&format!("previous {}", selection.part.name), || selection.check(&release, &server, &listed))
    }))
}

/// Builds the release's tests.
pub fn prepare() -> Result {
    Release::build(RELEASE).map(drop)
}

/// The names of the Rust tests' part, and of some of the others.
pub fn draw_parts(draw: Draw) -> Vec<String> {
    let (mut parts, others): (Vec<&Part>, Vec<&Part>) = PARTS.iter().partition(|part| part.e2e.is_none());
    parts.extend(draw.pick(others, |part| part.name));
    parts.iter().map(|part| part.name.to_owned()).collect()
}

impl<'a> Selection<'a> {
    /// Parses `PART` or `PART=FILTER`.
    fn parse(word: &'a str) -> Result<Self> {
        let (name, filter) = word.split_once('=').map_or((word, None), |(name, filter)| (name, Some(filter)));
        let part = PARTS.iter().find(|part| part.name == name);
        let part = part.ok_or_else(|| format!("unknown part {name:?}: --list names them"))?;
        if filter.is_some() && part.filter.is_none() {
            return Err(format!("the part {name} runs only as a whole"));
        }
        Ok(Self { part, filter })
    }

    fn command(&self, release: &Release, server: &Path) -> Command {
        let mut command = release.command(if self.part.e2e.is_some() { build::E2E } else { build::RUST_TESTS });
        if let Some(line) = self.part.e2e {
            command.args(line.split(' ')).arg(server);
            if line.starts_with("hostile") || line.starts_with("interop") {
                command.arg("--load").arg(release.program(build::LOAD));
            }
        } else {
            command.arg("--include-ignored").arg(crate::runner::test_threads());
            command.args(OF_SOURCES.map(|test| format!("--skip={test}")));
        }
        if let Some((flag, filter)) = self.part.filter.zip(self.filter) {
            command.args([flag, filter]);
        }
        command
    }

    /// Runs and counts the tests. A listed difference counts as skipped.
    fn check(&self, release: &Release, server: &Path, listed: &[Difference]) -> Result {
        let name = self.part.name;
        let _lock = self.part.e2e.is_none().then(|| release.replace_server(server)).transpose()?;
        let (mut command, mut output) = (self.command(release, server), String::new());
        let ended = run::watch(&mut command, Some(TIME_LIMIT), &mut |line| {
            match results::skipped(line) {
                Some((test, why)) => run::skip(test, why),
                None => println!("{line}"),
            }
            output.extend([line, "\n"]);
        })?;
        let results = Results::parse(name, &output);
        if ended.code.is_none() || results.as_ref().is_none_or(|results| results.failed == 0) {
            // No test explains such a failure.
            ended.ok(&command)?;
        }
        let results = results.ok_or("no test ran")?;
        let listed: Vec<&Difference> = listed.iter().filter(|difference| difference.part == name).collect();
        let mut failed = results.failed;
        for difference in listed.iter().filter(|difference| difference.occurs_in(&results)) {
            run::skip(&format!("expected failure of {RELEASE} {name} {}", difference.test), &difference.reason);
            failed = failed.saturating_sub(difference.checks);
        }
        run::count(results.passed, failed);
        differences::judge(&listed, &results, self.filter.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_differences_is_well_formed_and_names_existing_tests() {
        let parts: Vec<_> = PARTS.iter().map(|part| part.name).collect();
        assert_eq!(differences::read(&parts).err(), None);
    }
}
