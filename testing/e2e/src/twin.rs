//! The suite `twin`: runs the same faults and events on Dolmen and on etcd, and fails where Dolmen is less available.
//!
//! | module | job |
//! |---|---|
//! | [`cell`] | the matrix of faults and events, and the schedule |
//! | [`site`], [`links`], [`ext4`] | three members, and their faults |
//! | [`events`] | what an operator does to them |
//! | [`figures`] | what the Go client saw |
//! | [`verdict`] | the margins and the exceptions |
//! | [`retries`] | when a cell is run again |
//! | [`page`] | the manual's page, which also describes the method |

mod cell;
mod events;
mod ext4;
mod figures;
mod links;
mod page;
mod retries;
mod site;
mod verdict;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dolmen_harness::process::Process;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::cell::{ABANDONED_TTLS, CALL_TIMEOUT, Cell, END, EVENT_AT, Event, FAULT_AT};
use self::figures::Figures;
use self::retries::Run;
use self::site::{SETUP_TIMEOUT, Site};
use self::verdict::Outcome;
use crate::go::{self, GoBinary};
use crate::run::{self, Result, Scratch};
use crate::{options, runner};

const SIDES: [&str; 2] = ["dolmen", "etcd"];

/// All cells are one test, because they run at the same time with staggered starts, and make one page.
pub fn run(server: &Path) -> Result {
    let mut cells = options::RUN.get().map_or_else(|| Ok(cell::all()), |patterns: String| cell::select(&patterns))?;
    if let Some(count) = options::SAMPLE.get::<NonZeroUsize>() {
        cells = cell::draw(cells, count.get(), options::seed());
    }
    let jobs = options::JOBS.get().map_or(6, NonZeroUsize::get);
    if !runner::is_root() {
        return runner::skip("it needs root");
    }
    // The relays of all jobs together hold more than the usual 1,024 sockets.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).map_err(|error| error.to_string())?;
    go::build(&[GoBinary::Twin, GoBinary::Slowsync])?;
    let scratch = Scratch::new("twin")?;
    // Dolmen's file name selects its command.
    let programs = ["etcd", "go-etcd"].map(|name| scratch.dir.join(name));
    run::place(server, &programs[0])?;
    run::place(&options::ETCD.get().map_or_else(|| GoBinary::Etcd37.build(), Ok)?, &programs[1])?;

    // Mixed, because the cells with relays would overload the machine if they all ran together.
    let cells = cell::draw(cells, usize::MAX, 0);
    println!("Dolmen / etcd\n{}", page::HEADER);
    let ended = AtomicUsize::new(0);
    let outcomes = in_parallel(&cells, jobs, |cell| {
        let outcome = decide(cell, &programs);
        println!("{}/{} {}", ended.fetch_add(1, Ordering::Relaxed) + 1, cells.len(), describe(&outcome));
        outcome
    });
    if options::PAGE.is_set() {
        page::update(&cells, outcomes.iter().flatten(), &programs[1])?;
    }
    conclude(&outcomes)
}

fn describe(outcome: &Result<Outcome>) -> String {
    outcome.as_ref().map_or_else(String::clone, page::row)
}

fn conclude(outcomes: &[Result<Outcome>]) -> Result {
    let failures = outcomes.iter().filter(|outcome| !outcome.as_ref().is_ok_and(Outcome::passes));
    let failures: Vec<String> = failures.map(describe).collect();
    if failures.is_empty() {
        return Ok(());
    }
    Err(format!("repeat these cells with --run; their logs are in {}\n{}", logs().display(), failures.join("\n")))
}

/// The folder that keeps the logs of each cell's latest attempts.
fn logs() -> PathBuf {
    run::target().join("twin")
}

fn in_parallel<T: Send>(cells: &[Cell], jobs: usize, work: impl Fn(&Cell) -> T + Sync) -> Vec<T> {
    let next = AtomicUsize::new(0);
    let job = |number: usize| {
        // Members need the processor mainly when they start, so the jobs are spread over the length of a run.
        thread::sleep(Duration::from_secs_f64(END * number as f64 / jobs as f64));
        std::iter::from_fn(|| cells.get(next.fetch_add(1, Ordering::Relaxed))).map(&work).collect::<Vec<T>>()
    };
    thread::scope(|scope| {
        let jobs: Vec<_> = (0..jobs.min(cells.len())).map(|number| scope.spawn(move || job(number))).collect();
        jobs.into_iter().flat_map(|job| job.join().expect("no job panics")).collect()
    })
}

/// Runs a cell until it has a verdict.
fn decide(cell: &Cell, programs: &[PathBuf; 2]) -> Result<Outcome> {
    let dir = logs().join(&cell.name);
    if dir.exists() {
        run::remove(&dir)?;
    }
    let mut runs = Vec::new();
    loop {
        let (run, outcome) = compare(cell, programs, &dir, runs.len() + 1);
        let outcome = outcome.map_err(|why| format!("{}: {why}", cell.name));
        runs.push(run);
        if retries::is_decided(&runs) {
            return outcome;
        }
        run::repeat(&cell.name, &describe(&outcome));
    }
}

/// Runs both sides at the same time, so that other load on the machine affects them alike.
fn compare(cell: &Cell, programs: &[PathBuf; 2], dir: &Path, attempt: usize) -> (Run, Result<Outcome>) {
    let side = |side: usize| {
        measure(cell, &programs[side], &dir.join(format!("{}-{attempt}", SIDES[side])))
            .map_err(|why| format!("did not run on {}: {why}", SIDES[side]))
    };
    let sides = thread::scope(|scope| {
        let etcd = scope.spawn(|| side(1));
        (side(0), etcd.join().expect("no side panics"))
    });
    match sides {
        (Ok(dolmen), Ok(etcd)) => {
            let outcome = Outcome::new(cell, attempt, dolmen, etcd);
            (outcome.as_ref().map_or(Run::Invalid, Outcome::run), outcome)
        }
        (Ok(dolmen), Err(why)) => match verdict::violations(&dolmen, None).as_slice() {
            [] => (Run::Invalid, Err(why)),
            violations => (Run::Violated, Err(format!("{} on dolmen; {why}", violations.join(", ")))),
        },
        (Err(why), _) => (Run::Invalid, Err(why)),
    }
}

/// Runs the schedule on one cluster.
fn measure(cell: &Cell, program: &Path, dir: &Path) -> Result<Figures> {
    let mut site = Site::start(program, dir, cell)?;
    let mut command = Command::new(GoBinary::Twin.path());
    command.env("GOMAXPROCS", "1").arg(format!("--endpoints={}", site.cluster.endpoints()));
    command.args([format!("--duration={END}s"), format!("--timeout={CALL_TIMEOUT}s")]);
    command.arg(format!("--abandon={ABANDONED_TTLS:?}"));
    command.args((cell.event == Event::Burst).then(|| format!("--burst-at={EVENT_AT}s")));
    let mut client = Process::spawn(&mut command, &dir.join("client.log"))?;
    client.wait_for_log(SETUP_TIMEOUT, "\"started\"")?;
    let begin = Instant::now();
    let at = |seconds| begin + Duration::from_secs_f64(seconds);
    let sleep_until = |seconds| thread::sleep(at(seconds).saturating_duration_since(Instant::now()));
    site.note("the client has started")?;

    sleep_until(FAULT_AT);
    site.inject()?;
    sleep_until(EVENT_AT);
    let completed = events::play(&mut site, cell, at(END))?;
    let event_seconds = completed.then(|| at(EVENT_AT).elapsed().as_secs_f64());
    sleep_until(END);
    if !client.wait_for_exit(SETUP_TIMEOUT)?.success() {
        return Err(format!("the client failed; see client.log in {}", dir.display()));
    }
    let (panicked, slowest_kill) = (site.panicked()?, site.slowest_kill.as_secs_f64());
    site.finish()?;
    Ok(Figures { event_seconds, panicked, slowest_kill, ..Figures::read(&client.log(), cell)? })
}
