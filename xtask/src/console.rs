//! `cargo xtask console`: lints the console's pages, tests them in Chromium, and takes their screenshots.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::builds;
use crate::go::{self, GoBinary};
use crate::plan::{self, Need};
use crate::run::{self, Arguments, Result};

const TESTS: &str = "testing/console";
const PAGES: &str = "crates/console/web";
const NODE_CLIENT: &str = "testing/clients/node/client.js";
const README_PICTURE: &str = "docs/images/console.png";

pub const NPM: Need = Need::Program("npm", "install Node.js 26 or newer");
pub const CHROMIUM: Need = Need::Program("chromium", "install the package chromium");

/// Runs `cargo xtask console`.
pub fn run(arguments: &[String]) -> Result {
    let (mut server, mut takes_screenshots) = (None, false);
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--server" => server = Some(PathBuf::from(arguments.value(name)?)),
            "--screenshots" => takes_screenshots = true,
            "--format" => return install().and_then(|()| prettier("--write")),
            other => return Err(format!("unknown argument {other}")),
        }
    }
    let server = server.map_or_else(|| builds::program("dolmen"), Ok)?;
    if takes_screenshots { screenshots(&server) } else { plan::all([lint(), test(&server)]) }
}

/// Runs Prettier, ESLint and TypeScript's checker.
pub fn lint() -> Result {
    install()?;
    plan::all([
        prettier("--check"),
        run::run(tool("eslint").args(["--config", &format!("{TESTS}/eslint.config.js"), PAGES, TESTS, NODE_CLIENT])),
        run::run(tool("tsc").args(["--project", TESTS])),
    ])
}

/// Runs the browser tests, and counts them.
pub fn test(server: &Path) -> Result {
    install()?;
    go::build(&[GoBinary::Etcd36])?;
    let mut node = node(server);
    node.args(["--test", "--test-reporter=tap", "console.test.js"]).env("ETCD", GoBinary::Etcd36.path());
    let output = run::output(&mut node)?;
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}{}", String::from_utf8_lossy(&output.stderr));
    let total = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap_or(0);
    run::count(total("# pass "), total("# fail ") + total("# cancelled "));
    for (test, why) in text.lines().filter_map(|line| line.split_once(" - ")?.1.split_once(" # SKIP")) {
        run::skip(test, why.trim());
    }
    if output.status.success() && total("# pass ") > 0 {
        return Ok(());
    }
    Err(format!("the console's tests failed: {}", first_cause(&text).as_deref().unwrap_or("no test has an error")))
}

/// The first test or suite in a TAP report that failed by itself, and its error, in one line for the summary.
/// A suite whose set-up fails is reported only after all the tests that were cancelled because of it.
fn first_cause(report: &str) -> Option<String> {
    report.split("not ok ").skip(1).find_map(|failure| {
        let (name, details) = failure.split_once(" - ")?.1.split_once('\n')?;
        let (kind, error) = details.split_once("failureType: ")?.1.split_once("error: ")?;
        let lines = error.trim_start_matches("|-").lines().map(str::trim);
        let error: Vec<&str> = lines.take_while(|line| !line.starts_with("code: ") && *line != "...").collect();
        (!kind.contains("cancelledByParent")).then(|| format!("{name}: {}", error.join(" ").trim()))
    })
}

fn screenshots(server: &Path) -> Result {
    install()?;
    let folder = run::target().join("screenshots");
    run::run(node(server).arg("screenshots.js").arg(&folder))?;
    let copied = std::fs::copy(folder.join("time-light.png"), run::root().join(README_PICTURE));
    copied.map_err(|error| format!("{README_PICTURE}: {error}"))?;
    println!("wrote {README_PICTURE}, and every page to {}", folder.display());
    Ok(())
}

/// Installs the locked packages, unless they are newer than the lock.
fn install() -> Result {
    let folder = run::root().join(TESTS);
    let modified = |name: &str| folder.join(name).metadata().and_then(|file| file.modified()).ok();
    if modified("node_modules/.package-lock.json") >= modified("package-lock.json") {
        return Ok(());
    }
    run::run(Command::new("npm").args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(&folder))
}

fn prettier(mode: &str) -> Result {
    run::run(tool("prettier").args([mode, "--print-width=120", PAGES, NODE_CLIENT, &format!("{TESTS}/*.js")]))
}

fn tool(name: &str) -> Command {
    let mut command = Command::new(run::root().join(TESTS).join("node_modules/.bin").join(name));
    command.current_dir(run::root());
    command
}

fn node(server: &Path) -> Command {
    let mut command = Command::new("node");
    command.current_dir(run::root().join(TESTS)).env("DOLMEN", std::path::absolute(server).unwrap_or(server.into()));
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_cancelled_tests_is_the_error_of_their_suite() {
        let report = |error: &str| {
            format!(
                "    not ok 1 - a page loads
      ---
      failureType: 'cancelledByParent'
      error: 'test did not finish before its parent and was cancelled'
      code: 'ERR_TEST_FAILURE'
      ...
not ok 1 - on three members
  ---
  failureType: 'hookFailed'
  error: {error}
  code: 'ERR_TEST_FAILURE'
  ...
"
            )
        };
        assert_eq!(first_cause(&report("'fetch failed'")).unwrap(), "on three members: 'fetch failed'");
        assert_eq!(
            first_cause(&report("|-\n    timed out\n    waiting")).unwrap(),
            "on three members: timed out waiting"
        );
        assert_eq!(first_cause("ok 1 - a page loads\n"), None);
    }
}
