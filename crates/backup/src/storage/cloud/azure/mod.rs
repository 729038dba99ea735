//! Azure Blob Storage.

mod container;
mod settings;

use std::path::Path;

use object_store::azure::MicrosoftAzureBuilder;
use url::Url;

use self::container::Container;
use self::settings::{Credentials, Settings};
use super::http::ClientFactory;
use super::last_resort::LastResort;
use super::settings::{Environment, Options, option};
use crate::error::UrlProblem;

const STORE: &str = "MicrosoftAzure";
const ADVICE: &str =
    "set AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN or AZURE_CLIENT_SECRET, or credentials-file= in the URL";

pub(super) fn store(container: &str, options: &Options, environment: &Environment) -> Result<Container, UrlProblem> {
    let Settings { account, endpoint, credentials } = Settings::resolve(options, environment)?;
    let url = Url::parse(&format!("{endpoint}/{container}")).map_err(|error| format!("invalid endpoint: {error}"))?;
    let clients = ClientFactory::new(option(options, "ca-file").map(Path::new), environment)?;
    let builder = MicrosoftAzureBuilder::new().with_account(&account).with_container_name(container);
    let builder = builder.with_endpoint(endpoint).with_allow_http(true).with_retry(super::retries());
    let builder = match credentials {
        Credentials::Key(key) => builder.with_access_key(key),
        Credentials::Sas(pairs) => builder.with_sas_authorization(pairs),
        Credentials::ClientSecret(application, secret) => builder
            .with_authority_host(application.authority)
            .with_client_secret_authorization(application.client, secret, application.tenant),
        Credentials::WorkloadIdentity(application, token_file) => builder
            .with_authority_host(application.authority)
            .with_tenant_id(application.tenant)
            .with_client_id(application.client)
            .with_federated_token_file(token_file),
        Credentials::ManagedIdentity { endpoint, client } => {
            let metadata = builder.clone().with_msi_endpoint(endpoint).with_http_connector(clients.direct());
            // The library chooses a credential provider only while it builds a store.
            let metadata = client.into_iter().fold(metadata, MicrosoftAzureBuilder::with_client_id).build();
            let provider = metadata.map_err(|error| error.to_string())?.credentials().clone();
            builder.with_credentials(LastResort::provider(STORE, ADVICE, Some(provider)))
        }
    };
    let store = builder.with_http_connector(clients.clone()).build().map_err(|error| error.to_string())?;
    Ok(Container::new(store, clients.client(), account, url))
}
