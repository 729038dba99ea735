//! Streams of messages.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_proto::Code;
use hyper::body::Incoming;
use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::error::Error;
use crate::wire::{Frames, decode, frame};

/// The pending response headers.
pub(crate) type Opening = Pin<Box<dyn Future<Output = Result<http::Response<Incoming>, Error>> + Send>>;

/// The messages of one call, in order. Dropping it cancels the call.
pub struct Streaming<T> {
    state: State,
    /// Maximum bytes of a message.
    limit: usize,
    deadline: Option<Instant>,
    /// The first message, if it was fetched to check that the call succeeded.
    first: Option<Bytes>,
    /// The call fails when this becomes true.
    draining: Option<watch::Receiver<bool>>,
    /// Keeps the connection open.
    _owner: Arc<dyn Send + Sync>,
    message: PhantomData<fn() -> T>,
}

enum State {
    Opening(Opening),
    Open(Box<Frames>),
    Ended,
}

impl<T: Message + Default> Streaming<T> {
    pub(crate) fn new(
        owner: Arc<impl Send + Sync + 'static>,
        opening: Opening,
        limit: usize,
        deadline: Option<Instant>,
    ) -> Streaming<T> {
        let state = State::Opening(opening);
        Streaming { state, limit, deadline, first: None, draining: None, _owner: owner, message: PhantomData }
    }

    /// Makes the call fail with `Unavailable` when `draining` becomes true.
    pub(crate) fn until(self, draining: watch::Receiver<bool>) -> Streaming<T> {
        Streaming { draining: Some(draining), ..self }
    }

    /// The next message; `None` after the last one, and after an error. Cancel-safe: the future may be dropped while
    /// waiting without losing a message.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        let bytes = self.next_encoded().await.transpose()?;
        Some(bytes.and_then(decode).inspect_err(|_| self.state = State::Ended))
    }

    /// As [`Streaming::next`], without decoding the message.
    ///
    /// # Errors
    /// The status of the call, unless that is OK.
    pub async fn next_encoded(&mut self) -> Result<Option<Bytes>, Error> {
        match self.first.take() {
            Some(first) => Ok(Some(first)),
            None => self.next_bytes().await,
        }
    }

    /// Waits for the first message and keeps it for [`Streaming::next`], so that an immediate failure is reported here.
    pub(crate) async fn begin(&mut self) -> Result<(), Error> {
        self.first = self.next_bytes().await?;
        Ok(())
    }

    /// Waits until the next message begins, and returns its length in bytes. Until the caller reads the message, at
    /// most one flow-control window of it is received. Cancel-safe.
    ///
    /// # Errors
    /// As [`Streaming::next_encoded`].
    pub async fn next_len(&mut self) -> Result<Option<usize>, Error> {
        if let Some(first) = &self.first {
            return Ok(Some(first.len()));
        }
        let next = by(self.deadline, self.draining.clone(), async {
            match self.frames().await? {
                Some(frames) => frames.next_len().await,
                None => Ok(None),
            }
        });
        let next = next.await;
        self.end_unless_some(next)
    }

    async fn next_bytes(&mut self) -> Result<Option<Bytes>, Error> {
        let next = by(self.deadline, self.draining.clone(), async {
            match self.frames().await? {
                Some(frames) => frames.next().await,
                None => Ok(None),
            }
        });
        let next = next.await;
        self.end_unless_some(next)
    }

    fn end_unless_some<U>(&mut self, next: Result<Option<U>, Error>) -> Result<Option<U>, Error> {
        if !matches!(next, Ok(Some(_))) {
            self.state = State::Ended;
        }
        next
    }

    /// The body, once the headers have arrived; `None` after its end.
    async fn frames(&mut self) -> Result<Option<&mut Frames>, Error> {
        if let State::Opening(opening) = &mut self.state {
            let response = opening.await?;
            self.state = State::Open(Box::new(Frames::new(response, self.limit)?));
        }
        match &mut self.state {
            State::Open(frames) => Ok(Some(&mut **frames)),
            State::Opening(_) | State::Ended => Ok(None),
        }
    }
}

async fn by<U>(
    deadline: Option<Instant>,
    draining: Option<watch::Receiver<bool>>,
    work: impl Future<Output = Result<U, Error>>,
) -> Result<U, Error> {
    let work = async {
        let Some(mut draining) = draining else { return work.await };
        tokio::select! {
            biased;
            done = work => done,
            _ = draining.wait_for(|draining| *draining) => {
                Err(Error::status(Code::Unavailable, "dolmen: the proxy's endpoint is unhealthy or was replaced"))
            }
        }
    };
    match deadline {
        None => work.await,
        Some(deadline) => tokio::time::timeout_at(deadline, work).await.unwrap_or_else(|_| Err(Error::deadline())),
    }
}

/// The sending half of a bidirectional stream. Dropping it closes that half.
pub struct Requests<T> {
    frames: mpsc::UnboundedSender<Bytes>,
    /// Maximum bytes of a message.
    limit: usize,
    message: PhantomData<fn(T)>,
}

impl<T: Message> Requests<T> {
    /// Sends through `frames`; messages larger than `limit` bytes are rejected.
    pub(crate) fn new(frames: mpsc::UnboundedSender<Bytes>, limit: usize) -> Requests<T> {
        Requests { frames, limit, message: PhantomData }
    }

    /// Queues a message; the caller bounds their number.
    ///
    /// # Errors
    /// The stream is closed, or the message too large.
    pub fn send(&self, message: &T) -> Result<(), Error> {
        let sent = self.frames.send(frame(message, self.limit)?);
        sent.map_err(|_| Error::status(Code::Unavailable, "the stream is closed"))
    }
}
