//! Decides at run time whether a mutant is active. `wrap` copies this file into each mutated crate of the scratch tree.

use std::io::Write;
use std::sync::OnceLock;

/// The variable with the id of the active mutant.
pub const ACTIVE: &str = "DOLMEN_MUTANT";
/// The variable with the file that gets the id of each mutant whose function is entered.
pub const REACHED: &str = "DOLMEN_MUTANTS_REACHED";

/// Whether the mutant `id` is active. Each mutant has its own `known`.
#[inline]
pub fn is_active(known: &OnceLock<bool>, id: &str) -> bool {
    *known.get_or_init(|| {
        if let Some(path) = std::env::var_os(REACHED) {
            let file = std::fs::OpenOptions::new().append(true).open(path);
            file.and_then(|mut file| file.write_all(format!("{id}\n").as_bytes())).expect("the runner made the file");
        }
        std::env::var(ACTIVE).is_ok_and(|active| active == id)
    })
}
