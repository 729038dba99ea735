//! Lets the commands on this machine find the shadow.

use std::path::PathBuf;

use dolmen_host::shadow_record::{Record, Registration};
use dolmen_types::url::{Scheme, Url};

use crate::config::Config;
use crate::ports::Ports;

/// A failed registration is only a warning: the shadow must also run in a container without a writable directory.
fn warn(error: impl std::fmt::Display) {
    tracing::warn!(%error, "commands will not find this shadow; give them its client URL as --endpoints");
}

/// The socket admits the same clients as the first client URL.
fn is_tls(config: &Config) -> bool {
    config.listen_client[0].scheme.is_tls()
}

/// Adds the socket for commands to the ports of a shadow. `None` for any other member.
pub fn listen(config: &Config, ports: &mut Ports) -> Option<Registration> {
    config.shadow.as_ref().filter(|settings| !settings.dry_run)?;
    let registration = Registration::new(&config.data_dir).map_err(warn).ok()?;
    let scheme = if is_tls(config) { Scheme::Unixs } else { Scheme::Unix };
    ports.add_client(Url { scheme, address: registration.socket().display().to_string() }).map_err(warn).ok()?;
    Some(registration)
}

/// Writes the registration record by which commands find this shadow.
pub fn publish(registration: Option<&mut Registration>, config: &Config, cluster_id: u64) {
    let Some((registration, settings)) = registration.zip(config.shadow.as_ref()) else { return };
    let tls = settings.etcd.tls.clone().unwrap_or_default();
    let absolute = |path: Option<PathBuf>| Some(std::path::absolute(path?).ok()?.display().to_string());
    let record = Record {
        url: config.listen_client[0].to_string(),
        is_tls: is_tls(config),
        is_learner: settings.peer_url.is_some(),
        cluster_id,
        endpoints: settings.etcd.endpoints.clone(),
        cert: absolute(tls.cert_file).unwrap_or_default(),
        key: absolute(tls.key_file).unwrap_or_default(),
    };
    registration.publish(record).unwrap_or_else(warn);
}
