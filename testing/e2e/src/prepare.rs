//! Builds what the suites would build while they run, so that `cargo xtask gate` times only their tests.

use crate::run::{self, Result, Scratch};
use crate::{go, import, kubernetes_tests, robustness, upgrade};

/// Takes the commit of an earlier release, and a package of Kubernetes' integration tests.
pub fn run(arguments: &[String]) -> Result {
    let [release, package] = arguments else { return Err("usage: dolmen-e2e prepare COMMIT PACKAGE".into()) };
    upgrade::earlier_server(release)?;
    import::etcd34()?;
    kubernetes_tests::build(package)?;
    // These two stay in Go's build cache.
    run::text(go::command(&run::root()).args(["tool", "-n", "pprof"]))?;
    let scratch = Scratch::new("prepare")?;
    robustness::build(&scratch.dir).map(drop)
}
