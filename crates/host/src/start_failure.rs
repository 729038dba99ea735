//! Why a start of Dolmen has failed: the field `reason` in the last line of its log, which doctor reads.

use serde::{Deserialize, Serialize};

/// The names of these reasons are the same in every release, while messages may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The operating system refuses a thread, a signal handler or the like.
    System,
    /// A port cannot be opened, or not with the given certificates.
    Ports,
    /// The member cannot found or join its cluster. etcd has this message for most failed starts.
    Bootstrap,
    /// The discovery service does not admit the member. etcd has this message for every cause.
    DiscoveryToken,
    /// The data directory cannot be used, and no other reason says why.
    DataDirectory,
    /// The write-ahead log is damaged, or a file of it is missing.
    WalDamaged,
    /// The write-ahead log is intact, but older than the member's other files, or not its own.
    WrongWal,
    /// The data to import is from etcd 3.4 or older.
    EtcdTooOld,
    /// The data to import has a storage version that this release does not know.
    EtcdTooNew,
    /// The data to import has keys of the v2 API.
    V2Keys,
    /// An empty cluster would take the place of data on this machine.
    HidesData,
    /// `--restore-from` has failed.
    Restore,
    /// A shadow cannot follow its cluster.
    Shadow,
    /// A pod of a StatefulSet cannot use the Kubernetes API.
    KubernetesApi,
    /// A pod with a copied volume cannot found its own cluster.
    Fork,
    /// A pod cannot replace its own process.
    Restart,
}

impl Reason {
    /// The value of the field.
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }

    /// The reason in the value of a field; `None` if this release does not know it.
    pub fn parse(field: &serde_json::Value) -> Option<Self> {
        Self::deserialize(field).ok()
    }

    /// The message of the log line.
    pub fn message(self) -> &'static str {
        match self {
            Self::System => "cannot start",
            Self::Ports => "cannot listen",
            Self::Bootstrap => "discovery failed",
            Self::DiscoveryToken => "failed to bootstrap; discovery token was already used",
            Self::HidesData => "refusing to start an empty cluster",
            Self::Restore => "cannot restore the data that --restore-from names",
            Self::Shadow => "cannot start the shadow",
            Self::KubernetesApi => "cannot use the Kubernetes API",
            Self::Fork => "cannot found a separate cluster",
            Self::Restart => "cannot restart the process",
            Self::DataDirectory
            | Self::WalDamaged
            | Self::WrongWal
            | Self::EtcdTooOld
            | Self::EtcdTooNew
            | Self::V2Keys => "cannot start on the data directory",
        }
    }
}
