//! The section of the page of evidence that has the promises and their results.

use super::promises::Promise;
use super::reports::Reports;
use crate::attempts::Attempt;
use crate::nextest;
use crate::run::{self, Result};

/// The section ends at the next heading of this level.
pub const HEADING: &str = "\n## Promises and results\n";
/// In a result, this precedes the commit of the earlier binary on which the check ran.
pub const CANDIDATE: &str = "The build was a release candidate, ";
pub const DID_NOT_RUN: &str = "**Did not run";
const PASSED: &str = "Passed.";

/// The binary that the page is about.
pub struct Build<'a> {
    pub version: &'a str,
    pub commit: &'a str,
    pub hash: &'a str,
}

pub struct Row {
    pub promise: &'static Promise,
    pub result: String,
}

/// What is recorded about the check of a promise on one binary.
pub struct Records {
    pub promise: &'static Promise,
    /// The attempts at each part of its stages, the oldest first. A part that is still due has none.
    pub parts: Vec<Vec<Attempt>>,
}

/// Returns `page` with a new section.
pub fn update(page: &str, build: &Build<'_>, rows: &[Row]) -> Result<String> {
    let (before, rest) = page.split_once(HEADING).ok_or(format!("the page has no heading {:?}", HEADING.trim()))?;
    let after = &rest[rest.find("\n## ").unwrap_or(rest.len())..];
    let Build { version, commit, hash } = build;
    let mut text = format!(
        "{before}{HEADING}\n\
         <!-- `cargo xtask evidence` writes this section. Edit xtask/src/evidence/promises.rs, not the section. -->\n\n\
         These are the results of Dolmen {version}. Its static binary was built from commit {commit}, and has the SHA-256\n\
         `{hash}`.\n\
         Where a check takes a sample, the hash of the tested binary selects it, and the result gives its size.\n"
    );
    if rows.iter().any(|row| row.result.contains(CANDIDATE)) {
        text += "A release candidate is an earlier build of this version. A check that names one was not repeated on the final build.\n";
    }
    text += "\n| promise | check | result |\n|---|---|---|\n";
    for row in rows {
        text += &format!("| {} | {} | {} |\n", row.promise.text, row.promise.check, row.result);
    }
    Ok(text + after)
}

impl Row {
    /// A line that says why the check has not passed.
    pub fn problem(&self) -> Option<String> {
        (!self.result.starts_with(PASSED)).then(|| format!("{}: {}", self.promise.text, self.result))
    }
}

impl Records {
    pub fn has_begun(&self) -> bool {
        self.parts.iter().any(|attempts| !attempts.is_empty())
    }

    fn last_attempts(&self) -> Vec<&Attempt> {
        self.parts.iter().filter_map(|attempts| attempts.last()).collect()
    }

    fn figures(&self) -> Option<String> {
        (self.promise.result)(&Reports(&self.last_attempts()))
    }

    /// The error is the beginning of the result.
    fn judge(&self) -> Result {
        let last = self.last_attempts();
        let unpassed = || last.iter().filter(|attempt| attempt.passed().is_none());
        if let Some(end) = unpassed().filter(|it| obstacle(it).is_none()).find_map(|it| it.end.as_ref()) {
            return Err(format!("**Failed:** {}.", in_cell(end.reason.trim().trim_start_matches("FAILED: "))));
        }
        let has_begun = last.iter().any(|attempt| attempt.passed().is_some());
        match unpassed().find_map(|attempt| obstacle(attempt)).map(in_cell) {
            Some(why) if has_begun => Err(format!("**Did not finish:** {why}.")),
            Some(why) => Err(format!("{DID_NOT_RUN}:** {why}.")),
            None if last.is_empty() => Err(format!("{DID_NOT_RUN}.**")),
            None if last.len() < self.parts.len() || unpassed().next().is_some() => Err("**Did not finish.**".into()),
            None if last.iter().any(|it| it.is_dirty()) => Err("**Ran on sources with uncommitted changes.**".into()),
            None if self.figures().is_none() => Err("**Passed, but did not report its figures.**".into()),
            None => Ok(()),
        }
    }

    pub fn result(&self) -> String {
        let last = self.last_attempts();
        let mut sentences = vec![self.judge().err().unwrap_or_else(|| PASSED.to_owned())];
        if last.iter().any(|attempt| attempt.end.is_some() && obstacle(attempt).is_none()) {
            sentences.extend(self.figures());
            let repeats = last.iter().flat_map(|it| &it.notes).filter(|note| note.contains(run::REPEATED)).count();
            sentences.extend(counted(Reports(&last).skipped().0, "test was skipped", "tests were skipped"));
            sentences.extend(counted(repeats as u64, "run of a test was repeated", "runs of tests were repeated"));
        }
        let earlier = self.parts.iter().flat_map(|attempts| attempts.iter().rev().skip(1));
        let failures = earlier.filter(|it| it.end.is_some() && it.passed().is_none() && obstacle(it).is_none()).count();
        sentences.extend(counted(failures as u64, "earlier attempt failed", "earlier attempts failed"));
        sentences.join(" ")
    }
}

/// Why an attempt could run none of its tests. That also fails its stage, but says nothing about the server.
fn obstacle(attempt: &Attempt) -> Option<&str> {
    let end = attempt.end.as_ref()?;
    let ran_nothing = end.reason.trim_start().starts_with("SKIPPED") || end.reason.contains(nextest::NO_TEST_RAN);
    attempt.notes.iter().find_map(|note| Some(note.split_once(run::SKIPPED)?.1)).filter(|_| ran_nothing)
}

fn counted(count: u64, one: &str, many: &str) -> Option<String> {
    match count {
        0 => None,
        1 => Some(format!("One {one}.")),
        _ => Some(format!("{count} {many}.")),
    }
}

/// A message without this machine's folders, and without what would end a cell or begin a tag.
fn in_cell(message: &str) -> String {
    let message = message.replace(&format!("{}/", run::target().display()), "target/");
    let message = message.replace(&format!("{}/", run::root().display()), "");
    message.replace('|', "\\|").replace('<', "&lt;").trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attempts;
    use crate::evidence::promises::AGREEMENT;

    const PASSED: &str = "begin c\noutput 1000 seeds in 60.0 s (1000 a minute), 0 broke\nend 60 1 0 0;\n";
    const FAILED: &str = "begin c\noutput 7 seeds in 1.0 s (420 a minute), 1 broke\nend 1 0 1 0;  FAILED: sim: a|b\n";
    const SKIPPED: &str = "begin c\nnote sim: SKIPPED: no qemu\nend 0 0 1 1;  SKIPPED: no qemu  FAILED: not listed\n";

    fn row(parts: &[&str]) -> Row {
        let records = Records { promise: &AGREEMENT, parts: parts.iter().map(|text| attempts::parse(text)).collect() };
        Row { promise: &AGREEMENT, result: records.result() }
    }

    #[test]
    fn a_result_is_the_sum_of_its_parts() {
        let row = row(&[PASSED, PASSED]);
        assert_eq!((row.result.as_str(), row.problem()), ("Passed. Of 2,000 seeds, 0 failed.", None));
    }

    #[test]
    fn a_check_that_has_not_passed_says_why() {
        let without_root = "begin c\nnote twin: SKIPPED: it needs root\nend 1 0 2 1;  FAILED: twin: no test ran\n";
        let cases: [(&[&str], &str); 11] = [
            (&[], "**Did not run.**"),
            (&[SKIPPED], "**Did not run:** no qemu."),
            (&[without_root], "**Did not run:** it needs root."),
            (&["begin c"], "**Did not finish.**"),
            (&[&format!("{PASSED}begin c")], "**Did not finish.**"),
            (&[PASSED, ""], "**Did not finish.** Of 1,000 seeds, 0 failed."),
            (&[PASSED, FAILED], "**Failed:** sim: a\\|b. Of 1,007 seeds, 1 failed."),
            (&[&format!("{PASSED}{FAILED}")], "**Failed:** sim: a\\|b. Of 7 seeds, 1 failed."),
            (
                &["begin c\nend 1 0 1 0;  FAILED: no compiler", SKIPPED],
                "**Failed:** no compiler. One test was skipped.",
            ),
            (&["begin c-dirty\nend 1 1 0 0;"], "**Ran on sources with uncommitted changes.**"),
            (&["begin c\nend 1 1 0 0;"], "**Passed, but did not report its figures.**"),
        ];
        for (parts, result) in cases {
            assert_eq!(row(parts).result, result);
            assert!(row(parts).problem().is_some(), "{result}");
        }
    }

    #[test]
    fn a_pass_hides_no_failed_attempt_skip_or_repeat() {
        let last = PASSED.replace("end 60 1 0 0", "note a: SKIPPED: b\nnote c: REPEATED: d\nend 60 1 0 1");
        assert_eq!(
            row(&[&format!("{SKIPPED}{FAILED}begin c\n{FAILED}{last}")]).result,
            "Passed. Of 1,000 seeds, 0 failed. One test was skipped. One run of a test was repeated. 2 earlier attempts failed."
        );
    }

    #[test]
    fn only_its_section_of_the_page_changes() -> Result {
        let build = Build { version: "0.9.0", commit: "c2", hash: "abc" };
        let page = format!("# Title\n{HEADING}\nold results\n\n## Limits\n\nThey stay.\n");
        let rows = [row(&[PASSED]), Row { promise: &AGREEMENT, result: format!("Passed. {CANDIDATE}c1.") }];
        let text = update(&page, &build, &rows)?;
        assert!(text.starts_with("# Title\n\n## Promises") && !text.contains("old results"), "{text}");
        assert!(
            text.contains("Dolmen 0.9.0") && text.contains("commit c2") && text.contains("0 failed. |\n"),
            "{text}"
        );
        assert!(text.ends_with("The build was a release candidate, c1. |\n\n## Limits\n\nThey stay.\n"), "{text}");
        assert_eq!(update(&text, &build, &rows)?, text);
        assert!(!update(&text, &build, &rows[..1])?.contains("candidate"));
        assert!(update("# Title\n", &build, &rows).is_err());
        Ok(())
    }
}
