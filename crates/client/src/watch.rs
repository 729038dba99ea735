//! Watches: many on one stream, resumed after lost connections.
//!
//! A [`Watcher`] owns one gRPC stream and a task that serves it. Its watches are numbered from 0 in the order they are
//! added. A watch keeps its number when the stream is reopened; the server's ids change then and are never exposed.
//!
//! For each watch the task keeps the *next revision*: one above the last event returned, or above the revision up to
//! which the server reported that there is nothing more (in its response to the creation, and in progress responses).
//! After a lost connection every watch is created again from its next revision, so the caller sees neither gaps nor
//! duplicates:
//!
//! ```text
//! server   created@7  put@8  put@9  | lost |            created   put@10
//! next     8          9      10     |      | start=10             11
//! caller   created    put@8  put@9                                put@10
//! ```
//!
//! Fragments of a large response are joined before they are returned, and discarded when the connection is lost: the
//! next revision advances only with the last one. If the history from the next revision on has been compacted in the
//! meantime, the watch ends with [`WatchError::Compacted`].
//!
//! Events wait for the caller in a short queue. When it is full, the stream is not read, and HTTP/2 flow control stops
//! the server until the caller continues.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use dolmen_proto::Code;
use dolmen_proto::etcdserverpb as pb;
use tokio::sync::mpsc;

use crate::client::Client;
use crate::error::{Error, text};
use crate::request::Watch;
use crate::streaming::{Requests, Streaming};

const PATH: &str = "/etcdserverpb.Watch/Watch";

/// Responses queued for the caller; when reached, the stream is not read.
const MAX_WAITING: usize = 16;
/// Increasing pauses between attempts to open a stream; the last one repeats.
const BACKOFFS: [Duration; 4] =
    [Duration::from_millis(1), Duration::from_millis(10), Duration::from_millis(40), Duration::from_millis(100)];
/// The watch id in responses that concern all watches of the stream.
const ALL_WATCHES: i64 = -1;

/// Returns the responses of the watches on one stream. Dropping it ends them.
///
/// ```no_run
/// use dolmen_client::{Client, Watch, WatchError};
///
/// # async fn example(client: Client) -> Result<(), WatchError> {
/// let mut watcher = client.watch([Watch::new("job/").prefix().start_revision(7)]);
/// loop {
///     for event in watcher.answer().await?.events {
///         println!("{event:?}");
///     }
/// }
/// # }
/// ```
pub struct Watcher {
    answers: mpsc::Receiver<Result<pb::WatchResponse, Error>>,
    handle: WatchHandle,
}

impl Watcher {
    /// The next response. Its `watch_id` is the number that [`WatchHandle::add`] returned; `created` is sent once per
    /// watch; `canceled` marks the last response of a watch; a response without events that is neither `created` nor
    /// `canceled` reports progress. An error ends all watches of the stream and is followed by `None`.
    pub async fn next(&mut self) -> Option<Result<pb::WatchResponse, Error>> {
        self.answers.recv().await
    }

    /// The next response of a stream with a single watch.
    ///
    /// # Errors
    /// Why the watch has ended.
    pub async fn answer(&mut self) -> Result<pb::WatchResponse, WatchError> {
        let next = self.next().await.unwrap_or_else(|| Err(Error::client("the watch has ended")));
        let response = next.map_err(WatchError::Lost)?;
        WatchError::of(&response).map_or(Ok(response), Err)
    }

    /// A handle for changing the watches while [`Watcher::next`] waits.
    pub fn handle(&self) -> WatchHandle {
        self.handle.clone()
    }
}

/// Adds and cancels watches on a stream, and requests progress. Cheap to clone; has no effect after the [`Watcher`] is
/// dropped.
#[derive(Clone)]
pub struct WatchHandle {
    commands: mpsc::UnboundedSender<Command>,
    next_id: Arc<AtomicI64>,
}

enum Command {
    Add(i64, pb::WatchCreateRequest),
    Cancel(i64),
    Progress,
}

impl WatchHandle {
    /// Adds a watch and returns its number.
    pub fn add(&self, watch: Watch) -> i64 {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.send(Command::Add(id, watch.into_message()));
        id
    }

    /// Cancels a watch. Responses already queued are still returned.
    pub fn cancel(&self, id: i64) {
        self.send(Command::Cancel(id));
    }

    /// Asks the server up to which revision all watches of this stream have been served. There is one response per
    /// watch, and none while a watch is still catching up.
    pub fn request_progress(&self) {
        self.send(Command::Progress);
    }

    fn send(&self, command: Command) {
        // The task has ended, with the watcher or after an error that `next` returns.
        let _ = self.commands.send(command);
    }
}

/// Why a watch ended.
#[derive(Clone, Debug)]
pub enum WatchError {
    /// Some of the requested changes have been compacted. The history begins at this revision.
    Compacted(i64),
    /// The start revision does not exist yet, and this server does not wait for it.
    FutureRevision,
    /// The server rejected or cancelled the watch.
    Canceled(Error),
    /// The stream was lost and cannot be reopened.
    Lost(Error),
}

impl WatchError {
    /// The error, if this response ends its watch.
    pub fn of(response: &pb::WatchResponse) -> Option<WatchError> {
        let reason = response.cancel_reason.as_str();
        if response.compact_revision != 0 {
            return Some(WatchError::Compacted(response.compact_revision));
        }
        if !response.canceled {
            return None;
        }
        if reason.is_empty() {
            return Some(WatchError::FutureRevision);
        }
        let named = Error::status(Code::FailedPrecondition, reason);
        // In the Go client, a rejection at creation has no status, and prints as it is.
        let plain = response.created && !named.is_known();
        Some(WatchError::Canceled(if plain { Error::client(reason) } else { named }))
    }
}

impl From<WatchError> for Error {
    fn from(error: WatchError) -> Error {
        match error {
            WatchError::Compacted(_) => Error::status(Code::OutOfRange, text::COMPACTED),
            WatchError::FutureRevision => Error::status(Code::OutOfRange, text::FUTURE_REVISION),
            WatchError::Canceled(error) | WatchError::Lost(error) => error,
        }
    }
}

impl fmt::Display for WatchError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        Error::from(self.clone()).fmt(out)
    }
}

impl std::error::Error for WatchError {}

impl Client {
    /// Opens a stream with these watches, numbered from 0. Returns at once; all results, including a rejection, come
    /// from [`Watcher::next`]. The client's time limit does not apply.
    pub fn watch(&self, watches: impl IntoIterator<Item = Watch>) -> Watcher {
        let (commands, inbox) = mpsc::unbounded_channel();
        let (outbox, answers) = mpsc::channel(MAX_WAITING);
        let handle = WatchHandle { commands, next_id: Arc::new(AtomicI64::new(0)) };
        for watch in watches {
            handle.add(watch);
        }
        let task = Task { client: self.with_timeout(None), inbox, outbox, watches: BTreeMap::new(), refreshed: false };
        tokio::spawn(task.run());
        Watcher { answers, handle }
    }

    /// Opens a watch stream that ends with its connection, for a caller that must check something before it resumes. Waits
    /// for a connection without a limit.
    ///
    /// # Errors
    /// The request is too large. All others come from [`Streaming::next`].
    pub async fn watch_once(
        &self,
        watch: Watch,
    ) -> Result<(Requests<pb::WatchRequest>, Streaming<pb::WatchResponse>), Error> {
        let (requests, responses) = self.core.duplex(PATH).await?;
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(watch.into_message()));
        requests.send(&pb::WatchRequest { request_union })?;
        Ok((requests, responses))
    }
}

/// State of one watch.
struct WatchState {
    /// The request, with `start_revision` advanced to the next revision.
    request: pb::WatchCreateRequest,
    /// The caller has received the `created` response.
    is_created_sent: bool,
    /// The server's id on the current stream.
    server_id: Option<i64>,
    /// Fragments received so far.
    parts: Option<pb::WatchResponse>,
}

/// The current stream, with the state that the server associates with it.
struct Stream {
    requests: Requests<pb::WatchRequest>,
    answers: Streaming<pb::WatchResponse>,
    /// Pending creations, in the order in which the server responds. `None`: cancelled by the caller in the meantime.
    pending: VecDeque<Option<i64>>,
    by_server_id: HashMap<i64, i64>,
}

struct Task {
    client: Client,
    inbox: mpsc::UnboundedReceiver<Command>,
    outbox: mpsc::Sender<Result<pb::WatchResponse, Error>>,
    watches: BTreeMap<i64, WatchState>,
    /// A new token was fetched, and no watch has been created since.
    refreshed: bool,
}

/// Why the task stops using a stream.
enum StreamEnd {
    /// The stream was lost: open another one.
    Lost(Error),
    /// The caller has dropped the watcher.
    Done,
}

impl Task {
    async fn run(mut self) {
        let mut failures = 0;
        loop {
            let left = match self.open().await {
                Ok(mut stream) => self.serve(&mut stream, &mut failures).await,
                Err(left) => left,
            };
            let error = match left {
                StreamEnd::Done => return,
                StreamEnd::Lost(error) => error,
            };
            if !self.can_resume(&error).await {
                let _ = self.outbox.send(Err(error)).await;
                return;
            }
            let pause = BACKOFFS[failures.min(BACKOFFS.len() - 1)];
            failures += 1;
            tokio::time::sleep(pause).await;
        }
    }

    /// Whether a new stream may help. Renews a rejected token.
    async fn can_resume(&mut self, error: &Error) -> bool {
        if error.is(text::INVALID_AUTH_TOKEN) && !self.refreshed {
            self.refreshed = true;
            return self.client.core.refresh_token().await.is_ok_and(|renewed| renewed);
        }
        !error.is_halt() && !error.is(text::NO_LEADER)
    }

    /// Opens a new stream and requests every watch on it.
    async fn open(&mut self) -> Result<Stream, StreamEnd> {
        let (requests, answers) = tokio::select! {
            opened = self.client.core.duplex(PATH) => opened.map_err(StreamEnd::Lost)?,
            () = self.outbox.closed() => return Err(StreamEnd::Done),
        };
        let mut stream = Stream { requests, answers, pending: VecDeque::new(), by_server_id: HashMap::new() };
        for (id, watch) in &mut self.watches {
            watch.server_id = None;
            watch.parts = None;
            stream.create(*id, watch);
        }
        Ok(stream)
    }

    async fn serve(&mut self, stream: &mut Stream, failures: &mut usize) -> StreamEnd {
        loop {
            tokio::select! {
                command = self.inbox.recv() => match command {
                    Some(command) => self.command(stream, command),
                    // All handles are gone. The watcher holds one, so it has been dropped too.
                    None => return StreamEnd::Done,
                },
                answer = stream.answers.next() => match answer {
                    Some(Ok(response)) => {
                        *failures = 0;
                        if let Err(left) = self.answer(stream, response).await {
                            return left;
                        }
                    }
                    Some(Err(error)) => return StreamEnd::Lost(error),
                    // The server closed the stream normally, as it does when it shuts down.
                    None => return StreamEnd::Lost(Error::status(Code::Unavailable, "the watch stream has ended")),
                },
                () = self.outbox.closed() => return StreamEnd::Done,
            }
        }
    }

    fn command(&mut self, stream: &mut Stream, command: Command) {
        match command {
            Command::Add(id, request) => {
                let watch = WatchState { request, is_created_sent: false, server_id: None, parts: None };
                stream.create(id, &watch);
                self.watches.insert(id, watch);
            }
            Command::Cancel(id) => {
                let Some(watch) = self.watches.remove(&id) else { return };
                match watch.server_id {
                    Some(server_id) => stream.cancel(server_id),
                    None => {
                        for waiting in stream.pending.iter_mut().filter(|waiting| **waiting == Some(id)) {
                            *waiting = None;
                        }
                    }
                }
            }
            Command::Progress => {
                stream.send(pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            }
        }
    }

    async fn answer(&mut self, stream: &mut Stream, response: pb::WatchResponse) -> Result<(), StreamEnd> {
        if response.created {
            return self.created(stream, response).await;
        }
        if response.canceled {
            let Some(id) = stream.by_server_id.remove(&response.watch_id) else { return Ok(()) };
            return match self.watches.remove(&id) {
                Some(_) => self.deliver(id, response).await,
                None => Ok(()),
            };
        }
        if response.watch_id == ALL_WATCHES {
            return self.progress_of_all(response).await;
        }
        let Some(&id) = stream.by_server_id.get(&response.watch_id) else { return Ok(()) };
        // Cancelled by the caller; the server's last responses are still arriving.
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
        let more = response.fragment;
        let whole = match watch.parts.take() {
            None => response,
            Some(mut parts) => {
                parts.header = response.header.or(parts.header);
                parts.events.extend(response.events);
                parts
            }
        };
        if more {
            watch.parts = Some(whole);
            return Ok(());
        }
        watch.advance(&whole);
        self.deliver(id, pb::WatchResponse { fragment: false, ..whole }).await
    }

    async fn created(&mut self, stream: &mut Stream, response: pb::WatchResponse) -> Result<(), StreamEnd> {
        let id = stream.pending.pop_front().flatten();
        let watch = id.and_then(|id| self.watches.get_mut(&id).map(|watch| (id, watch)));
        if response.canceled {
            // Rejected. A stale token does not end the watch.
            if response.cancel_reason.contains(text::INVALID_AUTH_TOKEN) && !self.refreshed {
                return Err(StreamEnd::Lost(Error::status(Code::Unauthenticated, text::INVALID_AUTH_TOKEN)));
            }
            let Some((id, _)) = watch else { return Ok(()) };
            self.watches.remove(&id);
            return self.deliver(id, response).await;
        }
        self.refreshed = false;
        let Some((id, watch)) = watch else {
            stream.cancel(response.watch_id);
            return Ok(());
        };
        watch.server_id = Some(response.watch_id);
        stream.by_server_id.insert(response.watch_id, id);
        if watch.request.start_revision == 0 {
            watch.request.start_revision = revision(&response) + 1;
        }
        if std::mem::replace(&mut watch.is_created_sent, true) { Ok(()) } else { self.deliver(id, response).await }
    }

    /// Handles a response that reports progress for all watches.
    async fn progress_of_all(&mut self, response: pb::WatchResponse) -> Result<(), StreamEnd> {
        let mut open = Vec::new();
        for (id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.server_id.is_some()) {
            watch.advance(&response);
            open.push(*id);
        }
        for id in open {
            self.deliver(id, response.clone()).await?;
        }
        Ok(())
    }

    async fn deliver(&mut self, id: i64, response: pb::WatchResponse) -> Result<(), StreamEnd> {
        let sent = self.outbox.send(Ok(pb::WatchResponse { watch_id: id, ..response })).await;
        sent.map_err(|_| StreamEnd::Done)
    }
}

impl WatchState {
    /// Advances the next revision past this response.
    fn advance(&mut self, response: &pb::WatchResponse) {
        let last = response.events.last().and_then(|event| event.kv.as_ref()).map(|kv| kv.mod_revision);
        self.request.start_revision = self.request.start_revision.max(last.unwrap_or_else(|| revision(response)) + 1);
    }
}

impl Stream {
    fn create(&mut self, id: i64, watch: &WatchState) {
        self.pending.push_back(Some(id));
        self.send(pb::watch_request::RequestUnion::CreateRequest(watch.request.clone()));
    }

    fn cancel(&mut self, server_id: i64) {
        self.send(pb::watch_request::RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: server_id }));
    }

    fn send(&mut self, request: pb::watch_request::RequestUnion) {
        // If the stream is closed, reading from it reports that.
        let _ = self.requests.send(&pb::WatchRequest { request_union: Some(request) });
    }
}

fn revision(response: &pb::WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}
