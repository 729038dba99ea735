//! Where the suite `kube` runs: in a lab, or on a given cluster.

use std::process::Command;

use crate::run::{self, Result};
use crate::{chart, go, nightly, scenarios};

/// Checks that the stage can run; the error says what is missing.
pub fn check_tools() -> Result {
    if given_image().is_some() { chart::check_helm() } else { check_lab().and_then(|()| go::check()) }
}

/// The stage of `nightly`.
pub fn stage() -> Result {
    let Some(image) = given_image() else {
        return nightly::e2e(&["kube"]);
    };
    let seaweed = std::env::var("DOLMEN_KUBE_SEAWEED_IMAGE").ok();
    let mut arguments = vec!["kube::chart", "--image", &image];
    arguments.extend(seaweed.iter().flat_map(|image| ["--seaweed-image", image]));
    scenarios::run(&arguments)
}

/// The image in the cluster of `KUBECONFIG`. Its variable is also the consent to use that cluster.
fn given_image() -> Option<String> {
    std::env::var("DOLMEN_KUBE_IMAGE").ok().filter(|image| !image.is_empty())
}

pub fn check_lab() -> Result {
    let mut script = Command::new(run::root().join("testing/labs/kubeadm.sh"));
    run::text(script.arg(run::target().join("labs")).arg("check")).map(drop)
}
