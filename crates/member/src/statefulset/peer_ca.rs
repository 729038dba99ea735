//! `--statefulset-peer-ca`: the pods share a CA in a Secret, and each issues its own certificate.
//!
//! The certificate is kept on the volume, so that a member restarts without the API; the CA's key is not. The ports reload
//! the files when they change.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dolmen_net::{Authority, Port, TlsError, TlsInfo};
use dolmen_types::error_chain;

use super::Pod;
use super::kubernetes::Object;
use super::messages::{self, Notice, Notices};
use crate::config::Config;
use crate::config::statefulset::{PeerFiles, StatefulSet};
use crate::process::failure::{Failure, explained};
use crate::startup::data_dir::hand_over;

const CERTIFICATE: &str = "ca.crt";
const KEY: &str = "ca.key";

/// Interval between reads of the Secret before the first certificate.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);
/// The same afterwards.
const INTERVAL: Duration = Duration::from_secs(10);

/// Makes sure that the peer port can open. Until the Secret is read, a new pod uses a CA that nobody else knows.
///
/// # Errors
/// The files cannot be written.
pub fn prepare(config: &Config) -> Result<(), Failure> {
    let Some(set) = config.statefulset.as_ref().filter(|set| set.peer_ca.is_some()) else { return Ok(()) };
    let PeerFiles { cert, key, ca } = PeerFiles::of(&config.data_dir);
    let files = TlsInfo { cert_file: Some(cert), key_file: Some(key), trusted_ca_file: Some(ca), ..TlsInfo::default() };
    if files.server(Port::Peer).is_ok() {
        return Ok(());
    }
    let issued = Authority::generate().and_then(|ca| issue(&ca, set, &config.data_dir));
    issued.map_err(|error| Failure::of_ports(explained(&error)))
}

/// Issues a certificate at the start, and whenever the CA changes.
pub async fn run(pod: Arc<Pod>) {
    let Some(name) = &pod.set.peer_ca else { return };
    let (mut issuer, mut notices) = (None, Notices::new("cannot renew the peer certificate"));
    loop {
        match follow(&pod, name, &mut issuer).await {
            Ok(()) => notices.clear(),
            Err((reason, remedy)) => notices.log(reason, remedy),
        }
        tokio::time::sleep(if issuer.is_some() { INTERVAL } else { FIRST_INTERVAL }).await;
    }
}

async fn follow(pod: &Pod, name: &str, issuer: &mut Option<Authority>) -> Result<(), Notice> {
    let of_api = |error| messages::secret_api(&pod.set, name, &error);
    let invalid = |reason| messages::invalid_ca(&pod.set, name, reason);
    let mut secret = pod.api.secret(name).await.map_err(of_api)?;
    if secret.get(CERTIFICATE).is_none() && secret.get(KEY).is_none() {
        let new = Authority::generate().map_err(|error| (error_chain(&error), messages::NONE.into()))?;
        let data = [(CERTIFICATE, Some(STANDARD.encode(&new.certificate))), (KEY, Some(STANDARD.encode(&new.key)))];
        match pod.api.replace(&secret, data).await {
            Ok(()) => tracing::info!(secret = name, "created the CA of the peers"),
            Err(error) if error.is_conflict() => {}
            Err(error) => return Err(of_api(error)),
        }
        secret = pod.api.secret(name).await.map_err(of_api)?;
    }
    let ca = read(&secret)
        .ok_or_else(|| invalid(format!("the Secret {name} must have both {CERTIFICATE} and {KEY}, or neither")))?;
    if issuer.as_ref() != Some(&ca) {
        issue(&ca, &pod.set, &pod.volume.data_dir).map_err(|error| match error {
            TlsError::Write { .. } => {
                (explained(&error), "make the volume writable; the pod retries automatically".into())
            }
            _ => invalid(explained(&error)),
        })?;
        tracing::info!(secret = name, "issued a peer certificate");
        *issuer = Some(ca);
    }
    Ok(())
}

fn read(secret: &Object) -> Option<Authority> {
    let text = |key| String::from_utf8(STANDARD.decode(secret.get(key)?).ok()?).ok();
    Some(Authority { certificate: text(CERTIFICATE)?, key: text(KEY)? })
}

fn issue(ca: &Authority, set: &StatefulSet, data_dir: &Path) -> Result<(), TlsError> {
    let PeerFiles { cert, key, ca: trusted } = PeerFiles::of(data_dir);
    let url = set.url(set.ordinal);
    let host = url.host_port().map_or(url.address.as_str(), |(host, _)| host);
    let issued = ca.issue(&set.pod(set.ordinal), host, [&cert, &key, &trusted]);
    [cert, key, trusted].iter().for_each(|file| hand_over(data_dir, file));
    issued
}
