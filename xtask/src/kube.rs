//! `cargo xtask kube`: makes the images that a lab needs, and runs the scenarios of `dolmen-e2e`.

use std::process::Command;

use crate::run::{self, Result, Scratch};
use crate::{builds, candidate, chart, dist, go};

/// Runs `cargo xtask kube` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    let value = |flag: &str| {
        let joined = arguments.iter().find_map(|word| word.strip_prefix(flag)?.strip_prefix('='));
        joined.or_else(|| arguments.iter().skip_while(|word| *word != flag).nth(1).map(String::as_str))
    };
    let given: Vec<&str> = ["kube"].into_iter().chain(arguments.iter().map(String::as_str)).collect();
    if value("--image").or(value("--dist")).is_some() {
        return crate::e2e(&given);
    }
    check_lab()?;
    let server = match value("--server") {
        Some(path) => std::path::absolute(path).map_err(|error| format!("{path:?}: {error}"))?,
        None => builds::program("dolmen")?,
    };
    let images = Scratch::new("kube-images")?;
    let (server, folder) = (server.to_string_lossy(), images.dir.to_string_lossy());
    dist::run(&["--images", "--binary", &server, "--out", &folder].map(str::to_owned))?;
    crate::e2e(&[&given[..], &["--server", &server, "--dist", &folder]].concat())
}

/// Checks that the stage can run; the error says what is missing.
pub fn check_tools() -> Result {
    if given_image().is_some() { chart::check_helm() } else { check_lab().and_then(|()| go::check()) }
}

/// The stage of `nightly`.
pub fn stage() -> Result {
    let Some(image) = given_image() else {
        return run(&["--server".into(), candidate::server()?.display().to_string()]);
    };
    let seaweed = std::env::var("DOLMEN_KUBE_SEAWEED_IMAGE").ok();
    let mut arguments = vec!["kube", "--image", &image];
    arguments.extend(seaweed.iter().flat_map(|image| ["--seaweed-image", image]));
    crate::e2e(&arguments)
}

/// The image in the cluster of `KUBECONFIG`. Its variable is also the consent to use that cluster.
fn given_image() -> Option<String> {
    std::env::var("DOLMEN_KUBE_IMAGE").ok().filter(|image| !image.is_empty())
}

pub fn check_lab() -> Result {
    let mut script = Command::new(run::root().join("testing/labs/kubeadm.sh"));
    run::text(script.arg(run::target().join("labs")).arg("check")).map(drop)
}
