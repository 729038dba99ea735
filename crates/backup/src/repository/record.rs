//! The records that say which timeline a generation of a repository holds: `timeline/<generation>-<id>`.

use dolmen_machine::{Origin, TimelineId};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Finding};
use crate::repository::Repository;

pub(crate) const FOLDER: &str = "timeline";

/// Where a timeline comes from. Written before its first base, and kept when its backups are removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) cluster_id: String,
    pub(crate) origin: Origin,
    /// When it began, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// The revision at which it began.
    pub(crate) revision: i64,
    pub(crate) parent: Option<Parent>,
    pub(crate) practice: bool,
    /// What `--restore-from` asked for, as it was written; empty if the flag did not begin this timeline.
    pub(crate) request: String,
    /// Whether the generation had backups before this record, made by a member without a timeline.
    pub(crate) adopted: bool,
}

/// The timeline that another one continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    pub id: String,
    /// The last revision that both have in common, if known.
    pub fork: Option<i64>,
    /// The parent's last revision when the child began. A parent that has written later revisions has not been
    /// replaced.
    pub reached: i64,
}

/// A timeline record, by which a timeline claims a generation. Includes the data in its object name, which is still
/// known when the content is damaged.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub(crate) generation: u64,
    pub(crate) id: TimelineId,
    pub(crate) record: Result<Record, Finding>,
}

/// The claim of a generation; `None` if it has none, or if two clusters claimed it at the same moment.
pub(crate) fn claim_of(claims: &[Claim], generation: u64) -> Option<&Claim> {
    let mut found = claims.iter().filter(|claim| claim.generation == generation);
    found.next().filter(|_| found.next().is_none())
}

/// Whether no cluster has claimed a generation.
pub(crate) fn is_unclaimed(claims: &[Claim], generation: u64) -> bool {
    claims.iter().all(|claim| claim.generation != generation)
}

pub(crate) fn object(generation: u64, id: TimelineId) -> String {
    format!("{FOLDER}/{generation}-{id}")
}

pub(crate) fn parse(object: &str) -> Option<(u64, TimelineId)> {
    let (generation, id) = object.strip_prefix(FOLDER)?.strip_prefix('/')?.split_once('-')?;
    let (generation, id) = (generation.parse().ok()?, id.parse().ok()?);
    (self::object(generation, id) == object).then_some((generation, id))
}

impl Repository {
    /// All records, by generation.
    ///
    /// # Errors
    /// `Format`, and errors of the object store.
    pub(crate) fn claims(&self) -> Result<Vec<Claim>, Error> {
        let mut claims = Vec::new();
        for listed in self.objects.list(FOLDER)? {
            let Some((generation, id)) = parse(&listed.name) else { continue };
            claims.push(Claim { generation, id, record: self.objects.read_note(&listed.name)? });
        }
        claims.sort_by_key(|claim| claim.generation);
        Ok(claims)
    }
}

/// An alternative name of a timeline, which is valid whether or not it has a record.
pub(crate) fn alias(cluster_id: &str, generation: u64) -> String {
    format!("{cluster_id}.{generation}")
}
