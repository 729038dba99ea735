//! The record of a stage: a file with all its attempts, to which a run only appends.
//!
//! An attempt is a line `begin COMMIT`, the lines of its skips, repeats and output, and a line `end` with its result.
//! Without that line, it was interrupted. A later line `outdated` says that what it tested has been replaced.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use crate::candidate;
use crate::run::{self, Result, Tally};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    /// The commit of the tests.
    pub commit: String,
    /// The lines of [`run::skip`] and [`run::repeat`].
    pub notes: Vec<String>,
    /// The [transcript](crate::transcript) of a stage that checks a promise.
    pub output: Vec<String>,
    pub end: Option<End>,
    pub is_outdated: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct End {
    pub seconds: u64,
    pub tally: Tally,
    /// Why the stage has failed or could not run, in one line.
    pub reason: String,
}

impl Attempt {
    /// Its end, if it has passed and still counts. A stage whose checks were all skipped has not.
    pub fn passed(&self) -> Option<&End> {
        self.end.as_ref().filter(|end| end.tally.passed > 0 && end.tally.failed == 0 && !self.is_outdated)
    }

    /// Whether the sources had uncommitted changes.
    pub fn is_dirty(&self) -> bool {
        self.commit.ends_with(candidate::DIRTY)
    }
}

pub fn begin(record: &Path, commit: &str) -> Result {
    // The last line may be incomplete.
    append(record, &format!("\nbegin {commit}\n"))
}

pub fn end(record: &Path, notes: &[String], output: &[String], end: &End) -> Result {
    let End { seconds, tally: Tally { passed, failed, skipped }, reason } = end;
    let mut lines: Vec<String> = notes.iter().map(|note| format!("note {note}\n")).collect();
    lines.extend(output.iter().map(|line| format!("output {line}\n")));
    lines.push(format!("end {seconds} {passed} {failed} {skipped};{reason}\n"));
    append(record, &lines.concat())
}

/// Makes the stage run again if it has passed.
pub fn outdate(record: &Path) -> Result {
    let has_passed = read(record)?.last().is_some_and(|last| last.passed().is_some());
    if has_passed { append(record, "outdated\n") } else { Ok(()) }
}

fn append(record: &Path, text: &str) -> Result {
    record.parent().map_or(Ok(()), run::make_dir)?;
    let file = File::options().create(true).append(true).open(record);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| format!("cannot write {}: {error}", record.display()))
}

/// All attempts, the oldest first.
pub fn read(record: &Path) -> Result<Vec<Attempt>> {
    if record.exists() { run::read(record).map(|text| parse(&text)) } else { Ok(Vec::new()) }
}

pub fn parse(text: &str) -> Vec<Attempt> {
    let mut attempts: Vec<Attempt> = Vec::new();
    for (word, rest) in text.lines().map(|line| line.split_once(' ').unwrap_or((line, ""))) {
        if word == "begin" {
            attempts.push(Attempt { commit: rest.to_owned(), ..Attempt::default() });
        }
        match (word, attempts.last_mut()) {
            ("note", Some(attempt)) => attempt.notes.push(rest.to_owned()),
            ("output", Some(attempt)) => attempt.output.push(rest.to_owned()),
            ("end", Some(attempt)) => attempt.end = parse_end(rest),
            ("outdated", Some(attempt)) => attempt.is_outdated = true,
            _ => {}
        }
    }
    attempts
}

fn parse_end(text: &str) -> Option<End> {
    let (numbers, reason) = text.split_once(';')?;
    let numbers: Vec<u64> = numbers.split(' ').filter_map(|word| word.parse().ok()).collect();
    let [seconds, passed, failed, skipped] = numbers.try_into().ok()?;
    Some(End { seconds, tally: Tally { passed, failed, skipped }, reason: reason.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_that_is_cut_short_stays_in_the_record() -> Result {
        let scratch = run::Scratch::new("attempts")?;
        let record = scratch.dir.join("a-new-folder/stage");
        begin(&record, "old")?;
        append(&record, "end 5 1 0 0")?;
        begin(&record, "new")?;
        let notes = vec!["a: SKIPPED: b".to_owned()];
        let result = End { seconds: 7, tally: Tally { passed: 3, failed: 2, skipped: 1 }, reason: "x; y".into() };
        let output = vec!["end of a test".to_owned(), String::new()];
        end(&record, &notes, &output, &result)?;
        let interrupted = Attempt { commit: "old".into(), ..Attempt::default() };
        let ended = Attempt { commit: "new".into(), notes, output, end: Some(result), is_outdated: false };
        assert_eq!(read(&record)?, [interrupted, ended]);
        Ok(())
    }

    #[test]
    fn an_outdated_attempt_is_no_pass() -> Result {
        let scratch = run::Scratch::new("attempts-outdated")?;
        let record = scratch.dir.join("stage");
        append(&record, "begin c\nend 5 1 0 0;\n")?;
        assert!(read(&record)?[0].passed().is_some());
        outdate(&record)?;
        assert!(read(&record)?[0].passed().is_none());
        Ok(())
    }
}
