//! The values of a setting that a scenario cannot take.

use dolmen_harness::setting::{Setting, Value};

/// The values with TLS and users.
pub const SECURED: &[Value] = &[Value::Tls, Value::Password];
/// For a scenario that begins with etcd's files.
pub const ONLY_ETCD: Limit = (
    &[
        Value::Founded,
        Value::Renamed,
        Value::Srv,
        Value::Discovered,
        Value::Mixed35,
        Value::Mixed36,
        Value::Mixed37,
        Value::Restored,
        Value::Upgraded,
    ],
    "it begins with the files of a running etcd",
);

/// Values that a scenario cannot take, and the reason.
pub type Limit = (&'static [Value], &'static str);

pub struct Limits(pub &'static [Limit]);

impl Limits {
    pub const NONE: Self = Self(&[]);

    pub fn values(&self) -> Vec<Value> {
        self.0.iter().flat_map(|(values, _)| *values).copied().collect()
    }

    /// Why the scenario cannot take `setting`, if that is so.
    pub fn obstacle(&self, setting: Setting) -> Option<&'static str> {
        self.0.iter().find(|(values, _)| values.iter().any(|value| setting.has(*value))).map(|(_, why)| *why)
    }
}
