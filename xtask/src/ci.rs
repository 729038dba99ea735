//! `cargo xtask ci`: the checks that a change must pass, sized for two cores.

use std::process::Command;

use crate::builds;
use crate::chart;
use crate::completion;
use crate::console;
use crate::go;
use crate::lint;
use crate::loom;
use crate::manual;
use crate::nextest;
use crate::plan::{self, BUILD, Need, Stage};
use crate::reference;
use crate::run::{self, Result};
use crate::runner;
use crate::scenarios;
use crate::tidy;

/// Number of seeds that every run simulates, always the same ones.
const FIXED_SEEDS: &str = "300";
/// Number of additional seeds, which change daily: over time CI covers new ground, and all runs of a day agree.
const FRESH_SEEDS: u64 = 300;

const SCRIPT: Need = Need::Program("script", "util-linux has it");

/// These only compute, so they run beside the scenarios, which mostly wait.
pub const BACKGROUND: &[&str] = &["clippy", "features", "sim", "loom", "vet"];

pub const STAGES: &[Stage] = &[
    Stage {
        name: "format",
        what: "rustfmt",
        needs: &[Need::Program("rustfmt", "run `rustup component add rustfmt`")],
        run: format,
    },
    Stage { name: "tidy", what: "crate dependencies, leftovers, stale documents", needs: &[], run: || tidy::run(&[]) },
    Stage { name: "test", what: "plain `cargo test`", needs: &[], run: || runner::quick(&[]) },
    Stage {
        name: "shellcheck",
        what: "lint shell scripts",
        needs: &[Need::Program("shellcheck", "install the package shellcheck")],
        run: lint::shell,
    },
    Stage {
        name: "ruff",
        what: "format and lint the Python clients",
        needs: &[Need::Program("ruff", "conda-forge has it")],
        run: lint::python,
    },
    Stage {
        name: "actionlint",
        what: "lint the hosted workflows",
        needs: &[Need::Program("actionlint", "conda-forge has it")],
        run: || run::run(Command::new("actionlint").args(tidy::files(&run::root().join(".github/workflows")))),
    },
    Stage {
        name: "deny",
        what: "licences and sources of the dependencies, and banned crates",
        needs: &[Need::Program("cargo-deny", "conda-forge has it")],
        run: || run::run(&mut run::cargo(["deny", "--locked", "check", "licenses", "bans", "sources"])),
    },
    Stage {
        name: "web",
        what: "format, lint and type-check the console's pages; format and lint the other JavaScript",
        needs: &[console::NPM],
        run: console::lint,
    },
    Stage {
        name: "alerts",
        what: "check the Prometheus alert rules",
        needs: &[Need::Program("promtool", "Debian's package prometheus has it")],
        run: alerts,
    },
    Stage {
        name: "chart",
        what: "lint and render the Helm chart; its plain YAML is current",
        needs: &[Need::Other(chart::check_helm)],
        run: chart::check,
    },
    Stage {
        name: "manual",
        what: "build the manual's site, and check its links",
        needs: &[Need::Other(manual::check_tools)],
        run: || manual::run(&[]),
    },
    Stage {
        name: "process-tests",
        what: "the slow Rust tests that start servers, and compatibility with releases",
        needs: &[Need::Go, nextest::INSTALLED],
        run: runner::slow,
    },
    Stage {
        name: "program-tests",
        what: "the tests of the simulator, of the other packages in `testing`, and of xtask",
        needs: &[nextest::INSTALLED],
        run: runner::of_tools,
    },
    Stage {
        name: "go-tests",
        what: "the Rust tests that need Go, such as etcd's raft scripts",
        needs: &[Need::Go, nextest::INSTALLED],
        run: runner::needing_go,
    },
    Stage {
        name: BUILD,
        what: "compile the server and its test programs",
        needs: &[],
        run: || builds::programs(&["dolmen", "dolmen-sim", "dolmen-load"]).and_then(|()| scenarios::build_tests()),
    },
    Stage {
        name: "reference",
        what: "the generated pages of flags, commands and metrics are current",
        needs: &[Need::Build],
        run: || reference::check(&builds::path("dolmen")),
    },
    Stage {
        name: "tutorial",
        what: "the tutorial's commands print what it shows",
        needs: &[Need::Build, SCRIPT, Need::Program("pgrep", "install the package procps")],
        run: || manual::tutorial::check(&builds::path("dolmen")),
    },
    Stage {
        name: "completion",
        what: "Tab completes commands, flags and files in four shells",
        needs: &[
            Need::Build,
            SCRIPT,
            Need::Program("zsh", "conda-forge has it"),
            Need::Program("fish", "conda-forge has it"),
            Need::Program("pwsh", "conda-forge's package powershell has it"),
        ],
        run: || completion::check(&builds::path("dolmen")),
    },
    Stage {
        name: "go-programs",
        what: "compile etcd and the Go programs of the scenarios",
        needs: &[Need::Go],
        run: || go::build(scenarios::GO_PROGRAMS),
    },
    Stage {
        name: "clippy",
        what: "lint all Rust, including tests and examples",
        needs: &[Need::Program("cargo-clippy", "run `rustup component add clippy`")],
        run: clippy,
    },
    Stage {
        name: "features",
        what: "the server compiles without the features that tests turn on in its dependencies",
        needs: &[],
        run: || run::run(&mut run::cargo(["check", "-q", "-p", "dolmen"])),
    },
    Stage {
        name: "sim",
        what: "the simulator: fixed seeds and seeds of the day",
        needs: &[Need::Build],
        run: simulate,
    },
    Stage {
        name: "loom",
        what: "what threads publish without a lock, in every order of memory",
        needs: &[Need::Program("cargo-clippy", "run `rustup component add clippy`")],
        run: loom::check,
    },
    Stage {
        name: "vet",
        what: "lint Go files, except the modules that import Kubernetes, Cilium, Vitess or Dapr",
        needs: &[Need::Go],
        run: || lint::go(&lint::LARGE_MODULES),
    },
    Stage {
        name: "scenarios",
        what: "the short scenarios and outside suites: `cargo xtask scenarios --ci`",
        needs: &[Need::Build, Need::Go, nextest::INSTALLED],
        run: || scenarios::run(&["--ci", plan::NO_BUILD]),
    },
    Stage {
        name: "console",
        what: "the console in Chromium, on Dolmen and on etcd",
        needs: &[Need::Build, Need::Go, console::NPM, console::CHROMIUM],
        run: || console::test(&builds::path("dolmen")),
    },
];

fn alerts() -> Result {
    run::run(Command::new("promtool").args(["check", "rules"]).arg(run::root().join("deploy/prometheus/rules.yaml")))?;
    run::run(Command::new("promtool").args(["test", "rules"]).arg(run::root().join("xtask/testdata/alerts.yaml")))
}

fn format() -> Result {
    plan::all([
        run::run(&mut run::cargo(["fmt", "--all", "--check"])),
        run::run(&mut run::cargo(["fmt", "--check", "--manifest-path", "tools/codegen/Cargo.toml"])),
        run::run(&mut run::cargo(["fmt", "--check", "--manifest-path", loom::MANIFEST])),
    ])
}

fn clippy() -> Result {
    // `--all-targets` leaves out what plain `cargo test` does.
    plan::all(["--all-targets", runner::PROCESS_TESTS].map(|targets| {
        run::run(&mut run::cargo(["clippy", "-q", "--workspace", targets, "--keep-going", "--", "-D", "warnings"]))
    }))
}

fn simulate() -> Result {
    let first = seed_of_the_day();
    println!("seeds of the day: {first} to {}", first + FRESH_SEEDS - 1);
    let (first, fresh) = (first.to_string(), FRESH_SEEDS.to_string());
    let runs: [&[&str]; 6] = [
        &["--seeds", FIXED_SEEDS],
        &["--from", &first, "--seeds", &fresh],
        &["--twice", "--seeds", "20"],
        &["statefulset", "--seeds", FIXED_SEEDS],
        &["statefulset", "--from", &first, "--seeds", &fresh],
        &["statefulset", "--twice", "--seeds", "20"],
    ];
    plan::all(runs.map(|arguments| run::run(Command::new(builds::path("dolmen-sim")).args(arguments))))
}

/// The first seed of the day: far from the fixed ones, short enough to type, and with no overlap between days.
fn seed_of_the_day() -> u64 {
    1_000_000 + crate::sim::today() * FRESH_SEEDS
}
