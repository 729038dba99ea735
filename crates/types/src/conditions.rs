//! What a member reports about its own problems. `docs/reference/conditions.md` describes each kind and the JSON.

use serde::{Deserialize, Serialize};

/// The page with a member's [`Report`]. Over TLS, a client also offers it as an ALPN protocol, so that a member that serves
/// no clients yet recognizes the connection by its first bytes.
pub const PATH: &str = "/dolmen/v1/conditions";

/// The key that health checks read, also without permission. It need not exist.
pub const HEALTH_KEY: &str = "health";

/// A type of problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Starting,
    NoLeader,
    ReplicaLag,
    Alarm,
    Damage,
    TimelineConflict,
    SyncStalled,
    WritesStalled,
    DiskFull,
    DataRemoved,
    CertificateExpired,
    PeerUnreachable,
    PeerRejected,
    PeerDisconnected,
    PeerHandshakeRejected,
    ClientHandshakeRejected,
    AccessDenied,
    LimitReached,
    SlowSync,
    Paused,
    UncleanStart,
    WatchersGrowing,
    LeasesGrowing,
    SnapshotRefused,
    RequestFailed,
    FlagMismatch,
    FilesMisplaced,
    /// A kind that only a later release knows.
    #[serde(other)]
    Unknown,
}

/// How the evidence of [`Kind::SyncStalled`] begins.
pub const SYNC_STALLED: &str = "dolmen: this member counts for no quorum";
/// How the evidence of [`Kind::WritesStalled`] begins.
pub const WRITES_STALLED: &str = "dolmen: writes are stalled";
/// How the evidence of [`Kind::DiskFull`] begins.
pub const DISK_FULL: &str = "the disk of this member is nearly full";
/// How the evidence of [`Kind::DataRemoved`] begins.
pub const DATA_REMOVED: &str = "the data directory of this member was removed or replaced";
/// The error for a write that a member has not executed because it serves no clients. The text is that of gRPC for Go, and
/// the only one after which etcd's Go client repeats a write.
pub const NOT_EXECUTED: &str = "there is no connection available";

impl Kind {
    /// The kinds whose evidence is also an error in etcd's `Status`.
    pub const IN_STATUS: [Self; 9] = [
        Self::NoLeader,
        Self::ReplicaLag,
        Self::Alarm,
        Self::Damage,
        Self::TimelineConflict,
        Self::SyncStalled,
        Self::WritesStalled,
        Self::DiskFull,
        Self::DataRemoved,
    ];

    /// Recognizes a condition in etcd's messages, which carry only its evidence.
    pub fn of_error(error: &str) -> Option<Self> {
        let known = [
            (SYNC_STALLED, Self::SyncStalled),
            (WRITES_STALLED, Self::WritesStalled),
            (DISK_FULL, Self::DiskFull),
            (DATA_REMOVED, Self::DataRemoved),
            (crate::TIMELINE_CONFLICT, Self::TimelineConflict),
        ];
        known.into_iter().find(|(beginning, _)| error.starts_with(beginning)).map(|(_, kind)| kind)
    }

    /// Whether its subject, user, prefix and evidence identify clients, so that only root may see them.
    pub fn names_clients(self) -> bool {
        matches!(self, Self::ClientHandshakeRejected | Self::AccessDenied | Self::LimitReached | Self::RequestFailed)
    }

    /// How long it stays listed after it was last observed, in milliseconds.
    pub fn lifetime_millis(self) -> i64 {
        match self {
            // Members retry several times a second, or after a timeout.
            Self::PeerRejected | Self::PeerHandshakeRejected => 10_000,
            Self::PeerUnreachable | Self::SnapshotRefused => 30_000,
            Self::UncleanStart => 3_600_000,
            _ => 300_000,
        }
    }
}

/// The cause of a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reason {
    WaitingForMembers,
    Log,
    Store,
    Apply,
    Commit,
    Dns,
    Refused,
    Timeout,
    /// This member rejects the other side's certificate.
    Certificate,
    /// The other side rejects this member's certificate.
    OwnCertificate,
    Protocol,
    ClusterId,
    MemberId,
    Version,
    Removed,
    Sending,
    Receiving,
    Password,
    Token,
    Permission,
    RequestSize,
    TxnOps,
    Backlog,
    Memory,
    Space,
    Connections,
    NoLeader,
    Learner,
    Compacted,
    FutureRevision,
    LeaseNotFound,
    Unsupported,
    PeerUrls,
    InitialCluster,
    /// Any other cause; only the evidence describes it.
    #[serde(other)]
    Other,
}

impl Reason {
    /// The kind of condition under which a request is counted that has failed for this reason.
    pub fn kind_of_request(self) -> Kind {
        match self {
            Self::Password | Self::Token | Self::Permission => Kind::AccessDenied,
            Self::RequestSize | Self::TxnOps | Self::Backlog | Self::Memory | Self::Space => Kind::LimitReached,
            _ => Kind::RequestFailed,
        }
    }
}

/// What is wrong with a rejected certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CertificateFault {
    Name,
    Dates,
    Usage,
    Authority,
    #[serde(other)]
    Other,
}

/// One problem of a member. Times are milliseconds since 1970 on its clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    pub kind: Kind,
    pub reason: Reason,
    /// A member id in hexadecimal, an IP address or a file; may be empty.
    pub subject: String,
    pub since: i64,
    pub last: i64,
    /// How often it has occurred; 1 for a state that lasts.
    pub count: u64,
    /// The last error or measurement.
    pub evidence: String,
    /// The user or certificate of a failed request.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Up to two path segments of that request's first key.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// The details for [`Reason::Certificate`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateFault>,
}

impl Condition {
    /// One occurrence, without times.
    pub fn new(kind: Kind, evidence: impl ToString) -> Self {
        let evidence = evidence.to_string();
        let (subject, user, prefix, certificate) = Default::default();
        Self { kind, reason: Reason::Other, subject, since: 0, last: 0, count: 1, evidence, user, prefix, certificate }
    }

    /// Sets the reason.
    pub fn because(self, reason: Reason) -> Self {
        Self { reason, ..self }
    }

    /// Sets the subject.
    pub fn about(self, subject: impl ToString) -> Self {
        Self { subject: subject.to_string(), ..self }
    }

    /// The subject as a member id.
    pub fn peer(&self) -> Option<u64> {
        u64::from_str_radix(&self.subject, 16).ok()
    }
}

/// A member's conditions, and its view of the cluster. Ids are 0 until it has opened its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The member's clock.
    pub time: i64,
    /// Whether it serves clients.
    pub serving: bool,
    /// The caller lacks the role root, so details that identify clients were removed.
    #[serde(default)]
    pub redacted: bool,
    #[serde(with = "hex")]
    pub cluster_id: u64,
    #[serde(with = "hex")]
    pub member_id: u64,
    #[serde(with = "hex")]
    pub leader: u64,
    pub term: u64,
    pub committed: u64,
    /// The last applied entry that its own log has on disk.
    pub synced: u64,
    pub revision: i64,
    pub members: Vec<Member>,
    pub conditions: Vec<Condition>,
}

impl Report {
    /// Why the member has stopped serving clients, if it has.
    pub fn suspension(&self) -> Option<&Condition> {
        let for_space = self.of(Kind::DiskFull).filter(|condition| condition.reason == Reason::Space);
        self.of(Kind::DataRemoved).chain(for_space).next()
    }

    /// The conditions of one kind.
    pub fn of(&self, kind: Kind) -> impl Iterator<Item = &Condition> {
        self.conditions.iter().filter(move |condition| condition.kind == kind)
    }

    /// Why the member cannot connect to another one.
    pub fn dial_error(&self, peer: u64) -> Option<&Condition> {
        self.of(Kind::PeerUnreachable).filter(|error| error.peer() == Some(peer)).max_by_key(|error| error.last)
    }
}

/// An entry of the member list, and the reporting member's streams with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    #[serde(with = "hex")]
    pub id: u64,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub learner: bool,
    pub sending: bool,
    pub receiving: bool,
}

/// Ids as text, because many JSON parsers round large numbers.
mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&crate::hex_id(*id))
    }

    pub fn deserialize<'d, D: Deserializer<'d>>(deserializer: D) -> Result<u64, D::Error> {
        u64::from_str_radix(&String::deserialize(deserializer)?, 16).map_err(de::Error::custom)
    }
}
