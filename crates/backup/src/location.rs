//! Locations of repositories: directories and buckets.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};

use crate::Error;
use crate::access::Access;
use crate::directory::Directory;
use crate::http::{Connector, Signer};
use crate::seal::{Identities, Keys, Recipients};

/// Where buckets are that nobody says it of.
const DEFAULT_REGION: &str = "us-east-1";

/// The store that `url` means. `create`: makes a folder that is not there; see [`Access`].
///
/// # Errors
/// `Url` if it is invalid or names a file that cannot be read, and `NoRepository` if the directory does not exist.
pub(crate) fn store(url: &str, create: bool) -> Result<Arc<dyn ObjectStore>, Error> {
    let wrong = |why: String| Error::Url { url: url.to_owned(), why };
    keys(url)?;
    if let Some(path) = folder(url) {
        return match options(url).find(|(name, _)| !KEYS.contains(name)) {
            Some((name, _)) => {
                Err(wrong(format!("does not know {name:?}: a folder has encrypt-to and identity alone")))
            }
            None => open_folder(url, path, create),
        };
    }
    match url.strip_prefix("s3://") {
        Some(rest) => bucket(rest, url).map_err(wrong),
        None => Err(wrong("a repository is a folder (/path or file:///path) or a bucket (s3://bucket/path)".into())),
    }
}

/// Options that determine who can read a repository.
const KEYS: [&str; 2] = ["encrypt-to", "identity"];

/// The recipients for encryption, and the secret keys, that `url` names.
///
/// # Errors
/// `Url` for invalid keys, and for files that cannot be read.
pub(crate) fn keys(url: &str) -> Result<Keys, Error> {
    let wrong = |why: String| Error::Url { url: url.to_owned(), why };
    let of =
        |wanted: &str| options(url).filter(|(name, _)| *name == wanted).map(|(_, value)| value).collect::<Vec<_>>();
    let [encrypt_to, identity] = KEYS.map(of);
    let recipients = Recipients::parse(&encrypt_to).map_err(wrong)?;
    let identities = identity.last().map(|file| Identities::read(Path::new(file))).transpose().map_err(wrong)?;
    Ok(Keys { recipients, identities })
}

/// The directory that `url` names; `None` for a bucket.
pub fn folder(url: &str) -> Option<&Path> {
    let (place, _) = url.split_once('?').unwrap_or((url, ""));
    let path = place.strip_prefix("file://").unwrap_or(place);
    path.starts_with('/').then(|| Path::new(path))
}

/// The options after the `?`, as pairs of name and value.
fn options(url: &str) -> impl Iterator<Item = (&str, &str)> {
    let (_, query) = url.split_once('?').unwrap_or((url, ""));
    let parts = query.split('&').filter(|part| !part.is_empty());
    parts.map(|part| part.split_once('=').unwrap_or((part, "")))
}

fn open_folder(url: &str, path: &Path, create: bool) -> Result<Arc<dyn ObjectStore>, Error> {
    if create {
        let made = Access::of_new(path).and_then(|access| access.create_dir_all(path));
        made.map_err(|error| Error::Url { url: url.into(), why: format!("cannot make the folder: {error}") })?;
    }
    if !path.is_dir() {
        return Err(Error::NoRepository { url: url.into() });
    }
    let store = Directory::open(path).map_err(|error| Error::Url { url: url.into(), why: error.to_string() })?;
    Ok(Arc::new(store))
}

/// Creates the store for `bucket/path?region=..&endpoint=..&path-style=..&ca-file=..&credentials-file=..`.
fn bucket(rest: &str, url: &str) -> Result<Arc<dyn ObjectStore>, String> {
    let (place, _) = rest.split_once('?').unwrap_or((rest, ""));
    let (bucket, path) = place.split_once('/').unwrap_or((place, ""));
    if bucket.is_empty() {
        return Err("names no bucket".into());
    }
    // AWS's environment variables may contain keys, a web identity and other settings.
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    let mut ca_file = None;
    for (name, value) in options(url).filter(|(name, _)| !KEYS.contains(name)) {
        builder = match name {
            "region" => builder.with_region(value),
            "endpoint" => builder.with_endpoint(value).with_allow_http(value.starts_with("http://")),
            "path-style" => {
                let path_style: bool =
                    value.parse().map_err(|_| format!("path-style is true or false, not {value:?}"))?;
                builder.with_virtual_hosted_style_request(!path_style)
            }
            "ca-file" => {
                ca_file = Some(PathBuf::from(value));
                builder
            }
            "credentials-file" => {
                let (id, secret) = credentials(Path::new(value))?;
                builder.with_access_key_id(id).with_secret_access_key(secret)
            }
            _ => {
                return Err(format!(
                    "does not know {name:?}: it is region, endpoint, path-style, ca-file, credentials-file, encrypt-to or identity"
                ));
            }
        };
    }
    // Ten attempts over a quarter of a minute instead of four seconds, because busy servers need some time.
    let backoff = BackoffConfig { base: 3.0, ..BackoffConfig::default() };
    let builder = builder.with_retry(RetryConfig { backoff, ..RetryConfig::default() });
    let connector = Connector::new(ca_file.as_deref())?;
    // The first one only tells who signs.
    let asked = builder.clone().with_http_connector(connector.clone()).build().map_err(|error| error.to_string())?;
    let credentials = asked.credentials().clone();
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region).unwrap_or_else(|| DEFAULT_REGION.into());
    let builder = builder.with_region(&region).with_credentials(credentials.clone());
    let store = builder.with_http_connector(connector.signing(Signer { credentials, region })).build();
    let store = store.map_err(|error| error.to_string())?;
    Ok(match path.trim_matches('/') {
        "" => Arc::new(store),
        path => Arc::new(PrefixStore::new(store, path)),
    })
}

/// The access key id and secret of the first profile in a credentials file of AWS's tools.
fn credentials(path: &Path) -> Result<(String, String), String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let value = |name: &str| {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        pairs
            .map(|(key, value)| (key.trim(), value.trim()))
            .find(|(key, _)| *key == name)
            .map(|(_, value)| value.to_owned())
    };
    let pair = value("aws_access_key_id").zip(value("aws_secret_access_key"));
    pair.ok_or_else(|| format!("{} has no aws_access_key_id and aws_secret_access_key", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_urls_are_told_what_is_wrong() {
        for (url, why) in [
            ("backups", "a repository is a folder"),
            ("ftp://host/x", "a repository is a folder"),
            ("file://x", "a repository is a folder"),
            ("s3://", "names no bucket"),
            ("s3://b/x?zone=1", "does not know \"zone\""),
            ("s3://b?path-style=x", "path-style is true or false"),
            ("s3://b?credentials-file=/nowhere", "cannot read /nowhere"),
            ("s3://b?ca-file=/nowhere", "cannot read /nowhere"),
            ("s3://b?encrypt-to=age1x", "encrypt-to is a public key of age (age1...), not what was given"),
            ("/x?encrypt-to=AGE", "encrypt-to is a public key of age"),
            ("/x?identity=/nowhere", "cannot read /nowhere"),
            ("/x?region=y", "a folder has encrypt-to and identity alone"),
        ] {
            let told = store(url, false).expect_err("wrong").to_string();
            assert!(told.starts_with(&format!("{url}: ")) && told.contains(why), "{told}");
        }
        assert!(matches!(store("/nowhere/at/all", false), Err(Error::NoRepository { .. })));
        assert!(
            store("s3://bucket/a/b?region=eu-central-1&endpoint=http://127.0.0.1:1&path-style=true", false).is_ok()
        );
    }

    #[test]
    fn a_new_folder_is_for_its_owner_alone() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("a/b");
        store(&format!("file://{}", path.display()), true).expect("made");
        assert_eq!(path.metadata().expect("is there").permissions().mode() & 0o777, 0o700);
    }
}
