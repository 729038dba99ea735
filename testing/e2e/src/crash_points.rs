//! `cargo xtask crash-points`: kills the program before each of its calls that change a file, while it imports,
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
use crate::draw::rank;
use crate::hostile::World;
use crate::run::{self, Arguments, Result};
use crate::settings::Options;

/// Which points of an operation to try.
#[derive(Clone, Copy)]
struct Sample<'a> {
    seed: u64,
    /// `None` takes all.
    count: Option<usize>,
    /// Only the points whose text contains this.
    filter: &'a str,
}

/// Runs `cargo xtask crash-points` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    let mut options = Options::new("crash-points");
    let mut count = None;
    let mut filter = "";
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--draw" => count = Some(arguments.parsed::<std::num::NonZeroUsize>(name)?.get()),
            "--point" => filter = arguments.value(name)?,
            "--list" => {
                OPERATIONS.iter().for_each(|operation| operation.cannot.print(operation.name));
                return Ok(());
            }
            _ => options.take(name, &mut arguments)?,
        }
    }
    let wanted = options.select(OPERATIONS, |operation| (operation.name, operation.quick))?;
    if !strace::works() {
        run::skip("crash points", "strace is missing, or may not trace");
        return Ok(());
    }
    let sample = Sample { seed: options.seed, count, filter };
    let mut runner = options.runner()?;
    for operation in wanted {
        for setting in options.setting.map_or_else(|| settings_of(operation, &options), |setting| vec![setting]) {
            runner.run(operation.name, &operation.cannot, setting, |world| explore(world, operation, sample));
        }
    }
    runner.finish()
}

/// An aged member with its log inside, and one with a user of its own for each place of the log. `--quick` draws one of
/// those on a volume.
fn settings_of(operation: &Operation, options: &Options) -> Vec<Setting> {
    let excluded = operation.cannot.values();
    let origin = if operation.begins_on_etcd { Value::Migrated } else { Value::Founded };
    let inside = Setting::default().with(origin).with(Value::Aged);
    let mut ways = vec![Value::Flag, Value::Mount, Value::Link];
    ways.retain(|way| !excluded.contains(way));
    if options.quick {
        ways.sort_by_key(|way| rank(options.seed, &format!("{} {way}", operation.name)));
        ways.truncate(1);
    } else {
        ways.push(Value::Inside);
    }
    [inside].into_iter().chain(ways.into_iter().map(|way| inside.with(Value::User).with(way))).collect()
}

fn explore(world: &World, operation: &Operation, sample: Sample) -> Result<String> {
    let mut site = Site::new(world, operation)?;
    let points = site.record()?;
    let wanted = points.iter().filter(|point| point.to_string().contains(sample.filter));
    let mut trials: Vec<(&Point, &Recovery)> =
        wanted.flat_map(|point| operation.recoveries.iter().map(move |recovery| (point, recovery))).collect();
    if trials.is_empty() {
        return Err(format!("none of its {} points contains {:?}", points.len(), sample.filter));
    }
    if sample.count.is_some() {
        trials.sort_by_cached_key(|(point, recovery)| rank(sample.seed, &format!("{point} {}", recovery.name)));
    }
    let mut kills = 0;
    let mut missed = 0;
    let mut failures = Vec::new();
    for (point, recovery) in trials {
        if Some(kills) == sample.count {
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
            println!("  {} --point {point}, then {}: {shown}", operation.name, recovery.name);
            failures.push(cause);
            run::flush();
        }
    }
    let summary = format!("{} points, {kills} kills, {missed} not reached again", points.len());
    if failures.is_empty() && kills > 0 { Ok(summary) } else { Err(format!("{} failures; {summary}", failures.len())) }
}
