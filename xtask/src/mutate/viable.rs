//! Finds the mutants that do not compile.

use std::collections::BTreeSet;

use serde_json::Value;

use super::CORE;
use super::list::Mutant;
use super::tree::{Added, Tree};
use crate::builds;
use crate::run::{self, Result};

/// The keys of those `mutants` that do not compile.
pub fn unviable(tree: &Tree, mutants: &[&Mutant]) -> Result<BTreeSet<String>> {
    let (mut wrapped, alone): (Vec<&Mutant>, Vec<&Mutant>) = mutants.iter().partition(|it| tree.is_wrappable(it));
    let mut unviable = BTreeSet::new();
    // An error hides others: those of later passes of the compiler, and those of the crates above.
    loop {
        let added = tree.write(&wrapped, None)?;
        let errors = check(tree, CORE)?;
        if errors.is_empty() {
            break;
        }
        let blamed: BTreeSet<String> = errors.iter().filter_map(|error| blame(error, &added)).collect();
        if blamed.is_empty() {
            return Err(format!("no mutant explains this:\n{}", errors[0]["rendered"].as_str().unwrap_or_default()));
        }
        wrapped.retain(|mutant| !blamed.contains(&mutant.key));
        unviable.extend(blamed);
    }
    for mutant in alone {
        tree.write(&wrapped, Some(mutant))?;
        if !check(tree, &[&mutant.package])?.is_empty() {
            unviable.insert(mutant.key.clone());
        }
    }
    Ok(unviable)
}

/// The compiler's errors in the libraries of these packages.
fn check(tree: &Tree, packages: &[&str]) -> Result<Vec<Value>> {
    let mut cargo = tree.cargo("check", packages);
    cargo.args(["--keep-going", "--lib", "--package=dolmen-bolt", "--example", builds::BOLT]);
    let output = run::output(&mut cargo)?;
    let messages = crate::builds::cargo_messages(&output.stdout).map(|mut message| message["message"].take());
    let errors: Vec<Value> = messages.filter(|message| message["level"] == "error").collect();
    if errors.is_empty() && !output.status.success() {
        return Err(format!("`cargo check` failed: {}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(errors)
}

/// The key of the mutant in whose lines the error is, or the call of the macro that has the error.
fn blame(error: &Value, added: &Added) -> Option<String> {
    let primary = error["spans"].as_array()?.iter().find(|span| span["is_primary"] == true);
    let mut spans = std::iter::successors(primary, |span| span["expansion"].get("span"));
    spans.find_map(|span| {
        let line = usize::try_from(span["line_start"].as_u64()?).ok()?;
        let (_, mutant) = added.iter().find(|(lines, it)| span["file_name"] == it.file && lines.contains(&line))?;
        Some(mutant.key.clone())
    })
}
