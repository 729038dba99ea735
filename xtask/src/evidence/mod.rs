//! `cargo xtask evidence`: checks every promise on the gate's binary, and writes the results to the manual.
//!
//! It runs the stages that have a promise as a tag. Those that the gate also has share their records with it. The page
//! is made from those records and from the results that it already has, so it can be written at any time.

pub mod checks;
mod kept;
mod page;
pub mod promises;
mod reports;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use self::kept::Kept;
use self::page::{Build, Records, Row};
use self::promises::Promise;
use crate::plan::{self, NO_BUILD, Plan, Stage, Tag};
use crate::run::{self, Result};
use crate::{candidate, dist, gate, nightly, stages};

const PAGE: &str = "docs/reference/evidence.md";

/// Only writes the page.
const ONLY_PAGE: &str = "--page";

/// Beside a binary, the folder for the stages that the gate does not have.
const FOLDER: &str = "evidence";

/// Runs `cargo xtask evidence`. Without names of stages, it succeeds only if every promise has passed its check.
pub fn run(arguments: &[String]) -> Result<ExitCode> {
    let arguments = nightly::take_server(arguments)?;
    let plan = Plan {
        records: |stage| Some(record(gate::server().ok()?.parent()?, stage)),
        // The page changes no check, and every run writes it.
        commit: || candidate::commit_apart_from(Some(PAGE)),
        // Names only select, so that the checks that a fix affects can be resumed too.
        stands: |attempt, _| !attempt.is_dirty(),
        ..Plan::new("evidence", stages::with_promises())
    };
    if arguments == ["--list"] {
        return Ok(plan.run(&arguments));
    }
    let only_writes = arguments == [ONLY_PAGE];
    let names: Vec<String> = arguments.iter().filter(|it| !only_writes && *it != NO_BUILD).cloned().collect();
    let selected = plan::select(&plan.stages, &names)?;
    // That refuses another version.
    dist::release(gate::server()?)?;
    let mut code = ExitCode::SUCCESS;
    if !only_writes {
        if (plan.commit)().ends_with(candidate::DIRTY) {
            return Err("the sources have uncommitted changes, so no result would count: commit them first".into());
        }
        let _lock = gate::admit()?;
        if names.len() == arguments.len() {
            run::stage("prepare", || checks::prepare(&selected))?;
        }
        (code, _) = gate::reporting(|| plan.run(&arguments))?;
    }
    let problems = write_page()?;
    if names.is_empty() && !problems.is_empty() {
        return Err(format!("not every promise has passed its check:\n{}", problems.join("\n")));
    }
    Ok(code)
}

/// The record of a stage, for the binary in `folder`.
fn record(folder: &Path, stage: &Stage) -> PathBuf {
    let owner = if stage.tags.contains(&Tag::Gate) { gate::FOLDER } else { FOLDER };
    folder.join(owner).join(stage.name).with_extension("txt")
}

/// Whether `later` is `earlier`, or descends from it.
fn is_ancestor(earlier: &str, later: &str) -> bool {
    let mut git = Command::new("git");
    run::text(git.args(["merge-base", "--is-ancestor", earlier, later]).current_dir(run::root())).is_ok()
}

/// The row from the records in `folder` once the check has begun, so that no earlier pass hides a later failure.
fn row(promise: &'static Promise, stages: &[&Stage], folder: &Path, kept: &Kept) -> Result<Row> {
    let parts = stages.iter().map(|stage| stage.attempts(&record(folder, stage))).collect::<Result<Vec<_>>>()?;
    let records = Records { promise, parts: parts.into_iter().flatten().collect() };
    Ok(match kept.result_of(promise) {
        Some(result) if !records.has_begun() => Row { promise, result: result.to_owned() },
        _ => Row { promise, result: records.result() },
    })
}

/// Returns a line for each promise that has not passed its check.
fn write_page() -> Result<Vec<String>> {
    let build = Build { version: dist::VERSION, commit: &gate::commit_of_server()?, hash: &gate::hash()? };
    let (path, folder) = (run::root().join(PAGE), gate::server()?.with_file_name(""));
    let page = run::read(&path)?;
    let kept = Kept::read(&page, &build, is_ancestor);
    let rows = promises::ALL.map(|promise| row(promise, &stages::with(Tag::Proves(promise)), &folder, &kept));
    let rows = rows.into_iter().collect::<Result<Vec<Row>>>()?;
    run::write(&path, &page::update(&page, &build, &rows)?)?;
    // The last line of stdout is the plan's total.
    eprintln!("the results are in {PAGE}");
    Ok(rows.iter().filter_map(Row::problem).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::stage;

    #[test]
    fn a_result_stays_until_its_check_begins_on_this_binary() -> Result {
        let scratch = run::Scratch::new("evidence-rows")?;
        let (promise, check) = (&promises::ORDERINGS, stage("loom", &[], "").runs(|| Ok(())));
        let row = |kept: &Kept| row(promise, &[&check], &scratch.dir, kept);
        assert!(row(&Kept::default())?.problem().is_some_and(|it| it.contains("Did not run")));

        let early = Build { version: "1", commit: "c1", hash: "h1" };
        let page = page::update(page::HEADING, &early, &[Row { promise, result: "Passed.".into() }])?;
        let kept = Kept::read(&page, &Build { commit: "c2", hash: "h2", ..early }, |_, _| true);
        assert_eq!(row(&kept)?.result, "Passed. The build was a release candidate, c1.");
        assert_eq!(row(&kept)?.problem(), None);

        run::make_dir(&scratch.dir.join(FOLDER))?;
        run::write(&record(&scratch.dir, &check), "begin c\nend 1 0 1 0;  FAILED: a race\n")?;
        assert!(row(&kept)?.problem().is_some_and(|it| it.contains("a race") && !it.contains("candidate")));
        Ok(())
    }

    #[test]
    fn a_stage_of_the_gate_has_the_record_of_the_gate() {
        let record_of = |tags| record(Path::new("hash"), &stage("e2e", tags, "").runs(|| Ok(())));
        assert_eq!(record_of(&[Tag::Gate]), Path::new("hash/gate/e2e.txt"));
        assert_eq!(record_of(&[]), Path::new("hash/evidence/e2e.txt"));
    }

    #[test]
    fn the_page_has_its_section() -> Result {
        let build = Build { version: "1", commit: "c", hash: "h" };
        page::update(&run::read(&run::root().join(PAGE))?, &build, &[]).map(drop)
    }
}
