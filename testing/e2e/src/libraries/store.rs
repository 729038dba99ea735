//! The judge's own calls to the cluster. It learns the history from reads, so that no watch is judged by another watch.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use dolmen_harness::run::Result;
use dolmen_harness::wait;
use serde_json::{Value, json};

use super::PATIENCE;
use super::ledger::Event;
use crate::recovery::client::{Client, items, number, text};

/// The keys that the clients watch. Patroni also keeps them in its cache.
pub const PREFIX: &str = "/service/data/";
const PREFIX_END: &str = "/service/data0";
/// These keys have large values. The value of any other is the key itself.
const BACKLOG_PREFIX: &str = "/service/data/backlog/";
/// Above 1,000 pending revisions, etcd's own headers run ahead of its events.
const BACKLOG_REVISIONS: usize = 192;
const BACKLOG_KEYS: usize = 8;
const BACKLOG_VALUE_BYTES: usize = 32 << 10;

pub struct Store {
    members: Vec<Client>,
    /// The events up to `revision`.
    history: Vec<Event>,
    /// The keys at `revision`, each with the revision of its last change.
    keys: BTreeMap<String, i64>,
    revision: i64,
}

impl Store {
    pub fn new(endpoints: &str) -> Self {
        let members = endpoints.split(',').map(Client::anonymous).collect();
        Self { members, history: Vec::new(), keys: BTreeMap::new(), revision: 1 }
    }

    /// The events below [`PREFIX`], up to the last marker.
    pub fn history(&self) -> &[Event] {
        &self.history
    }

    /// Deletes all watched keys, writes 6 MiB, and returns the revision of the deletion.
    pub fn write_backlog(&self) -> Result<i64> {
        let deleted = self.call("kv/deleterange", &json!({"key": encode(PREFIX), "range_end": encode(PREFIX_END)}))?;
        let value = "x".repeat(BACKLOG_VALUE_BYTES);
        for index in 0..BACKLOG_REVISIONS {
            self.put(&format!("{BACKLOG_PREFIX}{}", index % BACKLOG_KEYS), &value)?;
        }
        Ok(number(&deleted["header"]["revision"]))
    }

    /// Writes a new key, reads the history up to it, and returns its event.
    pub fn write_marker(&mut self) -> Result<Event> {
        let key = format!("{PREFIX}marker/{}", self.revision);
        let revision = self.put(&key, &key)?;
        while self.revision < revision {
            self.read_next_revision()?;
        }
        let marker = self.history.last().filter(|event| event.key == key && event.revision == revision);
        marker.cloned().ok_or_else(|| format!("a read at revision {revision} lacks {key}"))
    }

    /// Compacts at the last marker, and returns its revision once every member has applied that.
    pub fn compact(&self) -> Result<i64> {
        self.call_once("kv/compaction", &json!({"revision": self.revision}), "has been compacted")?;
        self.terms()?;
        Ok(self.revision)
    }

    /// The lowest and the highest term of a linearizable read at each member.
    pub fn terms(&self) -> Result<(i64, i64)> {
        self.members.iter().try_fold((i64::MAX, 0), |(lowest, highest), member| {
            let answer = wait::until(PATIENCE, || member.call("kv/range", &json!({"key": encode(PREFIX)})))?;
            let term = number(&answer["header"]["raft_term"]);
            Ok((lowest.min(term), highest.max(term)))
        })
    }

    pub fn revoke_lease_of(&self, key: &str) -> Result {
        match number(&self.call("kv/range", &json!({"key": encode(key)}))?["kvs"][0]["lease"]) {
            0 => Err(format!("{key} is gone, or has no lease")),
            lease => self.call_once("lease/revoke", &json!({"ID": lease.to_string()}), "lease not found"),
        }
    }

    fn read_next_revision(&mut self) -> Result {
        let revision = self.revision + 1;
        let range =
            json!({"key": encode(PREFIX), "range_end": encode(PREFIX_END), "revision": revision, "keys_only": true});
        let answer = self.call("kv/range", &range)?;
        let keys: BTreeMap<String, i64> =
            items(&answer["kvs"]).map(|pair| (decode(&pair["key"]), number(&pair["mod_revision"]))).collect();
        for key in self.keys.keys().filter(|key| !keys.contains_key(*key)) {
            self.history.push(Event { revision, key: key.clone(), value_bytes: None });
        }
        for (key, _) in keys.iter().filter(|(_, changed)| **changed == revision) {
            let size = if key.starts_with(BACKLOG_PREFIX) { BACKLOG_VALUE_BYTES } else { key.len() };
            self.history.push(Event { revision, key: key.clone(), value_bytes: Some(size) });
        }
        (self.keys, self.revision) = (keys, revision);
        Ok(())
    }

    fn put(&self, key: &str, value: &str) -> Result<i64> {
        let answer = self.call("kv/put", &json!({"key": encode(key), "value": encode(value)}))?;
        Ok(number(&answer["header"]["revision"]))
    }

    fn call(&self, method: &str, request: &Value) -> Result<Value> {
        wait::until(PATIENCE, || self.members[0].call(method, request))
    }

    /// For a call that fails with the text `done` if an earlier attempt succeeded unnoticed.
    fn call_once(&self, method: &str, request: &Value, done: &str) -> Result {
        wait::until(PATIENCE, || match self.members[0].call(method, request) {
            Err(why) if !why.contains(done) => Err(why),
            _ => Ok(()),
        })
    }
}

fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

fn decode(value: &Value) -> String {
    String::from_utf8_lossy(&BASE64_STANDARD.decode(text(value)).unwrap_or_default()).into_owned()
}
