//! What an undo is asked to do. These types are stored: see `docs/internals/formats/undo-journal.md`.

use bytes::Bytes;
use dolmen_client::Client;
use dolmen_client::history::Moment;
use serde::{Deserialize, Serialize};

use super::alternatives::Alternatives;
use super::deletions::{self, Deletion};
use super::history::prefix_range;
use super::journal::{Run, StoredRequest};
use super::layout::{DEFAULT_PREFIX, Layout};
use super::plan::{Keys, Plan};
use super::scope::Scope;
use super::{UndoError, history};

/// A request to restore keys, or to revert the run with an id.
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
    History(Point),
    /// The history before the last deletion. [`UndoRequest::resolve`] replaces it, so it is never stored.
    #[serde(skip)]
    LastDeletion,
    /// The path of a snapshot file.
    Snapshot(String),
    /// `identity`: the path of its key, or empty. `at`: `None` for the newest state.
    Repository {
        url: String,
        identity: String,
        at: Option<Point>,
    },
}

/// A revision, or milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Point {
    Revision(i64),
    Time(i64),
}

impl UndoRequest {
    /// The keys and changes that the request covers. That of a revert is narrowed by [`UndoRequest::plan`].
    pub fn scope(&self) -> Scope {
        let Self::Restore(restore) = self else {
            return Scope { exact: true, with_leased: true, with_volatile: true, force: true, ..Scope::default() };
        };
        let Restore { exact, with_leased, with_volatile, force, .. } = *restore;
        let is_cluster = matches!(restore.target, Target::Namespace(_) | Target::Crd(_));
        let layout = Layout::of(if is_cluster && restore.etcd_prefix.is_empty() {
            DEFAULT_PREFIX
        } else {
            &restore.etcd_prefix
        });
        let scope =
            Scope { ranges: layout.ranges(), layout, exact, with_leased, with_volatile, force, ..Scope::default() };
        // Keys that are named explicitly are restored even if controllers recreate them.
        match &restore.target {
            Target::All => Scope { ranges: vec![prefix_range(b"")], ..scope },
            Target::Key(key) => {
                Scope { ranges: vec![(key.clone().into(), Bytes::new())], with_volatile: true, ..scope }
            }
            Target::Prefix(prefix) => Scope { ranges: vec![prefix_range(prefix)], with_volatile: true, ..scope },
            Target::Namespace(name) => Scope { namespace: Some(Bytes::from(name.clone())), ..scope },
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
            let detected = Layout::detect(client).await?;
            if detected != DEFAULT_PREFIX {
                detected.clone_into(etcd_prefix);
            }
        }
        Ok(())
    }

    /// Fills in the moment before the last deletion, if the user left it open. In that case it returns all deletions in
    /// scope, oldest first.
    ///
    /// # Errors
    /// Nothing was deleted; the history cannot be read.
    pub async fn resolve(&mut self, client: &Client) -> Result<Vec<Deletion>, UndoError> {
        let scope = self.scope();
        let Self::Restore(Restore { source: source @ Source::LastDeletion, .. }) = self else { return Ok(Vec::new()) };
        let found = deletions::find(client, &scope).await?;
        let Some(last) = found.last() else {
            return Err(UndoError::NoDeletion(Alternatives::find(client, &scope).await?));
        };
        *source = Source::History(Point::Revision(last.before));
        Ok(found)
    }

    /// The request with its point in time fixed at a revision, so that it always gives the same plan.
    pub fn pinned(mut self, revision: i64) -> Self {
        if let Self::Restore(restore) = &mut self {
            match &mut restore.source {
                source @ (Source::History(_) | Source::LastDeletion) => {
                    *source = Source::History(Point::Revision(revision))
                }
                Source::Repository { at, .. } => *at = Some(Point::Revision(revision)),
                Source::Snapshot(_) => {}
            }
        }
        self
    }

    /// Makes the plan as of revision `seen` (0: now). `saved`: the revision and the keys in scope of a snapshot or
    /// repository. The caller reads them, because clients can write the paths in a journal.
    ///
    /// # Errors
    /// The history or the run to revert cannot be read; `saved` is needed and missing; neither state has the namespace
    /// or CRD; a new revert would leave half an application.
    pub async fn plan(&self, client: &Client, saved: Option<(i64, Keys)>, seen: i64) -> Result<Plan, UndoError> {
        let (plan, scope) = (self.compare(client, saved, seen).await?, self.scope());
        if plan.is_of_nothing && (scope.namespace.is_some() || scope.crd.is_some()) {
            return Err(UndoError::NoSuchName(Alternatives::find(client, &scope).await?));
        }
        if let (Self::Revert(id), Some(obstacle), 0) = (self, &plan.obstacle, seen) {
            return Err(UndoError::PartialRevert { id: *id, obstacle: obstacle.clone() });
        }
        Ok(plan)
    }

    async fn compare(&self, client: &Client, saved: Option<(i64, Keys)>, seen: i64) -> Result<Plan, UndoError> {
        let mut scope = self.scope();
        // The run that is being continued has the id `seen`.
        scope.continues_version_1 =
            seen != 0 && matches!(Run::find(client, seen).await?.request, StoredRequest::Command(_));
        let at = match *self {
            Self::Restore(Restore { source: Source::History(at), .. }) => match at {
                Point::Revision(revision) => Moment { revision, time: 0 },
                Point::Time(time) => Moment { revision: 0, time },
            },
            Self::Restore(_) => {
                let (at, keys) = saved.ok_or(UndoError::SavedKeysMissing)?;
                return Plan::of_keys(client, &scope, at, keys, seen).await;
            }
            Self::Revert(id) => {
                let run = Run::find(client, id).await?;
                if let StoredRequest::Typed(request) = &run.request {
                    scope.layout = request.scope().layout;
                }
                scope.is_version_1 = scope.continues_version_1 || matches!(run.request, StoredRequest::Command(_));
                let written = run.written(client).await?;
                let (Some((first, _)), Some((last, _))) = (written.first_key_value(), written.last_key_value()) else {
                    return Err(UndoError::NothingWritten(id));
                };
                scope.ranges = vec![(first.clone(), history::after(last))];
                scope.untouched = Some(written);
                Moment { revision: id, time: 0 }
            }
        };
        Plan::of_history(client, &scope, at, seen).await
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
