//! `dolmen-sim`: runs seeds, and prints failures with the commands that repeat them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::AddAssign;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use dolmen_sim::{Options, PlantedBug, Report, statefulset};

const HELP: &str = "\
dolmen-sim: whole clusters in one thread from one seed

  statefulset    as the first argument: simulate the pods of a StatefulSet, which manage their own membership
  --seed N       run one seed, print its last events if it breaks
  --seeds N      run so many seeds (default 100; with --mutants, at most 10000)
  --from N       beginning at this one (default 0)
  --jobs N       on so many threads (default: all)
  --mutant NAME  with a planted bug, which is to be found
  --mutants      with each planted bug in turn, until it is found and a hundred seeds have run; prints how many of
                 them found it
  --short        a shorter time of faults
  --services     thin histories, compare members and rescue one in every seed; without effect on statefulset
  --lasting      demand progress during lasting faults in every seed; without effect on statefulset
  --twice        run each seed twice and compare the traces
  --keep-going   do not stop at the first seed that breaks
  --verbose      print every event (with --seed)
";

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A planted bug must be found within this many seeds.
const MUTANT_SEEDS: u64 = 10_000;
/// Minimum number of seeds run for a planted bug, even if the first one finds it: the number of successes shows how
/// reliably it is found.
const COUNTED_SEEDS: u64 = 100;

/// The counters of a simulation.
trait Counters: Default + Display + Send + for<'a> AddAssign<&'a Self> {}

impl<S: Default + Display + Send + for<'a> AddAssign<&'a S>> Counters for S {}

/// Runs one seed of a simulation.
type Run<M, S> = fn(u64, &Options<M>) -> Report<S>;

struct Arguments<M> {
    from: u64,
    seeds: u64,
    jobs: usize,
    options: Options<M>,
    mutants: bool,
    twice: bool,
    keep_going: bool,
}

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
}

fn parse<M: PlantedBug>(mut rest: impl Iterator<Item = String>) -> Result<Arguments<M>, String> {
    let jobs = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let mut arguments = Arguments {
        from: 0,
        seeds: 100,
        jobs,
        options: Options::default(),
        mutants: false,
        twice: false,
        keep_going: false,
    };
    let mut seeds_given = false;
    while let Some(flag) = rest.next() {
        let (flag, given) = match flag.split_once('=') {
            Some((flag, value)) => (flag.to_owned(), Some(value.to_owned())),
            None => (flag, None),
        };
        let mut value = || given.clone().or_else(|| rest.next()).ok_or_else(|| format!("{flag} needs a value"));
        let number = |text: String| text.parse::<u64>().map_err(|_| format!("{text} is not a number"));
        match flag.as_str() {
            "--seed" => (arguments.from, arguments.seeds) = (number(value()?)?, 1),
            "--seeds" => (arguments.seeds, seeds_given) = (number(value()?)?, true),
            "--from" => arguments.from = number(value()?)?,
            "--jobs" => arguments.jobs = number(value()?)?.max(1) as usize,
            "--mutant" => {
                let name = value()?;
                let known = || M::ALL.iter().map(|mutant| mutant.name()).collect::<Vec<_>>().join(", ");
                let mutant = M::ALL.iter().copied().find(|mutant| mutant.name() == name);
                let mutant = mutant.ok_or_else(|| format!("no mutant {name}; there are {}", known()))?;
                arguments.options.mutant = Some(mutant);
            }
            "--mutants" => arguments.mutants = true,
            "--short" => arguments.options.short = true,
            "--services" => arguments.options.services = true,
            "--lasting" => arguments.options.lasting = true,
            "--twice" => arguments.twice = true,
            "--keep-going" => arguments.keep_going = true,
            "--verbose" => arguments.options.verbose = true,
            "--help" | "-h" => return Err(HELP.to_owned()),
            other => return Err(format!("unknown flag {other}\n\n{HELP}")),
        }
    }
    if arguments.mutants && !seeds_given {
        arguments.seeds = MUTANT_SEEDS;
    }
    Ok(arguments)
}

/// Runs seeds on several threads until `each`, which gets every report, returns false. Returns their number, their
/// virtual time and their counters.
fn run_all<M: PlantedBug, S: Counters>(
    run: Run<M, S>,
    arguments: &Arguments<M>,
    options: &Options<M>,
    each: &(dyn Fn(&Report<S>) -> bool + Sync),
) -> (u64, u64, S) {
    let next = AtomicU64::new(arguments.from);
    let end = arguments.from.saturating_add(arguments.seeds);
    let stop = AtomicBool::new(false);
    let total = Mutex::new((0, 0, S::default()));
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.min(arguments.seeds.max(1) as usize) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        break;
                    }
                    SEED.set(seed);
                    let mut report = run(seed, options);
                    if arguments.twice && report.failure.is_none() {
                        let again = run(seed, options);
                        if (again.trace, again.events) != (report.trace, report.events) {
                            report.failure = Some(dolmen_sim::Failure {
                                what: "two runs of this seed differ".into(),
                                at: report.virtual_nanos,
                                last: Vec::new(),
                            });
                        }
                    }
                    let mut total = total.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
                    total.0 += 1;
                    total.1 += report.virtual_nanos;
                    total.2 += &report.stats;
                    drop(total);
                    if !each(&report) {
                        stop.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    total.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Runs all planted bugs; `true` if each one was found.
fn run_mutants<M: PlantedBug, S: Counters>(run: Run<M, S>, arguments: &Arguments<M>) -> bool {
    println!("{:<22} {:>8} {:>8} {:>12}", "mutant", "seeds", "caught", "first");
    let mut all = true;
    for mutant in M::ALL.iter().copied() {
        let options = Options { mutant: Some(mutant), ..arguments.options.clone() };
        let caught: Mutex<BTreeMap<u64, String>> = Mutex::default();
        let (seeds, ..) = run_all(run, arguments, &options, &|report| {
            let mut caught = caught.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            if let Some(failure) = &report.failure {
                caught.insert(report.seed, failure.what.clone());
            }
            caught.is_empty() || report.seed < arguments.from + COUNTED_SEEDS
        });
        let caught = caught.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        let (first, what) = caught.first_key_value().map_or((String::from("-"), ""), |(s, w)| (s.to_string(), w));
        let what: String = what.chars().take_while(|it| *it != '\n').take(100).collect();
        println!("{:<22} {seeds:>8} {:>8} {first:>12}  {what}", mutant.name(), caught.len());
        all &= !caught.is_empty();
    }
    all
}

fn main() -> ExitCode {
    let mut rest = std::env::args().skip(1).peekable();
    match rest.next_if_eq("statefulset") {
        Some(_) => simulate(statefulset::run, rest),
        None => simulate(dolmen_sim::run, rest),
    }
}

#[allow(clippy::disallowed_methods, reason = "a run is timed by the wall clock")]
fn simulate<M: PlantedBug, S: Counters>(run: Run<M, S>, rest: impl Iterator<Item = String>) -> ExitCode {
    let arguments = match parse::<M>(rest) {
        Ok(arguments) => arguments,
        Err(text) => {
            eprintln!("{text}");
            return ExitCode::from(2);
        }
    };
    let quiet = arguments.mutants || arguments.options.mutant.is_some();
    let options = arguments.options.clone();
    std::panic::set_hook(Box::new(move |info| {
        if !quiet || cfg!(panic = "abort") {
            eprintln!("{info}\n{}", options.rerun(SEED.get()));
        }
    }));
    if arguments.mutants {
        return if run_mutants(run, &arguments) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let begin = Instant::now();
    let failures = AtomicU64::new(0);
    let (seeds, virtual_nanos, stats) = run_all(run, &arguments, &arguments.options, &|report| {
        if report.failure.is_none() {
            return true;
        }
        failures.fetch_add(1, Ordering::Relaxed);
        println!("{}\n", report.text(&arguments.options));
        arguments.keep_going
    });
    let seconds = begin.elapsed().as_secs_f64();
    println!(
        "{seeds} seeds in {seconds:.1} s ({:.0} a minute), {} broke; {:.0} virtual seconds",
        seeds as f64 * 60.0 / seconds.max(1e-9),
        failures.load(Ordering::Relaxed),
        virtual_nanos as f64 / 1e9
    );
    println!("{stats}");
    if failures.into_inner() == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
