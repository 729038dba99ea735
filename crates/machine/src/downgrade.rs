//! The cluster's downgrade state, as decided by the log: whether a downgrade is enabled, and its target version.
//!
//! This only permits members to downgrade. The leader lowers the cluster version once it sees all members' versions, which
//! ends the downgrade.

use bytes::Bytes;
use dolmen_proto::membershippb::DowngradeInfoSetRequest;
use dolmen_revlog::{Table, TableOp, Tables};
use serde::{Deserialize, Serialize};

/// The JSON form is that of etcd in bucket `cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downgrade {
    /// The target version, such as `3.6.0`; empty if there is none.
    #[serde(rename = "target-version", default)]
    pub target: String,
    #[serde(default)]
    pub enabled: bool,
}

const DOWNGRADE: &str = "downgrade";

impl Downgrade {
    pub(crate) fn load(tables: &Tables) -> Result<Self, serde_json::Error> {
        tables
            .get(Table::Cluster, DOWNGRADE.as_bytes())
            .map_or(Ok(Self::default()), |json| serde_json::from_slice(json))
    }

    pub(crate) fn set(&mut self, request: DowngradeInfoSetRequest, ops: &mut Vec<TableOp>) {
        let target = if request.enabled { request.ver } else { String::new() };
        *self = Self { target, enabled: request.enabled };
        let json = serde_json::to_vec(self).expect("a string and a boolean always serialize");
        ops.push(TableOp {
            table: Table::Cluster,
            key: Bytes::from_static(DOWNGRADE.as_bytes()),
            value: Some(json.into()),
        });
    }
}
