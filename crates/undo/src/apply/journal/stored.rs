//! A request as the journal stores it: see `docs/internals/formats/undo-journal.md`.
//!
//! The first release stored one key, namespace or deletion. So a list has its first item there, and the others in
//! `selection`, which that release ignores.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::request::{self, UndoRequest};

/// The stored form of a request.
pub fn encode(request: &UndoRequest) -> serde_json::Value {
    serde_json::json!(match request.clone() {
        UndoRequest::Restore(restore) => Request::Restore(Box::new(restore.into())),
        UndoRequest::Revert(id) => Request::Revert(id),
    })
}

/// `None`: the value is not a request.
pub fn decode(value: &serde_json::Value) -> Option<UndoRequest> {
    Some(match Request::deserialize(value).ok()? {
        Request::Restore(restore) => UndoRequest::Restore((*restore).into()),
        Request::Revert(id) => UndoRequest::Revert(id),
    })
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Restore(Box<Restore>),
    Revert(i64),
}

#[derive(Serialize, Deserialize)]
struct Restore {
    target: Target,
    source: Source,
    exact: bool,
    with_leased: bool,
    with_volatile: bool,
    force: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    etcd_prefix: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deletion: Option<i64>,
    #[serde(default, skip_serializing_if = "Selection::is_empty")]
    selection: Selection,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Selection {
    deletions: Vec<i64>,
    keys: Vec<Base64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    namespaces: Vec<Base64>,
    include: Vec<Base64>,
    exclude: Vec<Base64>,
    edits: Option<EditFilter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<Release>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
}

impl Selection {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An empty prefix also stands for a release, and for all keys of the deletions.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Target {
    All,
    Key(Base64),
    Prefix(Base64),
    Namespace(Base64),
    Crd(Base64),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Source {
    History(Point),
    Snapshot(String),
    Repository { url: String, identity: String, at: Option<Point> },
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Point {
    Revision(i64),
    Time(i64),
}

#[derive(PartialEq, Serialize, Deserialize)]
struct EditFilter {
    until: Option<Point>,
    author: String,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Release {
    namespace: String,
    name: String,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Base64(#[serde(with = "encoded")] Bytes);

impl From<request::Restore> for Restore {
    fn from(restore: request::Restore) -> Self {
        let mut ids = restore.deletions.into_iter();
        let deletion = ids.next();
        let mut selection = Selection {
            deletions: ids.collect(),
            include: restore.include.into_iter().map(Base64).collect(),
            exclude: restore.exclude.into_iter().map(Base64).collect(),
            edits: restore.edits.map(|it| EditFilter { until: it.until.map(Point::from), author: it.author }),
            ..Selection::default()
        };
        let target = match restore.target {
            request::Target::All => Target::All,
            request::Target::Keys(keys) => Target::Key(split(keys, &mut selection.keys)),
            request::Target::Prefix(prefix) => Target::Prefix(Base64(prefix)),
            request::Target::Namespaces(names) => Target::Namespace(split(names, &mut selection.namespaces)),
            request::Target::Crd(name) => Target::Crd(Base64(name)),
            request::Target::Release(request::Release { namespace, name }) => {
                selection.release = Some(Release { namespace, name });
                Target::Prefix(Base64::default())
            }
            request::Target::Deletions => Target::Prefix(Base64::default()),
        };
        let source = match restore.source {
            request::Source::History(at) => Source::History(at.into()),
            request::Source::Deletion => unreachable!("a request is pinned before it is stored"),
            request::Source::Snapshot { path, revision, .. } => {
                selection.revision = revision;
                Source::Snapshot(path)
            }
            request::Source::Repository { url, identity, at } => {
                Source::Repository { url, identity, at: at.map(Point::from) }
            }
        };
        let request::Restore { exact, with_leased, with_volatile, force, etcd_prefix, .. } = restore;
        Self { target, source, exact, with_leased, with_volatile, force, etcd_prefix, deletion, selection }
    }
}

impl From<Restore> for request::Restore {
    fn from(stored: Restore) -> Self {
        let Restore { target, source, exact, with_leased, with_volatile, force, etcd_prefix, deletion, selection } =
            stored;
        let target = match (target, selection.release) {
            (_, Some(Release { namespace, name })) => request::Target::Release(request::Release { namespace, name }),
            (Target::All, _) => request::Target::All,
            (Target::Key(first), _) => request::Target::Keys(join(first, selection.keys)),
            (Target::Prefix(prefix), _) => request::Target::Prefix(prefix.0),
            (Target::Namespace(first), _) => request::Target::Namespaces(join(first, selection.namespaces)),
            (Target::Crd(name), _) => request::Target::Crd(name.0),
        };
        let source = match source {
            Source::History(at) => request::Source::History(at.into()),
            Source::Snapshot(path) => {
                request::Source::Snapshot { path, identities: Vec::new(), revision: selection.revision }
            }
            Source::Repository { url, identity, at } => {
                request::Source::Repository { url, identity, at: at.map(Into::into) }
            }
        };
        let restore = Self {
            target,
            source,
            exact,
            with_leased,
            with_volatile,
            force,
            etcd_prefix,
            detected: None,
            deletions: Vec::new(),
            include: selection.include.into_iter().map(|it| it.0).collect(),
            exclude: selection.exclude.into_iter().map(|it| it.0).collect(),
            edits: selection.edits.map(|it| request::EditFilter { until: it.until.map(Into::into), author: it.author }),
        };
        restore.with_deletions(deletion.into_iter().chain(selection.deletions))
    }
}

impl From<request::Point> for Point {
    fn from(point: request::Point) -> Self {
        match point {
            request::Point::Revision(revision) => Self::Revision(revision),
            request::Point::Time(time) => Self::Time(time),
        }
    }
}

impl From<Point> for request::Point {
    fn from(point: Point) -> Self {
        match point {
            Point::Revision(revision) => Self::Revision(revision),
            Point::Time(time) => Self::Time(time),
        }
    }
}

/// Returns the first item, and adds the others to `rest`.
fn split(list: Vec<Bytes>, rest: &mut Vec<Base64>) -> Base64 {
    let mut items = list.into_iter().map(Base64);
    let first = items.next().unwrap_or_default();
    rest.extend(items);
    first
}

fn join(first: Base64, rest: Vec<Base64>) -> Vec<Bytes> {
    std::iter::once(first).chain(rest).map(|it| it.0).collect()
}

mod encoded {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        STANDARD.decode(String::deserialize(from)?).map(Bytes::from).map_err(de::Error::custom)
    }
}
