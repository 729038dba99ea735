//! `cargo xtask kube`: the Helm chart and the image on a real Kubernetes cluster, through `helm` and `kubectl`.
//!
//! Each [`release`] has a namespace of its own, at the restricted Pod Security level, and a [`writer`] in it. Scenarios that
//! leave a default release healthy pass it on to the next.
//!
//! The numbers in the scenarios' comments refer to these failures, which other charts and operators for etcd have had:
//!
//! | | failure | scenario |
//! |---|---|---|
//! | 1 | a pod that lost its volume cannot rejoin | `lost-volume` |
//! | 2 | a drained pod removes its member | `drain` |
//! | 3 | all pods stop together and never return | `restart-all` |
//! | 4 | empty pods found a second cluster | `lost-quorum`, `total-loss`, `bucket` |
//! | 5 | a pod is wrongly told that the cluster is new, or exists | `lost-volume` |
//! | 6 | shrinking sticks | `scale` |
//! | 7 | a new member counts before it has caught up | `lost-volume` |
//! | 8 | members of a growing cluster have a stale member list | `scale` |
//! | 9 | the quorum is lost for good | `lost-quorum` |
//! | 10 | a rollout ignores a sick member | `sick-rollout` |
//! | 11 | DNS is not ready | `secrets` |
//! | 12 | peer certificates fail a reverse lookup | `secrets` |
//! | 13 | certificates expire | `peer-ca`, `secrets` |
//! | 14 | hooks and generated Secrets break upgrades | `upgrade` |
//! | 15 | the server may not write to its volume | `secrets` |

mod backups;
mod disruptions;
mod lifecycle;
mod losses;
mod namespace;
mod release;
mod security;
mod writer;

use std::process::Command;
use std::time::{Duration, Instant};

use self::release::Release;
use crate::run::{self, Arguments, Result};

/// How long anything may take on a busy cluster.
const PATIENCE: Duration = Duration::from_secs(240);

/// The images under test.
struct Images {
    repository: String,
    tag: String,
    /// Has bash and `etcdctl`.
    shell: String,
    /// Has `weed`.
    seaweed: Option<String>,
}

enum Scenario {
    /// Takes a healthy default release of three members, and leaves it healthy.
    Shared(fn(&mut Release) -> Result),
    /// Installs what it needs.
    Own(fn(&Images) -> Result),
    /// Also takes the image of `SeaweedFS`.
    OnSeaweed(fn(&Images, &str) -> Result),
}

const SCENARIOS: &[(&str, Scenario)] = &[
    ("peer-ca", Scenario::Shared(security::peer_ca)),
    ("drain", Scenario::Shared(disruptions::drain)),
    ("lost-volume", Scenario::Shared(losses::one_volume)),
    ("sick-rollout", Scenario::Shared(disruptions::sick_rollout)),
    ("restart-all", Scenario::Shared(disruptions::restart_all)),
    ("upgrade", Scenario::Shared(lifecycle::upgrade)),
    ("lost-quorum", Scenario::Shared(losses::quorum)),
    ("total-loss", Scenario::Shared(losses::all_volumes)),
    ("scale", Scenario::Own(lifecycle::scale)),
    ("manifest", Scenario::Own(lifecycle::manifest)),
    ("secrets", Scenario::Own(security::secrets)),
    ("backup-volume", Scenario::Own(backups::volume)),
    ("bucket", Scenario::OnSeaweed(backups::bucket)),
];

/// Runs `cargo xtask kube` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    let (mut only, mut image, mut shell, mut seaweed) = (Vec::new(), None, None, None);
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--only" => only.extend(arguments.value(name)?.split(',')),
            "--image" => image = Some(arguments.value(name)?),
            "--shell-image" => shell = Some(arguments.value(name)?.to_owned()),
            "--seaweed-image" => seaweed = Some(arguments.value(name)?.to_owned()),
            other => return Err(format!("unknown argument {other}")),
        }
    }
    let names: Vec<_> = SCENARIOS.iter().map(|(name, _)| *name).collect();
    if only.iter().any(|name| !names.contains(name)) {
        return Err(format!("--only takes some of {}", names.join(",")));
    }
    if std::env::var_os("KUBECONFIG").is_none_or(|path| path.is_empty()) {
        return Err("KUBECONFIG is not set: name the file of a cluster for tests, such as one of kind".into());
    }
    let image = image
        .ok_or("--image is missing: load both images of `cargo xtask dist` into the cluster, and name the first")?;
    let (repository, tag) =
        image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).ok_or("--image needs a tag: REPOSITORY:TAG")?;
    let shell = shell.unwrap_or_else(|| format!("{image}-shell"));
    let images = Images { repository: repository.into(), tag: tag.into(), shell, seaweed };
    print!("{}", run::text(Command::new("kubectl").arg("version"))?);
    print!("Helm {}", run::text(Command::new("helm").args(["version", "--short"]))?);

    let (mut shared, mut errors) = (None, Vec::new());
    for (name, scenario) in SCENARIOS.iter().filter(|(name, _)| only.is_empty() || only.contains(name)) {
        // A release that is not passed on is removed first.
        let passed_on = shared.take().filter(|_| matches!(scenario, Scenario::Shared(_)));
        let outcome = match (scenario, &images.seaweed) {
            (Scenario::Shared(test), _) => run::stage(name, || {
                let mut release = passed_on.map_or_else(|| Release::start(&images, &[]), Ok)?;
                release.test(*test)?;
                shared = Some(release);
                Ok(())
            }),
            (Scenario::Own(test), _) => run::stage(name, || test(&images)),
            (Scenario::OnSeaweed(test), Some(seaweed)) => run::stage(name, || test(&images, seaweed)),
            (Scenario::OnSeaweed(_), None) => {
                run::skip(name, "it needs an image with SeaweedFS: give --seaweed-image");
                continue;
            }
        };
        run::count(u64::from(outcome.is_ok()), u64::from(outcome.is_err()));
        errors.extend(outcome.err());
    }
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// Repeats `attempt` until it succeeds. Each attempt runs `kubectl`, so there is a second between two.
fn poll<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(why) if begin.elapsed() > PATIENCE => return Err(format!("after {PATIENCE:?}: {why}")),
            Err(_) => std::thread::sleep(Duration::from_secs(1)),
        }
    }
}

/// Gives the members time to do what they must not do.
fn allow_time() {
    std::thread::sleep(Duration::from_secs(10));
}

/// Fails unless two values are equal.
fn expect<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) -> Result {
    if found == expected { Ok(()) } else { Err(format!("{what}: found {found:?}, expected {expected:?}")) }
}

/// Fails unless a command has failed, with `reason` in its error.
fn expect_refusal(what: &str, outcome: Result<String>, reason: &str) -> Result {
    match outcome {
        Err(why) if why.contains(reason) => Ok(()),
        other => Err(format!("{what}: expected an error with {reason:?}, found {other:?}")),
    }
}

fn parse(text: &str) -> Result<serde_json::Value> {
    serde_json::from_str(text).map_err(|error| format!("{error} in {text:?}"))
}

/// The elements of a JSON array; none if it is absent.
fn items(array: &serde_json::Value) -> &[serde_json::Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

/// A JSON string that holds text in Base64, as in Secrets and in etcd's responses.
fn decode(value: &serde_json::Value) -> Result<String> {
    use base64::Engine;
    let bytes = value.as_str().and_then(|text| base64::engine::general_purpose::STANDARD.decode(text).ok());
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| format!("{value} is not text in Base64"))
}
