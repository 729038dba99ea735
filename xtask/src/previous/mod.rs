//! `cargo xtask previous`: the last release's own tests of the binary, unedited, against this one.
//!
//! Today's tests change along with the product, so they cannot show that it still behaves as it did. A test of the release
//! may fail only as [`differences`] lists it.

mod build;
mod differences;
mod parts;
mod results;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dolmen_harness::draw::Draw;

use self::build::Release;
use self::differences::Difference;
use self::parts::{PARTS, Part, Tests};
use self::results::Results;
use crate::run::{self, Arguments, Result};
use crate::{builds, plan};

/// The commit of the last release.
pub const RELEASE: &str = "35696a9b";

/// A run of a test program that takes longer hangs.
const TIME_LIMIT: Duration = Duration::from_secs(3600);

/// The Rust tests that read the release's sources, and start no binary.
const OF_SOURCES: [&str; 2] = ["compat::", "released::interface::protobuf_fields"];

/// A part, or those of its tests whose names contain a text.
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
                PARTS.iter().for_each(|part| println!("{}", part.name));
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
    let (mut parts, others): (Vec<&Part>, Vec<&Part>) =
        PARTS.iter().partition(|part| matches!(part.tests, Tests::Rust));
    parts.extend(draw.pick(others, |part| part.name));
    parts.iter().map(|part| part.name.to_owned()).collect()
}

impl<'a> Selection<'a> {
    /// Parses `PART` or `PART=FILTER`.
    fn parse(word: &'a str) -> Result<Self> {
        let (name, filter) = word.split_once('=').map_or((word, None), |(name, filter)| (name, Some(filter)));
        let part = PARTS.iter().find(|part| part.name == name);
        let part = part.ok_or_else(|| format!("unknown part {name:?}: --list names them"))?;
        Ok(Self { part, filter })
    }

    /// Runs and counts the tests. A listed difference counts as skipped.
    fn check(&self, release: &Release, server: &Path, listed: &[Difference]) -> Result {
        let name = self.part.name;
        let results = match self.part.tests {
            Tests::Rust => self.run_rust_tests(release, server)?,
            Tests::OfCi(_) | Tests::All(_) => self.run_scenarios(release, server)?,
        };
        let listed: Vec<&Difference> = listed.iter().filter(|difference| difference.part == name).collect();
        let mut failed = results.failures.len() as u64;
        for difference in listed.iter().filter(|difference| difference.occurs_in(&results)) {
            run::skip(&format!("expected failure of {RELEASE} {name} {}", difference.test), &difference.reason);
            failed = failed.saturating_sub(1);
        }
        run::count(results.passed, failed);
        differences::judge(&listed, &results, self.filter.is_none())
    }

    fn run_rust_tests(&self, release: &Release, server: &Path) -> Result<Results> {
        let _lock = release.replace_server(server)?;
        let mut command = release.command(build::RUST_TESTS);
        command.arg("--include-ignored").arg(crate::runner::test_threads());
        command.args(OF_SOURCES.map(|test| format!("--skip={test}"))).args(self.filter);
        run_program(&mut command, "a Rust test")
    }

    /// Runs one after the other, so those that judge time or memory are alone.
    fn run_scenarios(&self, release: &Release, server: &Path) -> Result<Results> {
        // The options also decide which scenarios there are.
        let command = |arguments: &[&str]| {
            let mut command = release.command(build::E2E);
            command.args(arguments).env("DOLMEN_TEST_SERVER", server).env("DOLMEN_TEST_QUICK", "1");
            command
        };
        let (all, ignored) =
            (run::text(&mut command(&["--list"]))?, run::text(&mut command(&["--list", "--ignored"]))?);
        let mut names = self.part.tests.select(&all, &ignored)?;
        names.retain(|name| name.contains(self.filter.unwrap_or_default()));
        if names.is_empty() {
            return Err("no test ran".into());
        }
        let mut results = Results::default();
        for name in names {
            results.add(run_program(&mut command(&["--include-ignored", "--exact", name]), name)?);
        }
        Ok(results)
    }
}

/// Runs a test program. `test` is the name under which a test that skips itself is reported.
fn run_program(command: &mut Command, test: &str) -> Result<Results> {
    let mut output = String::new();
    let ended = run::watch(command, Some(TIME_LIMIT), &mut |line| {
        match results::skipped(line, test) {
            Some((what, why)) => run::skip(what, why),
            None => println!("{line}"),
        }
        output.extend([line, "\n"]);
    })?;
    let results = Results::parse(output);
    if ended.code.is_none() || results.as_ref().is_none_or(|results| results.failures.is_empty()) {
        // No test explains such a failure.
        ended.ok(command)?;
    }
    results.ok_or_else(|| "no test ran".into())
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
