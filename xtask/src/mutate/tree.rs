//! The scratch copy of the repository, in which mutants are built.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::list::Mutant;
use super::{CORE, wrap};
use crate::builds;
use crate::run::{self, Result};

/// The lines that wrapped mutants have added to their files.
pub type Added<'a> = Vec<(RangeInclusive<usize>, &'a Mutant)>;

pub struct Tree {
    root: PathBuf,
    /// The unchanged text of the core crates' Rust files, by relative path.
    sources: BTreeMap<String, String>,
    _lock: File,
}

impl Tree {
    /// Copies the working tree to `folder`, except the sources of the core crates: [`Tree::write`] does that.
    /// Files that are equal keep their times, so Cargo does not compile them again.
    pub fn copy(folder: &Path) -> Result<Self> {
        let root = folder.join("tree");
        run::make_dir(&root)?;
        let lock = File::create(folder.join("lock")).map_err(|error| format!("{}: {error}", folder.display()))?;
        lock.try_lock().map_err(|_| format!("another run uses {}", folder.display()))?;
        let mut tree = Self { root, sources: BTreeMap::new(), _lock: lock };

        let mut git = Command::new("git");
        git.args(["ls-files", "--cached", "--others", "--exclude-standard"]).current_dir(run::root());
        let listed = run::text(&mut git)?;
        let files: BTreeSet<&str> = listed.lines().filter(|file| run::root().join(file).is_file()).collect();
        tree.remove_all_but(&files);
        for file in files {
            let original = run::root().join(file);
            if is_core_source(file) {
                tree.sources.insert(file.to_owned(), run::read(&original)?);
            } else {
                tree.put(file, &std::fs::read(original).map_err(|error| format!("cannot read {file}: {error}"))?)?;
            }
        }
        if !tree.root.join("target").exists() {
            builds::copy_dependencies(&tree.root.join("target/debug"))?;
        }
        Ok(tree)
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn sources(&self) -> &BTreeMap<String, String> {
        &self.sources
    }

    pub fn is_wrappable(&self, mutant: &Mutant) -> bool {
        wrap::is_wrappable(&self.sources[&mutant.file], mutant)
    }

    /// Writes the core crates with the `wrapped` mutants. The file of `applied` has only that one, which is always active.
    pub fn write<'a>(&self, wrapped: &[&'a Mutant], applied: Option<&Mutant>) -> Result<Added<'a>> {
        let mut added = Vec::new();
        for (file, source) in &self.sources {
            let mut text = match applied.filter(|mutant| mutant.file == *file) {
                Some(mutant) => wrap::apply(source, mutant),
                None => {
                    let here: Vec<&Mutant> = wrapped.iter().copied().filter(|mutant| mutant.file == *file).collect();
                    let wrapped = wrap::wrap(source, &here);
                    added.extend(wrapped.added);
                    wrapped.text
                }
            };
            if file.ends_with("/src/lib.rs") {
                text += &wrap::selector_module();
            }
            self.put(file, text.as_bytes())?;
        }
        Ok(added)
    }

    /// A Cargo command for these packages of the copy, with the settings and features of the shared build.
    pub fn cargo(&self, subcommand: &str, packages: &[&str]) -> Command {
        let mut cargo = run::cargo([subcommand]);
        builds::select(&mut cargo, packages);
        cargo.args(["--locked", "--message-format=json", "--target-dir=target"]).current_dir(&self.root);
        cargo
    }

    fn put(&self, file: &str, bytes: &[u8]) -> Result {
        let path = self.root.join(file);
        if std::fs::read(&path).is_ok_and(|known| known == bytes) {
            return Ok(());
        }
        run::make_dir(path.parent().unwrap_or(&self.root))?;
        std::fs::write(&path, bytes).map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    /// A test or script that the repository no longer has must not catch a mutant.
    fn remove_all_but(&self, files: &BTreeSet<&str>) {
        for path in crate::tidy::files(&self.root) {
            if path.strip_prefix(&self.root).is_ok_and(|file| !files.contains(&*file.to_string_lossy())) {
                let _gone = std::fs::remove_file(path);
            }
        }
    }
}

fn is_core_source(file: &str) -> bool {
    let is_in = |package: &&str| file.starts_with(&format!("{}/src/", package.replace("dolmen-", "crates/")));
    file.ends_with(".rs") && CORE.iter().any(is_in)
}
