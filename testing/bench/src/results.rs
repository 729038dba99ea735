//! The results, kept between runs in a readable file.

use std::collections::BTreeMap;
use std::process::Command;

use serde::{Deserialize, Serialize};

use crate::run::{self, Result};

/// The figures of one side in one round, by name: `server_us`, `p99_ms`, ...
pub type Figures = BTreeMap<String, f64>;

/// Runs a client that prints its figures as JSON.
///
/// # Errors
/// It fails, or prints something else.
pub fn figures_of(command: &mut Command) -> Result<Figures> {
    let output = run::text(command)?;
    serde_json::from_str(&output).map_err(|error| format!("unexpected output {output:?}: {error}"))
}

/// The figures of both sides, Dolmen first.
pub type Round = [Figures; 2];

/// All rounds of one part with one build of one commit.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Part {
    pub commit: String,
    /// How Dolmen and the load generator were built, and on which machine they ran, in words.
    #[serde(default)]
    pub build: String,
    pub rounds: Vec<Round>,
}

impl Part {
    /// The median of a figure on one side; `None` if no round has it.
    pub fn median(&self, side: usize, figure: &str) -> Option<f64> {
        median(self.rounds.iter().filter_map(|round| round[side].get(figure).copied()).collect())
    }

    /// The round in which side 0 has the median of a figure, or the lower of the middle two; `None` if no round has it.
    pub fn typical(&self, figure: &str) -> Option<&Round> {
        let mut rounds: Vec<&Round> = self.rounds.iter().filter(|round| round[0].contains_key(figure)).collect();
        rounds.sort_by(|a, b| a[0][figure].total_cmp(&b[0][figure]));
        rounds.get(rounds.len().saturating_sub(1) / 2).copied()
    }

    /// The smallest value of a figure on one side; `None` if no round has it.
    pub fn least(&self, side: usize, figure: &str) -> Option<f64> {
        self.rounds.iter().filter_map(|round| round[side].get(figure).copied()).min_by(f64::total_cmp)
    }

    /// The largest value of a figure on one side; `None` if no round has it.
    pub fn worst(&self, side: usize, figure: &str) -> Option<f64> {
        self.rounds.iter().filter_map(|round| round[side].get(figure).copied()).max_by(f64::total_cmp)
    }
}

/// The parts by key: `NAME/MEMBERS/CLIENT`.
#[derive(Clone, Debug, Default)]
pub struct Results(BTreeMap<String, Part>);

impl Results {
    fn path() -> std::path::PathBuf {
        run::target().join("bench/results.json")
    }

    /// Reads the results of earlier runs; empty if there is no file.
    ///
    /// # Errors
    /// The file cannot be read or parsed.
    pub fn read() -> Result<Self> {
        let path = Self::path();
        if !path.exists() {
            return Ok(Self::default());
        }
        let parts = serde_json::from_str(&run::read(&path)?);
        parts.map(Self).map_err(|error| format!("{}: {error}; remove it to begin anew", path.display()))
    }

    /// Writes the results.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self) -> Result {
        let path = Self::path();
        if let Some(dir) = path.parent() {
            run::make_dir(dir)?;
        }
        let text = serde_json::to_string_pretty(&self.0).map_err(|error| error.to_string())?;
        run::write(&path, &(text + "\n"))
    }

    /// The rounds of a part, by key; `None` if it was never measured.
    pub fn get(&self, key: &str) -> Option<&Part> {
        self.0.get(key)
    }

    /// The parts whose keys start with `prefix`, with their keys.
    pub fn below(&self, prefix: &str) -> impl Iterator<Item = (&String, &Part)> {
        self.0.iter().filter(move |(key, _)| key.starts_with(prefix))
    }

    /// Drops the results of other commits.
    pub fn keep_only(&mut self, commit: &str) {
        self.0.retain(|_, part| part.commit == commit);
    }

    /// Number of rounds of a part at this commit.
    pub fn rounds(&self, key: &str, commit: &str) -> usize {
        self.0.get(key).filter(|part| part.commit == commit).map_or(0, |part| part.rounds.len())
    }

    /// Adds a round. Drops the results of other commits in all parts, and those of another build in this part.
    pub fn add(&mut self, key: &str, commit: &str, build: &str, round: Round) {
        self.keep_only(commit);
        let part = self.0.entry(key.to_owned()).or_default();
        if part.commit != commit || part.build != build {
            *part = Part { commit: commit.to_owned(), build: build.to_owned(), rounds: Vec::new() };
        }
        part.rounds.push(round);
    }
}

/// This machine, in words.
pub fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let after = |text: String, name: &str| {
        let rest = text.lines().find_map(|line| line.strip_prefix(name).map(str::to_owned)).unwrap_or_default();
        rest.trim_matches([' ', '\t', ':']).to_owned()
    };
    let model = after(read("/proc/cpuinfo"), "model name");
    let memory = after(read("/proc/meminfo"), "MemTotal");
    let memory = memory.split(' ').next().and_then(|kib| kib.parse::<u64>().ok()).map_or(0, |kib| kib >> 20);
    let kernel = read("/proc/sys/kernel/osrelease");
    format!("{cores} cores ({model}), {memory} GiB, Linux {}", kernel.trim())
}

/// The middle value, or the mean of the middle two; `None` if there are none.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => None,
        n if n % 2 == 1 => Some(values[n / 2]),
        n => Some((values[n / 2 - 1] + values[n / 2]) / 2.0),
    }
}

/// Formats figures on one line.
pub fn shown(figures: &Figures) -> String {
    figures.iter().map(|(name, value)| format!(" {name} {value:.2}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(ours: f64, theirs: f64) -> Round {
        [ours, theirs].map(|value| Figures::from([("x".to_owned(), value)]))
    }

    #[test]
    fn medians_are_of_the_middle() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median(Vec::new()), None);
    }

    #[test]
    fn rounds_add_up_until_the_commit_changes() {
        let mut results = Results::default();
        for (commit, ours) in [("a", 1.0), ("a", 3.0), ("a", 8.0)] {
            results.add("put", commit, "release", round(ours, 2.0 * ours));
        }
        let part = results.get("put").expect("a part");
        assert_eq!((part.median(0, "x"), part.median(1, "x"), part.worst(1, "x")), (Some(3.0), Some(6.0), Some(16.0)));
        assert_eq!((results.rounds("put", "a"), results.rounds("put", "b")), (3, 0));
        results.add("put", "b", "release", round(5.0, 5.0));
        assert_eq!((results.rounds("put", "b"), results.rounds("put", "a")), (1, 0));
        results.add("put", "b", "ci", round(9.0, 5.0));
        assert_eq!(results.get("put").and_then(|part| part.median(0, "x")), Some(9.0), "builds are not mixed");
    }

    #[test]
    fn results_survive_their_file() {
        let mut results = Results::default();
        results.add("put", "a", "release", round(1.5, 2.5));
        let text = serde_json::to_string(&results.0).expect("text");
        let read: BTreeMap<String, Part> = serde_json::from_str(&text).expect("results");
        assert_eq!(read["put"].median(1, "x"), Some(2.5));
    }
}
