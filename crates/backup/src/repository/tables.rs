//! The small tables of a point: leases, users, members and so on, which are all buckets except the one with the records.
//!
//! They have no revisions. A segment holds them as they were at its end, and each change since the previous segment.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dolmen_bolt::MemorySource;
use dolmen_lease::{LeaseRecord, record_key};
use dolmen_mvcc::KeyValueRef;
use dolmen_types::{LeaseId, Revision, hex};
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::format::manifest::List;
use crate::format::segment::{AUTH, Change, Content, Links, POSITION, Segment, Uncertain};
use crate::repository::catalog::Point;
use crate::repository::{Progress, Repository};

/// The TTL, in seconds, of a lease that keys refer to and no table contains. Its holder has this long to renew it. Without
/// the lease, keys that should expire would remain forever.
const BRIEF_TTL: i64 = 60;

/// Maximum number of users that a warning names.
const NAMED_USERS: usize = 10;

/// The tables at a point.
pub(crate) struct Tables {
    pub(crate) rows: MemorySource,
    pub(crate) uncertain: Uncertain,
}

impl Tables {
    /// A hash over the leases, users, roles and alarms, which are the tables that a restored cluster keeps.
    pub(crate) fn hash(&self) -> String {
        let mut sum = Sha256::new();
        for table in AUTH.into_iter().chain(["alarm", "lease"]) {
            for (key, value) in self.rows.get(table.as_bytes()).into_iter().flatten() {
                for part in [table.as_bytes(), key, value] {
                    sum.update((part.len() as u64).to_le_bytes());
                    sum.update(part);
                }
            }
        }
        hex(&sum.finalize()[..8])
    }

    /// Warnings for a user who restores these tables at `revision`.
    pub(crate) fn warnings(&self, revision: i64) -> Vec<String> {
        let uncertain = match self.uncertain {
            Uncertain::Nothing => None,
            Uncertain::Leases => Some("leases"),
            Uncertain::All => Some("leases, users, roles and the auth switch"),
        };
        let mut warnings = Vec::from_iter(uncertain.map(|what| {
            format!(
                "{what} may have changed around revision {revision}, and the repository does not say exactly when; check them \
                 before clients connect"
            )
        }));
        let users = self.rows.get(&b"authUsers"[..]).into_iter().flatten();
        let names: Vec<String> = users.filter_map(|(_, row)| dolmen_machine::user_without_password(row)).collect();
        if !names.is_empty() {
            let (count, names) = (names.len(), &names[..names.len().min(NAMED_USERS)]);
            warnings.push(format!(
                "this backup was made by a shadow, and lacks the passwords of users ({count}): {names:?}. Authentication stays \
                 as it was: log in with the shadow's credentials, and set them with `etcdctl user passwd`. If it had \
                 none, serve TLS with --client-cert-auth, and log in with a client certificate for CN=root"
            ));
        }
        warnings
    }

    pub(crate) fn table(&mut self, name: &str) -> &mut BTreeMap<Bytes, Bytes> {
        self.rows.entry(Bytes::copy_from_slice(name.as_bytes())).or_default()
    }

    /// Replaces tables by those at the end of a segment.
    fn take(&mut self, segment: &Segment, content: &Content) {
        for table in &content.head.tables {
            let known = self.table(table);
            known.retain(|key, _| table == "meta" && POSITION.contains(&&key[..]));
            known.extend(rows(content, table));
        }
        for (key, number) in [(&b"consistent_index"[..], segment.index), (b"term", segment.term)] {
            self.table("meta").insert(Bytes::from_static(key), Bytes::copy_from_slice(&number.to_be_bytes()));
        }
    }

    /// Replaces users, roles and the auth switch by those at the end of a segment, if it has them.
    fn take_auth(&mut self, content: &Content) {
        for table in AUTH.into_iter().filter(|table| content.has_table(table)) {
            *self.table(table) = rows(content, table);
        }
    }

    /// Whether users, roles and the auth switch are the same at the end of a segment. If so, they did not change within
    /// it, because even reverting a change raises the auth revision.
    fn keeps_auth(&mut self, content: &Content) -> bool {
        let mut written = AUTH.iter().filter(|table| content.has_table(table));
        content.has_tables() && written.all(|table| *self.table(table) == rows(content, table))
    }
}

impl Repository {
    /// Reads the tables at a point.
    ///
    /// # Errors
    /// `Missing`, `Damaged`, `Incomplete`, and errors of the object store.
    pub(crate) fn tables_at(&self, point: &Point, list: &List, progress: &Progress<'_>) -> Result<Tables, Error> {
        let uncertain = if point.has_later_tables() { Uncertain::All } else { point.uncertain };
        let mut tables = Tables { rows: MemorySource::new(), uncertain };
        for bucket in list.buckets.iter().filter(|bucket| bucket.name != "key") {
            let rows = tables.table(&bucket.name);
            self.each_row(&bucket.chunks, &|_| (), &mut |key, value| {
                rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
                Ok(())
            })?;
        }
        let (mut leases, mut compact) = (Leases::default(), point.base.compact_revision);
        let mut links = Links::after(&point.base);
        self.each_segment(&point.segments, &mut |segment, content| {
            progress(segment.bytes);
            let content = content?;
            let is_exact = content.head.since.is_some_and(|since| since <= links.index());
            let is_whole = content.has_tables() && point.includes(segment);
            links.follow(segment, content.head.after, is_whole);
            if !is_exact {
                leases.follow(&content, point.revision);
            }
            tables.uncertain = uncertain.max(match Uncertain::within(&content) {
                _ if is_whole || is_exact => Uncertain::Nothing,
                // Unlike a user, a lease can be created and removed without leaving any change in the tables.
                Uncertain::All if tables.keeps_auth(&content) => Uncertain::Leases,
                within => within,
            });
            // Without a complete list of changes, the tables at the end of a segment are the best approximation for its
            // last revision.
            if is_whole || !is_exact && content.has_tables() && segment.last() == point.revision {
                compact = compact.max(content.head.compact_revision);
                tables.take(segment, &content);
                leases.forget_if_recorded(&content);
            } else {
                // A recorded change may depend on lost ones. For example, enabling authentication depends on the
                // creation of the user root.
                let changes = content.head.changes.iter().filter(|change| point.includes_change(change));
                let (unfounded, valid): (Vec<_>, Vec<_>) =
                    changes.partition(|change| !is_exact && AUTH.contains(&change.table.as_str()));
                for change in valid {
                    apply(tables.table(&change.table), change);
                }
                if !unfounded.is_empty() {
                    tables.take_auth(&content);
                }
                leases.later = rows(&content, "lease");
            }
            Ok(())
        })?;
        if let Some((finding, last_good)) = links.unhealed() {
            return Err(Error::incomplete(&finding, &point.base, last_good));
        }
        leases.add_missing(tables.table("lease"));
        if compact > point.base.compact_revision {
            // A compaction that is scheduled but not finished: superseded records still exist, and are removed when the
            // store is opened.
            let (key, len) = Revision::new(compact, 0).to_bolt_key(false);
            tables
                .table("meta")
                .insert(Bytes::from_static(b"scheduledCompactRev"), Bytes::copy_from_slice(&key[..len]));
        }
        Ok(tables)
    }
}

fn rows(content: &Content, table: &str) -> BTreeMap<Bytes, Bytes> {
    let rows = content.table(table);
    rows.map(|(key, value)| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))).collect()
}

fn apply(rows: &mut BTreeMap<Bytes, Bytes>, change: &Change) {
    match &change.value {
        Some(value) => rows.insert(change.key.0.clone(), value.0.clone()),
        None => rows.remove(&change.key.0),
    };
}

/// Leases that keys refer to in segments without a complete list of changes, and that the tables may therefore lack.
#[derive(Default)]
struct Leases {
    seen: BTreeSet<LeaseId>,
    /// The leases at a slightly later time.
    later: BTreeMap<Bytes, Bytes>,
}

impl Leases {
    fn follow(&mut self, content: &Content, last: i64) {
        let records = content.revisions().filter(|(revision, ..)| revision.main <= last);
        let leases = records.filter_map(|(_, _, value)| LeaseId::new(KeyValueRef::decode(value)?.lease));
        self.seen.extend(leases);
    }

    fn forget_if_recorded(&mut self, content: &Content) {
        if content.has_table("lease") {
            self.seen.clear();
        }
    }

    fn add_missing(mut self, leases: &mut BTreeMap<Bytes, Bytes>) {
        for id in self.seen {
            let key = record_key(id);
            let brief = || LeaseRecord { id, ttl: BRIEF_TTL, remaining_ttl: 0 }.encode();
            let later = self.later.remove(&key);
            leases.entry(key).or_insert_with(|| later.unwrap_or_else(brief));
        }
    }
}
