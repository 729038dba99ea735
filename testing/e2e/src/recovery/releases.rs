//! Repositories that an earlier release has written, or writes at the same time.

use std::path::Path;
use std::time::{Duration, SystemTime};

use serde_json::json;

use super::client::{Client, Writer, items, text};
use super::deployment::{ALLOWED_LOSS, Deployment, poll, restored_state};
use super::history::{Change, Entry, History, State};
use super::tools::{Tools, outcome};
use super::{PATIENCE, expect};
use crate::run::{self, Result};
use crate::{member, wait};

/// Number of changes in each life of a cluster.
const CHANGES: usize = 100;

/// The earlier release and this one, with a repository in `dir`.
fn install(from: &Path, server: &Path, dir: &Path) -> Result<(Tools, Tools)> {
    let repository = dir.join("repository").display().to_string();
    Ok((Tools::install(from, &dir.join("old"), &repository)?, Tools::install(server, &dir.join("new"), &repository)?))
}

/// Upgrades three members one by one. In each mixed cluster both releases lead in turn, make bases and prune.
pub fn upgrade(from: &Path, server: &Path, dir: &Path) -> Result {
    let (old, new) = install(from, server, dir)?;
    let mut site = Deployment::with_backups(&old, 3, &dir.join("cluster"), "2s")?;
    // Each base replaces the one before.
    site.set_flag("--backup-keep", "hourly=1");
    let writer = site.found()?;
    lead(&site, 0)?;
    // The last member is the last to run the earlier release.
    for (member, leaders) in [&[0, 2, 0, 2][..], &[1, 2, 0], &[2]].into_iter().enumerate() {
        site.cluster.stop_one(member);
        site.cluster.set_program_of(member, &new.server());
        site.cluster.restart()?;
        for leader in leaders {
            println!("--- {} of 3 members are upgraded, and m{leader} leads", member + 1);
            lead(&site, *leader)?;
            new.expect_timelines(&["latest"])?;
        }
        check_while_written(&new, &writer, &dir.join("check"))?;
    }
    site.wait_for_status(false)?;
    let history = writer.stop()?;
    site.cluster.check_health()?;
    site.cluster.stop();
    new.expect_timelines(&["latest"])?;
    for tools in [&new, &old] {
        run::text(&mut tools.backup("verify --all"))?;
        expect("the latest state", restored_state(tools, &dir.join("check"), "latest")?, history.state())?;
    }
    Ok(())
}

/// Makes a member the leader, until it has made bases and pruned. The interval is so short that the others often do, too.
fn lead(site: &Deployment, leader: usize) -> Result {
    let root = |member| Client::login(site.cluster.client(member), "root");
    let status = root(leader)?.call("maintenance/status", &json!({}))?;
    poll(|| {
        let now = site.members().find(|member| member::leads(site.cluster.client(*member))).ok_or("nobody leads")?;
        root(now)?.call("maintenance/transfer-leadership", &json!({"targetID": status["header"]["member_id"]}))
    })?;
    let before = site.cluster.said(leader).len();
    poll(|| {
        let log = site.cluster.said(leader);
        let count = |message| log.get(before..).unwrap_or_default().matches(message).count();
        let (made, pruned) = (count("made a backup and verified it"), count("removed old backups"));
        if made >= 2 && pruned >= 1 {
            Ok(())
        } else {
            Err(format!("m{leader} made {made} bases and pruned {pruned} times"))
        }
    })
}

/// The latest state in the repository is a recent one of the cluster.
fn check_while_written(tools: &Tools, writer: &Writer, dir: &Path) -> Result {
    let mut alone = Deployment::new(tools, 1, dir)?;
    // A restore takes no lock, so it fails if its base is pruned meanwhile.
    let begin = poll(|| {
        let begin = SystemTime::now();
        alone.restore(0, "latest").map(|()| begin).inspect_err(|why| println!("{why}"))
    })?;
    let end = SystemTime::now();
    alone.cluster.restart()?;
    writer.history().restored(&alone.state()?, end, ALLOWED_LOSS + end.duration_since(begin).unwrap_or_default())?;
    alone.destroy()
}

/// The earlier release has restored twice, so the newest backups are in a folder. This release continues from there.
pub fn restored_twice(from: &Path, server: &Path, dir: &Path) -> Result {
    let (old, new) = install(from, server, dir)?;
    let mut site = Deployment::with_backups(&old, 1, &dir.join("cluster"), "1h")?;
    let writer = site.found()?;
    let mut history = work(&site, writer)?;
    let mut revisions = Vec::new();
    for _ in 0..2 {
        revisions.push(history.put_before(Duration::ZERO)?.0);
        site.destroy()?;
        expect("the state that the earlier release restores", site.restore_all("latest")?, history.state())?;
        history = work(&site, site.write(history))?;
    }
    site.destroy()?;
    new.expect_timelines(&["replaced", "replaced", "latest"])?;
    expect("the latest state", latest_in_both(&old, &new, dir)?, history.state())?;
    // That release finds a revision only in the folder that holds it. This one finds it there and from the top.
    for (timeline, revision) in items(&new.json("timeline list")?["timelines"]).zip(revisions) {
        let plan = |tools: &Tools, repository: String| {
            let plan = Tools { repository, ..tools.clone() }.json(&format!("restore --plan --to-rev={revision}"))?;
            Ok::<_, String>(["revision", "base", "segments"].map(|field| plan[field].clone()))
        };
        let then = plan(&old, text(&timeline["repository"]))?;
        for repository in [text(&timeline["repository"]), new.repository.clone()] {
            expect(&format!("revision {revision} in {repository}"), &plan(&new, repository.clone())?, &then)?;
        }
    }

    let mut site = Deployment::with_backups(&new, 1, &dir.join("cluster"), "1h")?;
    expect("the third restore", site.restore_all("latest")?, history.state())?;
    let history = work(&site, site.write(history))?;
    site.wait_for_status(false)?;
    site.destroy()?;
    new.expect_timelines(&["replaced", "replaced", "replaced", "latest"])?;
    expect("the fourth restore", site.restore_all("latest")?, history.state())
}

/// The earlier release has restored a copy that made backups beside the original, which then lived on.
pub fn practice(from: &Path, server: &Path, dir: &Path) -> Result {
    let (old, new) = install(from, server, dir)?;
    let mut site = Deployment::with_backups(&old, 1, &dir.join("cluster"), "1h")?;
    let writer = site.found()?;
    let history = work(&site, writer)?;
    let mut copy = Deployment::with_backups(&old, 1, &dir.join("copy"), "1h")?;
    copy.restore_all("latest")?;
    work(&copy, copy.write(history.clone()))?;
    copy.destroy()?;

    // At first nothing lasting tells a copy from a successor, so this release must refuse to guess.
    let history = work(&site, site.write(history))?;
    let (code, said) = outcome(&mut new.backup("restore latest --plan"))?;
    expect(&format!("restore latest: {said}"), code, 13)?;

    // After five minutes the original marks the copy for good, with a name that has no expiry.
    let marks = Path::new(&old.repository).join("outlived");
    wait::until(Duration::from_secs(300) + PATIENCE, || {
        let mut marks = std::fs::read_dir(&marks).into_iter().flatten().flatten();
        let is_marked = marks.any(|mark| !mark.file_name().to_string_lossy().contains('-'));
        if is_marked { Ok(()) } else { Err("the original does not mark the copy".to_owned()) }
    })?;
    site.destroy()?;
    expect("the latest state", latest_in_both(&old, &new, dir)?, history.state())?;
    new.expect_timelines(&["latest", "practice"]).map(drop)
}

/// Lets a writer work, and waits until the archive has all of its changes.
fn work(site: &Deployment, writer: Writer) -> Result<History> {
    site.wait_for_backup(0)?;
    writer.wait_for(CHANGES)?;
    let mut history = writer.stop()?;
    // A last put, so that the revision tells whether the leases and users are archived, too.
    let (sent, value) = (SystemTime::now(), history.entries.len().to_string());
    let change = Change::Put { key: "/last".to_owned(), value, lease: 0 };
    let revision = Client::login(site.cluster.client(0), "root")?.change(&change)?;
    history.entries.push(Entry { change, sent, acknowledged: Some((SystemTime::now(), revision)) });
    poll(|| {
        let said = run::text(&mut site.ctl(0, "backup status"))?;
        let is_archived = said.contains(&format!("archived up to revision {revision},"));
        if is_archived { Ok(()) } else { Err(format!("revision {revision} is not archived: {said}")) }
    })?;
    Ok(history)
}

/// The state that both releases restore for `latest`. The earlier one gets a copy, because it writes while it restores.
fn latest_in_both(old: &Tools, new: &Tools, dir: &Path) -> Result<State> {
    let copy = dir.join("repository-copy");
    run::copy_tree(Path::new(&old.repository), &copy)?;
    let old = Tools { repository: copy.display().to_string(), ..old.clone() };
    let then = restored_state(&old, &dir.join("check"), "latest")?;
    run::remove(&copy)?;
    expect("the latest state of both releases", &restored_state(new, &dir.join("check"), "latest")?, &then)?;
    Ok(then)
}
