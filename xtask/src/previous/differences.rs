//! The list of the release's tests that must fail now, and its comparison with a run.

use super::results::Results;
use crate::run::{self, Result};

const LIST: &str = "xtask/differences.txt";
/// The accepted kinds of reasons, which the list explains.
const KINDS: [&str; 3] = ["corrected: ", "reworded: ", "intended: "];
/// Where the scenarios are. Unlike Rust tests, they are plain functions.
const SCENARIOS: &str = "testing/e2e/src/";

pub struct Difference {
    pub part: String,
    pub test: String,
    /// Some of the failure's text, so that the entry excuses no other failure of that test.
    prints: String,
    pub reason: String,
    /// Today's tests that make the checks which the release's test no longer reaches. There is at least one.
    covered_by: Vec<CurrentTest>,
}

/// A test in today's sources.
struct CurrentTest {
    file: String,
    function: String,
}

impl CurrentTest {
    fn parse(line: &str) -> Option<Self> {
        let (file, function) = line.strip_prefix("covered by: ")?.split_once(": ")?;
        Some(Self { file: file.into(), function: function.into() })
    }

    /// Whether `source`, the text of its file, defines it.
    fn is_defined_in(&self, source: &str) -> bool {
        let signature = format!("fn {}(", self.function);
        let mut is_test = false;
        for line in source.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
            if line.starts_with("#[") {
                is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
            } else if line.contains(&signature) && (is_test || self.file.starts_with(SCENARIOS)) {
                return true;
            } else {
                is_test = false;
            }
        }
        false
    }

    fn check_exists(&self) -> Result {
        let source = run::read(&run::root().join(&self.file)).map_err(|why| format!("{LIST}: {why}"))?;
        if self.is_defined_in(&source) {
            Ok(())
        } else {
            Err(format!("{LIST}: {} has no test {}", self.file, self.function))
        }
    }
}

impl Difference {
    fn parse(entry: &[&str]) -> Option<Self> {
        let [heading, prints, reason, covered_by @ ..] = entry else { return None };
        let (part, test) = heading.split_once(": ")?;
        let prints = prints.strip_prefix("prints: ")?;
        KINDS.iter().find(|kind| reason.starts_with(**kind))?;
        let covered_by: Option<Vec<_>> = covered_by.iter().map(|line| CurrentTest::parse(line)).collect();
        Some(Self {
            part: part.into(),
            test: test.into(),
            prints: prints.into(),
            reason: (*reason).into(),
            covered_by: covered_by.filter(|tests| !tests.is_empty())?,
        })
    }

    pub fn occurs_in(&self, results: &Results) -> bool {
        results.failures.contains(self.test.as_str()) && results.output.contains(&self.prints)
    }
}

/// Reads the list, each of whose entries must belong to one of `parts`, and be covered by tests that exist.
pub fn read(parts: &[&str]) -> Result<Vec<Difference>> {
    parse(&run::read(&run::root().join(LIST))?, parts)
}

fn parse(text: &str, parts: &[&str]) -> Result<Vec<Difference>> {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.starts_with('#')).collect();
    let parse_entry = |entry: &[&str]| {
        let difference = Difference::parse(entry).filter(|difference| parts.contains(&difference.part.as_str()));
        let difference = difference
            .ok_or_else(|| format!("{LIST}: {:?} has an unknown part, or not the form shown there", entry[0]))?;
        difference.covered_by.iter().try_for_each(CurrentTest::check_exists)?;
        Ok(difference)
    };
    lines.split(|line| line.is_empty()).filter(|entry| !entry.is_empty()).map(parse_entry).collect()
}

/// Checks that every failure is `listed`; and, if all tests of the part ran, that nothing else is.
pub fn judge(listed: &[&Difference], results: &Results, is_whole: bool) -> Result {
    let (occurred, absent): (Vec<&Difference>, Vec<&Difference>) =
        listed.iter().partition(|difference| difference.occurs_in(results));
    let is_unlisted = |test: &&String| occurred.iter().all(|difference| difference.test != **test);
    let unlisted: Vec<_> = results.failures.iter().filter(is_unlisted).collect();
    if !unlisted.is_empty() {
        return Err(format!("mend these failures, or give their reasons in {LIST}: {unlisted:?}"));
    }
    if is_whole && !results.has_skips() && !absent.is_empty() {
        let tests: Vec<_> = absent.iter().map(|difference| &difference.test).collect();
        return Err(format!("these no longer fail; remove them from {LIST}: {tests:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const COVERED: &str = "covered by: xtask/src/previous/differences.rs: an_entry_needs_an_accepted_reason";

    #[test]
    fn an_entry_excuses_one_failure_and_must_be_needed() {
        let listed = Difference::parse(&["doctor: a", "prints: old text", "reworded: why", COVERED]).expect("an entry");
        for (output, failed, is_whole, passes) in [
            ("no old text", &["a"][..], true, true),
            ("a crash", &["a"], false, false),
            ("no old text", &["b"], false, false),
            ("no old text", &["a", "b"], true, false),
            ("", &[], true, false),
            ("", &[], false, true),
            ("a: SKIPPED: needs root", &[], true, true),
        ] {
            let failures = failed.iter().map(|&name| name.to_owned()).collect();
            let results = Results { passed: 1, failures, output: output.to_owned() };
            assert_eq!(judge(&[&listed], &results, is_whole).is_ok(), passes, "{output} {failed:?}");
        }
    }

    #[test]
    fn an_entry_needs_an_accepted_reason() {
        assert!(Difference::parse(&["doctor: a", "prints: text", "flaky: why", COVERED]).is_none());
        assert!(Difference::parse(&["doctor: a", "prints: text", COVERED]).is_none());
    }

    #[test]
    fn an_entry_needs_existing_tests_that_cover_the_rest() {
        let is_accepted = |lines: &[&str]| {
            let entry = [&["doctor: a", "prints: text", "reworded: why"], lines].concat();
            parse(&entry.join("\n"), &["doctor"]).is_ok()
        };
        assert!(is_accepted(&[COVERED]));
        assert!(is_accepted(&[COVERED, "covered by: testing/e2e/src/doctor.rs: run_one"]));
        assert!(!is_accepted(&[]));
        for wrong in [
            "covered by: today's test",
            "covered by: xtask/src/previous/absent.rs: an_entry_needs_an_accepted_reason",
            "covered by: xtask/src/previous/differences.rs: an_entry_needs",
            "covered by: xtask/src/previous/differences.rs: judge",
            "covered by: testing/e2e/src/doctor.rs: absent",
        ] {
            assert!(!is_accepted(&[COVERED, wrong]), "{wrong}");
        }
    }

    #[test]
    fn only_a_function_with_a_test_attribute_is_a_rust_test() {
        let test = CurrentTest { file: "crates/a/tests/a.rs".into(), function: "a".into() };
        for (source, is_defined) in [
            ("#[tokio::test]\nasync fn a() {}", true),
            ("#[test]\n#[ignore = \"needs Go\"]\nfn a() {}", true),
            ("#[test]\nfn b() {}\nfn a() {}", false),
            ("#[test]\n// fn a() {}\nfn b() {}", false),
        ] {
            assert_eq!(test.is_defined_in(source), is_defined, "{source}");
        }
    }
}
