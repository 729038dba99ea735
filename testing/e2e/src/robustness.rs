//! etcd's robustness suite: traffic during a fault, then its checks of linearizability and of the guarantees of watches.
//!
//! Most of its faults need gofail, which only a Go server has. A patched copy of the suite runs those that do not.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::go::{self, GoBinary};
use crate::run::{self, Result, Scratch};

const MODULE: &str = "go.etcd.io/etcd/tests/v3";

/// The suite gives its linearizability checker five minutes.
const LIMIT: Duration = Duration::from_secs(480);

const TRAFFIC: [&str; 4] =
    ["EtcdHighTraffic", "EtcdTrafficDeleteLeases", "KubernetesHighTraffic", "KubernetesLowTraffic"];

/// The number of members, and a variable of the suite's package `failpoint`.
const FAULTS: [(usize, &str); 6] = [
    (1, "KillFailpoint"),
    (3, "KillFailpoint"),
    (3, "BlackholePeerNetwork"),
    (3, "DelayPeerNetwork"),
    (3, "DropPeerNetwork"),
    (3, "MemberReplace"),
];

/// What is special about the members of a round, as a case of the shell script that starts each of them.
const SETUPS: [(&str, &str); 3] = [
    ("plain", ""),
    // The suite's requests time out after 200 ms, and its checker does not finish if many have an unknown outcome.
    (
        "slow-disk",
        "*-test-0\\ *) exec strace -D -f --seccomp-bpf -o/dev/null -etrace=fsync,fdatasync \
         -einject=fsync,fdatasync:delay_enter=50000 \"$0-dolmen\" \"$@\" ;;",
    ),
    ("mixed", "*-test-0\\ *) exec \"$0-go\" \"$@\" ;;"),
];

/// A file of the suite, a text in it, and its replacement.
const PATCHES: [(&str, &str, &str); 5] = [
    ("scenarios/scenarios.go", "WithGoFailEnabled(true)", "WithGoFailEnabled(false)"),
    ("failpoint/failpoint.go", "range allFailpoints", "range selected()"),
    // Its reader of the log panics on a listing of alarms, which changes nothing. One carries Dolmen's timeline.
    (
        "report/wal.go",
        "case raftReq.ClusterVersionSet != nil",
        "case raftReq.Alarm != nil && raftReq.Alarm.Action == 0, raftReq.ClusterVersionSet != nil",
    ),
    // Each founder writes the entries of term 1 itself, and etcd's releases and Dolmen encode them differently.
    (
        "report/wal.go",
        "bytes.Equal(e1.GetData(), e2.GetData())",
        "(e1.GetTerm() == 1 || bytes.Equal(e1.GetData(), e2.GetData()))",
    ),
    // The proxy in front of a peer port stops for good after 16 unread errors, such as connections before the member listens.
    (
        "../framework/e2e/etcd_process.go",
        "case <-ep.proxy.Ready():",
        "case <-ep.proxy.Ready(): go func(all <-chan error, done <-chan struct{}) { \
         for { select { case err := <-all: fmt.Println(\"proxy:\", err); case <-done: return } } \
         }(ep.proxy.Error(), ep.proxy.Done())",
    ),
];

/// What the suite logs when its checks have run and passed.
const VERDICTS: [&str; 3] = ["Linearization success", "Watch validation success", "Serializable validation success"];

/// Runs every kind of traffic with every fault and setup, or the rounds whose names contain `only`.
pub fn run(server: &Path, only: Option<&str>) -> Result {
    let mut rounds = Vec::new();
    for (size, fault) in FAULTS {
        for traffic in TRAFFIC {
            let test = format!("{traffic}/ClusterOfSize{size}");
            let setups = if size == 1 { &SETUPS[..1] } else { &SETUPS };
            rounds.extend(
                setups.iter().map(|(name, case)| (format!("{test}/{fault}/{name}"), test.clone(), fault, case)),
            );
        }
    }
    rounds.retain(|(name, ..)| only.is_none_or(|part| name.contains(part)));
    if rounds.is_empty() {
        return Err("no such round: a name looks like EtcdHighTraffic/ClusterOfSize3/KillFailpoint/mixed".into());
    }
    let scratch = Scratch::new("robustness")?;
    let suite = build(&scratch.dir)?;
    run::place(server, &scratch.dir.join("etcd-dolmen"))?;
    run::place(&GoBinary::Etcd37.build()?, &scratch.dir.join("etcd-go"))?;
    run::place(&GoBinary::Etcdctl.build()?, &scratch.dir.join("etcdctl"))?;
    let mut errors = Vec::new();
    for (name, test, fault, case) in rounds {
        let script = scratch.dir.join("etcd");
        run::write(&script, &format!("#!/bin/sh\ncase \"$*\" in {case} esac\nexec \"$0-dolmen\" \"$@\"\n"))?;
        run::run(Command::new("chmod").arg("+x").arg(&script))?;
        let outcome = run::stage(&name, || round(&suite, &scratch, &name, &test, fault));
        run::count(u64::from(outcome.is_ok()), u64::from(outcome.is_err()));
        errors.extend(outcome.err());
    }
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// Builds the patched suite in `dir`, with the versions that `testing/interop` pins, and returns its path.
fn build(dir: &Path) -> Result<PathBuf> {
    run::copy_tree(&go::module_dir(MODULE)?, &dir.join("tests"))?;
    let sources = dir.join("tests/robustness");
    for (file, old, new) in PATCHES {
        let text = run::read(&sources.join(file))?;
        if !text.contains(old) {
            return Err(format!("the suite has changed: {file} no longer has {old:?}"));
        }
        run::write(&sources.join(file), &text.replace(old, new))?;
    }
    let cases = FAULTS.map(|(_, it)| format!("if os.Getenv(\"FAULT\") == {it:?} {{ return []Failpoint{{{it}}} }}\n"));
    let selected = format!("func selected() []Failpoint {{\n{}return nil\n}}", cases.concat());
    run::write(&sources.join("failpoint/selected.go"), &format!("package failpoint\nimport \"os\"\n{selected}\n"))?;
    for name in ["go.mod", "go.sum"] {
        run::write(&dir.join(name), &run::read(&run::root().join("testing/interop").join(name))?)?;
    }
    run::run(go::command(dir).args(["mod", "edit", &format!("-replace={MODULE}=./tests")]))?;
    run::run(go::command(dir).args(["test", "-c", "-vet=off", &format!("{MODULE}/robustness")]))?;
    Ok(dir.join("robustness.test"))
}

fn round(suite: &Path, scratch: &Scratch, name: &str, test: &str, fault: &str) -> Result {
    let reports = run::target().join("xtask/robustness-reports").join(name.replace('/', "-"));
    run::make_dir(&reports)?;
    let mut command = Command::new(suite);
    command.current_dir(scratch.dir.join("tests/robustness")).env("FAULT", fault).env("RESULTS_DIR", &reports);
    // Includes the members' logs in the output.
    command.env("EXPECT_DEBUG", "1");
    command.args(["-test.v", &format!("-test.run=TestRobustnessExploratory/{test}"), "--bin-dir"]).arg(&scratch.dir);
    let mut output = String::new();
    let ended = run::watch(scratch.home(&mut command), Some(LIMIT), &mut |line| output.extend([line, "\n"]))?;
    scratch.clear();
    let missing = VERDICTS.iter().find(|verdict| !output.contains(**verdict));
    let why = match (missing, ended.code) {
        // The suite saves the members' data after every round.
        (None, Some(0)) => return std::fs::remove_dir_all(&reports).map_err(|error| error.to_string()),
        (Some(verdict), _) => format!("the suite did not report {verdict:?}"),
        (None, _) => "the history is valid, but another check failed, such as that of the request rate".to_owned(),
    };
    let log = reports.join("suite.log");
    run::write(&log, &output)?;
    Err(format!("{why}; see {}", log.display()))
}
