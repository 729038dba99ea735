//! Google Cloud Storage, through its XML API. Credentials are looked for where Google's libraries look.

mod credentials;
mod tokens;

use std::path::Path;
use std::sync::Arc;

use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};

use self::credentials::{Credentials, CredentialsFile};
use self::tokens::{Source, Tokens};
use super::Failure;
use super::http::ClientFactory;
use super::last_resort::LastResort;
use super::settings::{Environment, Options, check_names, check_values, option, server_url};
use crate::error::UrlProblem;

const STORE: &str = "GCS";
const OPTIONS: [&str; 3] = ["endpoint", "credentials-file", "ca-file"];
const ADVICE: &str = "set GOOGLE_APPLICATION_CREDENTIALS, or credentials-file= in the URL";
const EMULATOR: &str = "STORAGE_EMULATOR_HOST";
const METADATA: &str = "GCE_METADATA_HOST";
/// An address instead of `metadata.google.internal`, which a search domain could resolve to another machine.
const DEFAULT_METADATA: &str = "169.254.169.254";
const DEFAULT_UNIVERSE: &str = "googleapis.com";

pub(super) fn store(
    bucket: &str,
    options: &Options,
    environment: &Environment,
) -> Result<GoogleCloudStorage, UrlProblem> {
    Ok(store_and_endpoint(bucket, options, environment)?.0)
}

/// The request for the bucket's lifecycle rules, and a client to send it.
pub(super) async fn lifecycle_request(
    bucket: &str,
    options: &Options<'_>,
    environment: &Environment,
) -> Result<(HttpClient, HttpRequest), Failure> {
    let (store, endpoint) = store_and_endpoint(bucket, options, environment)?;
    let bearer = format!("Bearer {}", store.credentials().get_credential().await?.bearer);
    let request =
        http::Request::get(format!("{endpoint}/{bucket}?lifecycle")).header(http::header::AUTHORIZATION, bearer);
    let clients = ClientFactory::new(option(options, "ca-file").map(Path::new), environment)?;
    Ok((clients.client(), request.body(HttpRequestBody::empty())?))
}

fn store_and_endpoint(
    bucket: &str,
    options: &Options,
    environment: &Environment,
) -> Result<(GoogleCloudStorage, String), UrlProblem> {
    check_names(options, &OPTIONS)?;
    check_values(options, &OPTIONS)?;
    let clients = ClientFactory::new(option(options, "ca-file").map(Path::new), environment)?;
    let emulator = environment.get(EMULATOR).filter(|_| option(options, "endpoint").is_none());
    // An emulator gets no credentials that were meant for Google.
    let path = option(options, "credentials-file").map(str::to_owned);
    let path = if emulator.is_some() { path } else { path.or_else(|| default_file(environment)) };
    let file = path.as_deref().map(CredentialsFile::read).transpose()?;
    let endpoint = match (option(options, "endpoint"), emulator) {
        (Some(url), _) => server_url("endpoint", url)?,
        (None, Some(url)) if url.contains("://") => server_url(EMULATOR, url)?,
        (None, Some(host)) => server_url(EMULATOR, &format!("http://{host}"))?,
        (None, None) => {
            let universe = file.as_ref().and_then(|file| file.universe.as_deref()).unwrap_or(DEFAULT_UNIVERSE);
            server_url("universe_domain", &format!("https://storage.{universe}"))?
        }
    };
    let builder = GoogleCloudStorageBuilder::new().with_bucket_name(bucket).with_base_url(&endpoint);
    let builder = builder.with_retry(super::retries()).with_http_connector(clients.clone());
    // Batches belong to the JSON API, which an endpoint of the XML API need not have.
    let builder = builder.with_disable_bulk_delete(true);
    // Every arm sets credentials. Otherwise the library would look for some by rules of its own.
    let builder = match file.map(|file| file.credentials) {
        Some(Credentials::ServiceAccount(key)) => {
            // The library's error may quote the key.
            let invalid = |_| format!("{}: private_key is not an RSA key in PEM", path.unwrap_or_default());
            return Ok((builder.with_service_account_key(key).build().map_err(invalid)?, endpoint));
        }
        Some(Credentials::Exchanged(source)) => {
            builder.with_credentials(Arc::new(Tokens::new(source, clients.client())))
        }
        None if emulator.is_some() => builder.with_bearer_token(""),
        None if environment.is_true("NO_GCE_CHECK") => {
            builder.with_credentials(LastResort::provider(STORE, ADVICE, None))
        }
        None => {
            let server =
                server_url(METADATA, &format!("http://{}", environment.get(METADATA).unwrap_or(DEFAULT_METADATA)))?;
            let tokens = Tokens::new(Source::Metadata { server }, clients.direct().client());
            builder.with_credentials(LastResort::provider(STORE, ADVICE, Some(Arc::new(tokens))))
        }
    };
    Ok((builder.build().map_err(|error| error.to_string())?, endpoint))
}

/// The file that the environment names, or else the one of `gcloud auth application-default login` if it exists.
fn default_file(environment: &Environment) -> Option<String> {
    environment.get("GOOGLE_APPLICATION_CREDENTIALS").map(|path| environment.track(path).to_owned()).or_else(|| {
        let in_home = || Some(format!("{}/.config/gcloud", environment.get("HOME")?));
        let directory = environment.get("CLOUDSDK_CONFIG").map(str::to_owned).or_else(in_home)?;
        Some(format!("{directory}/application_default_credentials.json"))
            .filter(|path| environment.track(Path::new(path)).is_file())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only builds stores: nothing is resolved or connected to.
    #[test]
    fn wrong_settings_are_named_and_secrets_are_not() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let named = format!("GOOGLE_APPLICATION_CREDENTIALS={}", file.path().display());
        let account =
            r#"{"type":"service_account","client_email":"a","private_key_id":"b","private_key":"-----BEGIN SECRET\n"}"#;
        let federated = r#"{"type":"external_account","credential_source":{"executable":{"command":"SECRET"}}}"#;
        for (option, variable, content, expected) in [
            (("region", "eu"), "", "", "expected endpoint, credentials-file, ca-file"),
            (("credentials-file", ""), "", "", "option credentials-file is empty"),
            (("credentials-file", "/nowhere"), &named, "", "cannot read /nowhere"),
            (("endpoint", "127.0.0.1:1"), "", "", "invalid endpoint"),
            (("endpoint", "http://me:SECRET@127.0.0.1:1"), "", "", "invalid endpoint"),
            (LOOPBACK, r#"GOOGLE_APPLICATION_CREDENTIALS={"private_key":"SECRET"}"#, "", "not its content"),
            (LOOPBACK, &named, "SECRET", "is not JSON"),
            (LOOPBACK, &named, "\"SECRET\"", "type is missing"),
            (LOOPBACK, &named, r#"{"type":"other"}"#, "expected service_account, external_account or authorized_user"),
            (LOOPBACK, &named, r#"{"type":"service_account","private_key":"SECRET"}"#, "client_email is missing"),
            (LOOPBACK, &named, account, "private_key is not an RSA key"),
            (LOOPBACK, &named, federated, "credential_source must name a file"),
        ] {
            std::fs::write(file.path(), content).expect("written");
            let environment = variable.split_once('=').into_iter().chain([(METADATA, "127.0.0.1:1")]).collect();
            let error = store("b", &[option], &environment).map(drop).expect_err(expected).text;
            assert!(error.contains(expected) && !error.contains("SECRET"), "{error}");
        }
    }

    const LOOPBACK: (&str, &str) = ("endpoint", "http://127.0.0.1:1");
}
