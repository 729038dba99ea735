//! What is known about each mutant. It is kept in a file, from which a run resumes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::run::{self, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It does not compile.
    Unviable,
    /// It compiles, and no test has run.
    Viable,
    /// The tests of its own crate do not catch it, and the others have not run.
    Missed,
    Caught,
    Survived,
}

impl Verdict {
    const ALL: [Self; 5] = [Self::Unviable, Self::Viable, Self::Missed, Self::Caught, Self::Survived];

    pub fn word(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// A verdict and its reason, by the key of the mutant.
pub struct Verdicts {
    file: PathBuf,
    known: BTreeMap<String, (Verdict, String)>,
}

impl Verdicts {
    pub fn open(file: PathBuf) -> Result<Self> {
        let text = if file.exists() { run::read(&file)? } else { String::new() };
        let known = text.lines().map(parse).collect::<Option<_>>();
        Ok(Self { known: known.ok_or_else(|| format!("{} is damaged: delete it", file.display()))?, file })
    }

    pub fn get(&self, key: &str) -> Option<Verdict> {
        self.known.get(key).map(|(verdict, _)| *verdict)
    }

    pub fn reason(&self, key: &str) -> &str {
        self.known.get(key).map_or("", |(_, reason)| reason)
    }

    pub fn set(&mut self, key: &str, verdict: Verdict, reason: &str) -> Result {
        self.known.insert(key.to_owned(), (verdict, reason.to_owned()));
        let lines = self.known.iter().map(|(key, (verdict, reason))| format!("{}\t{key}\t{reason}\n", verdict.word()));
        let next = self.file.with_extension("next");
        run::write(&next, &lines.collect::<String>())?;
        std::fs::rename(next, &self.file).map_err(|error| format!("cannot write {}: {error}", self.file.display()))
    }
}

fn parse(line: &str) -> Option<(String, (Verdict, String))> {
    let [word, key, reason] = line.split('\t').collect::<Vec<_>>()[..] else { return None };
    let verdict = Verdict::ALL.into_iter().find(|verdict| verdict.word() == word)?;
    Some((key.to_owned(), (verdict, reason.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_run_finds_the_last_verdicts() {
        let scratch = run::Scratch::new("verdicts").expect("a folder");
        let open = || Verdicts::open(scratch.dir.join("verdicts")).expect("the file");
        let mut verdicts = open();
        verdicts.set("a.rs: delete ! in f", Verdict::Viable, "").expect("written");
        verdicts.set("a.rs: delete ! in g", Verdict::Unviable, "").expect("written");
        verdicts.set("a.rs: delete ! in f", Verdict::Caught, "by a test").expect("written");
        assert_eq!(open().known, verdicts.known);
        assert_eq!(open().get("a.rs: delete ! in f"), Some(Verdict::Caught));
    }
}
