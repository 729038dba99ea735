//! Kubernetes' model of storage correctness judges its etcd store and its watch cache on a real server.
//!
//! Those tests embed etcd. In a copy of their module, the function that does so starts a process instead.

use std::path::Path;
use std::time::Duration;

use dolmen_harness::netns;

use crate::go;
use crate::run::{self, Result, Scratch};
use crate::runner::Test;

const MODULE: &str = "k8s.io/apiserver";
/// The Go module that pins it.
const PINS: &str = "testing/interop/storage";
/// The packages below `pkg/storage` that have [`TEST`].
const PACKAGES: [&str; 2] = ["etcd3", "cacher/delegator"];
const TEST: &str = "TestCorrectness";
const LIMIT: Duration = Duration::from_secs(600);

pub fn tests() -> [Test; 2] {
    PACKAGES.map(|package| Test::new(format!("kubernetes-storage::{package}"), |server| run(server, package)).alone())
}

fn run(server: &Path, package: &str) -> Result {
    let scratch = Scratch::new("kubernetes-storage")?;
    run::place(server, &scratch.dir.join("etcd"))?;
    copy_and_patch(&scratch.dir)?;
    test(&scratch, package)
}

fn copy_and_patch(dir: &Path) -> Result {
    run::copy_tree(&go::module_dir_of(PINS, MODULE)?, &dir.join("apiserver"))?;
    // If the function has moved, it is declared twice and the build fails.
    let file = dir.join("apiserver/pkg/storage/etcd3/testserver/test_server.go");
    run::write(&file, &run::read(&file)?.replace("func RunEtcd(", "func runEmbedded("))?;
    run::write(&file.with_file_name("process.go"), include_str!("kubernetes_storage/process.go.in"))?;
    for name in ["go.mod", "go.sum"] {
        run::write(&dir.join(name), &run::read(&run::root().join(PINS).join(name))?)?;
    }
    run::run(go::command(dir).args(["mod", "edit", &format!("-replace={MODULE}=./apiserver")]))
}

fn test(scratch: &Scratch, package: &str) -> Result {
    let (program, package) = (scratch.dir.join("tests"), format!("{MODULE}/pkg/storage/{package}"));
    run::run(go::command(&scratch.dir).args(["test", "-c", "-vet=off", "-o"]).arg(&program).arg(package))?;
    let (mut command, mut output) = (netns::command(program), String::new());
    command.args(["-test.v", &format!("-test.run=^{TEST}$")]).env("DOLMEN_SERVER", scratch.dir.join("etcd"));
    let ended = run::watch(scratch.home(&mut command), Some(LIMIT), &mut |line| output.extend([line, "\n"]))?;
    scratch.clear();
    let has_run = output.contains("started the server under test") && !output.contains("--- SKIP");
    if ended.code == Some(0) && has_run { Ok(()) } else { Err(format!("{TEST} has not passed in full:\n{output}")) }
}
