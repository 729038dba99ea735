//! Resolves the account, endpoint and credentials from the variables that Azure's tools use. They come from the file that
//! `credentials-file` names or from the environment, never from both. Errors do not quote secrets.

use object_store::azure::authority_hosts::AZURE_PUBLIC_CLOUD;
use object_store::azure::{AzureAccessKey, split_sas};

use crate::error::UrlProblem;
use crate::storage::cloud::settings::{Environment, Options, check_names, check_values, option, read_text, server_url};

const OPTIONS: [&str; 4] = ["account", "endpoint", "credentials-file", "ca-file"];
const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";
const KEY: &str = "AZURE_STORAGE_KEY";
const SAS: &str = "AZURE_STORAGE_SAS_TOKEN";
const CLIENT_ID: &str = "AZURE_CLIENT_ID";
const CLIENT_SECRET: &str = "AZURE_CLIENT_SECRET";
const TOKEN_FILE: &str = "AZURE_FEDERATED_TOKEN_FILE";
const AUTHORITY: &str = "AZURE_AUTHORITY_HOST";
const METADATA: &str = "IDENTITY_ENDPOINT";
const DEFAULT_METADATA: &str = "http://169.254.169.254/metadata/identity/oauth2/token";
const DEFAULT_SUFFIX: &str = "core.windows.net";

pub(super) struct Settings {
    pub(super) account: String,
    /// The URL of the account.
    pub(super) endpoint: String,
    pub(super) credentials: Credentials,
}

pub(super) enum Credentials {
    Key(String),
    Sas(Vec<(String, String)>),
    ClientSecret(Application, String),
    /// With the file that holds the pod's token.
    WorkloadIdentity(Application, String),
    /// `client` chooses one of several identities.
    ManagedIdentity {
        endpoint: String,
        client: Option<String>,
    },
}

/// An application in Microsoft Entra ID.
pub(super) struct Application {
    pub(super) authority: String,
    pub(super) tenant: String,
    pub(super) client: String,
}

impl Settings {
    /// # Errors
    /// A description of the setting that is wrong.
    pub(super) fn resolve(options: &Options, environment: &Environment) -> Result<Self, UrlProblem> {
        check_names(options, &OPTIONS)?;
        check_values(options, &OPTIONS)?;
        let Some(path) = option(options, "credentials-file") else { return Self::from_variables(options, environment) };
        let variables = parse_variables(&read_text(path)?);
        let names = [CONNECTION_STRING, KEY, SAS, CLIENT_ID];
        if variables.first(&names).or(variables.first(&KEY_ALIASES)).is_none() {
            return Err(format!(
                "{path} has no credentials: expected a line NAME=value for one of {}",
                names.join(", ")
            )
            .into());
        }
        Self::from_variables(options, &variables).map_err(|problem| problem.within(path))
    }

    fn from_variables(options: &Options, variables: &Environment) -> Result<Self, UrlProblem> {
        if let Some(text) = variables.get(CONNECTION_STRING) {
            return Ok(Self::from_connection_string(options, text)?);
        }
        let account =
            option(options, "account").or(variables.first(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]));
        let account = account
            .ok_or("the storage account is missing: add account=NAME to the URL, or set AZURE_STORAGE_ACCOUNT")?;
        let endpoint = format!("https://{account}.blob.{DEFAULT_SUFFIX}");
        Ok(Self::new(account, option(options, "endpoint").unwrap_or(&endpoint), credentials(variables)?)?)
    }

    fn from_connection_string(options: &Options, text: &str) -> Result<Self, String> {
        let fields = text.split(';').filter_map(|field| field.trim().split_once('='));
        let fields: Environment = fields.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned())).collect();
        let credentials = match (fields.get("accountkey"), fields.get("sharedaccesssignature")) {
            (Some(text), None) => key("AccountKey", text)?,
            (None, Some(text)) => sas("SharedAccessSignature", text)?,
            _ => return Err(format!("{CONNECTION_STRING} needs either AccountKey or SharedAccessSignature")),
        };
        // A connection string with a shared access signature names its account only in the endpoint.
        let in_host = || fields.get("blobendpoint")?.split_once("://")?.1.split_once('.').map(|(label, _)| label);
        let account =
            fields.get("accountname").or_else(in_host).ok_or(format!("{CONNECTION_STRING} has no AccountName"))?;
        let scheme = fields.get("defaultendpointsprotocol").unwrap_or("https");
        let endpoint = format!("{scheme}://{account}.blob.{}", fields.get("endpointsuffix").unwrap_or(DEFAULT_SUFFIX));
        let endpoint = option(options, "endpoint").or(fields.get("blobendpoint")).unwrap_or(&endpoint);
        let settings = Self::new(account, endpoint, credentials)?;
        match option(options, "account") {
            Some(wanted) if wanted != account => Err(format!(
                "{CONNECTION_STRING} is for account {account:?}, not {wanted:?}: unset it, or give other \
                 credentials with credentials-file="
            )),
            _ => Ok(settings),
        }
    }

    fn new(account: &str, endpoint: &str, credentials: Credentials) -> Result<Self, String> {
        if !account.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
            return Err("invalid storage account: expected a name of lower-case letters and digits".into());
        }
        Ok(Self { account: account.to_owned(), endpoint: server_url("endpoint", endpoint)?, credentials })
    }
}

/// Other tools' names for [`KEY`].
const KEY_ALIASES: [&str; 2] = ["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY"];

/// The first credentials that are present.
fn credentials(variables: &Environment) -> Result<Credentials, UrlProblem> {
    if let Some(text) = variables.get(KEY).or(variables.first(&KEY_ALIASES)) {
        return Ok(key(KEY, text)?);
    }
    if let Some(text) = variables.get(SAS) {
        return Ok(sas(SAS, text)?);
    }
    if let Some(secret) = variables.get(CLIENT_SECRET) {
        return Ok(Credentials::ClientSecret(application(variables, CLIENT_SECRET)?, secret.to_owned()));
    }
    if let Some(path) = variables.get(TOKEN_FILE) {
        // The library's error would not name the file.
        read_text(path)?;
        return Ok(Credentials::WorkloadIdentity(application(variables, TOKEN_FILE)?, path.to_owned()));
    }
    if variables.get("AZURE_CLIENT_CERTIFICATE_PATH").is_some() {
        return Err(
            format!("AZURE_CLIENT_CERTIFICATE_PATH is not supported: use {CLIENT_SECRET} or {TOKEN_FILE}").into()
        );
    }
    let endpoint = server_url(METADATA, variables.get(METADATA).unwrap_or(DEFAULT_METADATA))?;
    Ok(Credentials::ManagedIdentity { endpoint, client: variables.get(CLIENT_ID).map(str::to_owned) })
}

fn key(name: &str, text: &str) -> Result<Credentials, String> {
    let text = text.trim();
    AzureAccessKey::try_new(text).map_err(|_| format!("invalid {name}: expected an account key in base64"))?;
    Ok(Credentials::Key(text.to_owned()))
}

fn sas(name: &str, text: &str) -> Result<Credentials, String> {
    let pairs = split_sas(text.trim())
        .ok()
        .filter(|pairs| !text.contains("://") && pairs.iter().any(|(name, _)| name == "sig"));
    pairs
        .map(Credentials::Sas)
        .ok_or_else(|| format!("invalid {name}: expected the query of a SAS URL, such as sv=...&sig=..."))
}

/// `needed_by`: the variable that asks for an application.
fn application(variables: &Environment, needed_by: &str) -> Result<Application, String> {
    let id = |name: &str| match variables.get(name).map(str::trim) {
        Some(id) if id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte)) => Ok(id.to_owned()),
        Some(_) => Err(format!("invalid {name}: expected letters, digits, hyphens and dots")),
        None => Err(format!("{needed_by} is set, but {name} is not")),
    };
    let authority = match variables.get(AUTHORITY).unwrap_or(AZURE_PUBLIC_CLOUD) {
        url if url.contains("://") => server_url(AUTHORITY, url)?,
        host => server_url(AUTHORITY, &format!("https://{host}"))?,
    };
    Ok(Application { authority, tenant: id("AZURE_TENANT_ID")?, client: id(CLIENT_ID)? })
}

/// Parses lines of `NAME=value`, as systemd and shells write them. Nothing is expanded.
fn parse_variables(text: &str) -> Environment {
    let lines = text.lines().map(str::trim).map(|line| line.strip_prefix("export ").unwrap_or(line));
    let pairs = lines.filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.trim(), value.trim().trim_matches(['"', '\'']))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const APPLICATION: &str = "AZURE_TENANT_ID=t AZURE_CLIENT_ID=c AZURE_AUTHORITY_HOST=login.test/";

    /// Only compares texts: nothing is resolved or connected to. `~` stands for a file with `content`.
    fn resolve(options: &str, variables: &str, content: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), content).expect("written");
        let [options, variables] =
            [options, variables].map(|text| text.replace('~', &file.path().display().to_string()));
        let options: Vec<_> = options.split('&').filter_map(|option| option.split_once('=')).collect();
        let environment = variables.split(' ').filter_map(|variable| variable.split_once('=')).collect();
        let Settings { account, endpoint, credentials } =
            Settings::resolve(&options, &environment).map_err(|why| why.text)?;
        let credentials = match credentials {
            Credentials::Key(key) => format!("key {key}"),
            Credentials::Sas(pairs) => format!("sas {}", pairs[1].1),
            Credentials::ClientSecret(application, _) => format!("secret {}", application.authority),
            Credentials::WorkloadIdentity(application, _) => format!("workload {}", application.client),
            Credentials::ManagedIdentity { client, .. } => format!("managed {}", client.unwrap_or_default()),
        };
        Ok(format!("{account} {endpoint} {credentials}"))
    }

    #[test]
    fn the_first_credentials_are_used() {
        let workload = format!("{APPLICATION} {TOKEN_FILE}=~");
        let secret = format!("{workload} {CLIENT_SECRET}=dummy");
        let sas = format!("{secret} {SAS}=?sv=1&sig=a%2Bb");
        let key = format!("{sas} {KEY}=a2V5");
        for (variables, expected) in [
            (APPLICATION, "managed c"),
            (&workload, "workload c"),
            (&secret, "secret https://login.test"),
            (&sas, "sas a+b"),
            (&key, "key a2V5"),
        ] {
            let resolved = resolve("account=a&endpoint=http://127.0.0.1:1/a/", variables, "");
            assert_eq!(resolved, Ok(format!("a http://127.0.0.1:1/a {expected}")));
        }
    }

    #[test]
    fn a_file_replaces_the_environment() {
        for (content, expected) in [
            (
                "# A comment\r\nexport AZURE_STORAGE_ACCOUNT=a\r\nAZURE_STORAGE_SAS_TOKEN = 'sv=1&sig=s'",
                "a https://a.blob.core.windows.net sas s",
            ),
            (
                "AZURE_STORAGE_CONNECTION_STRING=AccountName=b;AccountKey=aw==;EndpointSuffix=cloud.test",
                "b https://b.blob.cloud.test key aw==",
            ),
            (
                "AZURE_STORAGE_CONNECTION_STRING=BlobEndpoint=https://c.test/;SharedAccessSignature=sv=1&sig=s",
                "c https://c.test sas s",
            ),
        ] {
            let resolved = resolve("credentials-file=~", "AZURE_STORAGE_ACCOUNT=env AZURE_STORAGE_KEY=a2V5", content);
            assert_eq!(resolved.as_deref(), Ok(expected));
        }
    }

    #[test]
    fn wrong_settings_are_named_and_secrets_are_not() {
        for (options, variables, expected) in [
            ("region=eu", "", "expected account, endpoint, credentials-file, ca-file"),
            ("account=a&endpoint=", "", "option endpoint is empty"),
            ("", "", "the storage account is missing"),
            ("account=a.test", "", "invalid storage account"),
            ("account=a&endpoint=https://a.test?sig=SECRET", "", "invalid endpoint"),
            ("account=a&credentials-file=~", "", "has no credentials"),
            ("account=a", "AZURE_STORAGE_KEY=SECRET!", "invalid AZURE_STORAGE_KEY"),
            (
                "account=a",
                "AZURE_STORAGE_SAS_TOKEN=https://a.test/c?sv=1&sig=SECRET",
                "invalid AZURE_STORAGE_SAS_TOKEN",
            ),
            ("account=a", "AZURE_CLIENT_SECRET=SECRET AZURE_CLIENT_ID=c", "but AZURE_TENANT_ID is not"),
            ("account=a", "AZURE_FEDERATED_TOKEN_FILE=/nowhere", "cannot read /nowhere"),
            ("account=a", "AZURE_STORAGE_CONNECTION_STRING=SECRET", "needs either AccountKey or"),
            (
                "account=a",
                "AZURE_STORAGE_CONNECTION_STRING=AccountName=b;AccountKey=aw==",
                "is for account \"b\", not \"a\"",
            ),
        ] {
            let error = resolve(options, variables, "SECRET").expect_err(expected);
            assert!(error.contains(expected) && !error.replace(CLIENT_SECRET, "").contains("SECRET"), "{error}");
        }
    }
}
