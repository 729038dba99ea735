//! The suite `kube`: the Helm chart, the images and the guides for [`kubeadm`] on real Kubernetes clusters. These run
//! in a [`lab`]; most of the chart's scenarios can also use the cluster that `KUBECONFIG` names. Those of [`nodes`] drain,
//! cut off and lose the nodes under the chart.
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
mod cluster;
mod disruptions;
mod guide;
mod kubeadm;
mod lab;
mod lifecycle;
mod losses;
mod namespace;
mod nodes;
mod release;
mod security;
mod writer;

use std::path::Path;
use std::time::{Duration, Instant};

use self::cluster::{Access, Cluster};
use self::kubeadm::{ControlPlane, Server};
use self::lab::{Lab, Product};
use self::nodes::Nodes;
use self::release::Release;
use crate::draw::Draw;
use crate::go::GoBinary;
use crate::options;
use crate::run::{self, Result};
use crate::runner::Test;

/// How long anything may take on a busy cluster.
const PATIENCE: Duration = Duration::from_secs(240);

enum Scenario {
    /// Takes a healthy default release of three members, and leaves it healthy.
    Shared(fn(&mut Release) -> Result),
    /// Installs what it needs.
    Own(fn(&Cluster) -> Result),
    /// Also takes the image of `SeaweedFS`.
    OnSeaweed(fn(&Cluster, &str) -> Result),
    /// Reboots the node.
    InLab(fn(&Cluster, &Lab) -> Result),
}

const CHART: &[(&str, Scenario)] = &[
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
    ("guide-volumes", Scenario::InLab(guide::volumes)),
    ("guide-restore", Scenario::InLab(guide::restore)),
    ("guide-copy", Scenario::InLab(guide::copy)),
];

type NodesScenario = (&'static str, fn(&mut Nodes) -> Result);

/// Each passes its cluster on to the next. The last one changes the release's values.
const NODES: &[NodesScenario] = &[
    ("node-drains", nodes::drains::in_turn),
    ("node-drains-together", nodes::drains::together),
    ("node-cut-off", nodes::outages::cut_off),
    ("node-unnoticed", nodes::outages::unnoticed),
    ("node-forced", nodes::outages::forced),
    ("node-lost", nodes::losses::one),
    ("node-returns", nodes::losses::returns),
    ("node-reconnects", nodes::losses::reconnects),
    ("node-follower-kubelet", nodes::losses::follower_without_kubelet),
    ("node-leader-kubelet", nodes::losses::leader_without_kubelet),
    ("node-majority", nodes::losses::two),
    ("node-retired", nodes::drains::for_good),
];

/// A name, the server that the test begins with, and the test.
type KubeadmScenario = (&'static str, Server, fn(&mut ControlPlane) -> Result);

/// Each passes its cluster on to the next, so those that begin with etcd come first.
const KUBEADM: &[KubeadmScenario] = &[
    ("undo-on-etcd", Server::Etcd, kubeadm::undo::from_revisions),
    ("salvage", Server::Etcd, kubeadm::salvage::three_damages),
    ("shadow", Server::Etcd, kubeadm::shadow::readme),
    ("shadow-statefulset", Server::Etcd, kubeadm::shadow::stateful_set),
    ("shadow-learner", Server::Etcd, kubeadm::shadow::learner),
    ("kubeadm-swap", Server::Etcd, kubeadm::migration::to_dolmen),
    ("undo-in-time", Server::Dolmen, kubeadm::undo::in_time),
    ("kubeadm-bucket", Server::Dolmen, kubeadm::backups::bucket),
    ("kubeadm-directory", Server::Dolmen, kubeadm::backups::directory),
    ("kubeadm-cronjobs", Server::Dolmen, kubeadm::backups::cron_jobs),
    ("kubeadm-return", Server::Dolmen, kubeadm::migration::to_etcd),
];

/// A cluster takes minutes to start, so the scenarios that share one are the steps of one test.
pub fn tests() -> [Test; 3] {
    [
        Test::new("kube::chart", chart).in_lab(),
        Test::new("kube::nodes", nodes).in_lab(),
        Test::new("kube::kubeadm", kubeadm).in_lab(),
    ]
}

fn chart(server: &Path) -> Result {
    let image: Option<String> = options::IMAGE.get();
    let offered = CHART.iter().filter(|(_, scenario)| image.is_none() || !matches!(scenario, Scenario::InLab(_)));
    let selection = select(offered.map(|(name, _)| *name).collect())?;
    let cluster = match image {
        Some(image) => given_cluster(&image)?,
        None => Cluster::create(&product(server)?)?,
    };
    conclude(run_chart(&cluster, &selection)?)
}

fn nodes(server: &Path) -> Result {
    let selection = select(NODES.iter().map(|(name, _)| *name).collect())?;
    conclude(run_nodes(&product(server)?, &selection))
}

fn kubeadm(server: &Path) -> Result {
    let selection = select(KUBEADM.iter().map(|(name, ..)| *name).collect())?;
    let nodes = options::NODES.get().unwrap_or(1);
    if !(1..=9).contains(&nodes) {
        return Err("--nodes takes a number from 1 to 9".into());
    }
    let etcd = options::ETCD.get().map_or_else(|| GoBinary::Etcd36.build(), Ok)?;
    conclude(run_kubeadm(&product(server)?, &etcd, nodes, &selection))
}

fn given_cluster(image: &str) -> Result<Cluster> {
    if std::env::var_os("KUBECONFIG").is_none_or(|path| path.is_empty()) {
        return Err("KUBECONFIG is not set: name the file of a cluster for tests, such as one of kind".into());
    }
    let shell: Option<String> = options::SHELL_IMAGE.get();
    let seaweed: Option<String> = options::SEAWEED_IMAGE.get();
    Cluster::new(Access::Kubeconfig, image, shell.as_deref(), seaweed.as_deref())
}

fn product(server: &Path) -> Result<Product> {
    let dist = options::DIST.get().ok_or("a lab needs the images of --dist; only kube::chart takes --image")?;
    let product = Product { server: server.to_owned(), dist };
    println!("testing {}", product.image()?);
    Ok(product)
}

/// The scenarios that `--run` names, and `--sample` further ones. Without both, all.
fn select(offered: Vec<&'static str>) -> Result<Vec<&'static str>> {
    let named: String = options::RUN.get().unwrap_or_default();
    let named: Vec<&str> = named.split_terminator(',').collect();
    if named.iter().any(|name| !offered.contains(name)) {
        return Err(format!("--run takes some of {}", offered.join(",")));
    }
    let (mut selection, others): (Vec<_>, Vec<_>) = offered.into_iter().partition(|name| named.contains(name));
    if selection.is_empty() || options::SAMPLE.is_set() {
        selection.extend(Draw::of_sample().pick(others, |name| name));
    }
    Ok(selection)
}

fn conclude(outcomes: Vec<Result>) -> Result {
    let errors: Vec<String> = outcomes.into_iter().filter_map(Result::err).collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

fn run_chart(cluster: &Cluster, selection: &[&str]) -> Result<Vec<Result>> {
    print!("{}", run::text(cluster.access.command("kubectl").arg("version"))?);
    print!("Helm {}", run::text(cluster.access.command("helm").args(["version", "--short"]))?);
    let (mut shared, mut outcomes) = (None, Vec::new());
    for (name, scenario) in CHART.iter().filter(|(name, _)| selection.contains(name)) {
        // A release that is not passed on is removed first.
        let passed_on = shared.take().filter(|_| matches!(scenario, Scenario::Shared(_)));
        outcomes.push(match (scenario, &cluster.seaweed) {
            (Scenario::Shared(test), _) => run::stage(name, || {
                let mut release = passed_on.map_or_else(|| Release::start(cluster, &[]), Ok)?;
                release.test(*test)?;
                shared = Some(release);
                Ok(())
            }),
            (Scenario::Own(test), _) => run::stage(name, || test(cluster)),
            (Scenario::InLab(test), _) => run::stage(name, || match &cluster.access {
                Access::Lab(lab) => test(cluster, lab),
                Access::Kubeconfig => Err("it needs a lab".into()),
            }),
            (Scenario::OnSeaweed(test), Some(seaweed)) => run::stage(name, || test(cluster, seaweed)),
            (Scenario::OnSeaweed(_), None) => {
                run::skip(name, "it needs an image with SeaweedFS: give --seaweed-image");
                continue;
            }
        });
    }
    Ok(outcomes)
}

fn run_nodes(product: &Product, selection: &[&str]) -> Vec<Result> {
    let (mut shared, mut outcomes) = (None, Vec::new());
    for (name, test) in NODES.iter().filter(|(name, _)| selection.contains(name)) {
        outcomes.push(run::stage(name, || {
            let mut nodes = shared.take().map_or_else(|| Nodes::start(product), Ok)?;
            nodes.test(*test)?;
            shared = Some(nodes);
            Ok(())
        }));
    }
    outcomes
}

fn run_kubeadm(product: &Product, etcd: &Path, nodes: usize, selection: &[&str]) -> Vec<Result> {
    let (mut shared, mut outcomes) = (None, Vec::new());
    for (name, server, test) in KUBEADM.iter().filter(|(name, ..)| selection.contains(name)) {
        outcomes.push(run::stage(name, || {
            let mut plane = shared.take().map_or_else(|| ControlPlane::start(name, product, etcd, nodes), Ok)?;
            plane.test(*server, *test)?;
            shared = Some(plane);
            Ok(())
        }));
    }
    outcomes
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

fn word_after<'a>(text: &'a str, marker: &str) -> Result<&'a str> {
    let word = text.split_once(marker).and_then(|(_, rest)| rest.split_whitespace().next());
    word.ok_or_else(|| format!("no {marker:?} in:\n{text}"))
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
