//! `cargo xtask interop`: tests Dolmen's compatibility with etcd's own programs, client and tests.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::buckets;
use crate::builds;
use crate::draw::Draw;
use crate::etcd_suites::{self, Forms};
use crate::formats;
use crate::go::{self, GoBinary};
use crate::import;
use crate::kubernetes_storage;
use crate::kubernetes_tests;
use crate::metrics;
use crate::old_clients;
use crate::operations;
use crate::robustness;
use crate::run::{self, Arguments, Result, Scratch, stage};
use crate::scripts;
use crate::shadow;
use crate::undo_from_snapshot;

/// Known differences between 3.6 and 3.7; `differential --list` explains them.
const KNOWN_DIFFERENCES: &str =
    "keys-only-lease,range-stream,malformed-code,oversize-text,check-order,auth-status,strangers-members";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Suite {
    Client,
    OldClients,
    Common,
    Mixed,
    E2e,
    Differential,
    Gateway,
    Encodings,
    Certificates,
    Kill9,
    Files,
    Import,
    Shadow,
    Undo,
    Tools,
    Scripts,
    Operations,
    Metrics,
    Buckets,
    Kubernetes,
    KubernetesTests,
    KubernetesStorage,
    Robustness,
}

const SUITES: &[(&str, Suite)] = &[
    ("client", Suite::Client),
    ("old-clients", Suite::OldClients),
    ("files", Suite::Files),
    ("import", Suite::Import),
    ("shadow", Suite::Shadow),
    ("undo", Suite::Undo),
    ("differential", Suite::Differential),
    ("gateway", Suite::Gateway),
    ("encodings", Suite::Encodings),
    ("certificates", Suite::Certificates),
    ("kill9", Suite::Kill9),
    ("common", Suite::Common),
    ("mixed", Suite::Mixed),
    ("e2e", Suite::E2e),
    ("tools", Suite::Tools),
    ("scripts", Suite::Scripts),
    ("operations", Suite::Operations),
    ("metrics", Suite::Metrics),
    ("buckets", Suite::Buckets),
    ("kubernetes", Suite::Kubernetes),
    ("kubernetes-tests", Suite::KubernetesTests),
    ("kubernetes-storage", Suite::KubernetesStorage),
    ("robustness", Suite::Robustness),
];

/// The suites that `--quick` runs only if `--suite` names them. `ci` has stages for the first two, `nightly` for all.
const NOT_QUICK: &[Suite] = &[
    Suite::Kill9,
    Suite::Common,
    Suite::Import,
    Suite::Encodings,
    Suite::Tools,
    Suite::Scripts,
    Suite::Mixed,
    Suite::E2e,
    Suite::Buckets,
    Suite::Robustness,
];

/// Runs `cargo xtask interop` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    let (mut quick, mut only) = (false, None);
    // Any server can be tested, for example Go's as a control.
    let mut server = None;
    let (mut functions, mut bolt, mut load) = (None, None, None);
    let mut control = false;
    let mut draw = Draw::default();
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--quick" => quick = true,
            "--control" => control = true,
            "--server" => server = Some(PathBuf::from(arguments.value(name)?)),
            "--bolt" => bolt = Some(PathBuf::from(arguments.value(name)?)),
            "--load" => load = Some(PathBuf::from(arguments.value(name)?)),
            "--run" => functions = Some(arguments.value(name)?.to_owned()),
            "--suite" => {
                let wanted = arguments.value(name)?;
                let found = SUITES.iter().find(|(known, _)| *known == wanted);
                only = Some(found.ok_or_else(|| format!("no suite {wanted:?}"))?.1);
            }
            "--draw" => draw.count = Some(arguments.parsed(name)?),
            "--seed" => draw.seed = arguments.parsed(name)?,
            other => return Err(format!("unknown argument {other}")),
        }
    }
    let can_draw =
        matches!(only, Some(Suite::Common | Suite::Mixed | Suite::E2e | Suite::Robustness | Suite::KubernetesTests));
    if draw.count.is_some() && !can_draw {
        return Err("--draw needs --suite common, mixed, e2e, robustness or kubernetes-tests".into());
    }
    go::check()?;
    let server = match server {
        Some(path) => path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))?,
        None => builds::program("dolmen")?,
    };
    let mut failures = Vec::new();
    for (name, suite) in SUITES {
        // Kubernetes takes a quarter of an hour to build.
        let left_out = matches!(suite, Suite::Kubernetes | Suite::KubernetesTests | Suite::KubernetesStorage)
            || quick && NOT_QUICK.contains(suite);
        if only.map_or(left_out, |only| only != *suite) {
            continue;
        }
        let outcome = stage(&format!("interop {name}"), || match suite {
            Suite::Client => client(&server, bolt.as_deref()),
            Suite::OldClients => old_clients::run(&server),
            Suite::Files => formats::run(&server),
            Suite::Import => import::run(&server, if quick { import::QUICK } else { 50 }, functions.as_deref()),
            Suite::Shadow => shadow::run(&server, load.as_deref(), quick, functions.as_deref()),
            Suite::Undo => undo_from_snapshot::run(&server, quick),
            Suite::Differential => differential(&server, quick),
            Suite::Gateway => gateway(&server, quick),
            Suite::Encodings => encodings(&server, quick),
            Suite::Certificates => certificates(&server),
            Suite::Kill9 => kill9(&server, quick),
            Suite::Common => etcd_suites::run(&server, Forms::OneRelease, quick, functions.as_deref(), draw),
            Suite::Mixed => etcd_suites::run(&server, Forms::Mixed, quick, functions.as_deref(), draw),
            Suite::E2e => etcd_suites::run_e2e(&server, functions.as_deref(), draw),
            Suite::Tools => etcd_suites::run_tools((!control).then_some(&server), quick, functions.as_deref()),
            Suite::Scripts => scripts::run(&server, quick, functions.as_deref()),
            Suite::Operations => operations::run(&server, quick),
            Suite::Metrics => metrics::run(&server),
            Suite::Buckets => buckets::run(&server),
            Suite::Robustness => robustness::run(&server, functions.as_deref(), draw),
            Suite::KubernetesStorage => kubernetes_storage::run(&server),
            Suite::Kubernetes => kubernetes(&server),
            Suite::KubernetesTests => kubernetes_tests::run(&server, functions.as_deref(), draw),
        });
        failures.extend(outcome.err());
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// Runs a Go program whose result is its exit code, with its temporary files and servers in `scratch`.
///
/// `tests`: the program is a Go test, whose functions are counted; the text tells this run from its other runs.
fn run_program(scratch: &Scratch, command: &mut Command, tests: Option<&str>) -> Result {
    let ended = run::watch(scratch.home(command), None, &mut |line| {
        println!("{line}");
        let Some(variant) = tests else { return };
        run::count(line.starts_with("--- PASS").into(), line.starts_with("--- FAIL").into());
        if let Some((name, _)) = line.trim_start().strip_prefix("--- SKIP: ").and_then(|rest| rest.split_once(' ')) {
            run::skip(&format!("{name} {variant}"), "the test's output has the reason");
        }
    })?;
    let left = scratch.sweep();
    if left > 0 {
        println!("{left} processes were left over");
    }
    if tests.is_none() {
        let good = u64::from(ended.code == Some(0));
        run::count(good, 1 - good);
    }
    ended.ok(command)
}

/// Uses a namespace of a real API server: deletes and restores it, reads it, and changes it while members restart. The API
/// server calls the members, then a proxy, then a read replica.
fn kubernetes(server: &Path) -> Result {
    go::build(&[GoBinary::KubeApiserver, GoBinary::Kubernetes])?;
    for (through, objects) in [("members", "2000"), ("proxy", "500"), ("replica", "500")] {
        println!("--- through: {through}");
        let scratch = Scratch::new("kubernetes")?;
        let mut scenario = Command::new(GoBinary::Kubernetes.path());
        scenario.arg("--server").arg(server).arg("--apiserver").arg(GoBinary::KubeApiserver.path());
        run_program(&scratch, scenario.args(["--through", through, "--objects", objects]), None)?;
    }
    Ok(())
}

/// Runs our tests with the Go client against one member and three, and those of bbolt files. `bolt`: the example
/// program of `dolmen-bolt`, if it is built already.
fn client(server: &Path, bolt: Option<&Path>) -> Result {
    go::build(&[GoBinary::InteropTest, GoBinary::Etcdutl])?;
    let bolt = match bolt {
        Some(path) => path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))?,
        None => {
            builds::programs(&[])?;
            builds::path(builds::BOLT)
        }
    };
    let scratch = Scratch::new("client")?;
    for (members, variant) in [("1", "with one member"), ("3", "with three members")] {
        println!("--- members: {members}");
        let mut tests = Command::new(GoBinary::InteropTest.path());
        tests.current_dir(run::root().join("testing/interop")).arg("-test.v").arg("-test.timeout=15m");
        tests.env("DOLMEN_SERVER", server).env("DOLMEN_MEMBERS", members);
        tests.env("DOLMEN_BOLT_TOOL", &bolt);
        tests.env("DOLMEN_ETCDUTL", GoBinary::Etcdutl.path());
        run_program(&scratch, &mut tests, Some(variant))?;
    }
    Ok(())
}

/// Sends the same HTTP requests to the JSON gateways of Dolmen and etcd, and compares the responses.
fn gateway(server: &Path, quick: bool) -> Result {
    go::build(&[GoBinary::Gateway, GoBinary::Etcd37])?;
    let scratch = Scratch::new("gateway")?;
    let damaged = if quick { "2000" } else { "50000" };
    let mut command = Command::new(GoBinary::Gateway.path());
    command.arg("--a").arg(GoBinary::Etcd37.path()).arg("--b").arg(server).args(["--damaged", damaged]);
    run_program(&scratch, &mut command, None)
}

/// Sends requests in unusual protobuf encodings to clusters of Dolmen and Go members, and compares the members' states.
/// It uses etcd 3.6.16, which misreads an encoding that later releases read correctly.
fn encodings(server: &Path, quick: bool) -> Result {
    go::build(&[GoBinary::Encodings, GoBinary::Etcd3616, GoBinary::Etcd37])?;
    let scratch = Scratch::new("encodings")?;
    let mut command = Command::new(GoBinary::Encodings.path());
    command.arg("--server").arg(server).args(["--requests", if quick { "250" } else { "5000" }]);
    command.arg("--etcd36").arg(GoBinary::Etcd3616.path()).arg("--etcd37").arg(GoBinary::Etcd37.path());
    run_program(&scratch, &mut command, None)
}

/// Presents the same certificates and keys to the ports and the etcdctl of Dolmen and etcd.
fn certificates(server: &Path) -> Result {
    go::build(&[GoBinary::Certificates, GoBinary::Etcd37, GoBinary::Etcdctl])?;
    let scratch = Scratch::new("certificates")?;
    let mut command = Command::new(GoBinary::Certificates.path());
    command.arg("--server").arg(server);
    command.arg("--etcd").arg(GoBinary::Etcd37.path()).arg("--etcdctl").arg(GoBinary::Etcdctl.path());
    run_program(&scratch, &mut command, None)
}

/// Sends the same random requests to Dolmen and the last release of etcd, and compares the responses.
fn differential(server: &Path, quick: bool) -> Result {
    go::build(&[GoBinary::Differential, GoBinary::Etcd36])?;
    let scratch = Scratch::new("differential")?;
    // Several seeds of moderate length reach more states than one long run, whose key space fills up.
    let (seeds, operations) = if quick { (1, 5_000) } else { (5, 20_000) };
    for seed in 1..=seeds {
        let mut command = Command::new(GoBinary::Differential.path());
        command.arg("--a").arg(server).arg("--b").arg(GoBinary::Etcd36.path());
        command.args(["--ops", &operations.to_string(), "--seed", &seed.to_string(), "--allow", KNOWN_DIFFERENCES]);
        // Dolmen would lift the alarms that the requests raise for members that do not exist, sooner or later.
        command.env("ETCD_AUTO_DISARM", "false");
        run_program(&scratch, &mut command, None)?;
        scratch.clear();
    }
    Ok(())
}

/// Sends SIGKILL under load to the leader and to all members, and checks that no acknowledged write is lost.
fn kill9(server: &Path, quick: bool) -> Result {
    go::build(&[GoBinary::Kill9])?;
    let scratch = Scratch::new("kill9")?;
    let rounds = if quick { "3" } else { "30" };
    for (members, victim, more) in
        [("3", "leader", ""), ("3", "all", ""), ("1", "all", ""), ("3", "random", "--change-members")]
    {
        println!("--- {victim} of {members} {more}");
        let mut command = Command::new(GoBinary::Kill9.path());
        command.arg("--server").arg(server).args(["--members", members, "--rounds", rounds, "--victim", victim]);
        command.args(more.split_whitespace());
        run_program(&scratch, &mut command, None)?;
        scratch.clear();
    }
    Ok(())
}
