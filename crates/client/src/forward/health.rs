//! The health check of a connection: a linearizable read, which fails on a member that is cut off, frozen or far behind.

use std::time::Duration;

use dolmen_proto::Code;
use dolmen_proto::etcdserverpb::RangeRequest;
use http::{HeaderMap, HeaderValue};

use crate::call::{Lost, add_transport_headers, send};
use crate::dial::Connection;
use crate::error::{Error, text};
use crate::wire::{Frames, Outgoing, frame};

/// Minimum time between the starts of two checks.
pub const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Size limit of the request and the response in bytes.
const MAX_MESSAGE: usize = 4096;

/// What the last check has found; best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Healthy,
    Unchecked,
    Failing,
    TimedOut,
}

impl Health {
    pub fn of(outcome: &Result<(), Error>) -> Self {
        match outcome {
            Ok(()) => Self::Healthy,
            Err(error) if error.code() == Code::DeadlineExceeded => Self::TimedOut,
            Err(_) => Self::Failing,
        }
    }
}

/// `None` if the server did not take the call, as when it closes the connection gracefully.
pub async fn check(connection: &Connection) -> Option<Result<(), Error>> {
    match tokio::time::timeout(TIMEOUT, read(connection)).await {
        Ok(Ok(())) => Some(Ok(())),
        // The check sends no token. An auth error still means healthy, because a member checks the token only after a
        // quorum has confirmed the read.
        Ok(Err(Lost::Unknown(error))) if error.is(text::USER_EMPTY) || error.is(text::PERMISSION_DENIED) => {
            Some(Ok(()))
        }
        Ok(Err(Lost::Unknown(error))) => Some(Err(error)),
        Ok(Err(Lost::Unprocessed)) => None,
        Err(_) => Some(Err(Error::deadline())),
    }
}

async fn read(connection: &Connection) -> Result<(), Lost> {
    let request = RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
    let body = Outgoing::One(Some(frame(&request, MAX_MESSAGE).map_err(Lost::Unknown)?));
    let mut headers = HeaderMap::new();
    headers.insert("hasleader", HeaderValue::from_static("true"));
    add_transport_headers(&mut headers, None);
    let response = send(connection, "/etcdserverpb.KV/Range", headers, body).await?;
    let mut frames = Frames::new(response, MAX_MESSAGE).map_err(Lost::Unknown)?;
    while frames.next().await.map_err(Lost::Unknown)?.is_some() {}
    Ok(())
}
