//! All stages in one list. A command runs those that have its tag, in the order of this list.
//!
//! A name can stand several times, where commands run different shares of one suite. The gate's stages run one at a
//! time, because many judge timing, and those that `ci` also has come last. The gate checks all needs before its first
//! stage, so its own stages name each only once.

use std::process::Command;

use crate::evidence::{checks as evidence, promises};
use crate::gate::checks::{self as gate, drawn};
use crate::nightly::{self, e2e, under_load};
use crate::plan::Tag::{Background, Ci, Gate, Nightly, Proves};
use crate::plan::{self, BUILD, Need, Stage, Tag, stage};
use crate::{
    asan, builds, candidate, chart, ci, codegen, completion, console, dist, fuzz, go, kube, lint, loom, manual,
    nextest, previous, reference, run, runner, scenarios, sim, tidy, vm,
};

const GO: &[Need] = &[Need::Go];
const SERVER_AND_GO: &[Need] = &[Need::Server, Need::Go];
const LAST_RELEASE: Need = Need::Other(|| nightly::has_commit(previous::RELEASE));
const SCRIPT: Need = Need::Program("script", "util-linux has it");

/// The stages that have `tag`.
pub fn with(tag: Tag) -> Vec<&'static Stage> {
    ALL.iter().filter(|stage| stage.tags.contains(&tag)).collect()
}

/// The stages of `evidence`.
pub fn with_promises() -> Vec<&'static Stage> {
    ALL.iter().filter(|stage| stage.proves()).collect()
}

static ALL: &[Stage] = &[
    stage("format", &[Ci], "rustfmt")
        .needs(&[Need::Program("rustfmt", "run `rustup component add rustfmt`")])
        .runs(ci::format),
    stage("tidy", &[Ci], "crate dependencies, leftovers, stale documents").runs(|| tidy::run(&[])),
    stage("test", &[Ci], "plain `cargo test`").runs(|| runner::quick(&[])),
    stage("shellcheck", &[Ci], "lint shell scripts")
        .needs(&[Need::Program("shellcheck", "install the package shellcheck")])
        .runs(lint::shell),
    stage("ruff", &[Ci], "format and lint the Python clients")
        .needs(&[Need::Program("ruff", "PyPI has it")])
        .runs(lint::python),
    stage("actionlint", &[Ci], "lint the hosted workflows")
        .needs(&[Need::Program("actionlint", "conda-forge has it")])
        .runs(|| run::run(Command::new("actionlint").args(tidy::files(&run::root().join(".github/workflows"))))),
    stage("deny", &[Ci], "licences and sources of the dependencies, and banned crates")
        .needs(&[Need::Program("cargo-deny", "conda-forge has it")])
        .runs(|| run::run(&mut run::cargo(["deny", "--locked", "check", "licenses", "bans", "sources"]))),
    stage("web", &[Ci], "format, lint and type-check the console's pages; format and lint the other JavaScript")
        .needs(&[console::NPM])
        .runs(console::lint),
    stage("alerts", &[Ci], "check the Prometheus alert rules")
        .needs(&[Need::Program("promtool", "Debian's package prometheus has it")])
        .runs(ci::alerts),
    stage("chart", &[Ci], "lint and render the Helm chart; its plain YAML is current")
        .needs(&[Need::Other(chart::check_helm)])
        .runs(chart::check),
    stage("manual", &[Ci], "build the manual's site, and check its links")
        .needs(&[Need::Other(manual::check_tools)])
        .runs(|| manual::run(&[])),
    stage("process-tests", &[Ci], "the slow Rust tests that start servers, and compatibility with releases")
        .needs(&[Need::Go, nextest::INSTALLED])
        .runs(runner::slow),
    stage("program-tests", &[Ci], "the tests of the simulator, of the other packages in `testing`, and of xtask")
        .needs(&[nextest::INSTALLED])
        .runs(runner::of_tools),
    stage("go-tests", &[Ci], "the Rust tests that need Go, such as etcd's raft scripts")
        .needs(&[Need::Go, nextest::INSTALLED])
        .runs(runner::needing_go),
    stage(BUILD, &[Ci], "compile the server and its test programs")
        .runs(|| builds::programs(&["dolmen", "dolmen-sim", "dolmen-load"]).and_then(|()| scenarios::build_tests())),
    stage("reference", &[Ci], "the generated pages of flags, commands and metrics are current")
        .needs(&[Need::Build])
        .runs(|| reference::check(&builds::path("dolmen"))),
    stage("tutorial", &[Ci], "the tutorial's commands print what it shows")
        .needs(&[Need::Build, SCRIPT, Need::Program("pgrep", "install the package procps")])
        .runs(|| manual::tutorial::check(&builds::path("dolmen"))),
    stage("completion", &[Ci], "Tab completes commands, flags and files in four shells")
        .needs(&[
            Need::Build,
            SCRIPT,
            Need::Program("zsh", "conda-forge has it"),
            Need::Program("fish", "conda-forge has it"),
            Need::Program("pwsh", "conda-forge's package powershell has it"),
        ])
        .runs(|| completion::check(&builds::path("dolmen"))),
    stage("go-programs", &[Ci], "compile etcd and the Go programs of the scenarios")
        .needs(&[Need::Go])
        .runs(|| go::build(scenarios::GO_PROGRAMS)),
    stage("clippy", &[Ci, Background], "lint all Rust, including tests and examples")
        .needs(&[Need::Program("cargo-clippy", "run `rustup component add clippy`")])
        .runs(ci::clippy),
    stage(
        "features",
        &[Ci, Background],
        "the server compiles without the features that tests turn on in its dependencies",
    )
    .runs(|| run::run(&mut run::cargo(["check", "-q", "-p", "dolmen"]))),
    stage("sim", &[Ci, Background], "the simulator: fixed seeds and seeds of the day")
        .needs(&[Need::Build])
        .runs(ci::simulate),
    stage(
        "loom",
        &[Ci, Background, Proves(&promises::ORDERINGS)],
        "what threads publish without a lock, in every order of memory",
    )
    .needs(&[Need::Program("cargo-clippy", "run `rustup component add clippy`")])
    .runs(loom::check),
    stage("vet", &[Ci, Background], "lint Go files, except the modules that import Kubernetes, Cilium, Vitess or Dapr")
        .needs(&[Need::Go])
        .runs(|| lint::go(&lint::LARGE_MODULES)),
    stage("scenarios", &[Ci], "the short scenarios and outside suites: `cargo xtask scenarios --ci`")
        .needs(&[Need::Build, Need::Go, nextest::INSTALLED])
        .runs(|| scenarios::run(&["--ci", plan::NO_BUILD])),
    stage("console", &[Ci], "the console in Chromium, on Dolmen and on etcd")
        .needs(&[Need::Build, Need::Go, console::NPM, console::CHROMIUM])
        .runs(|| console::test(&builds::path("dolmen"))),
    stage("codegen", &[Nightly], "the generated code matches its sources")
        .needs(GO)
        .runs(|| codegen::run(&["--check".into()])),
    stage("vet", &[Nightly], "lint all Go modules").needs(GO).runs(|| lint::go(&[])),
    stage("dist", &[Nightly], "the static build, run in a bare chroot, its packages and its images")
        .needs(&[Need::Other(dist::check_tools)])
        .runs(nightly::dist_of_candidate),
    stage("dist", &[Gate], "the release files, and the binary in a bare chroot")
        .needs(&[Need::Other(dist::check_tools), Need::Other(chart::check_helm)])
        .runs(gate::package),
    stage("fuzz", &[Nightly], "every fuzz target for a minute").runs(|| fuzz::run(&[])),
    stage("libfuzzer", &[Nightly], "the same under libFuzzer")
        .needs(&[Need::Other(fuzz::check_compiler)])
        .runs(|| fuzz::run(&["--libfuzzer".into()])),
    stage("asan", &[Nightly], "hostile clients, and every fuzz target for five minutes, under AddressSanitizer")
        .needs(&[Need::Other(fuzz::check_compiler)])
        .runs(|| asan::run(&[])),
    stage("sim", &[Nightly], "the simulator with 100,000 seeds that change daily")
        .runs(|| sim::run(&["--from".into(), (sim::today() * 100_000).to_string(), "--seeds=100000".into()])),
    stage("mutants", &[Nightly], "the simulator finds every planted bug").runs(|| sim::run(&["--mutants".into()])),
    stage("statefulset-sim", &[Nightly], "the simulator of a StatefulSet with 100,000 seeds")
        .runs(|| sim::run(&["statefulset".into(), "--seeds=100000".into()])),
    stage("statefulset-mutants", &[Nightly], "it finds every planted bug")
        .runs(|| sim::run(&["statefulset".into(), "--mutants".into()])),
    stage("backup-model", &[Nightly], "the model test of backups with 20,000 seeds")
        .runs(|| nightly::model("dolmen-backup", "--test=integration", "model::")),
    stage("damage", &[Nightly], "tens of thousands of restores from damaged snapshots")
        .runs(nightly::damaged_snapshots),
    stage("leak", &[Gate], "the live heap stays level, and a planted leak is found").runs(|| e2e(&["leak"])),
    stage(
        "upgrade",
        &[Nightly, Gate, Proves(&promises::UPGRADE)],
        "a rolling upgrade under load from the last release, and back",
    )
    .needs(&[Need::Server, Need::Go, LAST_RELEASE])
    .runs(|| e2e(&["upgrade"])),
    stage("upgrade-etcd", &[Gate], "a rolling upgrade from etcd 3.6").runs(nightly::upgrade_from_etcd),
    stage(
        "alarms",
        &[Nightly, Gate],
        "an upgrade ends the false alarms of 0.6.0, and a rollback to the last release raises none",
    )
    .needs(&[Need::Server, Need::Go, LAST_RELEASE])
    .runs(|| e2e(&["alarms"])),
    stage(
        "incidents",
        &[Nightly, Gate],
        "every command that contacts members, on nine healthy or broken clusters, beside the last release",
    )
    .needs(&[Need::Server, LAST_RELEASE])
    .runs(|| e2e(&["incidents"])),
    stage("previous", &[Nightly], "the last release's own tests, unedited")
        .needs(&[Need::Server, Need::Go, LAST_RELEASE])
        .runs(|| previous::run(&["--server".into(), candidate::server()?.display().to_string()])),
    stage(
        "recovery",
        &[Nightly],
        "disasters, and backup repositories shared with the last release and with one that has no timelines",
    )
    .needs(&[Need::Server, LAST_RELEASE])
    .runs(|| e2e(&["recovery"])),
    stage("upgrade-etcd", &[Nightly], "a rolling upgrade from etcd 3.6")
        .needs(SERVER_AND_GO)
        .runs(nightly::upgrade_from_etcd),
    stage("hostile", &[Nightly], "all process scenarios, with their latencies beside etcd's")
        .needs(SERVER_AND_GO)
        .runs(|| under_load("hostile")),
    stage("power-loss", &[Gate], "six power losses each on ext4 and XFS")
        .needs(&[Need::Other(gate::check_xfs)])
        .runs(|| e2e(&["power-loss", "--rounds=6"])),
    stage("robustness", &[Gate], "8 rounds of etcd's tests/robustness")
        .needs(&[Need::Program("strace", "install the package strace")])
        .runs(|| drawn(&["robustness", "--draw=8"])),
    stage("vm", &[Gate], "4 seeds of the emulated machine, which have every kind of fault")
        .needs(&[Need::Other(vm::check_tools)])
        .runs(|| vm::stage(gate::server()?, gate::seed()? / 4 * 4, 4)),
    stage(
        "settings",
        &[Nightly],
        "faults, backup, restore, rescue, undo and doctor, each in every pair of values of a setting",
    )
    .needs(&[Need::Server, Need::Go, LAST_RELEASE])
    .runs(|| e2e(&["settings", "--pairs", "--seed", &sim::today().to_string()])),
    stage("settings", &[Gate], "faults, backup, restore, rescue, undo and doctor, each in one drawn setting")
        .runs(|| drawn(&["settings"])),
    stage(
        "reach",
        &[Nightly],
        "every command that contacts members, through each way to reach them, beside a cluster with the same ids",
    )
    .needs(SERVER_AND_GO)
    .runs(|| e2e(&["reach", "--seed", &sim::today().to_string()])),
    stage(
        "reach",
        &[Gate],
        "every command that contacts members, in drawn ways to reach them, beside a cluster with the same ids",
    )
    .runs(|| drawn(&["reach::drawn"])),
    stage(
        "crash-points",
        &[Nightly],
        "an import, export, restore, rescue and join, killed at each call that changes a file",
    )
    .needs(SERVER_AND_GO)
    .runs(|| e2e(&["crash-points"])),
    stage(
        "crash-points",
        &[Gate],
        "an import, export, restore, rescue and join, each killed at 3 drawn calls for each place of the log",
    )
    .runs(|| drawn(&["crash-points", "--sample=3"])),
    stage("vm", &[Nightly], "100 seeds of real members in an emulated machine, which change daily")
        .needs(&[Need::Server, Need::Go, Need::Other(vm::check_tools)])
        .runs(|| vm::stage(&candidate::server()?, sim::today() * 100, 100)),
    stage("vm-units", &[Nightly], "the package's units and doctor under cgroup v2")
        .needs(&[Need::Server, Need::Other(vm::units::check_tools)])
        .runs(|| vm::units::run(&candidate::server()?)),
    stage(
        "age",
        &[Gate],
        "the tenth year of a cluster, on a dynamic build of the same sources, whose clock can be stepped",
    )
    .needs(&[Need::Program("cc", "install a C compiler")])
    .runs(|| scenarios::run(&["age"])),
    stage(
        "libraries",
        &[Gate, Proves(&promises::LIBRARIES)],
        "six client libraries through a kill, a rolling restart and a compaction, beside etcd",
    )
    .needs(&[Need::Program("javac", "install a JDK 25"), Need::Program("mvn", "install Maven 3.10")])
    .runs(|| e2e(&["libraries"])),
    stage(
        "salvage",
        &[Nightly],
        "500 damaged directories, and 1,000 with lost writes or from slow copies, with seeds that change daily",
    )
    .needs(SERVER_AND_GO)
    .runs(|| e2e(&["salvage", "--seed", &(sim::today() * 100).to_string()])),
    // With fewer, `salvage::disks` does not have each release quiet and busy, and then an API server.
    stage(
        "salvage",
        &[Gate],
        "450 damaged directories of etcd 3.4 to 3.7 and Dolmen, and 450 with lost writes or from slow copies",
    )
    .needs(&[Need::Program("kube-apiserver", "conda-forge's package kubernetes-server has it")])
    .runs(|| drawn(&["salvage", "--directories=450"])),
    stage("twin", &[Nightly], "twenty pairs of a fault and an event, beside etcd")
        .needs(SERVER_AND_GO)
        .runs(|| e2e(&["twin", "--sample", "20", "--seed", &sim::today().to_string()])),
    stage("twin", &[Gate], "6 pairs of a fault and an event, beside etcd").runs(|| drawn(&["twin", "--sample=6"])),
    stage("interop", &[Nightly], "the suites that `ci` shortens or leaves out, in full")
        .needs(&[Need::Server, Need::Go, LAST_RELEASE])
        .runs(|| e2e(&nightly::SHORTENED)),
    stage(
        "libraries",
        &[Nightly],
        "six client libraries through a kill, a rolling restart and a compaction, beside etcd",
    )
    .needs(SERVER_AND_GO)
    .runs(|| e2e(&["libraries"])),
    stage("power-loss", &[Nightly, Proves(&promises::POWER_LOSS)], "three members on ext4 and XFS lose power")
        .needs(&[Need::Server])
        .runs(|| e2e(&["power-loss"])),
    stage(
        "common",
        &[Gate, Proves(&promises::ETCD_CLIENTS)],
        "5 functions of etcd's tests/common, also on mixed clusters",
    )
    .runs(|| drawn(&["mixed", "--sample=5"])),
    stage("e2e", &[Gate, Proves(&promises::ETCD_CLIENTS)], "12 functions of etcd's tests/e2e")
        .runs(|| drawn(&["e2e", "--sample=12"])),
    stage("kubernetes-tests", &[Gate], "10 of Kubernetes' integration tests of the API server")
        .runs(|| drawn(&["kubernetes-tests", "--sample=10", "--run=apiserver/"])),
    stage("systemd", &[Nightly], "the manual's commands on Debian with systemd, from Debian's etcd")
        .needs(&[Need::Server])
        .runs(|| e2e(&["systemd"])),
    stage("systemd", &[Gate], "4 scenarios of the manual, with the packages on Debian").runs(gate::systemd),
    stage("doctor-hosts", &[Nightly], "doctor names the faults of etcd under systemd and kubeadm")
        .needs(SERVER_AND_GO)
        .runs(nightly::doctor_on_hosts),
    stage(
        "kube",
        &[Gate],
        "3 scenarios of the Helm chart, 2 on three nodes, from etcd to the image and back, and one more guide",
    )
    .needs(&[Need::Other(kube::check_lab)])
    .runs(gate::kubeadm_labs),
    stage("previous", &[Gate], "the last release's Rust tests, and one of its other suites")
        .needs(&[LAST_RELEASE])
        .runs(gate::previous_release),
    stage("import", &[Gate], "migration from and to etcd's files, in its quick form")
        .runs(|| e2e(&["import", "--quick"])),
    stage("soak", &[Nightly], "90 minutes of traffic and faults, without a lost write or a leak")
        .needs(&[Need::Server])
        .runs(|| under_load("soak")),
    stage("soak", &[Gate], "three minutes of Kubernetes' traffic with TLS, users, backups and faults")
        .runs(|| e2e(&["soak", "--minutes=3"])),
    stage("leak", &[Nightly], "the live heap stays level").needs(SERVER_AND_GO).runs(|| under_load("leak")),
    stage(
        "age",
        &[Nightly],
        "the tenth year of a cluster costs what its first month does, on a dynamic build of the sources",
    )
    .needs(&[Need::Program("cc", "install a C compiler")])
    .runs(|| scenarios::run(&["age"])),
    stage("robustness", &[Nightly], "etcd's tests/robustness").needs(SERVER_AND_GO).runs(|| e2e(&["robustness"])),
    stage("shadow", &[Nightly], "a shadow of each etcd release, and the ways back")
        .needs(SERVER_AND_GO)
        .runs(|| under_load("shadow")),
    stage("mixed", &[Nightly], "etcd's tests/common on mixed clusters").needs(SERVER_AND_GO).runs(|| e2e(&["mixed"])),
    stage("e2e", &[Nightly], "etcd's tests/e2e").needs(SERVER_AND_GO).runs(|| e2e(&["e2e"])),
    stage("buckets", &[Nightly], "backups in an emulated S3 bucket with Object Lock")
        .needs(&[Need::Server, Need::Go, Need::Program("python3", "install Python 3.15 with venv and pip")])
        .runs(|| e2e(&["buckets"])),
    stage("stores", &[Nightly], "a full cycle of backups on MinIO, under the guide's policy, and on Azurite")
        .needs(&[Need::Server])
        .runs(|| e2e(&["stores"])),
    stage("kubernetes", &[Nightly], "a real API server on three members, a proxy and a read replica")
        .needs(SERVER_AND_GO)
        .runs(|| e2e(&["kubernetes"])),
    stage(
        "kubernetes-tests",
        &[Nightly],
        "Kubernetes' integration tests of the API server, storage, encryption and garbage collection",
    )
    .needs(SERVER_AND_GO)
    .runs(|| e2e(&["kubernetes-tests"])),
    stage(
        "kubernetes-storage",
        &[Nightly],
        "Kubernetes' model of storage correctness, on its etcd store and its watch cache",
    )
    .needs(SERVER_AND_GO)
    .runs(|| e2e(&["kubernetes-storage"])),
    stage("dependents", &[Nightly], "the tests of Cilium, Vitess and Dapr, with etcd 3.6 as the control")
        .needs(SERVER_AND_GO)
        .runs(|| e2e(&["dependents"])),
    stage("undo-model", &[Nightly], "the model test of undo with 20,000 seeds")
        .runs(|| nightly::model("dolmen-undo", "--lib", "tests::the_model_")),
    stage(
        "interop",
        &[Gate],
        "etcd's clients and files, the same requests to both servers, shadows, undo and the manual",
    )
    .needs(&[Need::Go])
    .runs(|| e2e(&[gate::INTEROP, &["--ci"]].concat())),
    stage("kill9", &[Gate], "kill -9 under load").runs(|| e2e(&["kill9", "--quick"])),
    stage("hostile", &[Gate], "the quick process scenarios").runs(|| e2e(&["hostile", "--ci"])),
    stage("doctor", &[Gate], "doctor names the cause of each staged fault first").runs(|| e2e(&["doctor"])),
    stage("disasters", &[Gate], "three disasters in a row, with backups on SeaweedFS")
        .needs(&[Need::Other(gate::check_seaweed)])
        .runs(|| e2e(&["recovery::disasters"])),
    stage("controllers", &[Nightly], "undo under Kubernetes' controllers, plain and encrypted, and a full quota")
        .needs(&[Need::Server])
        .runs(|| e2e(&["controllers"])),
    stage("controllers", &[Gate], "one scenario under Kubernetes' controllers")
        .needs(&[Need::Program("kube-controller-manager", "conda-forge's package kubernetes-server has it")])
        .runs(|| drawn(&["controllers", "--draw=1"])),
    stage("controllers-next", &[Nightly], "the same under the API server and the controllers of Kubernetes 1.38")
        .needs(SERVER_AND_GO)
        .runs(nightly::controllers_138),
    stage("kube", &[Nightly], "the Helm chart and the guides for Kubernetes, in a lab with kubeadm")
        .needs(&[Need::Server, Need::Other(kube::check_tools)])
        .runs(kube::stage),
    stage("tools-diff", &[Gate], "the same command lines given to etcd's tools and to Dolmen's")
        .runs(|| e2e(&["tools-diff"])),
    stage("console", &[Gate], "the console in Chromium")
        .needs(&[console::NPM, console::CHROMIUM])
        .runs(|| console::test(gate::server()?)),
    // The long checks of `evidence` have six hours on two cores. The stages in parts and the soak test take 190
    // minutes of that. The rest is for the other stages, and for parts that end after their stage's time.
    stage("sim", &[Proves(&promises::AGREEMENT)], "the simulator, with 1,000 seeds in a part").runs_in_parts(
        100,
        40,
        evidence::simulate,
    ),
    stage("robustness", &[Proves(&promises::LINEARIZABILITY)], "etcd's tests/robustness")
        .needs(&[Need::Go, Need::Program("strace", "install the package strace")])
        .runs_in_parts(19, 35, |part| evidence::scenarios(&["robustness"], part)),
    stage("settings", &[Proves(&promises::COMBINATIONS)], "scenarios in every pair of values of a setting")
        .needs(&[Need::Go, LAST_RELEASE])
        .runs_in_parts(25, 35, |part| evidence::scenarios(&["settings", "--pairs"], part)),
    stage("vm", &[Proves(&promises::WHOLE_BINARY)], "the emulated machine, with 8 seeds in a part")
        .needs(&[Need::Go, Need::Other(vm::check_tools)])
        .runs_in_parts(13, 20, evidence::emulate),
    stage("vm-arm64", &[Proves(&promises::ARM64)], "4 seeds of the emulated machine, on a build for arm64")
        .needs(&[Need::Go, Need::Other(evidence::check_arm64)])
        .runs(evidence::emulate_arm64),
    stage(
        "crash-points",
        &[Proves(&promises::INTERRUPTIONS)],
        "each operation, killed at 20 drawn calls in each setting",
    )
    .needs(GO)
    .runs(|| drawn(&["crash-points", "--sample=20"])),
    stage("kubernetes-tests", &[Proves(&promises::KUBERNETES)], "4 of Kubernetes' integration tests from each package")
        .needs(GO)
        .runs(|| drawn(&["kubernetes-tests", "--sample=4"])),
    stage("nodes", &[Proves(&promises::CHART)], "all scenarios of the Helm chart on three nodes")
        .needs(&[Need::Go, Need::Other(kube::check_lab)])
        .runs(|| e2e(&["kube::nodes"])),
    stage("twin", &[Proves(&promises::AVAILABILITY)], "every pair of a fault and an event, beside etcd")
        .needs(GO)
        .runs(|| e2e(&["twin"])),
    stage("soak", &[Proves(&promises::STABILITY)], "60 minutes of traffic and faults, without a lost write or a leak")
        .runs(evidence::soak),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_command_has_each_name_once() {
        for stages in [with(Ci), with(Nightly), with(Gate), with_promises()] {
            let mut names = BTreeSet::new();
            stages.iter().for_each(|stage| assert!(names.insert(stage.name), "{stage}"));
        }
    }

    #[test]
    fn each_promise_has_a_stage_and_each_such_stage_a_row() {
        let counts = promises::ALL.map(|promise| with(Proves(promise)).len());
        assert!(!counts.contains(&0), "{counts:?}");
        assert_eq!(counts.iter().sum::<usize>(), with_promises().len());
    }
}
