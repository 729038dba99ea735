//! Asks cargo-mutants for the mutants of the core crates, and puts them in the order of a seed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Command;

use dolmen_harness::draw;
use serde_json::Value;

use super::CORE;
use crate::run::{self, Result};

/// One line of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// `FILE:LINE:COLUMN: CHANGE`, as cargo-mutants prints it.
    pub name: String,
    /// `FILE: CHANGE`, which survives edits of other functions. The second equal change in a function ends with `#2`.
    pub key: String,
}

/// A change of a source file.
#[derive(Clone, Debug)]
pub struct Mutant {
    pub name: String,
    pub key: String,
    pub package: String,
    /// Relative to the repository.
    pub file: String,
    /// The bytes that are replaced.
    pub span: Range<usize>,
    pub replacement: String,
    /// The bytes of the enclosing function, with its attributes. A constant has none.
    pub function: Option<Range<usize>>,
}

impl Mutant {
    /// What selects the mutant in a build.
    pub fn id(&self) -> String {
        format!("{:016x}", draw::rank(0, &self.key))
    }
}

/// All mutants, in the order of `seed`. Adding or removing one does not reorder the others.
pub fn entries(seed: u64) -> Result<Vec<Entry>> {
    let listed = run::text(&mut cargo_mutants())
        .map_err(|why| format!("{why}\nto install it: cargo install --locked cargo-mutants@27.1.0"))?;
    let mut entries = parse(&listed)?;
    entries.sort_by_cached_key(|entry| draw::rank(seed, &entry.key));
    Ok(entries)
}

/// What these entries change in `sources`. Asking this for all mutants would take minutes.
pub fn mutants(entries: &[Entry], sources: &BTreeMap<String, String>) -> Result<Vec<Mutant>> {
    let places = entries.iter().filter_map(|entry| entry.name.split_once(": "));
    let filters = places.map(|(place, _)| format!("--re=^{place}: "));
    let text = run::text(cargo_mutants().arg("--json").args(filters))?;
    if let Some((file, _)) = sources.iter().find(|(file, text)| run::read(&run::root().join(file)).as_ref() != Ok(text))
    {
        return Err(format!("{file} has changed while the mutants were listed: run the command again"));
    }
    let listed: Vec<Value> = serde_json::from_str(&text).map_err(|error| format!("the list of mutants: {error}"))?;
    let find = |entry: &Entry| {
        let found = listed.iter().find(|json| json["name"] == entry.name)?;
        mutant(entry, found, sources.get(found["file"].as_str()?)?)
    };
    entries.iter().map(|entry| find(entry).ok_or_else(|| format!("cannot find {}", entry.name))).collect()
}

fn cargo_mutants() -> Command {
    let mut cargo = run::cargo(["mutants", "--list", "--no-shuffle", "--colors=never"]);
    cargo.args(CORE.iter().map(|package| format!("--package={package}")));
    cargo
}

fn parse(listed: &str) -> Result<Vec<Entry>> {
    let mut by_change = BTreeMap::<String, Vec<((u32, u32), &str)>>::new();
    for name in listed.lines() {
        let (change, position) = split_position(name).ok_or_else(|| format!("{name:?} is not a mutant"))?;
        by_change.entry(change).or_default().push((position, name));
    }
    let mut entries = Vec::new();
    for (change, mut names) in by_change {
        names.sort_unstable();
        names.dedup();
        for (earlier, (_, name)) in names.into_iter().enumerate() {
            let key = if earlier == 0 { change.clone() } else { format!("{change} #{}", earlier + 1) };
            entries.push(Entry { name: name.to_owned(), key });
        }
    }
    Ok(entries)
}

fn split_position(name: &str) -> Option<(String, (u32, u32))> {
    let [file, line, column, change] = name.splitn(4, ':').collect::<Vec<_>>()[..] else { return None };
    Some((format!("{file}:{change}"), (line.parse().ok()?, column.parse().ok()?)))
}

fn mutant(entry: &Entry, json: &Value, source: &str) -> Option<Mutant> {
    let bytes = |span: &Value| Some(offset(source, &span["start"])?..offset(source, &span["end"])?);
    Some(Mutant {
        name: entry.name.clone(),
        key: entry.key.clone(),
        package: json["package"].as_str()?.to_owned(),
        file: json["file"].as_str()?.to_owned(),
        span: bytes(&json["span"])?,
        replacement: json["replacement"].as_str()?.to_owned(),
        function: bytes(&json["function"]["span"]),
    })
}

/// The byte at a line and a column, which count from 1. Columns are characters.
fn offset(source: &str, position: &Value) -> Option<usize> {
    let before = |name: &str| usize::try_from(position[name].as_u64()?).ok()?.checked_sub(1);
    let line: usize = source.split_inclusive('\n').take(before("line")?).map(str::len).sum();
    let (column, _) = source[line..].char_indices().nth(before("column")?)?;
    Some(line + column)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_changes_are_numbered_by_position() {
        let listed =
            "a.rs:10:5: replace + with - in A::f\na.rs:9:7: replace + with - in A::f\na.rs:3:1: delete ! in g\n";
        let entries = parse(listed).expect("a list");
        let keys: Vec<(&str, &str)> = entries.iter().map(|entry| (&entry.name[..7], entry.key.as_str())).collect();
        let expected = [
            ("a.rs:3:", "a.rs: delete ! in g"),
            ("a.rs:9:", "a.rs: replace + with - in A::f"),
            ("a.rs:10", "a.rs: replace + with - in A::f #2"),
        ];
        assert_eq!(keys, expected);
        assert!(parse("warning: no mutants").is_err());
    }

    #[test]
    fn columns_are_characters() {
        let position = serde_json::json!({"line": 2, "column": 3});
        assert_eq!(offset("a\nµ +\n", &position), Some(5));
    }
}
