//! `cargo xtask ci`: the checks that a change must pass in addition to `cargo xtask test`, sized for two cores.

use std::process::Command;

use crate::builds;
use crate::chart;
use crate::completion;
use crate::console;
use crate::lint;
use crate::loom;
use crate::manual;
use crate::plan::{self, BUILD, Background, Need, Stage};
use crate::reference;
use crate::run::{self, Result};
use crate::runner;
use crate::tidy;

/// Number of seeds that every run simulates, always the same ones.
const FIXED_SEEDS: &str = "300";
/// Number of additional seeds, which change daily: over time CI covers new ground, and all runs of a day agree.
const FRESH_SEEDS: u64 = 300;

const BUILD_AND_GO: &[Need] = &[Need::Build, Need::Go];
const SCRIPT: Need = Need::Program("script", "util-linux has it");

/// Stages that slow down disks, judge how long an election takes or use fixed ports come before all of these.
pub const BACKGROUND: &[Background] = &[
    // These only compute, and use the processor time that the others leave.
    Background { stages: &["clippy", "features", "sim", "loom", "vet"], nice: 19 },
    // These mostly wait. They build no Go programs, whose files the other stages write.
    Background { stages: &["controllers", "uninstall", "every-kind", "runaway", "disasters"], nice: 0 },
];

pub const STAGES: &[Stage] = &[
    Stage {
        name: "shellcheck",
        what: "lint shell scripts",
        needs: &[Need::Program("shellcheck", "install the package shellcheck")],
        run: lint::shell,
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
        what: "format, lint and type-check the console's pages",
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
        what: "the Rust tests that start servers, except the few in `test`",
        needs: &[],
        run: runner::slow,
    },
    Stage {
        name: "program-tests",
        what: "the unit tests of the scenarios, benchmarks, fuzz targets and load generator",
        needs: &[],
        run: runner::of_scenario_programs,
    },
    Stage {
        name: "go-tests",
        what: "the Rust tests that need Go, such as etcd's raft scripts",
        needs: &[Need::Go],
        run: runner::needing_go,
    },
    Stage {
        name: BUILD,
        what: "compile the server and its test programs",
        needs: &[],
        run: || builds::programs(&["dolmen", "dolmen-sim", "dolmen-load", "dolmen-e2e"]),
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
        name: "kill9",
        what: "kill -9 under load",
        needs: BUILD_AND_GO,
        run: || e2e(&["interop", "--quick", "--suite", "kill9"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "hostile",
        what: "full and stalled disks, damaged files, misbehaving peers and clients",
        needs: BUILD_AND_GO,
        run: || hostile(&[]),
    },
    Stage {
        name: "doctor",
        what: "doctor names the cause of each staged fault first",
        needs: BUILD_AND_GO,
        run: || e2e(&["doctor"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "settings",
        what: "faults, backup, restore, rescue, undo and doctor, each in the setting of a fixed seed",
        needs: BUILD_AND_GO,
        run: || e2e(&["settings", "--quick", "--seed=1"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "crash-points",
        what: "an import, export, restore, rescue and join, each killed at a few of its calls",
        needs: BUILD_AND_GO,
        run: || e2e(&["crash-points", "--quick", "--draw=2", "--seed=1"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "salvage",
        what: "150 damaged directories of etcd 3.4 to 3.7 and Dolmen",
        needs: BUILD_AND_GO,
        run: || e2e(&["salvage", "--directories=150"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "mixed",
        what: "Dolmen members join and leave a cluster of etcd 3.6 under writes",
        needs: BUILD_AND_GO,
        run: || hostile(&["--only", "growing-into-go"]),
    },
    Stage {
        name: "common",
        what: "a selection of etcd's tests/common",
        needs: BUILD_AND_GO,
        run: || e2e(&["interop", "--quick", "--suite", "common"], &[("--server", "dolmen")]),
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
        run: || run::run(builds::cargo("check")?.args(["-q", "-p", "dolmen"])),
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
        what: "lint Go files, except the modules that import Kubernetes",
        needs: &[Need::Go],
        run: || lint::go(&lint::KUBERNETES_MODULES),
    },
    Stage {
        name: "controllers",
        what: "undo of a namespace under Kubernetes' controllers",
        needs: &[Need::Build],
        run: || e2e(&["controllers", "--only", "plain"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "uninstall",
        what: "undo of a Helm release in a busy cluster",
        needs: &[Need::Build],
        run: || e2e(&["controllers", "--only", "uninstall"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "every-kind",
        what: "every kind of Kubernetes through a snapshot, undo -w yaml and another API server",
        needs: &[Need::Build],
        run: || e2e(&["controllers", "--only", "every-kind"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "runaway",
        what: "a writer fills the quota under Kubernetes' controllers",
        needs: &[Need::Build],
        run: || e2e(&["controllers", "--only", "runaway-creations"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "interop",
        what: "etcd's client and files, the same requests to Dolmen and etcd, and the commands of the manual",
        needs: BUILD_AND_GO,
        run: || e2e(&["interop", "--quick"], &[("--server", "dolmen"), ("--bolt", "bolt")]),
    },
    Stage {
        name: "disasters",
        what: "three disasters in a row, with backups on SeaweedFS",
        needs: &[Need::Build],
        run: || e2e(&["recovery", "--only", "disasters"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "versions",
        what: "a restore from the earlier versions in a bucket, with SeaweedFS and rclone",
        needs: &[Need::Build],
        run: || e2e(&["recovery", "--only", "versions"], &[("--server", "dolmen")]),
    },
    Stage {
        name: "console",
        what: "the console in Chromium, on Dolmen and on etcd",
        needs: &[Need::Build, Need::Go, console::NPM, console::CHROMIUM],
        run: || console::test(&builds::path("dolmen")),
    },
    Stage {
        name: "tools-diff",
        what: "the same command lines given to etcd's tools and to Dolmen's",
        needs: BUILD_AND_GO,
        run: || e2e(&["tools-diff"], &[("--tools", "dolmen")]),
    },
];

fn alerts() -> Result {
    run::run(Command::new("promtool").args(["check", "rules"]).arg(run::root().join("deploy/prometheus/rules.yaml")))?;
    run::run(Command::new("promtool").args(["test", "rules"]).arg(run::root().join("xtask/testdata/alerts.yaml")))
}

fn clippy() -> Result {
    // In the profile of the tests, whose build scripts and procedural macros are compiled already.
    run::run(builds::cargo("clippy")?.args([
        "-q",
        "--workspace",
        "--all-targets",
        "--keep-going",
        "--",
        "-D",
        "warnings",
    ]))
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

fn hostile(arguments: &[&str]) -> Result {
    e2e(&[&["hostile", "--quick"], arguments].concat(), &[("--server", "dolmen"), ("--load", "dolmen-load")])
}

/// Runs `dolmen-e2e`. `programs`: flags, each with the name of the built program that it takes.
fn e2e(arguments: &[&str], programs: &[(&str, &str)]) -> Result {
    let mut command = Command::new(builds::path("dolmen-e2e"));
    command.args(arguments).current_dir(run::root());
    for (flag, name) in programs {
        command.arg(flag).arg(builds::path(name));
    }
    run::run_to_total(&mut command)
}
