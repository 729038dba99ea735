//! `dolmen.v1.Backup`: passes requests to the service that makes this member's backups.

use bytes::Bytes;
use dolmen_grpc::within;
use dolmen_proto::dolmen::NO_REPOSITORY;
use dolmen_proto::dolmen::v1::{
    BackupDrillResponse, BackupListResponse, BackupNowResponse, BackupStatusRequest, BackupStatusResponse,
    BackupVerifyResponse,
};

use crate::codec::answer::Answer;
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::state::backups::{BackupError, Backups};
use crate::state::server::BoxFuture;
use crate::status::{self, Code, Status};

const NONE: Status = Status::new(Code::FailedPrecondition, NO_REPOSITORY);

fn backups(call: &Call) -> Result<&dyn Backups, Status> {
    call.local.server.backups.as_deref().ok_or(NONE)
}

/// Waits for a response until the caller's deadline.
async fn answer<T>(call: &Call, asked: BoxFuture<Result<T, BackupError>>) -> Result<T, Status> {
    let answer = within(call.deadline, status::DEADLINE_EXCEEDED, asked).await?;
    answer.map_err(|why| Status::owned(Code::FailedPrecondition, format!("etcdserver: {why}")))
}

/// Reports the state of each backup repository of this member.
///
/// # Errors
/// No repository is configured.
pub async fn status(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let _: BackupStatusRequest = decode(message)?;
    let header = Some(call.local.header(0));
    Ok(Answer::new(&BackupStatusResponse { header, ..backups(call)?.status() }))
}

/// Lists the base (full) backups in a repository.
///
/// # Errors
/// The repository cannot be read.
pub async fn list(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let answer = answer(call, backups(call)?.list(decode(message)?)).await?;
    Ok(Answer::new(&BackupListResponse { header: Some(call.local.header(0)), ..answer }))
}

/// Makes a base backup and responds once it is verified.
///
/// # Errors
/// No base backup was made.
pub async fn now(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let answer = answer(call, backups(call)?.now(decode(message)?)).await?;
    Ok(Answer::new(&BackupNowResponse { header: Some(call.local.header(0)), ..answer }))
}

/// Reads a base (full) backup completely and reports damage.
///
/// # Errors
/// The repository cannot be read, or does not contain that backup.
pub async fn verify(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let answer = answer(call, backups(call)?.verify(decode(message)?)).await?;
    Ok(Answer::new(&BackupVerifyResponse { header: Some(call.local.header(0)), ..answer }))
}

/// Tests a backup: restores it, starts a private member from it, and compares that member's state with the expected
/// one.
///
/// # Errors
/// The state could not be restored, or was not equal.
pub async fn drill(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let answer = answer(call, backups(call)?.drill(decode(message)?)).await?;
    Ok(Answer::new(&BackupDrillResponse { header: Some(call.local.header(0)), ..answer }))
}
