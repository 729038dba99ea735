//! `cargo xtask asan`: the fuzz targets and the hostile clients under AddressSanitizer, with the C libraries instrumented.

use std::process::Command;

use crate::run::{self, Arguments, Result, Scratch};
use crate::{dist, fuzz, plan};

/// The modules of `crates/server/tests/outside` whose clients misbehave.
const HOSTILE_CLIENTS: [&str; 5] = ["floods::", "handshakes::", "idle::", "junk::", "messages::"];

/// Runs `cargo xtask asan`.
pub fn run(arguments: &[String]) -> Result {
    let (mut seconds, mut arguments) = (300, Arguments::new(arguments));
    while let Some(name) = arguments.next_name() {
        match name {
            "--seconds" => seconds = arguments.parsed(name)?,
            other => return Err(format!("unknown argument {other}")),
        }
    }
    fuzz::check_compiler()?;
    run::run(cargo("build").args(["-q", "--bins", "--test=outside"]))?;
    let clients = run::stage("hostile clients", hostile_clients);
    let program = run::target().join(triple()).join("asan/dolmen-fuzz");
    let guided = |target: &&str| run::stage(&format!("fuzz {target}"), || fuzz::guided(&program, target, seconds));
    plan::all(fuzz::TARGETS.iter().map(guided).chain([clients]))
}

/// A server's report is looked for apart from the tests, which may have ended before it.
fn hostile_clients() -> Result {
    let (reports, mut tests) = (Scratch::new("asan")?, cargo("test"));
    // The servers are killed, so only the test program would be checked for leaks.
    tests.env("ASAN_OPTIONS", format!("detect_leaks=0:log_path={}", reports.tmp().join("report").display()));
    let passed = run::run(tests.args(["--test=outside", "--"]).args(HOSTILE_CLIENTS));
    let found = crate::tidy::files(&reports.tmp()).into_iter().map(|report| Err(run::read(&report)?));
    plan::all(found.chain([passed]))
}

fn triple() -> String {
    format!("{}-unknown-linux-gnu", dist::MACHINE.0)
}

/// One build for both programs. With `--target`, the flags do not reach build scripts and procedural macros.
fn cargo(subcommand: &str) -> Command {
    let mut cargo = run::cargo([subcommand, "--profile=asan", "--target", &triple(), "-p=dolmen", "-p=dolmen-fuzz"]);
    cargo.arg("--features=dolmen/system-allocator,dolmen-fuzz/libfuzzer");
    // The stable compiler has the sanitizer's runtime, but only accepts its flag with this variable.
    cargo.env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", "-Zsanitizer=address");
    cargo.env(format!("CFLAGS_{}", triple().replace('-', "_")), "-fsanitize=address");
    cargo.env("RUSTC_WORKSPACE_WRAPPER", fuzz::wrapper());
    cargo
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_filter_names_a_module() {
        let folder = run::root().join("crates/server/tests/outside");
        assert!(HOSTILE_CLIENTS.iter().all(|filter| folder.join(filter.replace("::", ".rs")).is_file()));
    }
}
