//! The interface to the service that makes this member's backups.

use dolmen_proto::dolmen::v1::{
    BackupDrillRequest, BackupDrillResponse, BackupListRequest, BackupListResponse, BackupNowRequest,
    BackupNowResponse, BackupStatusResponse, BackupVerifyRequest, BackupVerifyResponse,
};

use crate::state::server::BoxFuture;

/// Why a request about backups failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("{url} is not one of this member's repositories, which are {}", known.join(", "))]
    UnknownRepository { url: String, known: Vec<String> },
    /// The work itself failed, for the reason that the member has logged.
    #[error("{0}")]
    Failed(String),
}

/// Makes, lists and verifies backups of this member's store. Responses have no header.
pub trait Backups: Send + Sync {
    /// Returns at once, without waiting for a repository.
    fn status(&self) -> BackupStatusResponse;

    fn list(&self, request: BackupListRequest) -> BoxFuture<Result<BackupListResponse, BackupError>>;

    /// The backup continues when the future is dropped.
    fn now(&self, request: BackupNowRequest) -> BoxFuture<Result<BackupNowResponse, BackupError>>;

    fn verify(&self, request: BackupVerifyRequest) -> BoxFuture<Result<BackupVerifyResponse, BackupError>>;

    /// The drill continues when the future is dropped.
    fn drill(&self, request: BackupDrillRequest) -> BoxFuture<Result<BackupDrillResponse, BackupError>>;
}
