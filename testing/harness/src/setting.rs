//! The setting of a scenario: how an operator has set the cluster up, what it has been through, and who calls it how.
//!
//! A setting has one value of each dimension. It prints as `tls,user,mount,migrated,aged,direct,admin`, and is parsed
//! from that.

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;

use crate::draw::rank;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// No TLS, and no users unless the caller is a tenant.
    Plain,
    /// Mutual TLS for clients and peers, and users. The tools have the certificate of their user.
    Tls,
    /// The same, but the tools have the members' certificate, and log in with a password.
    Password,
    /// The members run as the same user as the test and the tools: root, if the test does.
    Root,
    /// The members run as a user of their own, who can write only to their directories.
    User,
    /// The log is in the data directory.
    Inside,
    /// The log is on its own volume, by `--wal-dir`.
    Flag,
    /// The log is on its own volume, which is mounted at `member/wal`.
    Mount,
    /// The log is on its own volume, by a link at `member/wal`.
    Link,
    /// The server under test has founded the cluster, with the same `--initial-cluster` on all members.
    Founded,
    /// Each founder had other names and another order in its `--initial-cluster`.
    Renamed,
    /// The founders have found each other by SRV records.
    Srv,
    /// The founders have found each other by v3 discovery.
    Discovered,
    /// One founder was etcd 3.5.
    Mixed35,
    /// One founder was etcd 3.6.
    Mixed36,
    /// One founder was etcd 3.7.
    Mixed37,
    /// etcd has founded it.
    Migrated,
    /// It is restored from a snapshot.
    Restored,
    /// The previous release has founded it.
    Upgraded,
    /// It has next to no data.
    New,
    /// It has been through writes, compactions, snapshots, a change of members and a crash.
    Aged,
    /// Commands get the members' own addresses.
    Direct,
    /// Commands get the address of a TCP balancer, and cannot reach the URLs that the members advertise.
    Balancer,
    /// The same, with a port that is forwarded to one member.
    Forwarded,
    /// The caller is the user root, or anybody if there are no users.
    Admin,
    /// The caller is a user with one prefix. Without TLS, all users log in with a password.
    Tenant,
}

impl Value {
    /// The other ways of founding, after which two members are replaced. Only a cluster of three takes them.
    pub const FOUNDINGS: [Self; 6] =
        [Self::Renamed, Self::Srv, Self::Discovered, Self::Mixed35, Self::Mixed36, Self::Mixed37];
}

/// The first value of each is the default.
const DIMENSIONS: [&[Value]; 7] = [
    &[Value::Plain, Value::Tls, Value::Password],
    &[Value::Root, Value::User],
    &[Value::Inside, Value::Flag, Value::Mount, Value::Link],
    &[
        Value::Founded,
        Value::Renamed,
        Value::Srv,
        Value::Discovered,
        Value::Mixed35,
        Value::Mixed36,
        Value::Mixed37,
        Value::Migrated,
        Value::Restored,
        Value::Upgraded,
    ],
    &[Value::New, Value::Aged],
    &[Value::Direct, Value::Balancer, Value::Forwarded],
    &[Value::Admin, Value::Tenant],
];

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Setting([Value; DIMENSIONS.len()]);

impl Default for Setting {
    fn default() -> Self {
        Self(DIMENSIONS.map(|values| values[0]))
    }
}

impl Setting {
    /// The setting of a seed, among those without an `excluded` value. Scenarios with other names get other ones.
    ///
    /// # Panics
    /// All values of a dimension are excluded.
    pub fn draw(seed: u64, scenario: &str, excluded: &[Value]) -> Self {
        Self(shuffled(seed, scenario, excluded).map(|values| values[0]))
    }

    /// A few settings that together have every pair of values that are not `excluded`.
    pub fn cover(seed: u64, scenario: &str, excluded: &[Value]) -> Vec<Self> {
        let mut dimensions = shuffled(seed, scenario, excluded);
        // Each pair of the two largest dimensions needs a setting of its own, and most other pairs fit into those.
        dimensions.sort_by_key(|values| Reverse(values.len()));
        let mut missing = pairs(&dimensions);
        let mut chosen = Vec::new();
        while let Some(&(first, second)) = missing.first() {
            let mut values = vec![first, second];
            for dimension in dimensions.iter().filter(|known| !known.contains(&first) && !known.contains(&second)) {
                values.push(most_needed(dimension, &values, &missing));
            }
            missing.retain(|(first, second)| !values.contains(first) || !values.contains(second));
            chosen.push(values.into_iter().fold(Self::default(), Self::with));
        }
        chosen
    }

    pub fn has(self, value: Value) -> bool {
        self.0.contains(&value)
    }

    /// This setting, with `value` in its dimension.
    #[must_use]
    pub fn with(self, value: Value) -> Self {
        Self(std::array::from_fn(|at| if DIMENSIONS[at].contains(&value) { value } else { self.0[at] }))
    }

    /// Whether it has mutual TLS and users.
    pub fn is_secured(self) -> bool {
        !self.has(Value::Plain)
    }

    /// Whether authentication is on.
    pub fn has_users(self) -> bool {
        self.is_secured() || self.has(Value::Tenant)
    }

    /// Whether it changes the user, mounts a volume, or has a name server.
    pub fn needs_root(self) -> bool {
        self.has(Value::User) || !self.has(Value::Inside) || self.has(Value::Srv)
    }
}

/// The values of each dimension that are not excluded, in the order of a seed.
fn shuffled(seed: u64, scenario: &str, excluded: &[Value]) -> [Vec<Value>; DIMENSIONS.len()] {
    DIMENSIONS.map(|values| {
        let mut allowed: Vec<Value> = values.iter().copied().filter(|value| !excluded.contains(value)).collect();
        allowed.sort_by_cached_key(|value| rank(seed, &format!("{scenario} {value}")));
        allowed
    })
}

/// All pairs of values from two dimensions, beginning with those of the first two.
fn pairs(dimensions: &[Vec<Value>]) -> Vec<(Value, Value)> {
    let mut pairs = Vec::new();
    for (at, dimension) in dimensions.iter().enumerate() {
        for first in dimensions[..at].concat() {
            pairs.extend(dimension.iter().map(|second| (first, *second)));
        }
    }
    pairs
}

/// The value of a dimension that makes the most `missing` pairs with the `chosen` values, or else has the most.
fn most_needed(dimension: &[Value], chosen: &[Value], missing: &[(Value, Value)]) -> Value {
    let need = |value: &Value| {
        let own = missing.iter().filter(|(first, second)| first == value || second == value);
        (own.clone().filter(|(first, second)| chosen.contains(first) || chosen.contains(second)).count(), own.count())
    };
    dimension.iter().copied().max_by_key(need).expect("a value of each dimension is allowed")
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|value| value.to_string()).join(","))
    }
}

/// Takes values in any order. A dimension that is left out has its default.
impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut values = Vec::new();
        for word in text.split(',') {
            let known = DIMENSIONS.into_iter().flatten().find(|value| value.to_string() == word);
            values.push(*known.ok_or_else(|| format!("{word:?} is no value of a setting: expected {}", choices()))?);
        }
        let setting = values.iter().fold(Self::default(), |setting, value| setting.with(*value));
        match values.iter().find(|value| !setting.has(**value)) {
            Some(value) => Err(format!("{value} contradicts another value: expected {}", choices())),
            None => Ok(setting),
        }
    }
}

fn choices() -> String {
    DIMENSIONS.map(|values| values.iter().map(Value::to_string).collect::<Vec<_>>().join("|")).join(",")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_setting_is_parsed_from_its_text() {
        let mut all = BTreeSet::from([Setting::default()]);
        for value in DIMENSIONS.concat() {
            all.extend(all.clone().into_iter().map(|setting| setting.with(value)));
        }
        assert_eq!(all.len(), 3 * 2 * 4 * 10 * 2 * 3 * 2);
        for setting in all {
            assert_eq!(setting.to_string().parse(), Ok(setting));
        }
        let partial = "aged,tls".parse::<Setting>().map(|setting| setting.to_string());
        assert_eq!(partial.as_deref(), Ok("tls,root,inside,founded,aged,direct,admin"));
        assert!("tls,plain".parse::<Setting>().is_err());
        assert!("ssl".parse::<Setting>().is_err());
    }

    #[test]
    fn the_seed_and_the_scenario_decide() {
        assert_eq!(Setting::draw(1, "a", &[]), Setting::draw(1, "a", &[]));
        assert!((0..10).any(|seed| Setting::draw(seed, "a", &[]) != Setting::draw(seed, "b", &[])));
        let drawn: BTreeSet<Value> = (0..100).flat_map(|seed| Setting::draw(seed, "a", &[Value::Link]).0).collect();
        let allowed = DIMENSIONS.concat().into_iter().filter(|value| *value != Value::Link);
        assert_eq!(drawn, allowed.collect());
    }

    #[test]
    fn a_cover_has_every_pair_of_the_values_that_are_not_excluded() {
        let exclusions: [&[Value]; 3] = [&[], &[Value::Tls], &[Value::Mount, Value::Founded, Value::Upgraded]];
        for (seed, excluded) in (0..60).zip(exclusions.into_iter().cycle()) {
            let (foundings, most): (&[Value], _) = if seed < 30 { (&Value::FOUNDINGS, 20) } else { (&[], 44) };
            let excluded = [excluded, foundings].concat();
            let cover = Setting::cover(seed, "a", &excluded);
            assert!(cover.len() <= most, "{} settings", cover.len());
            for (at, dimension) in DIMENSIONS.iter().enumerate() {
                for first in *dimension {
                    for second in DIMENSIONS[..at].concat() {
                        let is_covered = cover.iter().any(|setting| setting.has(*first) && setting.has(second));
                        let is_allowed = !excluded.contains(first) && !excluded.contains(&second);
                        assert_eq!(is_covered, is_allowed, "{first} with {second}, seed {seed}");
                    }
                }
            }
        }
    }
}
