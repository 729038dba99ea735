//! The suite `salvage`: damages data directories of real members, salvages them, and judges by a client's ledger.
//!
//! A seed draws one [member](origin) and its [workload](ledger), and then many copies with [damage], which are
//! [judged](judge). The member's timing is not repeatable, so a failed copy is kept in `target/salvage`.

mod damage;
pub mod disks;
mod judge;
mod ledger;
mod origin;
mod pages;
mod snapshot;

use std::num::NonZeroU64;
use std::path::Path;

use dolmen_env::Rng;

use self::damage::Copy;
use self::judge::{Judge, Tally};
use self::origin::{Origin, Program};
use crate::options;
use crate::run::{self, Result, Scratch};

/// The number of damaged copies of each member.
const COPIES: u64 = 25;
/// The share of the keys that a plain scan of leaves gets right, which salvage must get right too.
const SHARE_OF_SCAN: f64 = 0.99;

/// All seeds are one test, because the comparison with a plain scan is about their sum.
pub fn run(server: &Path) -> Result {
    let usual = if options::QUICK.is_set() { 150 } else { 500 };
    let directories = options::DIRECTORIES.get().map_or(usual, NonZeroU64::get);
    let first_seed = options::seed();
    let scratch = Scratch::new("salvage")?;
    let dolmen = scratch.dir.join("dolmen");
    run::place(server, &dolmen)?;
    let programs = Program::all(&dolmen)?;
    let mut tally = Tally::default();
    let mut errors = Vec::new();
    for seed in first_seed..first_seed + directories.div_ceil(COPIES) {
        let dir = scratch.dir.join(seed.to_string());
        let program = &programs[seed as usize % programs.len()];
        let failures = one_member(seed, program, &dolmen, &dir, &mut tally)?;
        errors.extend(failures);
        remove(&dir)?;
    }
    println!("{tally}");
    if (tally.scanned_and_salvaged as f64) < SHARE_OF_SCAN * tally.scanned as f64 {
        errors.push("a plain scan of leaves gets too many keys right that salvage does not".to_owned());
    }
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// Returns the failures of the member's copies.
fn one_member(seed: u64, program: &Program, dolmen: &Path, dir: &Path, tally: &mut Tally) -> Result<Vec<String>> {
    let mut rng = Rng::new(seed);
    let origin = Origin::make(seed, &mut rng, program, dolmen, dir).map_err(|why| format!("seed {seed}: {why}"))?;
    println!("seed {seed}: {}", origin.description);
    let judge = Judge { origin: &origin, program, dolmen, dir };
    let mut failures = Vec::new();
    let mut replayed_entries = 0;
    for number in 0..=COPIES {
        let mut copy = Copy::of(&origin, &dir.join("copy"))?;
        // The first copy is whole, and shows which part of the log is applied.
        if number > 0 {
            copy.damage(&mut rng, replayed_entries)?;
        }
        let mut own = Tally::default();
        match judge.salvage(&copy, number % 12 == 1, &mut own) {
            Ok(replayed) if number == 0 => replayed_entries = replayed,
            Ok(_) => tally.add(&own),
            Err(why) => {
                let kept = run::target().join(format!("salvage/{seed}-{number}"));
                remove(&kept)?;
                run::copy_tree(&copy.dir, &kept)?;
                failures.push(format!("seed {seed}, {}: {why}; see {}", copy.damages.join(", "), kept.display()));
            }
        }
        remove(&copy.dir)?;
    }
    Ok(failures)
}

/// Removes a file or a folder, if it exists.
fn remove(path: &Path) -> Result {
    let removed = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(format!("{}: {error}", path.display())),
        _ => Ok(()),
    }
}
