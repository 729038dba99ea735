//! What clients see of a cluster, and how their requests change it.

use std::collections::{BTreeMap, BTreeSet};

use dolmen_env::Rng;

pub const ROOT: &str = "root";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub keys: BTreeMap<String, Value>,
    /// TTLs by id.
    pub leases: BTreeMap<i64, i64>,
    /// The roles of each user.
    pub users: BTreeMap<String, Vec<String>>,
    pub roles: BTreeSet<String>,
    pub has_auth: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    pub text: String,
    pub lease: i64,
    pub mod_revision: i64,
}

/// A request that succeeds.
#[derive(Clone, Debug)]
pub enum Change {
    Put { key: String, text: String, lease: i64 },
    DeleteFrom(String),
    Grant { lease: i64, ttl: i64 },
    Revoke(i64),
    AddUser(String),
    DeleteUser(String),
    AddRole(String),
    DeleteRole(String),
    MakeRoot,
    SwitchAuth(bool),
}

impl State {
    /// Applies a change at `revision`, and returns the revision after it.
    pub fn apply(&mut self, change: &Change, revision: i64) -> i64 {
        let before = self.keys.clone();
        match change.clone() {
            Change::Put { key, text, lease } => {
                self.keys.insert(key, Value { text, lease, mod_revision: revision + 1 });
            }
            Change::DeleteFrom(first) => self.keys.retain(|key, _| *key < first),
            Change::Grant { lease, ttl } => self.leases.extend([(lease, ttl)]),
            Change::Revoke(lease) => {
                self.leases.remove(&lease);
                self.keys.retain(|_, value| value.lease != lease);
            }
            Change::AddUser(name) => self.users.extend([(name, Vec::new())]),
            Change::DeleteUser(name) => self.users.retain(|user, _| *user != name),
            Change::AddRole(name) => self.roles.extend([name]),
            Change::DeleteRole(name) => self.roles.retain(|role| *role != name),
            Change::MakeRoot => self.users.extend([(ROOT.into(), vec![ROOT.into()])]),
            Change::SwitchAuth(on) => self.has_auth = on,
        }
        revision + i64::from(self.keys != before)
    }

    /// A few changes that succeed one after the other.
    pub fn random_changes(&self, rng: &mut Rng) -> Vec<Change> {
        let (mut state, mut changes) = (self.clone(), Vec::new());
        for _ in 0..=rng.below(5) {
            for change in state.random_step(rng) {
                state.apply(&change, 0);
                changes.push(change);
            }
        }
        changes
    }

    fn random_step(&self, rng: &mut Rng) -> Vec<Change> {
        let (key, lease) = (format!("k{}", rng.below(5)), 1 + rng.below(2) as i64);
        let name = format!("n{}", rng.below(2));
        vec![match rng.below(12) {
            0 if self.keys.contains_key(&key) => Change::DeleteFrom(key),
            1 | 2 if self.leases.contains_key(&lease) => Change::Revoke(lease),
            1 | 2 => Change::Grant { lease, ttl: 100 + rng.below(900) as i64 },
            3 if self.users.contains_key(&name) => Change::DeleteUser(name),
            3 => Change::AddUser(name),
            4 if self.roles.contains(&name) => Change::DeleteRole(name),
            4 => Change::AddRole(name),
            5 if self.users.get(ROOT).is_some_and(|roles| !roles.is_empty()) => Change::SwitchAuth(!self.has_auth),
            5 => {
                // A rescue may have lost some of these steps.
                let done = usize::from(self.users.contains_key(ROOT)) + usize::from(self.roles.contains(ROOT));
                return [Change::AddUser(ROOT.into()), Change::AddRole(ROOT.into()), Change::MakeRoot][done..].to_vec();
            }
            _ => {
                let lease = if self.leases.contains_key(&lease) { lease } else { 0 };
                Change::Put { key, text: format!("{:x}", rng.below(1 << 24)), lease }
            }
        }]
    }
}
