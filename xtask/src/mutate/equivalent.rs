//! Reads the list of mutants that no test should catch, since they change nothing that is promised.

use std::collections::BTreeSet;

use super::list::Entry;
use crate::run::{self, Result};

pub const FILE: &str = "xtask/equivalent-mutants.txt";

/// The listed keys. Each must be one of `all`, so that no line outlives its code.
pub fn keys(all: &[Entry]) -> Result<BTreeSet<String>> {
    let keys = parse(&run::read(&run::root().join(FILE))?)?;
    match keys.iter().find(|key| all.iter().all(|entry| entry.key != **key)) {
        Some(stale) => Err(format!("{FILE}: there is no mutant {stale:?}")),
        None => Ok(keys),
    }
}

fn parse(text: &str) -> Result<BTreeSet<String>> {
    let mut lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut keys = BTreeSet::new();
    while let Some(key) = lines.next() {
        if !lines.next().is_some_and(|reason| reason.starts_with(' ')) {
            return Err(format!("{FILE}: expected an indented reason below {key:?}"));
        }
        keys.insert(key.to_owned());
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_needs_a_reason() {
        assert_eq!(parse("# A comment.\n\na: b\n    Why.\n"), Ok(BTreeSet::from(["a: b".to_owned()])));
        assert!(parse("a: b\nc: d\n    Why.\n").is_err());
        assert!(parse("a: b\n").is_err());
        assert!(parse(&run::read(&run::root().join(FILE)).expect("the list")).is_ok());
    }
}
