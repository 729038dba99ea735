//! What a member is for.

/// Whether a member is an ordinary one, a read replica, or one of the two kinds of shadow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Serves clients once it votes.
    Member,
    /// Also serves clients while it is a learner.
    ReadReplica,
    /// A read replica in a cluster of etcd, which never campaigns.
    LearnerShadow,
    /// The only member of its own log, whose entries mirror etcd.
    ClientShadow,
}

impl Role {
    /// Whether it serves clients while it is a learner.
    pub fn serves_as_learner(self) -> bool {
        matches!(self, Self::ReadReplica | Self::LearnerShadow)
    }

    /// Whether it only follows etcd, and refuses proposals.
    pub fn is_shadow(self) -> bool {
        matches!(self, Self::LearnerShadow | Self::ClientShadow)
    }
}
