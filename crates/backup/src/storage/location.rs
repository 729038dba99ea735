//! Locations of repositories: directories and buckets.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use object_store::ObjectStore;

use crate::error::{Error, UrlProblem};
use crate::format::encrypt::{Identities, Keys, Recipients};
use crate::storage::access::Access;
use crate::storage::cloud::{Bucket, Environment, Failure, Rules};
use crate::storage::directory::{Directory, if_exists};
use crate::storage::driver::Driver;

/// The store that `url` means. `create`: makes a folder that is not there; see [`Access`].
///
/// # Errors
/// `Url` if it is invalid or names a file that cannot be read, `NoRepository` if the directory does not exist, and `Store` if
/// that cannot be told.
pub(crate) fn store(url: &str, create: bool) -> Result<Arc<dyn ObjectStore>, Error> {
    store_in(&Environment::of_process(), url, create)
}

/// As [`store`]. The environment records the files that were read.
pub(super) fn store_in(environment: &Environment, url: &str, create: bool) -> Result<Arc<dyn ObjectStore>, Error> {
    match parse(environment, url)? {
        Location::Folder(path) => open_folder(url, path, create),
        Location::Bucket(store) => Ok(store),
    }
}

/// Checks `url` and the files that its options name. It does not touch a folder, because a network share can hang.
///
/// # Errors
/// `Url`.
pub(crate) fn check(url: &str) -> Result<(), Error> {
    parse(&Environment::of_process(), url).map(drop)
}

/// A location that has not been accessed yet.
enum Location<'u> {
    Folder(&'u Path),
    Bucket(Arc<dyn ObjectStore>),
}

fn parse<'u>(environment: &Environment, url: &'u str) -> Result<Location<'u>, Error> {
    let wrong = |why: UrlProblem| Error::Url { url: url.to_owned(), why };
    keys(url)?;
    if let Some(path) = folder(url) {
        return match options(url).find(|(name, _)| !KEYS.contains(name)) {
            Some((name, _)) => {
                Err(wrong(format!("unknown option {name:?}: a directory takes only encrypt-to and identity").into()))
            }
            None => Ok(Location::Folder(path)),
        };
    }
    let bucket = Bucket::parse(place(url)).ok_or_else(|| wrong(CHOICES.into()))?;
    bucket.store(&store_options(url), environment).map(Location::Bucket).map_err(wrong)
}

/// See [`Bucket::lifecycle_rules`]; a directory has none.
pub(crate) fn lifecycle_rules(url: &str) -> Result<Rules, Error> {
    let Some(bucket) = Bucket::parse(place(url)) else { return Ok(Rules::default()) };
    let driver = Driver::for_network().map_err(Error::Thread)?;
    driver.run(bucket.lifecycle_rules(&store_options(url), &Environment::of_process())).map_err(|why| Error::Url {
        url: place(url).to_owned(),
        why: format!("cannot read the lifecycle rules: {why}").into(),
    })
}

/// See [`Bucket::list_in_small_pages`].
pub(crate) fn list_in_small_pages(url: &str, folder: &str, after: Option<&str>) -> Result<Vec<Vec<String>>, Failure> {
    let bucket = Bucket::parse(place(url)).ok_or("only a bucket has pages")?;
    Driver::for_network()?.run(bucket.list_in_small_pages(
        &store_options(url),
        &Environment::of_process(),
        folder,
        after,
    ))
}

/// The options that are meant for the object store.
fn store_options(url: &str) -> Vec<(&str, &str)> {
    options(url).filter(|(name, _)| !KEYS.contains(name)).collect()
}

const CHOICES: &str = "a repository is a folder with an absolute path (/path or file:///path) or a bucket \
                       (s3://bucket/path, gs://bucket/path or az://container/path)";

/// Options that determine who can read a repository.
const KEYS: [&str; 2] = ["encrypt-to", "identity"];

/// The recipients for encryption, and the secret keys, that `url` names.
///
/// # Errors
/// `Url` for invalid keys, and for files that cannot be read.
pub(crate) fn keys(url: &str) -> Result<Keys, Error> {
    let wrong = |why: UrlProblem| Error::Url { url: url.to_owned(), why };
    let of =
        |wanted: &str| options(url).filter(|(name, _)| *name == wanted).map(|(_, value)| value).collect::<Vec<_>>();
    let [encrypt_to, identity] = KEYS.map(of);
    let recipients = Recipients::parse(&encrypt_to).map_err(wrong)?;
    let identities = identity.iter().map(|file| Identities::read(Path::new(file))).collect::<Result<Vec<_>, _>>();
    let identities = identities.map_err(wrong)?.into_iter().reduce(Identities::join);
    Ok(Keys { recipients, identities })
}

/// The directory that `url` names; `None` for a bucket.
pub fn folder(url: &str) -> Option<&Path> {
    let place = place(url);
    let path = place.strip_prefix("file://").unwrap_or(place);
    path.starts_with('/').then(|| Path::new(path))
}

/// The bucket that `url` names, and the path in it; `None` for a directory.
pub(crate) fn bucket(url: &str) -> Option<(&str, &str)> {
    Bucket::parse(place(url)).map(|bucket| (bucket.name, bucket.path))
}

/// The parts before and after the `?`.
fn split(url: &str) -> (&str, &str) {
    url.split_once('?').unwrap_or((url, ""))
}

fn join(place: &str, query: &str) -> String {
    if query.is_empty() { place.to_owned() } else { format!("{place}?{query}") }
}

/// A URL without its options.
pub fn place(url: &str) -> &str {
    split(url).0
}

/// The options after the `?`, as pairs of name and value.
fn options(url: &str) -> impl Iterator<Item = (&str, &str)> {
    let parts = split(url).1.split('&').filter(|part| !part.is_empty());
    parts.map(|part| part.split_once('=').unwrap_or((part, "")))
}

/// Adds an option to a URL, once for each value.
///
/// # Errors
/// A value contains the separator of options.
pub fn with_options(url: &str, name: &str, values: &[String]) -> Result<String, Error> {
    values.iter().try_fold(url.to_owned(), |url, value| {
        if value.contains('&') {
            return Err(Error::Url { url, why: format!("{name} cannot contain '&'").into() });
        }
        Ok(format!("{url}{}{name}={value}", if url.contains('?') { '&' } else { '?' }))
    })
}

/// Removes an option from a URL; returns the rest, and the option's last value.
pub fn take_option(url: &str, name: &str) -> (String, Option<String>) {
    let (place, query) = split(url);
    let value = |part: &str| Some(part.strip_prefix(name)?.strip_prefix('=')?.to_owned());
    let rest: Vec<&str> = query.split('&').filter(|part| !part.is_empty() && value(part).is_none()).collect();
    (join(place, &rest.join("&")), query.rsplit('&').find_map(value))
}

/// The URL of a folder below that of `url`.
pub(crate) fn below(url: &str, name: &str) -> String {
    let (place, query) = split(url);
    join(&format!("{}/{name}", place.trim_end_matches('/')), query)
}

/// The URL of the folder above that of `url`, and the name that `url` has in it.
pub(crate) fn above(url: &str) -> Option<(String, &str)> {
    let (place, query) = split(url);
    let (above, name) = place.trim_end_matches('/').rsplit_once('/')?;
    Some((join(above, query), name))
}

fn open_folder(url: &str, path: &Path, create: bool) -> Result<Arc<dyn ObjectStore>, Error> {
    if create {
        let made = Access::of_new(path).and_then(|access| access.create_dir_all(path));
        made.map_err(|error| Error::Url {
            url: url.into(),
            why: UrlProblem::of_io(&error).within("cannot make the folder"),
        })?;
    }
    let found = if_exists(path.metadata())
        .map_err(|error| Error::Store { object: path.display().to_string(), why: error.to_string() })?;
    if !found.is_some_and(|found| found.is_dir()) {
        return Err(Error::NoRepository { url: url.into() });
    }
    let store =
        Directory::open(path).map_err(|error| Error::Url { url: url.into(), why: UrlProblem::of_io(&error) })?;
    Ok(Arc::new(store))
}

/// The file in a data directory that maps the URL of each repository to the newest base that the member saw there.
pub const KNOWN_REPOSITORIES: &str = "member/backups.json";

/// The URLs of the repositories in which a member has seen backups.
pub fn known_repositories(data_dir: &Path) -> Vec<String> {
    let file = std::fs::read(data_dir.join(KNOWN_REPOSITORIES)).unwrap_or_default();
    serde_json::from_slice::<BTreeMap<String, String>>(&file).unwrap_or_default().into_keys().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_is_taken_out_of_a_url() {
        assert_eq!(take_option("/b", "to"), ("/b".into(), None));
        assert_eq!(take_option("/b?to=1", "to"), ("/b".into(), Some("1".into())));
        let url = "s3://b?to=1&encrypt-to=x&token=y&to=2";
        assert_eq!(take_option(url, "to"), ("s3://b?encrypt-to=x&token=y".into(), Some("2".into())));
    }

    #[test]
    fn a_folder_that_cannot_be_reached_is_not_missing_and_no_invalid_url() {
        let scratch = tempfile::tempdir().expect("a folder");
        // Unlike a missing permission, a loop also stops root.
        std::os::unix::fs::symlink("mount", scratch.path().join("mount")).expect("a link");
        let url = scratch.path().join("mount/backups").display().to_string();
        assert!(matches!(store(&url, false), Err(Error::Store { .. })));
        assert!(crate::Repository::check_url(&url).is_ok());
    }

    #[test]
    fn invalid_urls_give_specific_errors() {
        let keys = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&keys, "aws_access_key_id = dummy\naws_secret_access_key = dummy\n").expect("written");
        let bucket = format!("s3://bucket/a/b?endpoint=http://127.0.0.1:1&credentials-file={}", keys.path().display());
        for (url, why) in [
            ("backups", "a repository is a folder"),
            ("ftp://host/x", "a repository is a folder"),
            ("file://x", "a repository is a folder"),
            ("s3://", "the bucket name is missing"),
            ("gs:///path", "the bucket name is missing: expected gs://bucket/path"),
            ("az://", "the container name is missing: expected az://container/path"),
            ("gs://my bucket", "invalid bucket name"),
            (&format!("{bucket}&zone=1"), "unknown option \"zone\""),
            (&format!("{bucket}&ca-file=/nowhere"), "cannot read /nowhere"),
            (
                &format!("{bucket}&encrypt-to=age1x"),
                "encrypt-to must be an age public key (age1...), not the given value",
            ),
            ("/x?encrypt-to=AGE", "encrypt-to must be an age public key"),
            ("/x?identity=/nowhere", "cannot read /nowhere"),
            ("/x?region=y", "a directory takes only encrypt-to and identity"),
        ] {
            let message = store(url, false).expect_err("wrong").to_string();
            assert!(message.starts_with(&format!("{url}: ")) && message.contains(why), "{message}");
        }
        assert!(matches!(store("/nowhere/at/all", false), Err(Error::NoRepository { .. })));
        assert!(store(&format!("{bucket}&region=eu-central-1&path-style=true"), false).is_ok());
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
