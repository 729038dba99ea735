//! The three objects that a pod reads from the Kubernetes API, and the two that it replaces by compare-and-set.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dolmen_net::TlsInfo;
use dolmen_statefulset::{MAX_PODS, Ordinal, Record, RecordError};
use dolmen_transport::{PeerClient, PeerUrl, RequestError};
use dolmen_types::{MemberId, error_chain};
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde_json::Value;

use crate::config::statefulset::StatefulSet;

/// Where the kubelet puts the pod's credentials.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// An overloaded API server keeps a request in its queue for up to 15 seconds.
const TIMEOUT: Duration = Duration::from_secs(20);
const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The key of the ConfigMap that the members write.
pub const RECORD: &str = "record";
/// The key of the ConfigMap that the operator writes.
pub const RESCUE: &str = "rescue";

/// Why an object was not read or replaced.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error("the Kubernetes API does not answer")]
    Unreachable(#[from] RequestError),
    #[error("cannot read the token of the service account")]
    Token(#[source] std::io::Error),
    #[error("the Kubernetes API answers {status} for {path}: {message}")]
    Status { path: String, status: StatusCode, message: String },
    #[error("the answer for {path} is not a valid {kind}")]
    Malformed { path: String, kind: &'static str },
    #[error("the cluster record in the ConfigMap {name} cannot be used")]
    Record { name: String, source: RecordError },
}

impl ApiError {
    /// Whether somebody else has changed the object since it was read.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Status { status: StatusCode::CONFLICT, .. })
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Status { status: StatusCode::NOT_FOUND, .. })
    }

    /// Whether the pod's token is refused, as it is once the pod or its service account has been deleted.
    pub fn is_unauthorized(&self) -> bool {
        matches!(self, Self::Status { status: StatusCode::UNAUTHORIZED, .. })
    }

    /// Whether the service account, or its right to the object, does not exist. An API server that is starting returns
    /// the same error.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Status { status: StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED, .. })
    }
}

/// A ConfigMap or Secret as it was read, with its resource version.
#[derive(Clone)]
pub struct Object {
    path: String,
    json: Value,
}

impl Object {
    /// A value of `data`, unless it is missing or empty.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.json["data"][key].as_str().map(str::trim).filter(|text| !text.is_empty())
    }
}

/// The ConfigMap, and what it says.
pub struct RecordMap {
    object: Object,
    pub record: Option<Record>,
    pub rescue: Option<MemberId>,
}

/// A client of the API for one StatefulSet.
pub struct Api {
    client: PeerClient,
    url: PeerUrl,
    /// Read for each request, because the kubelet renews it.
    token_file: Option<PathBuf>,
    set: StatefulSet,
}

impl Api {
    /// # Errors
    /// The address or the CA of the API is missing or invalid.
    pub fn new(set: &StatefulSet) -> Result<Self, String> {
        let account = set.api_url.is_none().then_some(Path::new(SERVICE_ACCOUNT));
        let url = set.api_url.clone().or_else(url_in_cluster).ok_or(
            "KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set: run in a pod, or give --statefulset-api-url",
        )?;
        let url = PeerUrl::parse(&url).map_err(|error| error.to_string())?;
        let tls = TlsInfo { trusted_ca_file: account.map(|dir| dir.join("ca.crt")), ..TlsInfo::default() };
        let tls = url.tls.then(|| tls.client()).transpose();
        let tls =
            tls.map_err(|error| format!("{}; the pod needs automountServiceAccountToken", error_chain(&error)))?;
        let token_file = account.map(|dir| dir.join("token"));
        Ok(Self { client: PeerClient::new(tls, DIAL_TIMEOUT, None), url, token_file, set: set.clone() })
    }

    /// The wanted number of pods, at most [`MAX_PODS`].
    pub async fn replicas(&self) -> Result<Ordinal, ApiError> {
        let StatefulSet { namespace, name, .. } = &self.set;
        let scale =
            self.get(format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}/scale"), "Scale").await?;
        // The API omits a zero.
        let replicas = scale.json["spec"]["replicas"].as_u64().unwrap_or(0);
        Ok(replicas.min(MAX_PODS.into()) as Ordinal)
    }

    pub async fn record(&self) -> Result<RecordMap, ApiError> {
        let StatefulSet { namespace, record: name, .. } = &self.set;
        let object = self.get(format!("/api/v1/namespaces/{namespace}/configmaps/{name}"), "ConfigMap").await?;
        let record = object.get(RECORD).map(Record::decode).transpose();
        let record = record.map_err(|source| ApiError::Record { name: name.clone(), source })?;
        let rescue = object.get(RESCUE).and_then(|id| MemberId::new(u64::from_str_radix(id, 16).ok()?));
        Ok(RecordMap { object, record, rescue })
    }

    /// Stores `record` and drops the request for a rescue, unless the ConfigMap has changed since `map` was read.
    pub async fn write_record(&self, map: &RecordMap, record: Option<&Record>) -> Result<(), ApiError> {
        self.replace(&map.object, [(RECORD, record.map(Record::encode)), (RESCUE, None)]).await
    }

    pub async fn secret(&self, name: &str) -> Result<Object, ApiError> {
        self.get(format!("/api/v1/namespaces/{}/secrets/{name}", self.set.namespace), "Secret").await
    }

    /// Sets or removes keys of `data`, unless the object has changed since it was read.
    pub async fn replace(&self, object: &Object, changes: [(&str, Option<String>); 2]) -> Result<(), ApiError> {
        let mut json = object.json.clone();
        let mut data = json["data"].as_object().cloned().unwrap_or_default();
        for (key, value) in changes {
            match value {
                Some(value) => data.insert(key.to_owned(), value.into()),
                None => data.remove(key),
            };
        }
        json["data"] = data.into();
        self.send(Method::PUT, &object.path, json.to_string().into()).await.map(drop)
    }

    async fn get(&self, path: String, kind: &'static str) -> Result<Object, ApiError> {
        let json = self.send(Method::GET, &path, Bytes::new()).await?;
        // Without a version, a replacement would be unconditional.
        if json["kind"] != kind || json["metadata"]["resourceVersion"].as_str().is_none_or(str::is_empty) {
            return Err(ApiError::Malformed { path, kind });
        }
        Ok(Object { path, json })
    }

    async fn send(&self, method: Method, path: &str, body: Bytes) -> Result<Value, ApiError> {
        // The API server also takes the name of the field manager from this.
        let agent = HeaderValue::from_static(concat!("dolmen/", env!("CARGO_PKG_VERSION")));
        let mut headers = HeaderMap::from_iter([(ACCEPT, JSON), (CONTENT_TYPE, JSON), (USER_AGENT, agent)]);
        if let Some(file) = &self.token_file {
            let token = std::fs::read_to_string(file).map_err(ApiError::Token)?;
            let value = HeaderValue::try_from(format!("Bearer {}", token.trim()));
            headers.insert(AUTHORIZATION, value.map_err(|error| ApiError::Token(std::io::Error::other(error)))?);
        }
        let response = self.client.send(&self.url, method, path, headers, body, TIMEOUT).await?;
        let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        if response.status.is_success() {
            return Ok(json);
        }
        let message = json["message"].as_str().unwrap_or("no message").to_owned();
        Err(ApiError::Status { path: path.to_owned(), status: response.status, message })
    }
}

fn url_in_cluster() -> Option<String> {
    let (host, port) = (std::env::var("KUBERNETES_SERVICE_HOST").ok()?, std::env::var("KUBERNETES_SERVICE_PORT").ok()?);
    Some(if host.contains(':') { format!("https://[{host}]:{port}") } else { format!("https://{host}:{port}") })
}
