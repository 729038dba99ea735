//! Runs the test programs of `testing/interop`, which use etcd's Go client.

use std::path::Path;
use std::process::Command;

use crate::go::{self, GoBinary};
use crate::run::{self, Result, Scratch};
use crate::runner::Test;
use crate::{builds, options};

/// Known differences from etcd 3.6; `differential --list` explains them.
const KNOWN_DIFFERENCES: &str = "range-stream,malformed-code,oversize-text,check-order,auth-status,strangers-members";

/// What the gateway must add to the answers of etcd 3.7; `testing/interop/cmd/gateway/additions.go` explains it.
const GATEWAY_ADDITIONS: &str = "keys-only-lease,error-text,stream-error-codes";

/// The names of the scenarios of [`kill9`], and their arguments.
const KILLS: [(&str, &str); 4] = [
    ("leader", "--members 3 --victim leader"),
    ("all", "--members 3 --victim all"),
    ("only-member", "--members 1 --victim all"),
    ("changing-members", "--members 3 --victim random --change-members"),
];

pub fn tests() -> Vec<Test> {
    let quick = options::QUICK.is_set();
    let mut tests = vec![
        Test::new("client::one-member", |server| client(server, "1", "with one member")).in_ci(),
        Test::new("client::three-members", |server| client(server, "3", "with three members")).in_ci(),
        Test::new("certificates", certificates).in_ci(),
        Test::new("encodings", move |server| encodings(server, quick)),
        Test::new("gateway", move |server| gateway(server, quick)).in_ci(),
    ];
    // Several seeds of moderate length reach more states than one long run, whose key space fills up.
    for seed in 1..=5 {
        let test = Test::new(format!("differential::{seed}"), move |server| differential(server, seed, quick));
        tests.push(test.in_ci_if(seed == 1));
    }
    for (name, arguments) in KILLS {
        tests.push(Test::new(format!("kill9::{name}"), move |server| kill9(server, arguments, quick)).in_ci().alone());
    }
    for (through, objects) in [("members", "2000"), ("proxy", "500"), ("replica", "500")] {
        let test = Test::new(format!("kubernetes::{through}"), move |server| kubernetes(server, through, objects));
        tests.push(test.in_shared_network());
    }
    tests
}

/// Uses a namespace of a real API server: deletes and restores it, reads it, and changes it while members restart. The API
/// server calls the members, a proxy or a read replica.
fn kubernetes(server: &Path, through: &str, objects: &str) -> Result {
    go::build(&[GoBinary::KubeApiserver, GoBinary::Kubernetes])?;
    let scratch = Scratch::new("kubernetes")?;
    let mut command = Command::new(GoBinary::Kubernetes.path());
    command.arg("--server").arg(server).arg("--apiserver").arg(GoBinary::KubeApiserver.path());
    run::run(scratch.home(command.args(["--through", through, "--objects", objects])))
}

/// Runs our tests with the Go client, and those of bbolt files. `variant` ends the names of skipped functions.
fn client(server: &Path, members: &str, variant: &str) -> Result {
    go::build(&[GoBinary::InteropTest, GoBinary::Etcdutl])?;
    let scratch = Scratch::new("client")?;
    let mut tests = Command::new(GoBinary::InteropTest.path());
    tests.current_dir(run::root().join("testing/interop")).arg("-test.v").arg("-test.timeout=15m");
    tests.env("DOLMEN_SERVER", server).env("DOLMEN_MEMBERS", members);
    tests.env("DOLMEN_BOLT_TOOL", builds::path(builds::BOLT));
    tests.env("DOLMEN_ETCDUTL", GoBinary::Etcdutl.path());
    let mut has_run = false;
    let ended = run::watch(scratch.home(&mut tests), None, &mut |line| {
        println!("{line}");
        has_run |= line.starts_with("--- PASS");
        if let Some((name, _)) = line.trim_start().strip_prefix("--- SKIP: ").and_then(|rest| rest.split_once(' ')) {
            run::skip(&format!("{name} {variant}"), "the test's output has the reason");
        }
    })?;
    ended.ok(&tests)?;
    if has_run { Ok(()) } else { Err("no test function ran".into()) }
}

/// Sends the same HTTP requests to the JSON gateways of Dolmen and etcd, and compares the responses.
fn gateway(server: &Path, quick: bool) -> Result {
    go::build(&[GoBinary::Gateway, GoBinary::Etcd37])?;
    let scratch = Scratch::new("gateway")?;
    let damaged = if quick { "2000" } else { "50000" };
    let mut command = Command::new(GoBinary::Gateway.path());
    command.arg("--a").arg(GoBinary::Etcd37.path()).arg("--b").arg(server).args(["--damaged", damaged]);
    command.args(["--additions", GATEWAY_ADDITIONS]);
    run::run(scratch.home(&mut command))
}

/// Sends requests in unusual protobuf encodings to clusters of Dolmen and Go members, and compares the members' states.
/// It uses etcd 3.6.16, which misreads an encoding that later releases read correctly.
fn encodings(server: &Path, quick: bool) -> Result {
    go::build(&[GoBinary::Encodings, GoBinary::Etcd3616, GoBinary::Etcd37])?;
    let scratch = Scratch::new("encodings")?;
    let mut command = Command::new(GoBinary::Encodings.path());
    command.arg("--server").arg(server).args(["--requests", if quick { "250" } else { "5000" }]);
    command.arg("--etcd36").arg(GoBinary::Etcd3616.path()).arg("--etcd37").arg(GoBinary::Etcd37.path());
    run::run(scratch.home(&mut command))
}

/// Presents the same certificates and keys to the ports and the etcdctl of Dolmen and etcd.
fn certificates(server: &Path) -> Result {
    go::build(&[GoBinary::Certificates, GoBinary::Etcd37, GoBinary::Etcdctl])?;
    let scratch = Scratch::new("certificates")?;
    let mut command = Command::new(GoBinary::Certificates.path());
    command.arg("--server").arg(server);
    command.arg("--etcd").arg(GoBinary::Etcd37.path()).arg("--etcdctl").arg(GoBinary::Etcdctl.path());
    run::run(scratch.home(&mut command))
}

/// Sends the same random requests to Dolmen and the last release of etcd, and compares the responses.
fn differential(server: &Path, seed: u64, quick: bool) -> Result {
    go::build(&[GoBinary::Differential, GoBinary::Etcd36])?;
    let scratch = Scratch::new("differential")?;
    let operations = if quick { "5000" } else { "20000" };
    let mut command = Command::new(GoBinary::Differential.path());
    command.arg("--a").arg(server).arg("--b").arg(GoBinary::Etcd36.path());
    command.args(["--ops", operations, "--seed", &seed.to_string(), "--allow", KNOWN_DIFFERENCES]);
    // Dolmen would lift the alarms that the requests raise for members that do not exist, sooner or later.
    command.env("ETCD_AUTO_DISARM", "false");
    run::run(scratch.home(&mut command))
}

/// Sends SIGKILL to members under load, and checks that no acknowledged write is lost.
fn kill9(server: &Path, arguments: &str, quick: bool) -> Result {
    let scratch = Scratch::new("kill9")?;
    let mut command = Command::new(GoBinary::Kill9.build()?);
    command.arg("--server").arg(server).args(["--rounds", if quick { "3" } else { "30" }]).args(arguments.split(' '));
    run::run(scratch.home(&mut command))
}
