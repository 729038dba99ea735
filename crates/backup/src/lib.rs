//! Backup repositories: create, verify and prune backups of a store, and export them as etcd snapshots.
//!
//! A *repository* is a directory (`/path`, `file:///path`; network file systems work too) or a bucket
//! (`s3://bucket/path`, `gs://bucket/path`, `az://container/path`; `docs/reference/repositories.md` lists the options,
//! variables and files). With `encrypt-to=age1..`, once for each recipient, everything is encrypted by age;
//! writing takes no secret key, and reading does (`identity=/path`).
//!
//! A *base* is the whole store at one revision, made of *chunks* that bases share: rows are in revision order and are split
//! at points that the rows themselves determine, so whatever has not changed since the last base is already there.
//!
//! ```text
//! repo.json                             format version, and the cluster it belongs to
//! base/<revision>-<term>-<hash>.json    manifest of a base; written last
//! chunk/<SHA-256 of its rows>           compressed rows; the list of a base's chunks is itself such a chunk
//! pruned/<id of a base>                 empty: this base was removed on purpose
//! log/<first>-<last>-...                the archive: revisions since a base
//! labelled/<id>, released/<id>          empty: this base has a label; it may be pruned all the same
//! timeline/<generation>-<id>            the timeline that a generation holds, and where it comes from
//! choice/<number>-<id>                  the timeline that an operator has chosen
//! busy/<who>-<until>-<random>           empty: a writer or pruner is at work
//! drill/<time>-<took>-<revision>        empty: this state was restored and started, and was equal
//! <id of a cluster>/                    the repository of another cluster, such as one that was restored from this one
//! ```
//!
//! Names of encrypted objects end in `.age`.
//!
//! A name never refers to different bytes, so concurrent writers cannot harm each other. See
//! `docs/internals/formats/backup.md` for the details.
//!
//! * [`Repository::write`] reads a store, writes what is new, reads everything back, and returns a [`Draft`] to publish.
//! * [`Repository::verify`] finds and names everything in a base that was modified, truncated, lost or swapped, and
//!   [`Repository::audit`] in the whole repository.
//! * [`Archive::write`] adds what was committed since the last call, segment by segment.
//! * [`Site::resolve`] finds the timeline and the state that a request means, among all repositories at a URL.
//! * [`Resolved::write`] writes a database that etcd can start from, and [`Recovery`] begins a new cluster with it.
//! * [`Repository::prune`] removes the bases that no rule of [`Retention`] retains.
//! * [`Site::copy`] brings a second site up to date.
//! * [`Repository::probe`] tests whether an object store is suitable for a repository.

#![forbid(unsafe_code)]
// This is the edge, where the real clock, files and networks are used.
#![allow(clippy::disallowed_methods)]

mod access;
mod ahead;
mod archive;
mod archive_reader;
mod audit;
mod catalog;
mod chunk;
mod cloud;
pub mod command_line;
mod copy;
mod directory;
mod drills;
mod driver;
mod encrypt;
mod error;
mod export;
mod generation;
mod labels;
mod live;
mod location;
mod manifest;
mod note;
mod objects;
mod policy;
mod probe;
mod prune;
mod record;
mod recovery;
mod redact;
mod repository;
mod resolve;
mod retention;
mod schedule;
mod segment;
mod site;
mod snapshot_file;
mod store_errors;
mod tables;
mod test_member;
mod timelines;
mod token;
mod verify;
mod write;

pub use access::restrict_access;
pub use archive::{Archive, Written};
pub use audit::Audit;
pub use catalog::{Catalog, Point, Run};
pub use copy::Copied;
pub use drills::{Drill, DrillError, DrillErrorKind, DrillReport};
pub use encrypt::Identities;
pub use error::{Error, LastGood};
pub use export::Exported;
pub use live::Live;
pub use location::{folder, place, take_option, with_options};
pub use manifest::Base;
pub use policy::Policy;
pub use probe::Ability;
pub use prune::Pruning;
pub use record::Parent;
pub use recovery::Recovery;
pub use repository::{Finding, Repository};
pub use resolve::{LATEST, Resolved, Wanted};
pub use retention::{Retention, RetentionError};
pub use schedule::Schedule;
pub use segment::Segment;
pub use site::Site;
pub use snapshot_file::{TemporarySnapshot, remove_snapshot, snapshot_for};
pub use test_member::TestMember;
pub use timelines::{Standing, Timeline};
pub use token::{InvalidToken, Token};
pub use write::{Draft, Origin};

/// Removes secrets from a text for users: age keys that were given in place of public ones, and credentials in URLs.
pub fn without_keys(text: &str) -> String {
    const SECRET: &str = "AGE-SECRET-KEY-";
    let (mut shown, mut rest) = (String::new(), text);
    while let Some(at) = rest.to_ascii_uppercase().find(SECRET) {
        shown.push_str(&rest[..at]);
        shown.push_str("(a secret key)");
        rest = rest[at + SECRET.len()..].trim_start_matches(|c: char| c.is_ascii_alphanumeric());
    }
    redact::without_credentials(&(shown + rest))
}

/// Called with the number of row bytes that were read or written since the last call.
pub type Progress<'p> = dyn Fn(u64) + 'p;

/// Formats a time in milliseconds since 1970 as `2006-01-02T15:04:05Z`.
pub fn rfc3339(time_ms: u64) -> String {
    dolmen_tls::date::rfc3339(time_ms / 1000)
}

/// Converts milliseconds since 1970. Times come from the names of objects, so they may be beyond the year 9999.
pub(crate) fn timestamp(time_ms: u64) -> jiff::Timestamp {
    dolmen_tls::date::since_epoch(std::time::Duration::from_millis(time_ms))
}

#[cfg(test)]
mod tests {
    #[test]
    fn times_are_formatted_to_the_second() {
        assert_eq!(super::rfc3339(1_797_000_000_999), "2026-12-11T14:40:00Z");
        assert!(super::rfc3339(u64::MAX).starts_with("9999-"));
    }

    #[test]
    fn secret_keys_are_not_shown() {
        let url = "/backups?encrypt-to=AGE-SECRET-KEY-1YYUZ8QZ&identity=age-secret-key-1abc: \u{e9}";
        assert_eq!(super::without_keys(url), "/backups?encrypt-to=(a secret key)&identity=(a secret key): \u{e9}");
        let error = super::Repository::check_url(url).expect_err("no public key").to_string();
        assert!(!error.to_uppercase().contains("KEY-1Y"), "{error}");
    }
}
