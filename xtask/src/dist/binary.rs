//! Builds the static binary.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::MACHINE;
use crate::run::{self, Result};

pub fn triple() -> String {
    format!("{}-unknown-linux-musl", MACHINE.0)
}

/// The folder of the Rust toolchain.
pub fn sysroot() -> Result<PathBuf> {
    Ok(run::text(Command::new("rustc").args(["--print", "sysroot"]).current_dir(run::root()))?.trim().into())
}

/// Checks that a static binary can be built; the error says what to install.
pub fn check_tools() -> Result {
    let (triple, compiler) = (triple(), Command::new("musl-gcc").arg("--version").output().is_ok());
    if compiler && sysroot()?.join("lib/rustlib").join(&triple).exists() {
        return Ok(());
    }
    Err(format!("a static build needs `rustup target add {triple}`, and musl-gcc from Debian's musl-tools"))
}

/// Builds the binary; `quick`: without optimisation.
pub fn build(quick: bool) -> Result<PathBuf> {
    compile(quick, None)
}

/// Builds the optimised binary, which names `commit` in its version, if that is given.
pub fn build_as(commit: Option<&str>) -> Result<PathBuf> {
    compile(false, commit)
}

fn compile(quick: bool, commit: Option<&str>) -> Result<PathBuf> {
    check_tools()?;
    let triple = triple();
    // A separate folder: nothing is shared with the other builds.
    let target = run::target().join("musl");
    let mut cargo = run::cargo(["build", "-q", "--locked", "-p", "dolmen", "--target", &triple, "--target-dir"]);
    cargo.arg(&target);
    // mimalloc embeds the time of its compilation, which would give every build another hash.
    cargo.env("SOURCE_DATE_EPOCH", "0");
    cargo.envs(commit.map(|commit| ("DOLMEN_COMMIT", commit)));
    if !quick {
        cargo.arg("--profile=dist");
    }
    run::run(&mut cargo)?;
    Ok(target.join(triple).join(if quick { "debug" } else { "dist" }).join("dolmen"))
}

/// Refuses a binary that needs a loader, which is named in a program header of type 3 (`PT_INTERP`).
pub fn check_static(binary: &Path) -> Result {
    let bytes = std::fs::read(binary).map_err(|error| format!("{}: {error}", binary.display()))?;
    let wants_loader = program_headers(&bytes).ok_or("not an ELF file of 64 bits")?.contains(&3);
    if wants_loader {
        return Err(format!("{} is not static", binary.display()));
    }
    println!("{}: {} KiB, static", binary.display(), bytes.len() / 1024);
    Ok(())
}

/// The types of an ELF file's program headers.
fn program_headers(elf: &[u8]) -> Option<Vec<u32>> {
    let number = |at: usize, len: usize| {
        let bytes = elf.get(at..at + len)?;
        Some(bytes.iter().rev().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte)))
    };
    if !elf.starts_with(b"\x7fELF\x02\x01") {
        return None;
    }
    let (first, size, count) = (number(32, 8)? as usize, number(54, 2)? as usize, number(56, 2)? as usize);
    (0..count).map(|at| Some(number(first + at * size, 4)? as u32)).collect()
}

/// The release in the binary's `--version`, which is the tag of the images and the version of the tarball for installers.
///
/// kubeadm and operators read it as an etcd version, so it is a semantic version like etcd's `3.6.5-0`. With `_` for a
/// `+`, kubeadm would take it for 3.5, and write flags that etcd 3.7 rejects.
pub fn release(binary: &Path) -> Result<String> {
    release_in(&run::text(Command::new(binary).args(["serve", "--version"]).env_clear())?)
}

fn release_in(versions: &str) -> Result<String> {
    let release = versions.lines().find_map(|line| line.strip_prefix("Release: "));
    let current = release.filter(|release| release.ends_with(&format!("-dolmen.{}", super::VERSION)));
    let wrong = || format!("the binary is not Dolmen {}: its --version says {versions:?}", super::VERSION);
    current.map(str::to_owned).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_programs_are_read() {
        let mut elf = b"\x7fELF\x02\x01".to_vec();
        elf.resize(64, 0);
        elf[32] = 64;
        elf[54] = 56;
        elf[56] = 2;
        elf.resize(64 + 2 * 56, 0);
        elf[64] = 1;
        elf[64 + 56] = 3;
        assert_eq!(program_headers(&elf), Some(vec![1, 3]));
        assert_eq!(program_headers(b"#!/bin/sh"), None);
        assert_eq!(program_headers(&elf[..70]), None);
    }

    /// The lines of a profile and of its overrides for packages, each as the full name of a setting and its value.
    fn settings(manifest: &str, profile: &str) -> Vec<(String, String)> {
        let mut section = "";
        let mut found = Vec::new();
        for line in manifest.lines().filter(|line| !line.starts_with('#')) {
            if let Some(header) = line.strip_prefix('[') {
                section = header.trim_end_matches(']');
            } else if let Some((key, value)) = line.split_once(" = ")
                && let Some(name) = format!("{section}.{key}").strip_prefix(&format!("profile.{profile}."))
            {
                found.push((name.to_owned(), value.to_owned()));
            }
        }
        found
    }

    /// The settings that leave something below level 3 in `dist`, which inherits from `release`.
    fn lowered(manifest: &str) -> Vec<String> {
        let both = [settings(manifest, "release"), settings(manifest, "dist")].concat();
        let effective: std::collections::BTreeMap<String, String> = both.into_iter().collect();
        let is_lowered = |name: &str, value: &str| {
            name.ends_with("opt-level") && value != "3"
                || value.contains("opt-level") && !value.contains("opt-level = 3")
        };
        effective.into_iter().filter(|(name, value)| is_lowered(name, value)).map(|(name, _)| name).collect()
    }

    #[test]
    fn every_crate_of_the_shipped_binary_is_at_level_3() {
        let manifest = run::read(&run::root().join("Cargo.toml")).expect("the workspace's manifest");
        assert!(settings(&manifest, "dist").contains(&("inherits".into(), "\"release\"".into())));
        assert_eq!(lowered(&manifest), Vec::<String>::new());
        let forgotten = manifest.replace("dolmen-undo.opt-level = 3\n", "");
        assert_eq!(lowered(&forgotten), ["package.dolmen-undo.opt-level"]);
    }

    #[test]
    fn only_the_current_release_is_packaged() {
        let current = format!("3.7.3-dolmen.{}", crate::dist::VERSION);
        assert_eq!(release_in(&format!("etcd Version: 3.7.3\nRelease: {current}\n")), Ok(current));
        assert!(release_in("etcd Version: 3.7.3\nRelease: 3.7.3-dolmen.0.0.1\n").is_err());
        assert!(release_in("etcd Version: 3.6.5\nGit SHA: a061450\n").is_err());
    }
}
