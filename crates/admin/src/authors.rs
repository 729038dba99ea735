//! Identifies who made a change: the author that the member recorded, plus Kubernetes field managers and audit logs.

use std::collections::{BTreeMap, HashMap};

use dolmen_cli::json::Object;
use dolmen_cli::{escape, shell};
use dolmen_client::history::{Author, Change, ChangesRequest, Moment};
use dolmen_client::{Client, Code, Error};
use dolmen_kubernetes::{Decoded, Layout};
use serde_json::Value;

use crate::history::{self, Filter};

/// Approximate limit on the memory of [`FieldManagers`] in bytes. At the limit it forgets all objects.
const MAX_TRACKED_BYTES: usize = 64 << 20;

/// Members truncate longer names to this many bytes, and append `...`.
const MAX_STORED_NAME: usize = 128;

/// An author as one line that is safe to print, such as `ada@10.0.0.7 (undo 42)` or `lease expiry`.
pub fn describe(author: Option<&Author>) -> String {
    let [whole, ..] = parts(author);
    escape::name(whole)
}

/// Four texts for an author: the full description, `name@address`, the name alone, and the cause (such as `undo 42`).
fn parts(author: Option<&Author>) -> [String; 4] {
    let Author { user, certificate, address, cause, undo_run } = author.cloned().unwrap_or_default();
    let name = if user.is_empty() && !certificate.is_empty() { format!("CN={certificate}") } else { user };
    let client =
        if name.is_empty() || address.is_empty() { format!("{name}{address}") } else { format!("{name}@{address}") };
    let cause = if undo_run == 0 { cause } else { format!("{cause} {undo_run}") };
    let whole = match (client.is_empty(), cause.is_empty()) {
        (true, true) => "unknown".to_owned(),
        (false, false) => format!("{client} ({cause})"),
        _ => format!("{client}{cause}"),
    };
    [whole, client, name, cause]
}

/// Whether `wanted` is the user, certificate name, address or cause of an author, or its description or a part of that.
/// Long names are compared as far as they are stored.
pub fn matches(author: Option<&Author>, wanted: &str) -> bool {
    let parts = parts(author);
    let is_named = |wanted: &str| {
        let fields = author.into_iter().flat_map(|it| [&it.user, &it.certificate, &it.address, &it.cause]);
        fields.chain(&parts).any(|part| part == wanted) || escape::name(&parts[0]) == wanted
    };
    let (prefix, rest) = wanted.strip_prefix("CN=").map_or(("", wanted), |rest| ("CN=", rest));
    is_named(wanted)
        || is_named(&format!("{prefix}{}", stored_name(rest)))
        || rest
            .rsplit_once('@')
            .is_some_and(|(name, address)| is_named(&format!("{prefix}{}@{address}", stored_name(name))))
}

fn stored_name(name: &str) -> String {
    if name.len() <= MAX_STORED_NAME {
        return name.to_owned();
    }
    format!("{}...", (0..=MAX_STORED_NAME).rev().find_map(|end| name.get(..end)).unwrap_or_default())
}

/// The authors of some revisions.
#[derive(Debug, Default)]
pub struct RevisionAuthors {
    known: BTreeMap<i64, Author>,
    /// The caller may not see authors.
    pub is_hidden: bool,
}

impl RevisionAuthors {
    /// Makes one request for each revision.
    ///
    /// # Errors
    /// No permission to read all keys; a connection error.
    pub async fn read(client: &Client, revisions: Vec<i64>) -> Result<Self, Error> {
        let mut found = Self::default();
        for revision in revisions {
            match found.add(client, revision).await {
                // The revision has been dropped from the history in the meantime.
                Err(error) if error.code() == Code::OutOfRange => {}
                outcome => outcome?,
            }
            if found.is_hidden {
                break;
            }
        }
        Ok(found)
    }

    async fn add(&mut self, client: &Client, revision: i64) -> Result<(), Error> {
        let ((key, range_end), at) = (history::prefix_range(b""), Some(Moment { revision, time: 0 }));
        let request = ChangesRequest { key, range_end, from: at, to: at, keys_only: true };
        let mut pages = history::changes(client, request, Filter::default()).await?;
        while let Some(page) = pages.next().await.transpose()? {
            self.is_hidden = page.authors_hidden;
            if let Some(change) = page.changes.into_iter().next() {
                self.known.extend(change.author.map(|author| (revision, author)));
                break;
            }
        }
        Ok(())
    }

    /// `None` if it is unknown or hidden.
    pub fn get(&self, revision: i64) -> Option<&Author> {
        self.known.get(&revision)
    }

    /// Like [`describe`], or `hidden`.
    pub fn describe(&self, revision: i64) -> String {
        if self.is_hidden { "hidden".to_owned() } else { describe(self.get(revision)) }
    }
}

/// Finds the field manager of each update by comparing `metadata.managedFields` with the previous version.
#[derive(Default)]
pub struct FieldManagers {
    /// The creation revision, version and `managedFields` entries of each key.
    previous: HashMap<Vec<u8>, (i64, i64, Vec<Entry>)>,
    bytes: usize,
}

/// The manager, operation, subresource and time of an entry of `managedFields`.
type Entry = [String; 4];

impl FieldManagers {
    /// Takes the next change, with its value. Returns a manager only if exactly one `managedFields` entry is new or has
    /// a new time.
    pub fn observe(&mut self, change: &Change) -> Option<String> {
        let kv = change.kv.as_ref()?;
        let previous = self.previous.remove(&kv.key[..]);
        self.bytes -= previous.as_ref().map_or(0, |(.., entries)| tracked_bytes(&kv.key, entries));
        let entries = managed_fields(&kv.value)?;
        let before = match previous {
            _ if kv.version == 1 => Some(Vec::new()),
            Some((created, version, before)) if (created, version + 1) == (kv.create_revision, kv.version) => {
                Some(before)
            }
            _ => None,
        };
        // Undo writes back an old value. The field managers in that value did not make this change.
        let manager = before.filter(|_| !has_cause(change)).and_then(|before| {
            let mut new = entries.iter().filter(|entry| before.binary_search(entry).is_err());
            let [manager, ..] = new.next()?;
            (new.next().is_none() && !manager.is_empty()).then(|| manager.clone())
        });
        if self.bytes > MAX_TRACKED_BYTES {
            *self = Self::default();
        }
        self.bytes += tracked_bytes(&kv.key, &entries);
        self.previous.insert(kv.key.to_vec(), (kv.create_revision, kv.version, entries));
        manager
    }
}

/// The sorted `managedFields` entries of a stored object.
fn managed_fields(value: &[u8]) -> Option<Vec<Entry>> {
    let Decoded::Object(object) = dolmen_kubernetes::decode(value) else { return None };
    let entry = |it: &Value| {
        ["manager", "operation", "subresource", "time"].map(|field| it[field].as_str().unwrap_or_default().to_owned())
    };
    let mut entries: Vec<Entry> = object["metadata"]["managedFields"].as_array()?.iter().map(entry).collect();
    entries.sort();
    Some(entries)
}

fn tracked_bytes(key: &[u8], entries: &[Entry]) -> usize {
    128 + key.len() + entries.iter().flatten().map(|text| size_of::<String>() + text.len()).sum::<usize>()
}

fn has_cause(change: &Change) -> bool {
    change.author.as_ref().is_some_and(|author| !author.cause.is_empty())
}

/// [`audit_filter`] for a change, if it is a deletion that an API server may have made.
pub fn audit_filter_of(layout: &Layout, change: &Change) -> Option<String> {
    audit_filter(layout, &change.kv.as_ref().filter(|_| change.deleted && !has_cause(change))?.key)
}

/// A `jq` filter that selects the requests to delete an object from Kubernetes' audit log; `None` for other keys. The
/// filter has no time condition, because finalizers may delay a deletion for any time after its request.
pub fn audit_filter(layout: &Layout, key: &[u8]) -> Option<String> {
    let object = layout.name(key).filter(|_| !layout.is_internal(key))?;
    let (group, resource) = match object.resource {
        "minions" => (None, "nodes"),
        "controllers" => (None, "replicationcontrollers"),
        "ingress" => (None, "ingresses"),
        "services/specs" => (None, "services"),
        "services/endpoints" => (None, "endpoints"),
        other => other.split_once('/').map_or((None, other), |(group, resource)| (Some(group), resource)),
    };
    let is = |field: &str, text: &[u8]| format!(".objectRef.{field} == {}", Value::from(String::from_utf8_lossy(text)));
    let mut conditions = vec![is("resource", resource.as_bytes())];
    conditions.extend(group.map(|group| is("apiGroup", group.as_bytes())));
    conditions.extend(object.namespace.filter(|_| object.resource != "namespaces").map(|name| is("namespace", name)));
    let verb = match object.resource {
        "pods" => r#"(.verb == "delete" or .objectRef.subresource == "eviction")"#,
        _ => r#".verb == "delete""#,
    };
    conditions.push(format!(r#"({verb} and {} or .verb == "deletecollection")"#, is("name", object.name)));
    conditions.push(r#".stage == "ResponseComplete" and .responseStatus.code < 400"#.to_owned());
    // kubectl requests a dry run in the request body, which the audit log includes only at level Request or higher.
    conditions.push(r#"([.requestURI, .requestObject] | tostring | contains("dryRun") | not)"#.to_owned());
    Some(format!("select({})", conditions.join(" and ")))
}

/// The command that runs an [`audit_filter`].
pub fn audit_command(filter: &str) -> String {
    shell::join(&["jq", filter, "audit.log"])
}

/// Adds the field `author` to JSON output, if it is known.
pub fn with_author(object: Object, author: Option<&Author>) -> Object {
    let Some(author) = author else { return object };
    let fields = Object::new()
        .text_or_none("user", &author.user)
        .text_or_none("certificate", &author.certificate)
        .text_or_none("address", &author.address)
        .text_or_none("cause", &author.cause)
        .int_or_none("undo_run", author.undo_run);
    object.object("author", fields)
}

#[cfg(test)]
mod tests {
    use dolmen_client::mvccpb::KeyValue;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_author_is_one_line_and_matches_by_whole_parts() {
        let mut author = Author { certificate: "ci\n".into(), address: "10.0.0.17".into(), ..Author::default() };
        assert_eq!(describe(Some(&author)), r"$'CN=ci\n@10.0.0.17'");
        assert!(["CN=ci\n", "CN=ci\n@10.0.0.17"].iter().all(|wanted| matches(Some(&author), wanted)));
        (author.user, author.cause, author.undo_run) = ("ada".into(), "undo".into(), 42);
        assert_eq!(describe(Some(&author)), "ada@10.0.0.17 (undo 42)");
        assert!(["ada@10.0.0.17", "undo 42"].iter().all(|wanted| matches(Some(&author), wanted)));
        let found = ["ada", "undo", "10.0.0.1", "unknown"].map(|wanted| matches(Some(&author), wanted));
        assert_eq!((found, matches(None, "unknown")), ([true, true, false, false], true));
    }

    #[test]
    fn a_field_manager_is_named_only_on_evidence() {
        let mut managers = FieldManagers::default();
        let mut write = |version, cause: &str, entries: &[(&str, &str)]| {
            let entries: Value = entries.iter().map(|(name, time)| json!({"manager": name, "time": time})).collect();
            let value = json!({"metadata": {"managedFields": entries}}).to_string().into();
            let kv = Some(KeyValue { key: "k".into(), value, version, ..KeyValue::default() });
            let author = Some(Author { cause: cause.into(), ..Author::default() });
            managers.observe(&Change { kv, author, ..Change::default() }).unwrap_or_default()
        };
        assert_eq!(write(1, "", &[("helm", "1")]), "helm");
        assert_eq!(write(2, "", &[("kubectl", "2"), ("helm", "1")]), "kubectl");
        assert_eq!(write(3, "", &[("kubectl", "2"), ("helm", "1")]), "", "no entry has changed");
        assert_eq!(write(4, "", &[("kubectl", "2"), ("helm", "4")]), "helm");
        assert_eq!(write(6, "", &[("kubectl", "5"), ("helm", "4")]), "", "a version is missing");
        assert_eq!(write(7, "", &[("kubectl", "7"), ("helm", "7")]), "", "two have changed");
        assert_eq!(write(8, "undo", &[("helm", "1")]), "");
    }

    #[test]
    fn the_audit_filter_uses_the_names_of_the_api() {
        let filter = |key: &str| audit_filter(&Layout::default(), key.as_bytes());
        let verbs = r#"(.verb == "delete" and .objectRef.name == "a\"" or .verb == "deletecollection")"#;
        let done = r#".stage == "ResponseComplete" and .responseStatus.code < 400"#;
        let real = r#"([.requestURI, .requestObject] | tostring | contains("dryRun") | not)"#;
        for (folder, conditions) in [
            ("minions", r#""nodes""#),
            ("namespaces", r#""namespaces""#),
            ("services/specs/shop", r#""services" and .objectRef.namespace == "shop""#),
            ("example.org/planets", r#""planets" and .objectRef.apiGroup == "example.org""#),
        ] {
            let expected = format!("select(.objectRef.resource == {conditions} and {verbs} and {done} and {real})");
            assert_eq!(filter(&format!("/registry/{folder}/a\"")), Some(expected));
        }
        assert_eq!((filter("/app/a/b"), filter("/registry/masterleases/10.0.0.1")), (None, None));
    }
}
