//! Damages the directories of aged etcd members as real disks and careless copies do.
//!
//! A [recording] has a member's files after each of its last commits. A [fault](faults) mixes their blocks, so that a page
//! keeps its real previous content. The [judge] knows which trees are still whole.

mod faults;
mod judge;
mod recording;

use std::num::NonZeroU64;
use std::path::Path;

use dolmen_env::Rng;

use self::faults::Damaged;
use self::judge::Tally;
use self::recording::Recording;
use super::origin::Program;
use super::remove;
use crate::run::{self, Result, Scratch};
use crate::{control_plane, options};

/// The number of damaged directories of each member.
const COPIES: u64 = 50;
/// Every so many damaged directories, an undamaged one is judged too.
const UNDAMAGED_EVERY: u64 = 5;

/// Eight seeds in a row have each release quiet and busy. Except in a quick run, the last member has a real API server.
pub fn run(server: &Path) -> Result {
    let is_quick = options::QUICK.is_set();
    let directories = options::DIRECTORIES.get().map_or(if is_quick { 100 } else { 1000 }, NonZeroU64::get);
    let seeds = options::seed()..options::seed() + directories.div_ceil(COPIES);
    let scratch = Scratch::new("salvage-disks")?;
    let dolmen = scratch.dir.join("dolmen");
    run::place(server, &dolmen)?;
    let mut programs = Program::all(&dolmen)?;
    programs.retain(|program| !program.is_dolmen());
    let missing = control_plane::missing_program().filter(|_| !is_quick);
    missing.iter().for_each(|why| run::skip("the directory of an API server", why));
    let mut tally = Tally::default();
    let mut failures = Vec::new();
    for seed in seeds.clone() {
        let dir = scratch.dir.join(seed.to_string());
        let mut rng = Rng::new(seed);
        let program = &programs[seed as usize % programs.len()];
        let recording = if !is_quick && missing.is_none() && seed + 1 == seeds.end {
            Recording::of_api_server(&programs[0], &dolmen, &dir)
        } else {
            let is_busy = (seed + seed / programs.len() as u64).is_multiple_of(2);
            Recording::of_client(&mut rng, program, is_busy, &dir)
        };
        let recording = recording.map_err(|why| format!("seed {seed}: {why}"))?;
        println!("seed {seed}: {}", recording.description);
        for number in 0..COPIES {
            let undamaged = number.is_multiple_of(UNDAMAGED_EVERY).then(|| Damaged::none(&recording, &mut rng));
            for damaged in undamaged.into_iter().chain([Damaged::draw(&recording, &mut rng)]) {
                let copy = dir.join("copy");
                damaged.write(&copy)?;
                if let Err(why) = judge::salvage(&dolmen, &damaged, &copy, &mut tally) {
                    let kept = run::target().join(format!("salvage/disks-{seed}-{number}"));
                    remove(&kept)?;
                    run::copy_tree(&copy, &kept)?;
                    failures.push(format!("seed {seed}, {}: {why}; see {}", damaged.description, kept.display()));
                }
                remove(&copy)?;
            }
        }
        remove(&dir)?;
    }
    println!("{tally}\n{} have failed", failures.len());
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}
