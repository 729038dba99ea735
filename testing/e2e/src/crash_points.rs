//! The suite `crash-points`: kills the program before each of its calls that change a file, while it imports,
//! restores, exports, rescues or joins.
//!
//! One undisturbed run lists the [points](strace::Point). For each of them, the [`Site`] is reset, the program is killed
//! there, and the operator recovers in one of the ways that [`operations`] has.

mod operations;
mod site;
mod strace;

use dolmen_harness::setting::{Setting, Value};

use self::operations::{OPERATIONS, Operation, Recovery};
use self::site::Site;
use self::strace::Point;
use crate::draw::{Draw, rank};
use crate::options;
use crate::run::{self, Result};
use crate::runner::{self, Test};
use crate::settings;
use crate::world::World;

/// How many points of an operation the quick form tries.
const QUICK_KILLS: usize = 2;

pub fn tests() -> impl Iterator<Item = Test> {
    OPERATIONS.iter().flat_map(|operation| {
        let settings = options::SETTING.get().map_or_else(|| settings_of(operation), |setting| vec![setting]);
        settings.into_iter().map(|setting| {
            let run = |world: &World| explore(world, operation);
            settings::test("crash-points", operation.name, &operation.cannot, setting, run).in_ci_if(operation.quick)
        })
    })
}

/// An aged member with its log inside, and one with a user of its own for each place of the log. `--quick` draws one of
/// those on a volume.
fn settings_of(operation: &Operation) -> Vec<Setting> {
    let excluded = operation.cannot.values();
    let origin = if operation.begins_on_etcd { Value::Migrated } else { Value::Founded };
    let inside = Setting::default().with(origin).with(Value::Aged);
    let mut ways = vec![Value::Flag, Value::Mount, Value::Link];
    ways.retain(|way| !excluded.contains(way));
    if options::QUICK.is_set() {
        ways.sort_by_key(|way| rank(options::seed(), &format!("{} {way}", operation.name)));
        ways.truncate(1);
    } else {
        ways.push(Value::Inside);
    }
    [inside].into_iter().chain(ways.into_iter().map(|way| inside.with(Value::User).with(way))).collect()
}

fn explore(world: &World, operation: &Operation) -> Result<String> {
    if !strace::works() {
        return runner::skip("strace is missing, or may not trace");
    }
    if world.setup.setting.has(Value::Tenant) {
        return runner::skip("only root may do these operations");
    }
    let sample = Draw::of_sample();
    let most_kills = sample.count.map(usize::from).or(options::QUICK.is_set().then_some(QUICK_KILLS));
    let filter: String = options::RUN.get().unwrap_or_default();
    let mut site = Site::new(world, operation)?;
    let points = site.record()?;
    let wanted = points.iter().filter(|point| point.to_string().contains(&filter));
    let mut trials: Vec<(&Point, &Recovery)> =
        wanted.flat_map(|point| operation.recoveries.iter().map(move |recovery| (point, recovery))).collect();
    if trials.is_empty() {
        return Err(format!("none of its {} points contains {filter:?}", points.len()));
    }
    if most_kills.is_some() {
        trials.sort_by_cached_key(|(point, recovery)| rank(sample.seed, &format!("{point} {}", recovery.name)));
    }
    let mut kills = 0;
    let mut missed = 0;
    let mut failures = Vec::new();
    for (point, recovery) in trials {
        if Some(kills) == most_kills {
            break;
        }
        // A server's threads do not make the same calls in every run.
        if !site.kill_at(point).map_err(|why| format!("on the way to {point}: {why}"))? {
            missed += 1;
            continue;
        }
        kills += 1;
        if let Err(why) = (recovery.run)(&mut site).and_then(|()| site.check_operators_files()) {
            // Messages of the same cause differ only in times and ids.
            let cause = why.replace(|letter: char| letter.is_ascii_digit(), "");
            let shown = if failures.last() == Some(&cause) { "the same" } else { &why };
            println!("  {} --run {point}, then {}: {shown}", operation.name, recovery.name);
            failures.push(cause);
            run::flush();
        }
    }
    let summary = format!("{} points, {kills} kills, {missed} not reached again", points.len());
    if failures.is_empty() && kills > 0 { Ok(summary) } else { Err(format!("{} failures; {summary}", failures.len())) }
}
