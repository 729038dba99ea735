//! Gets and renews Google's access tokens. The library lacks workload identity federation, and asks fixed addresses for the
//! other kinds even if different ones are configured.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Request;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use object_store::CredentialProvider;
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::gcp::GcpCredential;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::STORE;
use super::credentials::text;
use crate::storage::cloud::http::send_with_retries;
use crate::storage::cloud::settings::read_text;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// The usual lifetime of a token, and the longest for which one is used.
const LIFETIME: Duration = Duration::from_secs(3600);
/// A token is renewed this long before it expires, which outlasts the retries of a request. A metadata server only hands out
/// a new one in the last five minutes.
const MARGIN: Duration = Duration::from_secs(225);
/// The pause after a failed renewal, while the old token is valid.
const RETRY: Duration = Duration::from_secs(60);

pub(super) enum Source {
    /// The service account of a virtual machine, or a pod's workload identity on GKE.
    Metadata {
        server: String,
    },
    /// A login with `gcloud`.
    User {
        token_url: String,
        client_id: String,
        client_secret: String,
        refresh_token: String,
    },
    Federation(Federation),
}

/// Workload identity federation: a token of another issuer, such as Kubernetes, is exchanged as in RFC 8693.
pub(super) struct Federation {
    /// Read again each time, because its issuer replaces it.
    pub(super) token_file: String,
    /// The field with the token, if the file is JSON.
    pub(super) token_field: Option<String>,
    pub(super) token_type: String,
    pub(super) audience: String,
    pub(super) token_url: String,
    /// Where the result is exchanged once more, for the token of a service account.
    pub(super) impersonation_url: Option<String>,
}

pub(super) struct Tokens {
    source: Source,
    client: HttpClient,
    current: Mutex<Option<Current>>,
}

struct Current {
    token: Arc<GcpCredential>,
    renewal: Instant,
    expiry: Instant,
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tokens").finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Tokens {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let mut current = self.current.lock().await;
        if let Some(Current { token, .. }) = current.as_ref().filter(|it| Instant::now() < it.renewal) {
            return Ok(token.clone());
        }
        let failed =
            |why| object_store::Error::Generic { store: STORE, source: format!("cannot get a token: {why}").into() };
        let asked = Instant::now();
        let (bearer, lifetime) = match (self.fetch().await, current.as_mut()) {
            (Err(_), Some(old)) if Instant::now() < old.expiry => {
                old.renewal = old.expiry.min(Instant::now() + RETRY);
                return Ok(old.token.clone());
            }
            (fetched, _) => fetched.map_err(failed)?,
        };
        let token = Arc::new(GcpCredential { bearer });
        *current = Some(Current {
            token: token.clone(),
            renewal: asked + lifetime.saturating_sub(MARGIN),
            expiry: asked + lifetime,
        });
        Ok(token)
    }
}

impl Tokens {
    pub(super) fn new(source: Source, client: HttpClient) -> Self {
        Self { source, client, current: Mutex::new(None) }
    }

    /// A new token and its lifetime.
    async fn fetch(&self) -> Result<(String, Duration), String> {
        match &self.source {
            Source::Metadata { server } => {
                let request =
                    Request::get(format!("{server}/computeMetadata/v1/instance/service-accounts/default/token"));
                access_token(
                    &self.send(request.header("Metadata-Flavor", "Google").body(HttpRequestBody::empty())).await?,
                )
            }
            Source::User { token_url, client_id, client_secret, refresh_token } => {
                let fields: [(&str, &str); 4] = [
                    ("grant_type", "refresh_token"),
                    ("client_id", client_id),
                    ("client_secret", client_secret),
                    ("refresh_token", refresh_token),
                ];
                access_token(&self.send(form(token_url, &fields)).await?)
            }
            Source::Federation(federation) => self.exchange(federation).await,
        }
    }

    async fn exchange(&self, federation: &Federation) -> Result<(String, Duration), String> {
        let Federation { token_file, token_field, token_type, audience, token_url, impersonation_url } = federation;
        let mut subject = read_text(token_file).map_err(|why| why.text)?;
        if let Some(field) = token_field {
            let json = serde_json::from_str(&subject).unwrap_or_default();
            subject = text(&json, field).map_err(|problem| format!("{token_file}: {problem}"))?;
        }
        let fields: [(&str, &str); 6] = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("scope", SCOPE),
            ("audience", audience),
            ("subject_token_type", token_type),
            ("subject_token", subject.trim()),
        ];
        let (token, lifetime) = access_token(&self.send(form(token_url, &fields)).await?)?;
        let Some(url) = impersonation_url else { return Ok((token, lifetime)) };
        let request = Request::post(url)
            .header(AUTHORIZATION, format!("Bearer {token}"))
            .header(CONTENT_TYPE, "application/json");
        let body = json!({ "scope": [SCOPE], "lifetime": format!("{}s", LIFETIME.as_secs()) });
        let response = self.send(request.body(body.to_string().into())).await?;
        Ok((text(&response, "accessToken")?, LIFETIME))
    }

    /// Returns the JSON of a successful response.
    async fn send(&self, request: http::Result<HttpRequest>) -> Result<Value, String> {
        let request = request.map_err(|error| error.to_string())?;
        let failed = |why: String| format!("{}: {why}", request.uri());
        let (status, body) =
            send_with_retries(&self.client, &request).await.map_err(|error| failed(error.to_string()))?;
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        if status.is_success() {
            return Ok(json);
        }
        let reasons = [&json["error"], &json["error_description"], &json["error"]["message"]];
        let reasons = reasons.into_iter().filter_map(Value::as_str);
        Err(failed(reasons.fold(status.to_string(), |why, reason| format!("{why}: {reason}"))))
    }
}

fn form(url: &str, fields: &[(&str, &str)]) -> http::Result<HttpRequest> {
    let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    Request::post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(body.into())
}

/// The token in a response of OAuth 2.0, and its lifetime.
fn access_token(response: &Value) -> Result<(String, Duration), String> {
    let lifetime = response["expires_in"].as_u64().map_or(LIFETIME, Duration::from_secs);
    Ok((text(response, "access_token")?, lifetime.min(LIFETIME)))
}
