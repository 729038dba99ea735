//! Damages the files of a drawn [history](crate::history), and compares the snapshot with its states.

use std::fs;
use std::path::{Path, PathBuf};

use dolmen_bolt::{BoltReader, PAGE_SIZE};
use dolmen_env::Rng;
use dolmen_proto::mvccpb::KeyValue;
use dolmen_salvage::{Error, Loss, Report};

use crate::history::{Files, History, State};
use crate::member::Member;

/// The number of damaged copies of each history.
const COPIES: u64 = 10;

#[test]
fn a_damaged_store_gives_no_wrong_key_without_a_mark() {
    explore(|history| &history.store, damage_store);
}

#[test]
fn a_damaged_database_gives_no_wrong_key_without_a_mark() {
    explore(|history| &history.database, damage_database);
}

/// `DOLMEN_SALVAGE_SEEDS` sets the number of histories.
fn explore(data: fn(&History) -> &Files, damage: fn(&mut Files, &mut Rng) -> Vec<String>) {
    let seeds = std::env::var("DOLMEN_SALVAGE_SEEDS").map_or(100, |count| count.parse().unwrap());
    let mut failures = Vec::new();
    let mut exact = 0;
    for seed in 0..seeds {
        let mut rng = Rng::new(seed);
        let history = History::draw(&mut rng);
        for copy in 0..COPIES {
            let mut files = data(&history).clone();
            let mut damages = damage(&mut files, &mut rng);
            let mut log = history.log.clone();
            let may_lack_end = damage_log(&mut log, &mut rng, &mut damages);
            files.extend(log);
            let Some((report, found)) = salvage(&files) else { continue };
            exact += u64::from(report.is_exact());
            let lacks_end = may_lack_end || report.losses.contains(&Loss::ForeignLog);
            let states = &history.states[if lacks_end { 0 } else { history.states.len() - 1 }..];
            if !states.iter().any(|state| agrees(&report, &found, state)) {
                let Report { basis, revision, losses, .. } = report;
                failures.push(format!("seed {seed}, copy {copy}: {damages:?}: {revision} from {basis:?}, {losses:?}"));
            }
        }
    }
    println!("{exact} of {} are exact", seeds * COPIES);
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(exact > seeds * COPIES / 4, "doubting everything is no solution");
}

/// `None` if nothing is left.
fn salvage(files: &Files) -> Option<(Report, State)> {
    let member = Member { dir: tempfile::tempdir().unwrap() };
    for (path, bytes) in files {
        let path = member.path(path.to_str().unwrap());
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    let (report, snapshot) = match member.salvage_with(None) {
        Err(Error::NothingLeft) => return None,
        result => result.unwrap(),
    };
    let state = State::of(&BoltReader::open(snapshot).unwrap().source().unwrap(), report.revision);
    Some((report, state))
}

/// Whether the report is true of this state of the cluster.
fn agrees(report: &Report, found: &State, state: &State) -> bool {
    let is_right = |stored: &KeyValue| {
        state.keys.get(&stored.key).is_some_and(|right| right.value == stored.value && right.lease == stored.lease)
    };
    let is_marked = |stored: &KeyValue| report.doubtful.iter().any(|doubt| doubt.key == stored.key);
    if report.is_exact() { found == state } else { found.keys.values().all(|it| is_right(it) || is_marked(it)) }
}

/// Removes, cuts or overwrites one of the files with this extension, mostly one of the last.
fn damage_file(files: &mut Files, extension: &str, rng: &mut Rng) -> Option<String> {
    let has_extension = |path: &&PathBuf| path.extension().is_some_and(|own| own == extension);
    let paths: Vec<&PathBuf> = files.keys().rev().filter(has_extension).take(*rng.pick(&[3, 100])).collect();
    let path = (*paths.get(rng.below(paths.len().max(1) as u64) as usize)?).clone();
    let bytes = files.get_mut(&path)?;
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let at = [0, used.saturating_sub(100), rng.below(used.max(1) as u64) as usize][rng.below(3) as usize];
    Some(match rng.below(3) {
        0 => {
            files.remove(&path);
            format!("no {}", path.display())
        }
        1 => {
            bytes.truncate(at);
            format!("{} cut at {at} of {used}", path.display())
        }
        _ => {
            bytes[at..used.min(at + 512)].fill(0);
            format!("zeros in {} at {at} of {used}", path.display())
        }
    })
}

/// Purges the first segments, and may damage another. Returns whether the last entries may be lost without a trace.
fn damage_log(log: &mut Files, rng: &mut Rng, damages: &mut Vec<String>) -> bool {
    // The last segment may have no entry.
    let kept = if rng.chance(400) { log.len() } else { 2 + rng.below(log.len() as u64) as usize };
    while log.len() > kept {
        log.pop_first();
    }
    damages.push(format!("{} segments of the log", log.len()));
    let end = |log: &Files| log.values().rev().take(2).cloned().collect::<Vec<_>>();
    let whole_end = end(log);
    if rng.chance(300) {
        damages.extend(damage_file(log, "wal", rng));
    }
    end(log) != whole_end
}

fn damage_store(files: &mut Files, rng: &mut Rng) -> Vec<String> {
    let count = *rng.pick(&[0, 1, 1, 1, 2]);
    let mut damages: Vec<String> = (0..count).filter_map(|_| damage_file(files, "seg", rng)).collect();
    if rng.chance(300) {
        files.remove(Path::new("store/MANIFEST"));
        damages.push("no MANIFEST".to_owned());
    }
    damages
}

/// Overwrites some pages that have a header with zeros, or cuts the file.
fn damage_database(files: &mut Files, rng: &mut Rng) -> Vec<String> {
    let bytes = files.get_mut(Path::new("snap/db")).unwrap();
    let has_header = |page: &usize| bytes[page * PAGE_SIZE..][..8] == (*page as u64).to_le_bytes();
    let pages: Vec<usize> = (0..bytes.len() / PAGE_SIZE).filter(has_header).collect();
    if rng.chance(100) {
        let page = *rng.pick(&pages);
        bytes.truncate(page * PAGE_SIZE);
        return vec![format!("cut at page {page}")];
    }
    let lost: Vec<usize> = (0..*rng.pick(&[0, 1, 1, 1, 2, 4])).map(|_| *rng.pick(&pages)).collect();
    lost.iter().for_each(|page| bytes[page * PAGE_SIZE..][..PAGE_SIZE].fill(0));
    vec![format!("zeros in pages {lost:?} of {}", pages.len())]
}
