//! Reads Google's credentials files. Errors name fields, and never quote the file.

use serde_json::Value;

use super::tokens::{Federation, Source};
use crate::error::UrlProblem;
use crate::storage::cloud::settings::{read_text, server_url};

const DEFAULT_TOKEN_URL: &str = "https://oauth2.googleapis.com/token";

pub(super) struct CredentialsFile {
    pub(super) credentials: Credentials,
    /// The domain of a sovereign cloud.
    pub(super) universe: Option<String>,
}

pub(super) enum Credentials {
    /// A key in JSON, with which the library signs its own tokens.
    ServiceAccount(String),
    /// Credentials that a server exchanges for a token.
    Exchanged(Source),
}

impl CredentialsFile {
    pub(super) fn read(path: &str) -> Result<Self, UrlProblem> {
        let json = serde_json::from_str(&read_text(path)?).map_err(|error| format!("{path} is not JSON: {error}"))?;
        let credentials = credentials(&json).map_err(|problem| format!("{path}: {problem}"))?;
        Ok(Self { credentials, universe: text(&json, "universe_domain").ok() })
    }
}

fn credentials(json: &Value) -> Result<Credentials, String> {
    Ok(match text(json, "type")?.as_str() {
        "service_account" => {
            let fields = ["client_email", "private_key_id", "private_key"].map(|name| Ok((name, text(json, name)?)));
            Credentials::ServiceAccount(fields.into_iter().collect::<Result<Value, String>>()?.to_string())
        }
        "external_account" => Credentials::Exchanged(Source::Federation(federation(json)?)),
        "authorized_user" => Credentials::Exchanged(Source::User {
            token_url: url(json, "token_uri")?.unwrap_or_else(|| DEFAULT_TOKEN_URL.into()),
            client_id: text(json, "client_id")?,
            client_secret: text(json, "client_secret")?,
            refresh_token: text(json, "refresh_token")?,
        }),
        other => {
            return Err(format!(
                "type {other:?} is not supported: expected service_account, external_account or authorized_user"
            ));
        }
    })
}

fn federation(json: &Value) -> Result<Federation, String> {
    let source = &json["credential_source"];
    let not_a_file = |_| "credential_source must name a file: tokens from a URL, a program or AWS are not supported";
    let is_json = source["format"]["type"] == "json";
    Ok(Federation {
        token_file: text(source, "file").map_err(not_a_file)?,
        token_field: is_json.then(|| text(&source["format"], "subject_token_field_name")).transpose()?,
        token_type: text(json, "subject_token_type")?,
        audience: text(json, "audience")?,
        token_url: url(json, "token_url")?.ok_or("token_url is missing")?,
        impersonation_url: url(json, "service_account_impersonation_url")?,
    })
}

pub(super) fn text(json: &Value, name: &str) -> Result<String, String> {
    json[name].as_str().map(str::to_owned).ok_or_else(|| format!("{name} is missing"))
}

/// The URLs of service accounts contain an `@` in their path.
fn url(json: &Value, name: &str) -> Result<Option<String>, String> {
    let Ok(url) = text(json, name) else { return Ok(None) };
    server_url(name, &url.split_inclusive('/').take(3).collect::<String>())?;
    Ok(Some(url))
}
