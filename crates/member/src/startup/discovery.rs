//! Finds the members for a first start when no flag lists them: by a domain's SRV records, or by a registry in another
//! etcd, where members register until there are enough.
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size     number of members, written by the creator of the token
//! /_etcd/registry/TOKEN/members/ID       NAME=URL[,NAME=URL], written by each member; the earliest ones count
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use dolmen_client::discovery::{self, Record};
use dolmen_client::{Client, Config as ClientConfig, Error, Watch};
use dolmen_host::start_failure::Reason;
use dolmen_node::member_id;
use dolmen_types::url::{Url, decode_zone};

use crate::config::discovery::{Discovery, Registry};
use crate::config::{Config, parse_initial_cluster};
use crate::process::failure::Failure;

impl Discovery {
    /// Returns the configuration for a first start, including the initial cluster. Waits for other members to register.
    ///
    /// # Errors
    /// The cluster does not exist, or has no place for this member.
    pub async fn complete(&self, config: &Config) -> Result<Config, Failure> {
        let mut config = config.clone();
        match self {
            Self::Records { domain, service_name } => {
                let found = of_records(&config, domain, service_name).await;
                config.initial_cluster = found
                    .map_err(|error| Failure::of_bootstrap(format!("error setting up initial cluster: {error}")))?;
            }
            Self::Registry(_) if config.existing => {
                return Err(Failure::of_bootstrap(
                    "discovery URL should not be set when joining existing initial cluster",
                ));
            }
            Self::Registry(registry) => {
                config.initial_cluster_token.clone_from(&registry.token);
                tracing::info!("Bootstrapping cluster using v3 discovery.");
                config.initial_cluster = registry.join(&config).await.map_err(|error| Failure {
                    reason: Reason::DiscoveryToken,
                    text: format!("failed to join discovery cluster ({error}); a new cluster needs a new token"),
                    code: 1,
                })?;
            }
        }
        Ok(config)
    }
}

// ---- records ----

/// Returns the initial cluster by name. Records contain no names: this member is recognised by its address, the others
/// are numbered.
async fn of_records(
    config: &Config,
    domain: &str,
    service_name: &str,
) -> Result<BTreeMap<String, Vec<String>>, String> {
    let suffix = if service_name.is_empty() { String::new() } else { format!("-{service_name}") };
    let (mut parts, mut faults) = (Vec::new(), Vec::new());
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = format!("{service}{suffix}");
        let found = match discovery::records(scheme, &format!("_{service}"), domain).await {
            Ok(records) => members_of(&config.name, &config.advertise_peer, scheme, &service, &records),
            Err(error) => Err(error.to_string()),
        };
        match found {
            Ok(found) => parts.extend(found),
            Err(error) => faults.push(format!("error querying DNS SRV records for _{service} {error}")),
        }
    }
    tracing::info!(
        domain,
        found = parts.join(","),
        faults = faults.join("; "),
        "got bootstrap from DNS for etcd-server"
    );
    if parts.is_empty() {
        return Err(faults.join("\n"));
    }
    let cluster = parse_initial_cluster(&parts.join(","))?;
    if cluster.contains_key(&config.name) {
        Ok(cluster)
    } else {
        Err(format!("cannot find local etcd member {:?} in SRV records", config.name))
    }
}

/// `NAME=URL` for each record whose target can be resolved.
fn members_of(
    name: &str,
    advertised: &[Url],
    scheme: &str,
    service: &str,
    records: &[Record],
) -> Result<Vec<String>, String> {
    let mut own = BTreeMap::new();
    for url in advertised {
        own.extend(resolve(&url.address)?.into_iter().map(|address| (address, url)));
    }
    let (mut parts, mut unnamed, mut fault) = (Vec::new(), 0, None);
    for record in records {
        // Entries in a hosts file have no trailing dot.
        let target = record.target.trim_end_matches('.');
        let addresses = match resolve(&format!("{target}:{}", record.port)) {
            Ok(addresses) => addresses,
            Err(error) => {
                fault = Some(error);
                continue;
            }
        };
        let url = format!("{scheme}://{target}:{}", record.port);
        match addresses.iter().find_map(|address| own.get(address)) {
            Some(expected) if !expected.to_string().starts_with(&format!("{scheme}://")) => {
                fault = Some(format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {expected}"
                ));
            }
            Some(_) => parts.push(format!("{name}={url}")),
            None => {
                parts.push(format!("{unnamed}={url}"));
                unnamed += 1;
            }
        }
    }
    match fault {
        Some(fault) if parts.is_empty() => Err(fault),
        _ => Ok(parts),
    }
}

fn resolve(address: &str) -> Result<Vec<SocketAddr>, String> {
    dolmen_dial::resolve_blocking(&decode_zone(address)).map_err(|error| error.to_string())
}

// ---- registry ----

/// Pause between two attempts. It doubles each time.
const FIRST_RETRY_PAUSE: Duration = Duration::from_secs(2);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(256);

/// The reason why this member cannot use the registry.
#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    #[error(transparent)]
    Client(#[from] Error),
}

/// The content of the registry.
struct Registered {
    size: usize,
    /// Key and value of each member, in the order of creation.
    members: Vec<(String, String)>,
    revision: i64,
}

impl Registry {
    fn prefix(&self) -> String {
        format!("/_etcd/registry/{}", self.token)
    }

    /// Registers this member and waits until the cluster is complete.
    async fn join(&self, config: &Config) -> Result<BTreeMap<String, Vec<String>>, JoinError> {
        let client = Client::connect(ClientConfig {
            tls: self.tls.clone(),
            user: self.user.clone(),
            dial_timeout: self.dial_timeout,
            keepalive_time: self.keepalive_time,
            keepalive_timeout: self.keepalive_timeout,
            ..ClientConfig::new(self.endpoints.iter().cloned())
        });
        let client = client.await?.with_timeout(Some(self.request_timeout));
        let urls: Vec<String> = config.advertise_peer.iter().map(ToString::to_string).collect();
        let own = format!("{}/members/{}", self.prefix(), member_id(&urls, &self.token));
        let value: Vec<String> = urls.iter().map(|url| format!("{}={url}", config.name)).collect();
        let mut pause = FIRST_RETRY_PAUSE;
        loop {
            match self.register_and_wait(&client, &own, &value.join(",")).await {
                Err(JoinError::Client(error)) => {
                    tracing::warn!(%error, backoff = ?pause, "retry connecting to discovery service");
                    tokio::time::sleep(pause).await;
                    pause = MAX_RETRY_PAUSE.min(2 * pause);
                }
                met => return met,
            }
        }
    }

    async fn register_and_wait(
        &self,
        client: &Client,
        own: &str,
        value: &str,
    ) -> Result<BTreeMap<String, Vec<String>>, JoinError> {
        self.read_registry(client, own).await?;
        client.put(own.to_owned(), value.to_owned()).await?;
        tracing::info!(member_key = own, member_info = value, "register member itself successfully");
        loop {
            let found = self.read_registry(client, own).await?;
            if found.members.len() >= found.size {
                let parts: Vec<String> = found.members.into_iter().take(found.size).map(|(_, value)| value).collect();
                return parse_initial_cluster(&parts.join(",")).map_err(|_| JoinError::InvalidUrl);
            }
            tracing::info!(
                cluster_size = found.size,
                found_peers = found.members.len(),
                "waiting for peers from discovery service"
            );
            self.wait(client, found.revision + 1).await?;
        }
    }

    /// Reads the registry. Fails if it is full without `own`.
    async fn read_registry(&self, client: &Client, own: &str) -> Result<Registered, JoinError> {
        let size = client.get(format!("{}/_config/size", self.prefix())).await?;
        let size = size.kvs.first().ok_or(JoinError::NoSize)?;
        let size: usize = std::str::from_utf8(&size.value).ok().and_then(|text| text.parse().ok()).unwrap_or(0);
        if size == 0 {
            return Err(JoinError::BadSize);
        }
        let mut found = client.get(self.members()).prefix().await?;
        found.kvs.sort_by_key(|kv| kv.create_revision);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let members: Vec<(String, String)> = found
            .kvs
            .iter()
            .map(|kv| (text(&kv.key), text(&kv.value)))
            .filter(|(_, value)| value.contains('='))
            .collect();
        if members.len() >= size && !members.iter().take(size).any(|(key, _)| key == own) {
            return Err(JoinError::Full);
        }
        Ok(Registered { size, members, revision: found.header.unwrap_or_default().revision })
    }

    /// Waits until a member's key changes at or after `start_revision`.
    async fn wait(&self, client: &Client, start_revision: i64) -> Result<(), JoinError> {
        let mut watcher = client.watch([Watch::new(self.members()).prefix().start_revision(start_revision)]);
        while watcher.answer().await.map_err(Error::from)?.events.is_empty() {}
        Ok(())
    }

    /// The common prefix of all members' keys.
    fn members(&self) -> String {
        format!("{}/members", self.prefix())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_finds_its_srv_record_by_address() {
        let record = |port| Record { scheme: "http", target: "localhost.".into(), port, priority: 0, weight: 0 };
        let members = |own: &str, scheme| {
            members_of(
                "me",
                &Url::parse_list(own).expect("URLs"),
                scheme,
                "etcd-server",
                &[record(1), record(2), record(3)],
            )
        };
        let found = members("http://localhost:2", "http").expect("found");
        assert_eq!(found, ["0=http://localhost:1", "me=http://localhost:2", "1=http://localhost:3"]);
        let found = members("https://localhost:2", "http").expect("the others");
        assert_eq!(found, ["0=http://localhost:1", "1=http://localhost:3"]);
    }
}
