/// Why an entry changed nothing, or for `NoSpace`, why it returned an error although it did. These errors are results of the
/// log, so all members compute the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("requested lease not found")]
    LeaseNotFound,
    #[error("lease already exists")]
    LeaseExists,
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    #[error("key not found")]
    KeyNotFound,
    #[error("corrupt cluster")]
    Corrupt,
    #[error("mvcc: database space exceeded")]
    NoSpace,
    #[error("member ID already exist")]
    MemberExists,
    #[error("member not found")]
    MemberNotFound,
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    #[error("can only promote a learner member")]
    MemberNotLearner,
    #[error("too many learner members in cluster")]
    TooManyLearners,
    /// There would be no voter left.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    #[error(transparent)]
    Auth(#[from] dolmen_auth::AuthError),
    /// This release does not support the entry. All members with this release return the same error;
    /// docs/reference/compatibility.md lists the unsupported kinds.
    #[error("not yet supported")]
    NotSupported,
}
