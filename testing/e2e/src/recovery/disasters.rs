//! Three members under steady writes back up to an S3 server, and suffer three disasters in a row. Each step takes the
//! writer of the cluster that is in use, and returns the writer of the one that replaces it.

use std::process::Command;
use std::time::{Duration, SystemTime};

use super::client::{Client, Writer};
use super::deployment::{ALLOWED_LOSS, Deployment, poll};
use super::expect;
use super::history::Change;
use super::seaweed::Seaweed;
use super::tools::{Tools, outcome};
use crate::run::{self, Result};
use crate::world::World;

/// Time between two base backups.
const INTERVAL: &str = "10s";
/// Number of changes that a cluster gets before its disaster. They take longer than [`ALLOWED_LOSS`].
const CHANGES: usize = 220;
/// Number of changes that include every kind.
const FEW_CHANGES: usize = 32;

pub fn run(world: &World) -> Result {
    let dir = &world.scratch.dir;
    let seaweed = Seaweed::start(&dir.join("seaweed"))?;
    let tools = Tools::install(&world.server, &dir.join("tools"), &seaweed.url)?;
    run::text(&mut tools.backup("check-repo"))?;
    let mut first = Deployment::with_past(world, &tools, 3, "first")?.backing_up(INTERVAL);
    let mut second = Deployment::empty(world, &tools, 3, "second")?.backing_up(INTERVAL);
    second.set_flag("--restore-from", &format!("{}&to=latest", tools.repository));

    println!("--- all disks are lost");
    let writer = first.found()?;
    let writer = lose_all_disks(&tools, &mut first, writer)?;
    println!("--- a practice restore");
    practise(world, &tools, &first, &writer)?;
    println!("--- a mistake, while the old cluster runs on");
    let writer = undo_mistake(&tools, &first, &mut second, writer)?;
    first.cluster.stop();
    println!("--- the old cluster returns, and all disks of the new one are lost");
    let writer = lose_all_beside_old(&tools, &mut first, &mut second, writer)?;

    println!("--- a clean stop loses nothing");
    writer.wait_for(FEW_CHANGES)?;
    let history = writer.stop()?;
    first.cluster.kill();
    second.cluster.stop();
    second.destroy()?;
    second.cluster.restart()?;
    expect("the state after a clean stop", second.state()?, history.state())?;
    second.cluster.kill();
    run::text(&mut tools.backup("verify --all")).map(drop)
}

/// `restore latest` on each member; the third comes after the others have made backups of their own.
fn lose_all_disks(tools: &Tools, site: &mut Deployment, writer: Writer) -> Result<Writer> {
    site.wait_for_status(false)?;
    writer.wait_for(CHANGES)?;
    let lost_at = destroy(site)?;
    let history = writer.stop()?;

    for member in 0..2 {
        site.restore(member, "latest")?;
        site.cluster.spawn_one(member)?;
    }
    (0..2).try_for_each(|member| site.cluster.wait_one(member))?;
    let writer = site.write(history.restored(&site.state_of(0)?, lost_at, ALLOWED_LOSS)?);
    writer.wait_for(FEW_CHANGES)?;
    poll(|| tools.expect_timelines(&["replaced", "latest"]))?;

    // By now `latest` means the new cluster's own backups. The member must refuse, and print the command that works.
    site.restore(2, "latest")?;
    site.cluster.spawn_one(2)?;
    let (code, said) = site.cluster.ended(2)?;
    let suggested = said.split('`').find(|part| part.starts_with("etcdutl restore token:")).filter(|_| code == 1);
    let suggested = suggested.ok_or_else(|| format!("the late member ended with {code} and no command: {said}"))?;
    site.cluster.wipe(2)?;
    run::text(Command::new("/bin/sh").args(["-c", suggested]).env("PATH", &tools.dir))?;
    site.cluster.restart()?;
    let history = writer.stop()?;
    expect("the state with the late member", site.state()?, history.state())?;
    site.cluster.check_health()?;
    Ok(site.write(history))
}

/// A restored copy writes and backs up to the same repository, and nobody has to decide anything.
fn practise(world: &World, tools: &Tools, site: &Deployment, writer: &Writer) -> Result {
    let mut copy = Deployment::empty(world, tools, 1, "practice")?.backing_up(INTERVAL);
    let (revision, then) = writer.history().put_before(Duration::ZERO)?;
    poll(|| tools.json(&format!("restore --plan --to-rev={revision}")))?;
    expect("the state of a revision", copy.restore_all(&format!("--practice --to-rev={revision}"))?, then)?;
    run::text(&mut copy.ctl(0, "put /practice only"))?;
    run::text(&mut copy.ctl(0, "backup now"))?;
    copy.wait_for_status(false)?;
    tools.expect_timelines(&["replaced", "latest", "practice"])?;
    site.wait_for_status(false)
}

/// Somebody deletes the keys and a user. A second cluster is restored to the time before, while the first one is in use.
fn undo_mistake(tools: &Tools, old: &Deployment, new: &mut Deployment, writer: Writer) -> Result<Writer> {
    writer.wait_for(CHANGES)?;
    let time = SystemTime::now();
    writer.wait_for(FEW_CHANGES)?;
    run::text(&mut old.ctl(0, "del --prefix /"))?;
    // The writer deletes old users too, and must not get to this one first.
    writer.paused(|state| {
        let name = state.users.into_keys().nth(1).ok_or("there are too few users")?;
        Client::login(old.cluster.client(1), "root")?.change(&Change::DeleteUser { name })
    })?;

    let request = format!("--to-time={}", jiff::Timestamp::try_from(time).map_err(|error| error.to_string())?);
    let (revision, _) = writer.history().put_before(Duration::ZERO)?;
    poll(|| tools.json(&format!("restore --plan --to-rev={revision}")))?;
    let found = new.restore_all(&request)?;
    let new_writer = new.write(writer.history().restored(&found, time, ALLOWED_LOSS)?);

    new.wait_for_status(true)?;
    old.wait_for_status(true)?;
    let ids = tools.expect_timelines(&["replaced", "in conflict", "practice", "in conflict"])?;
    let (code, said) = outcome(&mut tools.backup("restore latest --plan"))?;
    expect(
        &format!("restore latest: {said}"),
        (code, said.contains(&ids[1]), said.contains(&ids[3])),
        (13, true, true),
    )?;

    tools.json(&format!("timeline choose {}", ids[3]))?;
    new.wait_for_status(false)?;
    writer.stop().map(|_| new_writer)
}

/// The members start again as a supervisor would start them, with the `--restore-from` that they have always had.
fn lose_all_beside_old(tools: &Tools, old: &mut Deployment, site: &mut Deployment, writer: Writer) -> Result<Writer> {
    old.cluster.restart()?;
    writer.wait_for(CHANGES)?;
    let lost_at = destroy(site)?;
    let history = writer.stop()?;
    // Now the old cluster has the newest write in the repository.
    run::text(&mut old.ctl(0, "put /returned yes"))?;
    run::text(&mut old.ctl(0, "backup now"))?;

    site.cluster.restart()?;
    let writer = site.write(history.restored(&site.state()?, lost_at, ALLOWED_LOSS)?);
    site.wait_for_status(false)?;
    old.wait_for_status(true)?;
    tools.expect_timelines(&["set aside", "set aside", "set aside", "replaced", "latest"])?;
    Ok(writer)
}

/// Destroys a cluster, and returns a time between its last change and its end.
fn destroy(site: &mut Deployment) -> Result<SystemTime> {
    site.cluster.kill();
    let lost_at = SystemTime::now();
    site.destroy().map(|()| lost_at)
}
