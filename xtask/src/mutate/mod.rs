//! `cargo xtask mutate`: measures the tests of the core, by the share of small faults that they catch.
//!
//! cargo-mutants only lists the mutants, since building each would take hours. The steps:
//!
//! 1. [`list`] orders them by a seed. The sample is the first so many that compile ([`viable`]).
//! 2. [`wrap`] writes the sample into a copy of the repository ([`tree`]), where a variable selects one ([`selector`]).
//! 3. [`baseline`] notes which tests enter the function of which mutant.
//! 4. [`trial`] runs those tests on each mutant: first its own crate's, then all others.
//!
//! A mutant that cannot be wrapped gets its own build, and only the tests of its own crate. Tests that start the server
//! do not run. Everything is kept in `target/mutate`; delete the file `verdicts` there to measure anew.

mod baseline;
mod equivalent;
mod list;
mod process;
mod programs;
#[allow(dead_code, reason = "the mutated crates call it")]
mod selector;
mod tree;
mod trial;
mod verdicts;
mod viable;
mod wrap;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use self::baseline::Test;
use self::list::{Entry, Mutant};
use self::programs::Program;
use self::tree::Tree;
use self::trial::Trial;
use self::verdicts::{Verdict, Verdicts};
use crate::plan;
use crate::run::{self, Arguments, Result, Scratch};

/// The packages that are mutated, lower ones first.
const CORE: &[&str] = &[
    "dolmen-raft",
    "dolmen-wal",
    "dolmen-revlog",
    "dolmen-mvcc",
    "dolmen-lease",
    "dolmen-auth",
    "dolmen-watch",
    "dolmen-machine",
    "dolmen-node",
    "dolmen-fence",
];

const SIMULATOR: &str = "dolmen-sim";

/// The other packages whose tests run the core in their own process.
const ABOVE: &[&str] =
    &[SIMULATOR, "dolmen-transport", "dolmen-api", "dolmen-datadir", "dolmen-salvage", "dolmen-backup"];

/// How many mutants run the tests of other crates at once, for each core. Those tests wait for half of their time.
const TRIALS_PER_CORE: u32 = 3;

struct Options {
    seed: u64,
    draw: usize,
    /// Only mutants in files whose paths begin with this are drawn.
    only: String,
    /// So many viable mutants of the seed's order come before the sample.
    skip: usize,
    /// For the tests of a mutant's own crate, and again for all others.
    budget: Duration,
    /// The crates above whose tests do not run, by the names of their folders.
    without: Vec<String>,
    /// Whether earlier survivors are tried again.
    again: bool,
    /// Whether only the tests of a mutant's own crate run.
    quick: bool,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self> {
        let mut options = Self {
            seed: 1,
            draw: 150,
            only: String::new(),
            without: Vec::new(),
            skip: 0,
            budget: Duration::from_secs(300),
            again: false,
            quick: false,
        };
        let mut arguments = Arguments::new(arguments);
        while let Some(name) = arguments.next_name() {
            match name {
                "--seed" => options.seed = arguments.parsed(name)?,
                "--draw" => options.draw = arguments.parsed(name)?,
                "--only" => options.only = arguments.parsed(name)?,
                "--skip" => options.skip = arguments.parsed(name)?,
                "--seconds" => options.budget = Duration::from_secs(arguments.parsed(name)?),
                "--without" => options.without.extend(arguments.value(name)?.split(',').map(str::to_owned)),
                "--again" => options.again = true,
                "--quick" => options.quick = true,
                _ => return Err(format!("unknown argument {name}")),
            }
        }
        Ok(options)
    }
}

/// Runs `cargo xtask mutate`.
pub fn run(arguments: &[String]) -> Result {
    let options = Options::parse(arguments)?;
    let folder = run::target().join("mutate");
    let mut run = Run {
        tree: Tree::copy(&folder)?,
        verdicts: Verdicts::open(folder.join("verdicts"))?,
        programs: folder.join("programs"),
        scratch: Scratch::new("mutate")?,
        budget: options.budget,
    };
    let mut entries = list::entries(options.seed)?;
    let equivalent = equivalent::keys(&entries)?;
    entries.retain(|entry| entry.key.starts_with(&options.only));

    let viable = run.first_viable(&entries, options.skip + options.draw)?;
    let sample = viable.get(options.skip..).unwrap_or_default();
    // The skipped ones are built in too, so that two samples of a seed share most of the compiler's work.
    let wrapped: Vec<&Mutant> = viable.iter().filter(|mutant| run.tree.is_wrappable(mutant)).collect();
    let open: Vec<&Mutant> = sample.iter().filter(|mutant| !equivalent.contains(&mutant.key)).collect();
    if options.again {
        for mutant in run.having(&open, &[Verdict::Missed, Verdict::Survived]) {
            run.verdicts.set(&mutant.key, Verdict::Viable, "")?;
        }
    }

    run.tree.write(&wrapped, None)?;
    for package in CORE {
        run.try_own_crate(package, &open, &wrapped)?;
    }
    if !options.quick {
        let is_wanted = |package: &&str| options.without.iter().all(|name| *package != format!("dolmen-{name}"));
        let packages: Vec<&str> = CORE.iter().chain(ABOVE).copied().filter(is_wanted).collect();
        run.try_other_crates(&open, &packages)?;
    }
    report(&entries, sample, &equivalent, &run.verdicts)
}

struct Run {
    tree: Tree,
    verdicts: Verdicts,
    /// The folder of the test programs with wrapped mutants, and of their baselines.
    programs: PathBuf,
    scratch: Scratch,
    budget: Duration,
}

impl Run {
    /// The first `count` entries that compile, or all of them if there are fewer.
    fn first_viable(&mut self, entries: &[Entry], count: usize) -> Result<Vec<Mutant>> {
        loop {
            let candidates = entries.iter().filter(|entry| self.verdicts.get(&entry.key) != Some(Verdict::Unviable));
            // A few do not compile, and each round of checks takes long.
            let candidates: Vec<Entry> = candidates.take(count + count / 3).cloned().collect();
            let mut mutants = list::mutants(&candidates, self.tree.sources())?;
            let is_new = |mutant: &&Mutant| self.verdicts.get(&mutant.key).is_none();
            if !mutants.iter().take(count).any(|mutant| is_new(&mutant)) {
                mutants.truncate(count);
                return Ok(mutants);
            }
            let new: Vec<&Mutant> = mutants.iter().filter(is_new).collect();
            println!("checking which of {} mutants compile", new.len());
            let unviable = viable::unviable(&self.tree, &new)?;
            for mutant in new {
                let verdict = if unviable.contains(&mutant.key) { Verdict::Unviable } else { Verdict::Viable };
                self.verdicts.set(&mutant.key, verdict, "")?;
            }
        }
    }

    /// Tries those of `mutants` that are in `package`. The tree has the `wrapped` ones before and afterwards.
    fn try_own_crate(&mut self, package: &str, mutants: &[&Mutant], wrapped: &[&Mutant]) -> Result {
        let mut here = self.having(mutants, &[Verdict::Viable]);
        here.retain(|mutant| mutant.package == package);
        if here.is_empty() {
            return Ok(());
        }
        let tests = self.tests(package)?;
        for mutant in here {
            if self.tree.is_wrappable(mutant) {
                let reaching = tests.iter().filter(|test| test.reached.contains(&mutant.id()));
                match self.trial(mutant, &[]).judge(reaching.collect(), self.budget)? {
                    (Verdict::Survived, reason) => self.note(mutant, Verdict::Missed, &reason)?,
                    (verdict, reason) => self.note(mutant, verdict, &reason)?,
                }
            } else {
                self.tree.write(wrapped, Some(mutant))?;
                let own_build = programs::build(&self.tree, package, &self.scratch.dir)?;
                let (verdict, reason) = self.trial(mutant, &own_build).judge(tests.iter().collect(), self.budget)?;
                self.note(mutant, verdict, &format!("built alone; {reason}"))?;
            }
        }
        self.tree.write(wrapped, None).map(drop)
    }

    fn try_other_crates(&mut self, mutants: &[&Mutant], packages: &[&str]) -> Result {
        let missed = self.having(mutants, &[Verdict::Missed]);
        if missed.is_empty() {
            return Ok(());
        }
        let mut tests = Vec::new();
        for package in packages {
            tests.extend(self.tests(package)?);
        }
        let (queue, budget) = (Mutex::new(missed.into_iter()), self.budget);
        let next = || queue.lock().expect("no thread panics with the lock").next();
        let run = Mutex::new(self);
        let work = |worker: usize| {
            let scratch = Scratch::new(&format!("mutate-{worker}"))?;
            while let Some(mutant) = next() {
                let id = mutant.id();
                let reaching =
                    tests.iter().filter(|test| test.program.package != mutant.package && test.reached.contains(&id));
                let reaching = reaching.collect();
                let (verdict, reason) = Trial { id, own_build: &[], scratch: &scratch }.judge(reaching, budget)?;
                run.lock().expect("no thread panics with the lock").note(mutant, verdict, &reason)?;
            }
            Ok(())
        };
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            let workers: Vec<_> =
                (0..cores * TRIALS_PER_CORE as usize).map(|worker| scope.spawn(move || work(worker))).collect();
            plan::all(workers.into_iter().map(|worker| worker.join().expect("a trial does not panic")))
        })
    }

    fn trial<'a>(&'a self, mutant: &Mutant, own_build: &'a [Program]) -> Trial<'a> {
        Trial { id: mutant.id(), own_build, scratch: &self.scratch }
    }

    fn having<'a>(&self, mutants: &[&'a Mutant], verdicts: &[Verdict]) -> Vec<&'a Mutant> {
        let has = |mutant: &&Mutant| self.verdicts.get(&mutant.key).is_some_and(|verdict| verdicts.contains(&verdict));
        mutants.iter().copied().filter(has).collect()
    }

    fn tests(&self, package: &str) -> Result<Vec<Test>> {
        println!("building and running the tests of {package}");
        let mut tests = Vec::new();
        for program in programs::build(&self.tree, package, &self.programs)? {
            tests.extend(baseline::tests(&program, &self.scratch)?);
        }
        Ok(tests)
    }

    fn note(&mut self, mutant: &Mutant, verdict: Verdict, reason: &str) -> Result {
        println!("{:8} {}: {reason}", verdict.word(), mutant.name);
        self.verdicts.set(&mutant.key, verdict, reason)
    }
}

/// Prints the survivors and the score. A survivor fails the command.
fn report(entries: &[Entry], sample: &[Mutant], equivalent: &BTreeSet<String>, verdicts: &Verdicts) -> Result {
    let (listed, tried): (Vec<&Mutant>, Vec<&Mutant>) = sample.iter().partition(|it| equivalent.contains(&it.key));
    let (caught, survivors): (Vec<&Mutant>, Vec<&Mutant>) =
        tried.iter().partition(|mutant| verdicts.get(&mutant.key) == Some(Verdict::Caught));
    for mutant in &survivors {
        println!("\n{}\n    key: {}\n    id:  {}", mutant.name, mutant.key, mutant.id());
        println!("    {}", verdicts.reason(&mutant.key));
    }
    let position =
        |mutant: Option<&Mutant>| entries.iter().position(|entry| Some(&entry.key) == mutant.map(|it| &it.key));
    let drawn = position(sample.first()).zip(position(sample.last())).map_or(0, |(first, last)| last - first + 1);
    println!(
        "\n{drawn} of {} mutants drawn: {} unviable, {} caught, {} equivalent, {} survived",
        entries.len(),
        drawn - sample.len(),
        caught.len(),
        listed.len(),
        survivors.len()
    );
    if survivors.is_empty() {
        return Ok(());
    }
    Err(format!("give each survivor a test, delete its code, or enter its key in {}", equivalent::FILE))
}
