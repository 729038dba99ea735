//! What an undo is asked to do. These types are stored: see `docs/internals/formats/undo-journal.md`.

use bytes::Bytes;
use dolmen_admin::history::prefix_range;
use dolmen_client::Client;
use serde::{Deserialize, Serialize};

use super::error::UndoError;
use super::layout::{DEFAULT_PREFIX, Layout, detect_prefix};
use super::scope::Scope;

/// A request to restore keys, or to revert the undo run with an id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UndoRequest {
    Restore(Restore),
    Revert(i64),
}

/// Which keys to restore, and from where. The options are those of [`Scope`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub target: Target,
    pub source: Source,
    pub exact: bool,
    pub with_leased: bool,
    pub with_volatile: bool,
    pub force: bool,
    /// The API server's `--etcd-prefix`. Empty: `/registry` for a namespace or CRD, and otherwise any well-known one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub etcd_prefix: String,
    /// Only the keys of the deletion with this id. With an empty prefix as the target, all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion: Option<i64>,
    #[serde(default, skip_serializing_if = "Selection::is_empty")]
    pub selection: Box<Selection>,
}

/// What the user has added to a request, and dropped from it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Selection {
    /// Further ids, after [`Restore::deletion`].
    pub deletions: Vec<i64>,
    /// Further keys, after [`Target::Key`].
    #[serde(with = "encoded_list")]
    pub keys: Vec<Bytes>,
    /// Further namespaces, after [`Target::Namespace`].
    #[serde(with = "encoded_list", skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<Bytes>,
    /// The `--include` patterns. Like those in `exclude`, each matches a key or a group of keys in the printed plan.
    #[serde(with = "encoded_list")]
    pub include: Vec<Bytes>,
    #[serde(with = "encoded_list")]
    pub exclude: Vec<Bytes>,
    /// Set by `--since`: list the changes made after that point, and revert only those that `include` matches.
    pub edits: Option<EditFilter>,
    /// Only the objects of this release, from a source other than the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<Release>,
    /// The state of a snapshot file at this revision, instead of its newest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
}

/// A Helm release. `namespace` may be empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub namespace: String,
    pub name: String,
}

impl Release {
    /// Whether this matches a release that is given as `namespace/name`.
    pub(super) fn is(&self, release: &str) -> bool {
        let (namespace, name) = release.split_once('/').unwrap_or_default();
        name == self.name && (self.namespace.is_empty() || namespace == self.namespace)
    }
}

impl Selection {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Limits the changes that `undo --since` lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditFilter {
    pub until: Option<Point>,
    /// An author or field manager; empty: any.
    pub author: String,
}

impl Restore {
    /// A request without options.
    pub fn new(target: Target, source: Source) -> Self {
        let (exact, with_leased, with_volatile, force, etcd_prefix, deletion, selection) = Default::default();
        Self { target, source, exact, with_leased, with_volatile, force, etcd_prefix, deletion, selection }
    }

    /// The ids of the deletions that the request names.
    pub fn deletions(&self) -> Vec<i64> {
        self.deletion.iter().chain(&self.selection.deletions).copied().collect()
    }

    /// The same request for these deletions.
    pub fn with_deletions(mut self, ids: impl IntoIterator<Item = i64>) -> Self {
        let mut ids = ids.into_iter();
        (self.deletion, self.selection.deletions) = (ids.next(), ids.collect());
        self
    }

    /// Whether the request is for all keys of a deletion or Helm release, not limited to a key, prefix, namespace or
    /// CRD.
    pub fn is_whole_deletion(&self) -> bool {
        self.target == Target::Prefix(Vec::new())
            && (self.deletion.is_some()
                || self.selection.release.is_some()
                || matches!(self.source, Source::Release { .. }))
    }
}

/// The keys to restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    All,
    Key(#[serde(with = "encoded")] Vec<u8>),
    Prefix(#[serde(with = "encoded")] Vec<u8>),
    /// The objects of a Kubernetes namespace.
    Namespace(#[serde(with = "encoded")] Vec<u8>),
    /// A CustomResourceDefinition, its objects, and what they own.
    Crd(#[serde(with = "encoded")] Vec<u8>),
}

/// Where the earlier values are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// A point in Dolmen's history or, on etcd, one of etcd's uncompacted revisions.
    History(Point),
    /// The history before [`Restore::deletion`], or before the last deletion. Planning replaces it, so it is never stored.
    #[serde(skip)]
    Deletion,
    /// Like `Deletion`, for the last deletion of a Helm release. `namespace` may be empty.
    #[serde(skip)]
    Release { namespace: String, name: String },
    /// The path of a snapshot file.
    Snapshot(String),
    /// A backup repository. `identity` is the path of its decryption key, or empty. `at` is `None` for the newest
    /// state.
    Repository { url: String, identity: String, at: Option<Point> },
}

/// A revision, or milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Point {
    Revision(i64),
    Time(i64),
}

impl UndoRequest {
    /// The keys and kinds of changes that the request covers. For a revert, the keys are filled in during planning,
    /// from what the earlier undo wrote.
    pub fn scope(&self) -> Scope {
        let Self::Restore(restore) = self else {
            return Scope { exact: true, with_leased: true, with_volatile: true, force: true, ..Scope::default() };
        };
        let Restore { exact, with_leased, with_volatile, force, .. } = *restore;
        let (exact, exclude) = (exact || restore.selection.edits.is_some(), restore.selection.exclude.clone());
        let is_cluster = matches!(restore.target, Target::Namespace(_) | Target::Crd(_));
        let layout = Layout::of(if is_cluster && restore.etcd_prefix.is_empty() {
            DEFAULT_PREFIX
        } else {
            &restore.etcd_prefix
        });
        let scope = Scope {
            ranges: layout.ranges(),
            layout,
            exclude,
            is_release: restore.selection.release.is_some(),
            include: restore.selection.include.clone(),
            exact,
            with_leased,
            with_volatile,
            force,
            ..Scope::default()
        };
        // Keys that are named explicitly are restored even if controllers recreate them.
        match &restore.target {
            Target::All => Scope { ranges: vec![prefix_range(b"")], ..scope },
            Target::Key(key) => {
                let keys = restore.selection.keys.iter().cloned().chain([key.clone().into()]);
                Scope { ranges: keys.map(|key| (key, Bytes::new())).collect(), with_volatile: true, ..scope }
            }
            Target::Prefix(_) if restore.is_whole_deletion() => Scope { ranges: vec![prefix_range(b"")], ..scope },
            Target::Prefix(prefix) => Scope {
                ranges: vec![prefix_range(prefix)],
                with_volatile: true,
                skips_surplus: !with_volatile,
                ..scope
            },
            Target::Namespace(name) => {
                let further = restore.selection.namespaces.iter().cloned();
                Scope { namespaces: std::iter::once(name.clone().into()).chain(further).collect(), ..scope }
            }
            Target::Crd(name) => Scope { crd: Some(Bytes::from(name.clone())), ..scope },
        }
    }

    /// Fills in the prefix of Kubernetes' keys, if the user left it open.
    ///
    /// # Errors
    /// The prefix is ambiguous; a connection error.
    pub async fn detect_prefix(&mut self, client: &Client) -> Result<(), UndoError> {
        if let Self::Restore(Restore { target: Target::Namespace(_) | Target::Crd(_), etcd_prefix, .. }) = self
            && etcd_prefix.is_empty()
        {
            let detected = detect_prefix(client).await?;
            if detected != DEFAULT_PREFIX {
                detected.clone_into(etcd_prefix);
            }
        }
        Ok(())
    }

    /// The request with its point in time fixed at a revision, so that it always gives the same plan.
    pub fn pinned(mut self, revision: i64) -> Self {
        if let Self::Restore(restore) = &mut self {
            match &mut restore.source {
                source @ (Source::History(_) | Source::Deletion | Source::Release { .. }) => {
                    *source = Source::History(Point::Revision(revision))
                }
                Source::Repository { at, .. } => *at = Some(Point::Revision(revision)),
                Source::Snapshot(_) => {}
            }
        }
        self
    }
}

/// Bytes as base64.
mod encoded {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(from)?).map_err(de::Error::custom)
    }
}

/// A list of bytes as base64.
mod encoded_list {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct Item(#[serde(with = "crate::request::encoded")] Vec<u8>);

    pub fn serialize<S: Serializer>(list: &[Bytes], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(list.iter().map(|bytes| Item(bytes.to_vec())))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Bytes>, D::Error> {
        Ok(Vec::deserialize(from)?.into_iter().map(|Item(bytes)| bytes.into()).collect())
    }
}
