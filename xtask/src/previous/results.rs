//! Reads the output of the release's test programs.

use std::collections::BTreeSet;

use crate::run;

#[derive(Default)]
pub struct Results {
    pub passed: u64,
    /// The names of the failed tests.
    pub failures: BTreeSet<String>,
    pub output: String,
}

impl Results {
    /// `None` if the program has counted no test, has not come to its end, or does not name each failed test.
    pub fn parse(output: String) -> Option<Self> {
        let (before, total) = output.rsplit_once("\ntest result: ")?;
        let mut numbers = total.split(' ').filter_map(|word| word.parse::<u64>().ok());
        let (passed, failed) = (numbers.next()?, numbers.next()?);
        // A scenario may print the report of another test program, so only the last list counts.
        let list = if failed > 0 { before.rsplit_once("\nfailures:\n")?.1 } else { "" };
        let failures: BTreeSet<String> =
            list.lines().filter_map(|line| line.strip_prefix("    ")).map(str::to_owned).collect();
        if passed + failed == 0 || failures.len() as u64 != failed {
            return None;
        }
        let marked = output.lines().filter(|line| line.starts_with(run::SKIP_MARKER)).count();
        Some(Self { passed: passed.saturating_sub(marked as u64), failures, output })
    }

    pub fn add(&mut self, more: Self) {
        self.passed += more.passed;
        self.failures.extend(more.failures);
        self.output.push_str(&more.output);
    }

    pub fn has_skips(&self) -> bool {
        self.output.lines().any(|line| skipped(line, "").is_some())
    }
}

/// The check that a line reports as skipped, or else the whole `test`, and why.
pub fn skipped<'a>(line: &'a str, test: &'a str) -> Option<(&'a str, &'a str)> {
    line.split_once(run::SKIPPED).or_else(|| Some((test, line.strip_prefix(run::SKIP_MARKER)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_list_names_the_failures() {
        let inner = "\nfailures:\n    inner\n\ntest result: FAILED. 0 passed; 1 failed; 0 ignored";
        let parse = |failed: u64| {
            let list = "\nfailures:\n\n---- a::b ----\n    why\n\nfailures:\n    a::b\n    c\n";
            Results::parse(format!("{inner}\n{list}\ntest result: FAILED. 3 passed; {failed} failed; 0 ignored\n"))
        };
        let results = parse(2).expect("a total");
        assert_eq!((results.passed, results.failures), (3, ["a::b".to_owned(), "c".to_owned()].into()));
        assert!(parse(3).is_none());
    }

    #[test]
    fn a_test_that_did_not_run_has_not_passed() {
        let passed = |output: &str| Results::parse(output.to_owned()).map(|results| results.passed);
        assert_eq!(passed("test a ... ok"), None);
        assert_eq!(passed("\ntest result: ok. 0 passed; 0 failed; 0 ignored; 9 filtered out"), None);
        assert_eq!(
            passed(&format!("{}why\ntest result: ok. 1 passed; 0 failed; 0 ignored", run::SKIP_MARKER)),
            Some(0)
        );
    }
}
