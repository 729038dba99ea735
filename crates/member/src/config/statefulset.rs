//! The flags of `--statefulset`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dolmen_flags::values::Values;
use dolmen_net::TlsInfo;
use dolmen_statefulset::{MAX_PODS, Ordinal};
use dolmen_types::url::Url;

use super::nanos;

/// The subdirectory of the data directory for a pod's own files, as opposed to the member's data.
pub const FOLDER: &str = "statefulset";

const PLACEHOLDER: &str = "{ordinal}";

/// Flags for settings that this mode determines itself. A WAL on a separate volume could be lost while the nonce (the
/// data volume's random id) survives.
const CONFLICTING: [&str; 8] = [
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "discovery-srv",
    "discovery-endpoints",
    "force-new-cluster",
    "wal-dir",
];
const DEPENDENT: [&str; 6] = [
    "statefulset-peer-url",
    "statefulset-record",
    "statefulset-peer-ca",
    "statefulset-insecure-peers",
    "statefulset-stop-timeout",
    "statefulset-api-url",
];

/// The StatefulSet of which this member is a pod.
#[derive(Clone, Debug)]
pub struct StatefulSet {
    pub namespace: String,
    pub name: String,
    pub ordinal: Ordinal,
    /// The peer URLs of all possible pods, by ordinal.
    urls: Vec<Url>,
    /// The ConfigMap with the cluster record.
    pub record: String,
    /// The Secret with the CA of the peers.
    pub peer_ca: Option<String>,
    allows_insecure_peers: bool,
    pub stop_timeout: Duration,
    /// `None`: the API server of the cluster in which the pod runs.
    pub api_url: Option<String>,
}

impl StatefulSet {
    /// Reads the flags; `None` if the mode is off.
    ///
    /// # Errors
    /// A description of the first problem.
    pub fn parse(values: &Values) -> Result<Option<Self>, String> {
        let given = |flags: &[&'static str]| flags.iter().copied().find(|flag| values.is_given(flag));
        let text = values.text("statefulset");
        if text.is_empty() {
            return given(&DEPENDENT).map_or(Ok(None), |flag| Err(format!("--{flag} needs --statefulset")));
        }
        if let Some(flag) = given(&CONFLICTING) {
            return Err(format!(
                "--{flag} cannot be used with --statefulset, where the pods find their cluster: remove it"
            ));
        }
        if values.boolean("read-replica") {
            return Err(
                "--read-replica cannot be used with --statefulset, where every pod is promoted: run replicas outside the StatefulSet"
                    .into(),
            );
        }
        let (namespace, name) = text
            .split_once('/')
            .filter(|(namespace, name)| is_name(namespace) && is_name(name))
            .ok_or_else(|| format!("invalid --statefulset {text:?}: expected NAMESPACE/NAME"))?;
        let pod = values.text("name");
        let ordinal = (0..MAX_PODS).find(|ordinal| pod == format!("{name}-{ordinal}")).ok_or_else(|| {
            format!("--name is {pod:?}, but must be the name of the pod: {name}-0 to {name}-{}", MAX_PODS - 1)
        })?;
        let object = |flag: &str| match values.text(flag) {
            "" => Ok(None),
            text if is_name(text) => Ok(Some(text.to_owned())),
            text => {
                Err(format!("invalid --{flag} {text:?}: expected the name of an object in the namespace {namespace}"))
            }
        };
        Ok(Some(Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ordinal,
            urls: peer_urls(values.text("statefulset-peer-url"))?,
            record: object("statefulset-record")?.unwrap_or_else(|| format!("{name}-cluster")),
            peer_ca: object("statefulset-peer-ca")?,
            allows_insecure_peers: values.boolean("statefulset-insecure-peers"),
            stop_timeout: nanos(values.duration("statefulset-stop-timeout")),
            api_url: Some(values.text("statefulset-api-url").to_owned()).filter(|url| !url.is_empty()),
        }))
    }

    /// The name of a pod.
    pub fn pod(&self, ordinal: Ordinal) -> String {
        format!("{}-{ordinal}", self.name)
    }

    /// The peer URL of a pod. `ordinal` must be below [`MAX_PODS`].
    pub fn url(&self, ordinal: Ordinal) -> &Url {
        &self.urls[ordinal as usize]
    }

    /// The pod that has one of these peer URLs.
    pub fn ordinal_of(&self, urls: &[String]) -> Option<Ordinal> {
        (0..MAX_PODS).find(|ordinal| urls.contains(&self.url(*ordinal).to_string()))
    }

    /// Completes the TLS settings of the peer port, and checks that they authenticate peers.
    ///
    /// # Errors
    /// They contradict `--statefulset-peer-ca`, or do not authenticate peers.
    pub fn secure(&self, tls: &mut TlsInfo, listen: &[Url], data_dir: &Path) -> Result<(), String> {
        let is_tls = listen.iter().chain([self.url(self.ordinal)]).all(|url| url.scheme.is_tls());
        if self.peer_ca.is_some() {
            if !tls.is_empty() || tls.trusted_ca_file.is_some() || tls.client_cert_file.is_some() {
                return Err(
                    "--statefulset-peer-ca issues the peer certificates: remove the flags that name other ones".into(),
                );
            }
            if !is_tls {
                return Err("--statefulset-peer-ca needs https in --statefulset-peer-url and --listen-peer-urls".into());
            }
            let PeerFiles { cert, key, ca } = PeerFiles::of(data_dir);
            (tls.cert_file, tls.key_file, tls.trusted_ca_file) = (Some(cert), Some(key), Some(ca));
            // Only the pods have certificates of this CA, and their addresses change.
            tls.skip_client_san_verify = true;
        }
        if self.allows_insecure_peers || is_tls && tls.trusted_ca_file.is_some() {
            return Ok(());
        }
        Err("anyone who can reach the peer port could change the cluster: use https peer URLs with \
            --statefulset-peer-ca or --peer-trusted-ca-file, or accept this with --statefulset-insecure-peers"
            .into())
    }
}

/// Where a pod keeps what it has derived from `--statefulset-peer-ca`.
#[derive(Clone, Debug)]
pub struct PeerFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

impl PeerFiles {
    pub fn of(data_dir: &Path) -> Self {
        let file = |name| data_dir.join(FOLDER).join(name);
        Self { cert: file("peer.crt"), key: file("peer.key"), ca: file("peer-ca.crt") }
    }
}

/// Whether Kubernetes could accept this name. Such a name needs no escaping in a URL or a shell.
fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
}

fn peer_urls(template: &str) -> Result<Vec<Url>, String> {
    if !template.contains(PLACEHOLDER) {
        return Err(format!(
            "--statefulset-peer-url must contain {PLACEHOLDER}, as in https://NAME-{PLACEHOLDER}.SERVICE.NAMESPACE.svc:2380"
        ));
    }
    let url = |ordinal: Ordinal| Url::parse(&template.replace(PLACEHOLDER, &ordinal.to_string()));
    (0..MAX_PODS).map(url).collect::<Result<_, _>>().map_err(|error| format!("--statefulset-peer-url: {error}"))
}

#[cfg(test)]
mod tests {
    use dolmen_flags::values::Values;

    use crate::config::Config;

    fn config(more: &[&str]) -> Result<Config, String> {
        let base = [
            "--statefulset=shop/db",
            "--name=db-2",
            "--statefulset-peer-url=https://db-{ordinal}.db:2380",
            "--listen-peer-urls=https://0.0.0.0:2380",
        ];
        Ok(Config::new(&Values::of_arguments(base.iter().chain(more).map(ToString::to_string)).expect("known flags"))?)
    }

    #[test]
    fn a_pod_derives_its_url_from_its_name() {
        let config = config(&["--statefulset-peer-ca=ca"]).expect("valid");
        let set = config.statefulset.expect("on");
        assert_eq!(config.advertise_peer[0].to_string(), "https://db-2.db:2380");
        assert_eq!((set.ordinal_of(&["https://db-11.db:2380".into()]), set.record.as_str()), (Some(11), "db-cluster"));
    }

    #[test]
    fn contradictions_and_open_peer_ports_are_refused() {
        for (more, text) in [
            (&[][..], "--statefulset-insecure-peers"),
            (&["--peer-auto-tls"], "--statefulset-insecure-peers"),
            (&["--peer-trusted-ca-file=ca", "--listen-peer-urls=http://0.0.0.0:2380"], "--statefulset-insecure-peers"),
            (&["--statefulset-peer-ca=ca", "--peer-cert-file=c"], "remove the flags"),
            (&["--initial-cluster-state=new"], "--initial-cluster-state cannot"),
            (&["--read-replica"], "every pod is promoted"),
            (&["--name=db-02"], "name of the pod"),
            (&["--statefulset=db"], "NAMESPACE/NAME"),
            (&["--statefulset-record=../x"], "name of an object"),
            (&["--statefulset-peer-url=https://db:2380"], "{ordinal}"),
            (&["--statefulset="], "needs --statefulset"),
        ] {
            let error = config(more).expect_err(text);
            assert!(error.contains(text), "{more:?}: {error}");
        }
    }
}
