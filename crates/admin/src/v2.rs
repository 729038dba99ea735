//! Asks an etcd member whether it has data of the v2 API, which Dolmen does not serve.

use dolmen_client::{Error, Tls, get_page};

const MAX_PAGE_BYTES: usize = 16 << 20;

/// What to do about v2 data.
pub const REMEDY: &str = "Move its clients and keys to the v3 API, delete the v2 keys, users and roles, and restart each \
    member once with --snapshot-count=1 and without --enable-v2.";

/// What a member's v2 API shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2Api {
    /// The v2 API is disabled, so any keys written earlier cannot be seen.
    Off,
    /// The API lists no keys. It never lists keys that begin with `_`.
    Empty,
    /// The API is in use. Holds the evidence.
    InUse(String),
    /// The response had this HTTP status, and did not look like etcd's.
    Unknown(u16),
}

/// Lists the top level of the v2 keys.
///
/// # Errors
/// The member does not answer.
pub async fn probe(url: &str, tls: Option<&Tls>) -> Result<V2Api, Error> {
    let page = get_page(url, tls, "/v2/keys/", MAX_PAGE_BYTES).await?;
    let json: serde_json::Value = serde_json::from_slice(&page.body).unwrap_or_default();
    Ok(match (page.status, json["node"]["nodes"][0]["key"].as_str()) {
        (404, _) => V2Api::Off,
        (401, _) if json["errorCode"].is_number() => V2Api::InUse("v2 authentication is enabled".into()),
        (200, Some(key)) => V2Api::InUse(format!("it lists {key:?}")),
        (200, None) if json["node"].is_object() => V2Api::Empty,
        (status, _) => V2Api::Unknown(status),
    })
}
