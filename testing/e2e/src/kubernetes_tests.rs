//! Kubernetes' own integration tests of the API server, storage, encryption and garbage collection.
//!
//! They start the `etcd` on their `PATH`. Each test function runs on its own, and one that fails is repeated on etcd: if it
//! fails there in the same way, it counts as skipped.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::draw::Draw;
use crate::go::{self, GoBinary};
use crate::member::free_ports;
use crate::options;
use crate::run::{self, Result, Scratch};

const MODULE: &str = "k8s.io/kubernetes";
/// The Go module that pins it.
const PINS: &str = "testing/interop/kubernetes";
/// Packages below `test/integration`.
const PACKAGES: [&str; 11] = [
    "etcd",
    "apimachinery",
    "apiserver",
    "client",
    "controlplane",
    "controlplane/transformation",
    "garbagecollector",
    "metrics",
    "namespace",
    "staleness",
    "storageversionmigrator",
];
/// The folder with the files that the tests read, and sometimes write.
const TREE: &str = "kubernetes";
/// The certificates of the test servers: a module, and a folder in it.
const CERTIFICATES: [(&str, &str); 3] = [
    (MODULE, "cmd/kube-apiserver/app/testing/testdata"),
    (MODULE, "pkg/controlplane/apiserver/samples/generic/server/testing/testdata"),
    ("k8s.io/apiextensions-apiserver", "pkg/cmd/server/testing/testdata"),
];
const LIMIT: Duration = Duration::from_secs(900);

/// The built tests of one package.
struct Package<'a> {
    scratch: &'a Scratch,
    program: PathBuf,
    sources: PathBuf,
}

/// Runs all test functions, or those whose names, such as `etcd/TestEtcdStoragePath`, begin with one of the
/// comma-separated texts of `--run`. `--sample` applies to each package.
pub fn run(server: &Path) -> Result {
    let only: String = options::RUN.get().unwrap_or_default();
    let only = Vec::from_iter(only.split(','));
    let scratch = Scratch::new("kubernetes-tests")?;
    for (folder, program) in [("dolmen", server), ("control", &GoBinary::Etcd37.build()?)] {
        run::make_dir(&scratch.dir.join(folder))?;
        run::place(program, &scratch.dir.join(folder).join("etcd"))?;
    }
    let tree = scratch.dir.join(TREE);
    copy_fixtures(&tree)?;
    let mut has_run = false;
    let mut failures = Vec::new();
    let is_wanted =
        |name: &&str| only.iter().any(|start| name.starts_with(start) || start.starts_with(&format!("{name}/")));
    for name in PACKAGES.into_iter().filter(is_wanted) {
        let (program, path) = (scratch.dir.join("tests"), format!("test/integration/{name}"));
        run::place(&build(name)?, &program)?;
        let package = Package { scratch: &scratch, program, sources: tree.join(path) };
        let listed = run::text(package.command("dolmen")?.arg("-test.list=^Test"))?;
        let mut functions: Vec<&str> = listed.lines().filter(|line| line.starts_with("Test")).collect();
        functions.retain(|function| only.iter().any(|start| format!("{name}/{function}").starts_with(start)));
        for function in Draw::of_sample().pick(functions, |function| function) {
            let name = format!("{name}/{function}");
            has_run = true;
            failures.extend(run::stage(&name, || package.judge(&name, function)).err());
        }
    }
    if !has_run {
        return Err(format!("no test begins with {only:?}: a name looks like etcd/TestEtcdStoragePath"));
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// Builds the tests of one of [`PACKAGES`], and returns their path.
fn build(package: &str) -> Result<PathBuf> {
    let folder = run::target().join("judges");
    run::make_dir(&folder)?;
    let program = folder.join(format!("kubernetes-{}.test", package.replace('/', "-")));
    let mut command = go::command(&run::root().join(PINS));
    command.args(["test", "-c", "-vet=off", "-ldflags=-w", "-o"]).arg(&program);
    run::run(command.arg(format!("{MODULE}/test/integration/{package}")))?;
    Ok(program)
}

fn copy_fixtures(tree: &Path) -> Result {
    let copy = |module: &str, folder: &str, to: &str| {
        run::copy_tree(&go::module_dir_of(PINS, module)?.join(folder), &tree.join(to).join(folder))
    };
    copy(MODULE, "test/integration", "")?;
    // Go's modules keep no file modes.
    run::run(Command::new("chmod").arg("+x").arg(tree.join("test/integration/client/testdata/exec-plugin.sh")))?;
    copy("k8s.io/api", "testdata", "staging/src/k8s.io/api")?;
    for (module, folder) in CERTIFICATES {
        // The folder's name with `-trimpath`, which has the version from before a `replace`.
        let list = ["list", "-m", "-f", "{{.Path}}@{{.Version}}", module];
        copy(module, folder, run::text(go::command(&run::root().join(PINS)).args(list))?.trim())?;
    }
    Ok(())
}

impl Package<'_> {
    /// `server`: the folder with the `etcd` to start.
    fn command(&self, server: &str) -> Result<Command> {
        let mut command = Command::new(&self.program);
        let path = format!("{}:{}", self.scratch.dir.join(server).display(), std::env::var("PATH").unwrap_or_default());
        // `TMPDIR` stays as it is, because the path of a Unix socket must be short.
        command.current_dir(&self.sources).env("PATH", path);
        // The tests would use, and fill, an etcd that answers here. The default is port 2379.
        command.env("KUBE_INTEGRATION_ETCD_URL", format!("http://127.0.0.1:{}", free_ports(1)?[0]));
        // With these, a program that was built with `-trimpath` finds its certificates.
        command.env("TEST_SRCDIR", self.scratch.dir.join(TREE)).env("TEST_WORKSPACE", ".");
        Ok(command)
    }

    /// Whether a function has succeeded, and its output.
    fn run(&self, server: &str, function: &str) -> Result<(bool, String)> {
        let (mut command, mut output) = (self.command(server)?, String::new());
        command.args(["-test.v", &format!("-test.run=^{function}$")]);
        let ended = run::watch(&mut command, Some(LIMIT), &mut |line| output.extend([line, "\n"]))?;
        self.scratch.sweep();
        Ok((ended.code == Some(0), output))
    }

    fn judge(&self, name: &str, function: &str) -> Result {
        let (has_succeeded, output) = self.run("dolmen", function)?;
        if has_succeeded {
            if !output.contains(&format!("--- PASS: {function} ")) {
                run::skip(&format!("kubernetes-tests {name}"), "Kubernetes skips it");
            }
            return Ok(());
        }
        let log = run::target().join("xtask").join(format!("kubernetes-{}.log", name.replace('/', "-")));
        run::write(&log, &output)?;
        if fails_alike(&output, &self.run("control", function)?.1) {
            run::skip(&format!("kubernetes-tests {name}"), &format!("it fails on etcd too; see {}", log.display()));
            return Ok(());
        }
        Err(format!("etcd does not fail like this; see {}", log.display()))
    }
}

/// Whether tests have failed, and the control has failed the same tests, with messages from the same lines.
fn fails_alike(output: &str, control: &str) -> bool {
    fn marks(output: &str) -> (BTreeSet<&str>, BTreeSet<&str>) {
        let lines = || output.lines().map(str::trim_start);
        let failed = lines().filter_map(|line| line.strip_prefix("--- FAIL: ")?.split(' ').next());
        let places = lines().filter_map(|line| line.split(' ').next().filter(|word| word.contains("_test.go:")));
        (failed.collect(), places.collect())
    }
    let (failed, places) = marks(output);
    !failed.is_empty() && (failed, places) == marks(control)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_failure_on_etcd_is_an_excuse() {
        let [a, b] = ["a", "b"].map(|name| format!("--- FAIL: Test (1s)\n    --- FAIL: Test/{name} (1s)\n"));
        assert!(fails_alike(&a, &a));
        assert!(!fails_alike("--- FAIL: Test (1s)\n", &a));
        assert!(!fails_alike(&format!("    a_test.go:1: x\n{a}"), &format!("    a_test.go:2: x\n{a}")));
        assert!(!fails_alike(&a, &b) && !fails_alike(&a, "PASS") && !fails_alike("panic", "panic"));
    }
}
