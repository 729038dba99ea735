//! The suite `age`: the tenth year of a cluster costs what its first month does.
//!
//! Two clusters get the same writes, one within 30 days and the other within ten years of a stepped [`clock`]. Then both
//! are measured side by side, so that the load of the machine affects them alike.

mod bucket;
mod clock;
mod costs;
mod life;
mod store;
mod traffic;

use std::path::Path;
use std::time::Duration;

use self::life::{Habits, Life, ROUNDS_IN_STEP};
use crate::run::{Result, Scratch};
use crate::runner::{self, Test};

/// How long anything may take on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);
const HABITS: [(&str, Habits); 2] = [("kubernetes", Habits::Kubernetes), ("uncompacted", Habits::Uncompacted)];

const YOUNG_DAYS: u64 = 30;
const OLD_DAYS: u64 = 3650;
/// The old cluster is aged in so many steps a year.
const STEPS_A_YEAR: u64 = 8;
const STEPS: u64 = OLD_DAYS / 365 * STEPS_A_YEAR;
/// Both clusters end with so many steps of a day, so that they keep the same backups.
const LAST_DAYS: u64 = 4;
/// The busy days of the old cluster. Ten years of their times would take 1.2 GB in each member's store.
const BUSY_DAYS: u64 = 100;

pub fn tests() -> [Test; 2] {
    HABITS.map(|(name, habits)| Test::new(format!("age::{name}"), move |server| compare(server, name, habits)).alone())
}

fn compare(server: &Path, name: &str, habits: Habits) -> Result {
    if !clock::can_step(server)? {
        return runner::skip("the clock of a static binary cannot be stepped");
    }
    let scratch = Scratch::new("age")?;
    // Scripts are written before any thread starts a program, which could inherit one that is open.
    let mut young = Life::begin(server, habits, &scratch.dir.join("young"))?;
    let mut old = Life::begin(server, habits, &scratch.dir.join("old"))?;
    side_by_side(|| age_a_month(&mut young), || age_ten_years(name, &mut old))?;
    costs::compare(name, &mut young, &mut old)
}

/// The same writes as in ten years, also with a restore and a replacement, so that only the age differs.
fn age_a_month(life: &mut Life) -> Result {
    let write = |life: &mut Life, steps: u64| (0..steps * ROUNDS_IN_STEP).try_for_each(|_| life.write());
    write(life, STEPS_A_YEAR)?;
    life.step(0)?;
    life.restore_after_total_loss()?;
    write(life, STEPS - STEPS_A_YEAR)?;
    life.replace_a_member()?;
    end(life, YOUNG_DAYS - LAST_DAYS)
}

fn age_ten_years(name: &str, life: &mut Life) -> Result {
    let day_of = |step: u64| (OLD_DAYS - BUSY_DAYS - LAST_DAYS) * step / STEPS;
    life.step(0)?;
    for step in 1..=STEPS {
        life.step(day_of(step) - day_of(step - 1))?;
        if step == STEPS_A_YEAR {
            life.restore_after_total_loss()?;
        } else if step % STEPS_A_YEAR == 0 {
            life.check_restores()?;
            life.replace_a_member()?;
            println!("{name}, day {}: the restores are exact, and a member is replaced", day_of(step));
        }
    }
    end(life, BUSY_DAYS)
}

fn end(life: &mut Life, busy_days: u64) -> Result {
    life.pass_busy_days(busy_days)?;
    (0..LAST_DAYS).try_for_each(|_| life.step(1))?;
    life.check_restores()?;
    life.check_reads_at_times()
}

/// Runs the same work for the young and the old cluster at the same time.
fn side_by_side<T: Send>(young: impl FnOnce() -> Result<T> + Send, old: impl FnOnce() -> Result<T>) -> Result<[T; 2]> {
    std::thread::scope(|scope| {
        let young = scope.spawn(young);
        let old = old().map_err(|error| format!("the old cluster: {error}"));
        let young = young.join().expect("no panic").map_err(|error| format!("the young cluster: {error}"));
        Ok([young?, old?])
    })
}
