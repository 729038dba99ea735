//! Runs each test without a mutant, and notes how long it takes and which mutants it reaches.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use super::process::{self, Outcome, Times};
use super::programs::Program;
use super::selector;
use crate::run::{self, Result, Scratch};

const LIMIT: Times = Times { cpu: Duration::from_secs(120), clock: Duration::from_secs(360) };

/// A test that passes without a mutant.
#[derive(Clone, Debug)]
pub struct Test {
    pub program: Program,
    pub name: String,
    pub times: Times,
    /// The ids of the mutants whose functions it enters.
    pub reached: BTreeSet<String>,
}

/// The tests of `program`. They are kept in a file beside it until it changes.
pub fn tests(program: &Program, scratch: &Scratch) -> Result<Vec<Test>> {
    let mut hasher = DefaultHasher::new();
    hasher.write(&std::fs::read(&program.path).map_err(|error| format!("{}: {error}", program.path.display()))?);
    let heading = format!("{:016x}\n", hasher.finish());
    let file = program.path.with_added_extension("baseline");
    if let Some(lines) = run::read(&file).unwrap_or_default().strip_prefix(&heading) {
        let tests = lines.lines().map(|line| parse(program, line)).collect::<Option<_>>();
        return tests.ok_or_else(|| format!("{} is damaged: delete it", file.display()));
    }

    let mut tests = Vec::new();
    for name in program.tests()? {
        let record = scratch.dir.join("reached");
        run::write(&record, "")?;
        let mut command = program.command(&name, &scratch.tmp());
        let (outcome, times) = process::run(command.env(selector::REACHED, &record), LIMIT)?;
        scratch.clear();
        if outcome == Outcome::Passed {
            let reached = run::read(&record)?.lines().map(str::to_owned).collect();
            tests.push(Test { program: program.clone(), name, times, reached });
        } else {
            println!("left out, since it does not pass without a mutant: {} {name} ({outcome:?})", program.name);
        }
    }
    run::write(&file, &(heading + &tests.iter().map(line).collect::<String>()))?;
    Ok(tests)
}

fn line(test: &Test) -> String {
    let reached: Vec<&str> = test.reached.iter().map(String::as_str).collect();
    format!("{}\t{}\t{}\t{}\n", test.name, test.times.cpu.as_millis(), test.times.clock.as_millis(), reached.join(" "))
}

fn parse(program: &Program, line: &str) -> Option<Test> {
    let [name, cpu, clock, reached] = line.split('\t').collect::<Vec<_>>()[..] else { return None };
    let duration = |millis: &str| millis.parse().ok().map(Duration::from_millis);
    Some(Test {
        program: program.clone(),
        name: name.to_owned(),
        times: Times { cpu: duration(cpu)?, clock: duration(clock)? },
        reached: reached.split_whitespace().map(str::to_owned).collect(),
    })
}
