//! Programs of other projects to test against: Go etcd, its tools and its tests, built from `testing/interop/`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::namespaces;
use crate::run::{self, Result};

const NEEDED: (u32, u32) = (1, 27);

/// Checks that Go is installed and new enough.
///
/// # Errors
/// It is not; the error says what to do.
pub fn check() -> Result {
    let remedy = "install Go 1.27 or newer and put its bin folder on PATH";
    let said = run::text(Command::new("go").arg("version")).map_err(|_| format!("Go is missing: {remedy}"))?;
    match version(&said) {
        Some(found) if found >= NEEDED => Ok(()),
        _ => Err(format!("`go version` says {:?}, which is too old or unknown: {remedy}", said.trim())),
    }
}

/// Parses `go version go1.26.8 linux/amd64`.
fn version(said: &str) -> Option<(u32, u32)> {
    let word = said.split(' ').find_map(|word| word.strip_prefix("go1."))?;
    let minor: String = word.chars().take_while(char::is_ascii_digit).collect();
    Some((1, minor.parse().ok()?))
}

/// A program to test against. [`GoBinary::build`] builds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GoBinary {
    /// The reference for behaviour.
    Etcd37,
    /// The previous release, and the faster one.
    Etcd36,
    Etcdutl36,
    /// A release that reads an explicitly empty `range_end` as "all keys from here on".
    Etcd3616,
    /// The newest 3.5.
    Etcd35,
    Etcdutl35,
    /// A release that never updates the member rows in its database.
    Etcd3516,
    Etcdutl3516,
    Etcdctl,
    Etcdutl,
    /// etcd's `tests/common`.
    CommonTest,
    /// etcd's `tests/e2e`.
    E2eTest,
    /// Dolmen's tests with the Go client.
    InteropTest,
    /// Makes calls with the Go client 3.4.
    Client34,
    /// Makes calls with the Go client 3.5.0.
    Client350,
    Differential,
    /// Sends the same requests to two JSON gateways.
    Gateway,
    /// Sends requests in unusual encodings to mixed clusters.
    Encodings,
    /// Compares which certificates and keys two servers accept.
    Certificates,
    Kill9,
    Rolling,
    /// The client behind etcd's proxy in the test of client libraries.
    Proxied,
    /// The workload of the twin test.
    Twin,
    /// Runs a program with delayed syncs.
    Slowsync,
    /// The client of `bench zones`.
    Zones,
    /// The client of `bench kubernetes`.
    Configmaps,
    /// The client of `bench shapes`.
    Shapes,
    Walcheck,
    Boltcheck,
    /// Fills a cluster with data of every kind.
    Randomdb,
    /// etcd's load tool.
    Benchmark,
    /// Kubernetes' API server.
    KubeApiserver,
    /// Tests a cluster as the store of that API server.
    Kubernetes,
    /// The API server of Kubernetes 1.38, in one folder with its controller manager.
    KubeApiserver138,
    KubeControllers138,
}

impl GoBinary {
    /// File name, folder below `testing/interop`, arguments of `go` before `-o`, and the package.
    fn recipe(self) -> (&'static str, &'static str, &'static [&'static str], &'static str) {
        const BUILD: &[&str] = &["build"];
        match self {
            GoBinary::Etcd37 => ("etcd-3.7.5", "etcd37", BUILD, "go.etcd.io/etcd/server/v3"),
            GoBinary::Etcd36 => ("etcd-3.6.18", "etcd36", BUILD, "go.etcd.io/etcd/server/v3"),
            GoBinary::Etcdutl36 => ("etcdutl-3.6.18", "etcd36", BUILD, "go.etcd.io/etcd/etcdutl/v3"),
            GoBinary::Etcd3616 => ("etcd-3.6.16", "etcd3616", BUILD, "go.etcd.io/etcd/server/v3"),
            GoBinary::Etcd35 => ("etcd-3.5.37", "etcd35", BUILD, "go.etcd.io/etcd/server/v3"),
            GoBinary::Etcdutl35 => ("etcdutl-3.5.37", "etcd35", BUILD, "go.etcd.io/etcd/etcdutl/v3"),
            GoBinary::Etcd3516 => ("etcd-3.5.16", "etcd3516", BUILD, "go.etcd.io/etcd/server/v3"),
            GoBinary::Etcdutl3516 => ("etcdutl-3.5.16", "etcd3516", BUILD, "go.etcd.io/etcd/etcdutl/v3"),
            GoBinary::Etcdctl => ("etcdctl", "etcd37", BUILD, "go.etcd.io/etcd/etcdctl/v3"),
            GoBinary::Etcdutl => ("etcdutl", "etcd37", BUILD, "go.etcd.io/etcd/etcdutl/v3"),
            GoBinary::CommonTest => {
                ("common.test", "", &["test", "-c", "-tags", "e2e"], "go.etcd.io/etcd/tests/v3/common")
            }
            GoBinary::E2eTest => ("e2e.test", "", &["test", "-c", "-tags", "e2e"], "go.etcd.io/etcd/tests/v3/e2e"),
            GoBinary::InteropTest => ("interop.test", "", &["test", "-c"], "."),
            GoBinary::Client34 => ("client-3.4", "client34", BUILD, "."),
            GoBinary::Client350 => ("client-3.5.0", "client350", BUILD, "."),
            GoBinary::Differential => ("differential", "", BUILD, "./cmd/differential"),
            GoBinary::Gateway => ("gateway", "", BUILD, "./cmd/gateway"),
            GoBinary::Encodings => ("encodings", "", BUILD, "./cmd/encodings"),
            GoBinary::Certificates => ("certificates", "", BUILD, "./cmd/certificates"),
            GoBinary::Kill9 => ("kill9", "", BUILD, "./cmd/kill9"),
            GoBinary::Rolling => ("rolling", "", BUILD, "./cmd/rolling"),
            GoBinary::Proxied => ("proxied", "", BUILD, "./cmd/proxied"),
            GoBinary::Twin => ("twin", "", BUILD, "./cmd/twin"),
            GoBinary::Slowsync => ("slowsync", "", BUILD, "./cmd/slowsync"),
            GoBinary::Zones => ("zones", "", BUILD, "./cmd/zones"),
            GoBinary::Configmaps => ("configmaps", "", BUILD, "./cmd/configmaps"),
            GoBinary::Shapes => ("shapes", "", BUILD, "./cmd/shapes"),
            GoBinary::Walcheck => ("walcheck", "", BUILD, "./cmd/walcheck"),
            GoBinary::Randomdb => ("randomdb", "", BUILD, "./cmd/randomdb"),
            GoBinary::Boltcheck => ("boltcheck", "", BUILD, "./cmd/boltcheck"),
            GoBinary::Benchmark => ("benchmark", "benchmark", BUILD, "go.etcd.io/etcd/v3/tools/benchmark"),
            GoBinary::KubeApiserver => ("kube-apiserver", "kubernetes", BUILD, "k8s.io/kubernetes/cmd/kube-apiserver"),
            GoBinary::Kubernetes => ("kubernetes", "kubernetes", BUILD, "."),
            GoBinary::KubeApiserver138 => {
                ("kubernetes-1.38/kube-apiserver", "kubernetes138", BUILD, "k8s.io/kubernetes/cmd/kube-apiserver")
            }
            GoBinary::KubeControllers138 => (
                "kubernetes-1.38/kube-controller-manager",
                "kubernetes138",
                BUILD,
                "k8s.io/kubernetes/cmd/kube-controller-manager",
            ),
        }
    }

    /// Path of the built program.
    pub fn path(self) -> PathBuf {
        run::target().join("judges").join(self.recipe().0)
    }

    /// Builds the program, which is quick if nothing has changed, and returns its path.
    ///
    /// Among the tests of one run of nextest, the first builds it while the others wait. So none replaces a file in use.
    ///
    /// # Errors
    /// Go is missing, or the build fails.
    pub fn build(self) -> Result<PathBuf> {
        let (_, folder, arguments, package) = self.recipe();
        let path = self.path();
        let stamp = path.with_added_extension("lock");
        let _lock = run::lock(&stamp)?;
        let this_run = std::env::var("NEXTEST_RUN_ID").ok();
        if this_run == Some(run::read(&stamp)?) {
            return Ok(path);
        }
        let mut go = command(&run::root().join("testing/interop").join(folder));
        if folder.starts_with("etcd") {
            // etcd's releases have the JSON library of Go 1.26 or earlier, whose error messages the gateway returns.
            go.env("GOEXPERIMENT", "nojsonv2");
        }
        go.args(arguments).arg("-o").arg(&path).arg(package);
        run::run(&mut go)?;
        run::write(&stamp, &this_run.unwrap_or_default())?;
        Ok(path)
    }
}

/// Builds several programs.
///
/// # Errors
/// Like [`GoBinary::build`].
pub fn build(binaries: &[GoBinary]) -> Result {
    check()?;
    for binary in binaries {
        binary.build()?;
    }
    Ok(())
}

/// `go` in a folder, with settings that allow only pinned modules.
pub fn command(folder: &Path) -> Command {
    let mut go = namespaces::downloader("go");
    go.current_dir(folder).env("CGO_ENABLED", "0").env("GOFLAGS", "-mod=readonly -trimpath -buildvcs=false");
    go
}

/// The folder of a module that `testing/interop` pins. It is in Go's module cache and must not be changed.
///
/// # Errors
/// Go is missing, or the module cannot be downloaded.
pub fn module_dir(module: &str) -> Result<PathBuf> {
    module_dir_of("testing/interop", module)
}

/// The folder of a module that the Go module in `folder` pins.
///
/// # Errors
/// Like [`module_dir`].
pub fn module_dir_of(folder: &str, module: &str) -> Result<PathBuf> {
    let folder = run::root().join(folder);
    run::text(command(&folder).args(["mod", "download", module]))?;
    let said = run::text(command(&folder).args(["list", "-m", "-f", "{{.Dir}}", module]))?;
    Ok(PathBuf::from(said.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read() {
        assert_eq!(version("go version go1.26.8 linux/amd64\n"), Some((1, 26)));
        assert_eq!(version("go version go1.9 linux/amd64"), Some((1, 9)));
        assert_eq!(version("no such thing"), None);
    }
}
