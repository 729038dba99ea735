//! Lints the repository's Go files with `go vet` and its shell scripts with shellcheck, except those in `unlinted.txt`.
//! Ruff checks the Python clients.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run::{self, Result};
use crate::{plan, tidy};

const UNLINTED: &str = include_str!("../unlinted.txt");

/// `go vet` takes minutes to compile the dependencies of these modules, which only `nightly` runs.
pub const LARGE_MODULES: [&str; 6] = [
    "testing/interop/cilium",
    "testing/interop/dapr",
    "testing/interop/kubernetes",
    "testing/interop/storage",
    "testing/interop/vitess",
    "tools/kubernetes-types",
];

fn is_exempt(path: &Path) -> bool {
    UNLINTED.lines().any(|line| path == Path::new(line))
}

/// The files to lint, relative to the repository's root.
fn files(wanted: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let root = run::root();
    let found = tidy::files(&root).into_iter().filter(|path| wanted(path));
    let relative = found.filter_map(|path| Some(path.strip_prefix(&root).ok()?.to_owned()));
    relative.filter(|path| !is_exempt(path)).collect()
}

/// Runs Ruff's linter and its check of the format.
pub fn python() -> Result {
    let folder = run::root().join("testing/clients/python");
    let ruff = |arguments: &[&str]| run::run(Command::new("ruff").args(arguments).arg("--no-cache").arg(&folder));
    plan::all([ruff(&["check"]), ruff(&["format", "--check"])])
}

/// Runs shellcheck.
pub fn shell() -> Result {
    let scripts = files(|path| match path.extension() {
        Some(extension) => extension == "sh" || extension == "bash",
        None => std::fs::read_to_string(path).is_ok_and(|text| has_shell_shebang(&text)),
    });
    scripts.iter().for_each(|script| println!("{}", script.display()));
    run::run(Command::new("shellcheck").args(scripts).current_dir(run::root()))
}

fn has_shell_shebang(text: &str) -> bool {
    let interpreter = text.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
    interpreter.split(['/', ' ']).any(|word| ["sh", "bash", "dash"].contains(&word))
}

/// Runs `go vet` on every package that has a file to lint, and on such files outside any module, except below the
/// folders `excluded`.
pub fn go(excluded: &[&str]) -> Result {
    let root = run::root();
    let mut targets = BTreeSet::new();
    for file in files(|path| path.extension().is_some_and(|extension| extension == "go")) {
        let folder = file.parent().unwrap_or(Path::new("")).to_owned();
        let in_module = folder.ancestors().any(|above| root.join(above).join("go.mod").is_file());
        targets.insert((folder, if in_module { ".".into() } else { file.file_name().unwrap_or_default().to_owned() }));
    }
    targets.retain(|(folder, _)| !excluded.iter().any(|above| folder.starts_with(above)));
    if targets.is_empty() {
        run::skip("go vet", "all Go files are listed in xtask/unlinted.txt");
    }
    plan::all(targets.iter().map(|(folder, target)| {
        let output = run::output(crate::go::command(&root.join(folder)).arg("vet").arg(target))?;
        let said = String::from_utf8_lossy(&output.stderr);
        println!("{}\n{said}", folder.display());
        let passed = output.status.success() || only_about_exempt_files(folder, &said);
        if passed { Ok(()) } else { Err(format!("go vet fails in {}", folder.display())) }
    }))
}

/// Whether all findings of `go vet` in `folder` are in exempt files: it can only check whole packages.
fn only_about_exempt_files(folder: &Path, said: &str) -> bool {
    let is_noise = |line: &&str| line.starts_with('#') || line.starts_with("go: downloading ");
    let mut findings = said.lines().filter(|line| !is_noise(line)).peekable();
    let exempt = |line: &str| line.split_once(':').is_some_and(|(file, _)| is_exempt(&folder.join(file)));
    findings.peek().is_some() && findings.all(exempt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_are_found_by_their_first_line() {
        assert!(has_shell_shebang("#!/usr/bin/env bash\n") && has_shell_shebang("#!/bin/sh -e"));
        assert!(!has_shell_shebang("#!/usr/bin/env python3\n# sh") && !has_shell_shebang(""));
    }

    #[test]
    fn only_findings_in_exempt_files_are_ignored() {
        let ignored = |said| only_about_exempt_files(Path::new("testing/interop"), said);
        assert!(ignored("# interop\n./kv_test.go:1:2: unreachable code\n"));
        assert!(!ignored("./kv_test.go:1:2: unreachable code\nnew_test.go:1:2: unreachable code\n"));
        assert!(!ignored("vet: ./kv_test.go:1:2: undefined: x\n") && !ignored(""));
    }
}
