//! The tests of programs that use etcd: Cilium, Vitess and Dapr. Each suite runs on etcd 3.6 as a control, and then on the
//! server under test, where the same tests must pass.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::go::{self, GoBinary};
use crate::member::Cluster;
use crate::run::{self, Result, Scratch};
use crate::runner::{self, Test};

/// The time limit for the tests of one package.
const LIMIT: Duration = Duration::from_secs(600);
/// The ports of the member. Cilium's tests expect the first.
const PORTS: [u16; 3] = [4002, 4003, 4004];

struct Suite {
    /// Also the folder of its Go module, below `testing/interop`.
    name: &'static str,
    packages: &'static [&'static str],
    /// Whether the tests start their own members, with the `etcd` on their path.
    starts_members: bool,
    /// Further arguments of the test programs.
    arguments: &'static [&'static str],
}

const SUITES: [Suite; 3] = [
    Suite {
        name: "cilium",
        packages: &[
            "github.com/cilium/cilium/pkg/kvstore",
            "github.com/cilium/cilium/pkg/kvstore/store",
            "github.com/cilium/cilium/pkg/kvstore/allocator",
        ],
        starts_members: false,
        arguments: &[],
    },
    Suite {
        name: "vitess",
        packages: &["vitess.io/vitess/go/vt/topo/etcd2topo"],
        starts_members: true,
        // This one tests `vtctldclient`, which contains most of Vitess.
        arguments: &["-test.skip=^TestEtcd2TopoGetTabletsPartialResults$"],
    },
    Suite { name: "dapr", packages: &["."], starts_members: false, arguments: &[] },
];

pub fn tests() -> [Test; 3] {
    SUITES.map(|suite| Test::new(format!("dependents::{}", suite.name), move |server| suite.run(server)))
}

/// The built tests of a package.
struct Program {
    path: PathBuf,
    /// The package's folder, in which they find their files.
    folder: PathBuf,
}

impl Suite {
    fn run(&self, server: &Path) -> Result {
        if !runner::is_root() {
            return runner::skip("its tests use fixed ports and delete all keys there, so it needs its own network");
        }
        let etcd = GoBinary::Etcd36.build()?;
        let programs = self.packages.iter().map(|package| self.build(package)).collect::<Result<Vec<_>>>()?;
        let control = self.run_on(&etcd, &programs).map_err(|why| format!("the control, etcd 3.6, fails: {why}"))?;
        let tested = self.run_on(server, &programs)?;
        for name in &tested.skipped {
            run::skip(&format!("{} {name}", self.name), "the test has skipped itself");
        }
        let lacking: Vec<&String> = control.passed.difference(&tested.passed).collect();
        if !lacking.is_empty() {
            return Err(format!("these tests pass only on etcd 3.6: {lacking:?}"));
        }
        let [passed, skipped, on_etcd] = [&tested.passed, &tested.skipped, &control.passed].map(BTreeSet::len);
        println!("{}: {passed} tests and subtests passed, {skipped} skipped; {on_etcd} passed on etcd 3.6", self.name);
        Ok(())
    }

    fn build(&self, package: &str) -> Result<Program> {
        let module = run::root().join("testing/interop").join(self.name);
        let last = package.rsplit_once('/').map_or("driver", |(_, last)| last);
        let path = run::target().join("judges").join(format!("{}-{last}.test", self.name));
        run::run(go::command(&module).args(["test", "-c", "-vet=off", "-o"]).arg(&path).arg(package))?;
        let folder = run::text(go::command(&module).args(["list", "-f", "{{.Dir}}", package]))?;
        Ok(Program { path, folder: folder.trim().into() })
    }

    /// Runs each program on fresh data.
    fn run_on(&self, server: &Path, programs: &[Program]) -> Result<Verdicts> {
        let mut all = Verdicts::default();
        for program in programs {
            let scratch = Scratch::new(self.name)?;
            let etcd = scratch.dir.join("etcd");
            run::place(server, &etcd)?;
            let start = || Cluster::start_at(&etcd, &PORTS, &scratch.dir.join("cluster"), &[], None);
            let _member = (!self.starts_members).then(start).transpose()?;
            let verdicts = self.test(program, &scratch)?;
            all.passed.extend(verdicts.passed);
            all.skipped.extend(verdicts.skipped);
        }
        Ok(all)
    }

    fn test(&self, program: &Program, scratch: &Scratch) -> Result<Verdicts> {
        let mut path = OsString::from(&scratch.dir);
        path.extend([":".into(), std::env::var_os("PATH").unwrap_or_default()]);
        let mut command = Command::new(&program.path);
        command.current_dir(&program.folder).arg("-test.v").args(self.arguments).env("PATH", path);
        command.env("DOLMEN_ENDPOINTS", format!("127.0.0.1:{}", PORTS[0]));
        // Without this, Cilium skips the tests that need etcd.
        command.env("INTEGRATION_TESTS", "1");
        let mut output = String::new();
        let ended = run::watch(scratch.home(&mut command), Some(LIMIT), &mut |line| output.extend([line, "\n"]))?;
        scratch.clear();
        ended.ok(&command).and_then(|()| Verdicts::read(&output)).inspect_err(|_| println!("{output}"))
    }
}

/// The names of tests and subtests, by their result.
#[derive(Debug, Default)]
struct Verdicts {
    passed: BTreeSet<String>,
    skipped: BTreeSet<String>,
}

impl Verdicts {
    /// Reads the verbose output of Go tests. It is an error if one has failed, or none has passed.
    fn read(output: &str) -> Result<Self> {
        let named = |verdict: &str| -> BTreeSet<String> {
            let lines = output.lines().filter_map(|line| line.trim_start().strip_prefix(verdict));
            lines.filter_map(|rest| rest.split(' ').next()).map(str::to_owned).collect()
        };
        let (passed, failed) = (named("--- PASS: "), named("--- FAIL: "));
        if !failed.is_empty() {
            return Err(format!("these tests have failed: {failed:?}"));
        }
        if passed.is_empty() {
            return Err("no test has passed".to_owned());
        }
        Ok(Self { passed, skipped: named("--- SKIP: ") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_skip_nor_an_empty_run_is_a_pass() {
        let verdicts = Verdicts::read("--- PASS: A (0.1s)\n    --- SKIP: A/b (0.0s)\nPASS\n").unwrap();
        assert_eq!((verdicts.passed, verdicts.skipped), (["A".to_owned()].into(), ["A/b".to_owned()].into()));
        for output in ["PASS\n", "--- SKIP: A (0.0s)\nPASS\n", "--- PASS: A (0.1s)\n--- FAIL: B (0.1s)\n"] {
            assert!(Verdicts::read(output).is_err(), "{output}");
        }
    }
}
