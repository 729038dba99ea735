//! The writes that a cluster has acknowledged.

use serde_json::Value;

use super::etcdctl;
use crate::run::{self, Result};

const PREFIX: &str = "ledger/";

/// The revisions of the acknowledged puts. Each has a key of its own, and the keys ascend.
#[derive(Clone, Default)]
pub struct Ledger(Vec<u64>);

impl Ledger {
    /// Puts `count` more keys.
    pub fn write(&mut self, endpoints: &str, count: usize) -> Result {
        for _ in 0..count {
            let (key, value) = pair(self.0.len());
            let answer = json(endpoints, &["put", &key, &value])?;
            self.0.push(answer["header"]["revision"].as_u64().ok_or("a put has no revision")?);
        }
        Ok(())
    }

    /// The revision of the last put.
    pub fn revision(&self) -> u64 {
        self.0.last().copied().unwrap_or_default()
    }

    /// Checks that the cluster has exactly these keys, with their values and revisions, and that it takes a write.
    pub fn check(&self, endpoints: &str) -> Result {
        let found = run::text(etcdctl(endpoints).args(["get", "--prefix", PREFIX]))?;
        let wanted: Vec<String> = (0..self.0.len()).map(pair).flat_map(|(key, value)| [key, value]).collect();
        if !found.lines().eq(&wanted) {
            return Err(format!("{} keys were acknowledged, and the cluster has:\n{found}", self.0.len()));
        }
        let answer = json(endpoints, &["get", "--prefix", PREFIX])?;
        let revisions: Vec<u64> =
            answer["kvs"].as_array().into_iter().flatten().filter_map(|kv| kv["mod_revision"].as_u64()).collect();
        if revisions != self.0 {
            return Err(format!("the keys were written at {:?}, and are at {revisions:?}", self.0));
        }
        json(endpoints, &["put", "checked", "yes"]).map(drop)
    }
}

fn pair(number: usize) -> (String, String) {
    (format!("{PREFIX}{number:04}"), format!("value {number}"))
}

fn json(endpoints: &str, arguments: &[&str]) -> Result<Value> {
    let text = run::text(etcdctl(endpoints).args(arguments).args(["-w", "json"]))?;
    serde_json::from_str(&text).map_err(|error| format!("{error}: {text}"))
}
