//! The suite `stores`: a full cycle of backups on `MinIO` and on Azurite. On `MinIO`, the bucket is set up as the guide says.

use std::path::Path;

use serde_json::Value;

use super::azurite::{self, Azurite};
use super::client::{items, text};
use super::deployment::{Deployment, restored_state};
use super::expect;
use super::minio::{self, Minio};
use super::tools::Tools;
use crate::run::{self, Result, Scratch};
use crate::runner::{self, Test};

const PAGE: &str = "docs/guide/buckets.md";
/// The path in the bucket that the page uses.
const PATH: &str = "cluster-a";
/// Number of changes that include every kind.
const CHANGES: usize = 32;

const NO_MINIO: &str = "minio or mc is missing: conda-forge's packages minio-server and minio-client have them";

pub fn tests() -> Vec<Test> {
    vec![
        Test::new("stores::minio", on_minio),
        Test::new("stores::policy", policy_is_minimal),
        Test::new("stores::azurite", on_azurite),
    ]
}

fn on_minio(server: &Path) -> Result {
    if !minio::is_installed() {
        return runner::skip(NO_MINIO);
    }
    let scratch = Scratch::new("minio")?;
    let minio = Minio::start(&scratch.dir.join("minio"), &json_under("Grant access")?)?;
    let tools = Tools::install(server, &scratch.dir.join("bin"), &minio.url(PATH))?;
    expect("what a new bucket lacks", check_repo(&tools)?.lacking, vec!["keep versions".into()])?;
    minio.enable_versioning()?;
    expect("what it lacks with versioning", check_repo(&tools)?.lacking, vec!["expire delete markers".into()])?;
    minio.set_lifecycle(&json_under("Expire old versions")?)?;
    expect("what it lacks with the lifecycle rule", check_repo(&tools)?, Report::default())?;
    full_cycle(&tools, &scratch.dir)
}

/// The guide's policy allows nothing in other paths, and `check-repo` misses each of its actions.
fn policy_is_minimal(server: &Path) -> Result {
    if !minio::is_installed() {
        return runner::skip(NO_MINIO);
    }
    let (scratch, policy) = (Scratch::new("policy")?, json_under("Grant access")?);
    let minio = Minio::start(&scratch.dir.join("minio"), &policy)?;
    minio.enable_versioning()?;
    minio.set_lifecycle(&json_under("Expire old versions")?)?;
    let tools = Tools::install(server, &scratch.dir.join("bin"), &minio.url(PATH))?;
    expect("what the whole policy lacks", check_repo(&tools)?, Report::default())?;
    let elsewhere = Tools { repository: minio.url(&format!("{PATH}2")), ..tools.clone() };
    expect("what another path lacks", check_repo(&elsewhere)?.lacking, vec!["write".into()])?;

    for (at, statement) in items(&policy["Statement"]).enumerate() {
        for action in items(&statement["Action"]) {
            let mut smaller = policy.clone();
            smaller["Statement"][at]["Action"] =
                items(&statement["Action"]).filter(|other| *other != action).cloned().collect();
            minio.set_policy(&smaller)?;
            let report = check_repo(&tools)?;
            println!("without {action}: {report:?}");
            if report == Report::default() {
                return Err(format!("{PAGE} grants {action}, which nothing needs"));
            }
        }
    }
    Ok(())
}

fn on_azurite(server: &Path) -> Result {
    if !azurite::is_installed() {
        return runner::skip("azurite-blob is missing: npm's package azurite has it");
    }
    let scratch = Scratch::new("azurite")?;
    let azurite = Azurite::start(&scratch.dir.join("azurite"))?;
    let tools = Tools::install(server, &scratch.dir.join("bin"), &azurite.url)?;
    // Unlike Azure, the emulator has no versions.
    let lacking = vec!["keep versions".into()];
    expect("what the emulator lacks", check_repo(&tools)?.lacking, lacking)?;
    full_cycle(&tools, &scratch.dir)
}

/// Makes three bases with the archive between and after them, and then verifies, prunes and restores.
fn full_cycle(tools: &Tools, dir: &Path) -> Result {
    run::text(&mut tools.backup("check-repo"))?;
    let mut site = Deployment::with_backups(tools, 1, &dir.join("cluster"), "1h")?;
    let writer = site.found()?;
    site.wait_for_backup(0)?;
    for _ in 0..2 {
        writer.wait_for(CHANGES)?;
        run::text(&mut site.ctl(0, "backup now"))?;
    }
    writer.wait_for(CHANGES)?;
    let history = writer.stop()?;
    site.cluster.stop();

    run::text(&mut tools.backup("verify --all"))?;
    expect("the restored state", restored_state(tools, &dir.join("before"), "latest")?, history.state())?;
    let pruned = tools.json("prune --keep hourly=1 --apply")?;
    expect(&format!("a base was removed: {pruned}"), items(&pruned["removed"]).next().is_some(), true)?;
    expect("the bases that are left", items(&tools.json("list")?["bases"]).count(), items(&pruned["kept"]).count())?;
    run::text(&mut tools.backup("verify --all"))?;
    expect("the state after pruning", restored_state(tools, &dir.join("after"), "latest")?, history.state())
}

/// What `check-repo` objects to.
#[derive(Debug, Default, PartialEq)]
struct Report {
    lacking: Vec<String>,
    /// What it printed to standard error, such as that it cannot read the lifecycle rules.
    notes: String,
}

fn check_repo(tools: &Tools) -> Result<Report> {
    let output = run::output(&mut tools.backup("check-repo -w json"))?;
    let notes = String::from_utf8_lossy(&output.stderr).into_owned();
    let abilities: Value =
        serde_json::from_slice(&output.stdout).map_err(|error| format!("check-repo: {error}: {notes}"))?;
    let lacking = items(&abilities).filter(|ability| ability["works"] != true).map(|ability| text(&ability["ability"]));
    Ok(Report { lacking: lacking.collect(), notes })
}

/// The first block of JSON in a section of the page.
fn json_under(heading: &str) -> Result<Value> {
    let page = run::read(&run::root().join(PAGE))?;
    let section = page.split("\n## ").find(|section| section.starts_with(heading));
    let block = section.and_then(|section| section.split_once("```json\n")?.1.split("```").next());
    serde_json::from_str(block.unwrap_or_default()).map_err(|error| format!("{PAGE}, under {heading:?}: {error}"))
}
