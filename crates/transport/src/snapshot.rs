//! Snapshot transfers: a length, a `MsgSnap`, and the bbolt file up to the end of the body.
//!
//! The store is read, and the file written, on blocking threads, which are connected to the network by short channels. So
//! the slower side sets the pace, and at most [`IN_FLIGHT`] parts are in memory.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_bolt::{BoltWriter, PagePlan, Pieces, Source, WriteError};
use dolmen_node::metrics::nanos;
use dolmen_proto::raftpb::{Message, MessageType};
use dolmen_types::{MemberId, error_chain};
use http::Method;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::codec::{DecodeError, Refusal, Segments, encode_framed};
use crate::http1::{Outgoing, request};
use crate::metrics::SnapshotCounts;
use crate::net::BodyReader;
use crate::peer::{Peer, PostError, check_post};
use crate::shared::Shared;
use crate::{removal, version};

/// Number of bytes that are collected before they are sent.
const PART: usize = 128 << 10;
/// Number of parts between the disk and the connection.
const IN_FLIGHT: usize = 8;
/// How long the receiver may take to respond after the last byte, because it syncs the file first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(300);
/// Prefix of the names of incomplete files.
const UNFINISHED: &str = "receiving-";

/// Sends a snapshot and reports the result.
pub(crate) async fn send(peer: Arc<Peer>, message: Message, source: Box<dyn Source + Send>) {
    let index = snapshot_index(&message);
    let remote_peer_id = peer.id.to_string();
    let counts = &peer.stats.snapshot_send;
    let began = Instant::now();
    counts.inflight.fetch_add(1, Relaxed);
    // Raft must be told the result in every case, even if the task is aborted.
    let mut ending = Ending { peer: &peer, arrived: false };
    let result = post(&peer, message, source).await;
    match result {
        Ok(bytes) => {
            ending.arrived = true;
            peer.activate();
            peer.stats.sent_bytes.fetch_add(bytes, Relaxed);
            counts.success.fetch_add(1, Relaxed);
            counts.seconds.observe(nanos(began.elapsed()));
            tracing::info!(snapshot_index = index, remote_peer_id, bytes, "sent database snapshot");
        }
        Err(error) => {
            counts.failures.fetch_add(1, Relaxed);
            let error_text = error_chain(&error);
            tracing::warn!(
                snapshot_index = index,
                remote_peer_id,
                error = error_text,
                "failed to send database snapshot"
            );
            if matches!(error, PostError::Removed) {
                removal::told(&peer.shared, &peer.picker.pick());
            }
            peer.stats.deactivate("sendMsgSnap", "post", &error_text);
            peer.report_unreachable();
        }
    }
}

struct Ending<'a> {
    peer: &'a Peer,
    arrived: bool,
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.peer.stats.snapshot_send.inflight.fetch_sub(1, Relaxed);
        self.peer.shared.sink.snapshot_status(self.peer.id, self.arrived);
    }
}

async fn post(peer: &Peer, message: Message, source: Box<dyn Source + Send>) -> Result<u64, PostError> {
    let index = snapshot_index(&message);
    let mut head = Segments::default();
    encode_framed(message, &mut head);
    let (sender, receiver) = mpsc::channel(IN_FLIGHT);
    let (planned, plan) = oneshot::channel();
    let sink = Arc::clone(&peer.shared.sink);
    let writing = spawn_blocking(move || {
        write_source(source, sender, planned, &|error| {
            sink.store_damaged(match error {
                WriteError::Io(error) => error_chain(error),
                error => error.to_string(),
            });
        })
    });
    let Ok(file_len) = plan.await else {
        return Err(PostError::Source(writing.await.map_or_else(Into::into, |ended| match ended {
            Err(error) => error.into(),
            Ok(()) => "the store ended without a plan".into(),
        })));
    };

    let url = peer.picker.pick();
    let left = head.len() + file_len;
    tracing::info!(
        snapshot_index = index,
        remote_peer_id = peer.id.to_string(),
        bytes = left,
        "sending database snapshot"
    );
    let mut headers = peer.shared.headers();
    headers.insert(http::header::CONTENT_TYPE, version::value("application/octet-stream"));
    let body = Outgoing::Channel { head, receiver, left };
    let posting = peer.shared.http.open(&url, request(&url, Method::POST, "/raft/snapshot", headers, body));
    let answered = tokio::select! {
        answered = posting => answered.map_err(PostError::from),
        // Until the whole file is sent, the connection's write timeout applies.
        () = async { let _ = writing.await; sleep(ANSWER_TIMEOUT).await } => Err(PostError::TimedOut),
    };
    let result = match answered {
        Ok(response) => {
            let status = response.status();
            let body = BodyReader::new(response.into_body()).read_to_end(64 << 10).await.unwrap_or_default();
            check_post(status, &body)
        }
        Err(error) => Err(error),
    };
    if result.is_err() {
        peer.picker.unreachable(&url);
    }
    result.map(|()| left)
}

fn snapshot_index(message: &Message) -> u64 {
    message.snapshot.as_ref().and_then(|snapshot| snapshot.metadata.as_ref()).map_or(0, |metadata| metadata.index)
}

/// Sends the length of the file, then writes the file into the channel. Runs on a blocking thread. `damaged` is called if
/// the source cannot be read.
fn write_source(
    source: Box<dyn Source + Send>,
    sender: mpsc::Sender<io::Result<Bytes>>,
    planned: oneshot::Sender<u64>,
    damaged: &dyn Fn(&WriteError),
) -> Result<(), WriteError> {
    let plan = PagePlan::new(&*source).inspect_err(|error| damaged(error))?;
    if planned.send(plan.file_len()).is_err() {
        return Ok(());
    }
    let gone = |_| io::Error::new(io::ErrorKind::BrokenPipe, "the connection is gone");
    let parts = Pieces::new(PART, |part| sender.blocking_send(Ok(part)).map_err(gone));
    let written = BoltWriter::new(parts).write(&plan, &*source).and_then(|mut parts| Ok(parts.flush()?));
    if let Err(error) = &written {
        // If the receiver still exists, the error is that of the source.
        if !sender.is_closed() {
            damaged(error);
        }
        // Otherwise the body would seem to be complete; this breaks the connection.
        let _ = sender.blocking_send(Err(io::Error::other(error.to_string())));
    }
    written
}

/// Why a snapshot was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error("wrong raft message type")]
    Type,
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Saving failed, with this error.
    #[error("failed to save KV snapshot ({0})")]
    Save(String),
}

/// Stores the database that follows `message` in the body, and passes both to raft.
pub(crate) async fn receive(shared: &Arc<Shared>, message: Message, mut body: BodyReader) -> Result<(), ReceiveError> {
    if message.r#type != MessageType::MsgSnap as i32 || message.snapshot.is_none() {
        return Err(ReceiveError::Type);
    }
    // Check this before reading a whole database.
    shared.check(&message)?;
    let index = snapshot_index(&message);
    let Some(sender) = MemberId::new(message.from) else { return Err(ReceiveError::Type) };
    let remote_snapshot_sender_id = sender.to_string();
    let stats = shared.stats.of(sender);
    let began = Instant::now();
    tracing::info!(
        local_member_id = shared.member_hex,
        remote_snapshot_sender_id,
        incoming_snapshot_index = index,
        "receiving database snapshot"
    );
    let saved = {
        let _counted = Inflight::new(&stats.snapshot_receive);
        save(shared, index, &mut body).await
    };
    stats.received_bytes.fetch_add(body.received, Relaxed);
    let mut saved = saved.map_err(|error| {
        stats.snapshot_receive.failures.fetch_add(1, Relaxed);
        let error = error_chain(&*error);
        tracing::warn!(
            remote_snapshot_sender_id,
            incoming_snapshot_index = index,
            error,
            "failed to save incoming database snapshot"
        );
        ReceiveError::Save(error)
    })?;
    tracing::info!(
        local_member_id = shared.member_hex,
        remote_snapshot_sender_id,
        incoming_snapshot_index = index,
        incoming_snapshot_size_bytes = saved.bytes,
        "received and saved database snapshot"
    );
    shared.sink.receive_snapshot(message, std::mem::take(&mut saved.path));
    stats.snapshot_receive.success.fetch_add(1, Relaxed);
    stats.snapshot_receive.seconds.observe(nanos(began.elapsed()));
    Ok(())
}

/// Why an upload was aborted.
#[derive(Debug, thiserror::Error)]
enum PumpError {
    #[error(transparent)]
    Read(#[from] DecodeError),
    #[error(
        "the database is larger than {most} bytes, which is more than --quota-backend-bytes allows a member to hold"
    )]
    TooLarge { most: u64 },
    #[error("the disk has no room for it; it is taken once there is")]
    NoRoom,
    #[error("the database comes at less than {SLOWEST} bytes a second")]
    TooSlow,
}

enum Part {
    Bytes(Bytes),
    /// The body is complete. If the channel closes without this, it is not.
    End,
}

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Counts an active upload in the metrics until it is dropped.
struct Inflight<'a>(&'a SnapshotCounts);

impl<'a> Inflight<'a> {
    fn new(counts: &'a SnapshotCounts) -> Self {
        counts.inflight.fetch_add(1, Relaxed);
        Self(counts)
    }
}

impl Drop for Inflight<'_> {
    fn drop(&mut self) {
        self.0.inflight.fetch_sub(1, Relaxed);
    }
}

/// How long to delay the response that the disk has no room: the leader then immediately reads its store for another
/// snapshot.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(5);
/// How long an upload may be slower than [`SLOWEST`].
const GRACE: Duration = Duration::from_secs(30);
/// Minimum number of bytes per second after that. An upload without any data ends earlier, because of the timeout for each
/// read.
const SLOWEST: u64 = 16 << 10;

/// A file that is removed unless its path is taken, because an upload may be aborted at its very end.
struct Saved {
    path: PathBuf,
    bytes: u64,
}

impl Drop for Saved {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty() {
            // If this fails, the file is removed at the next start.
            let _left = fs::remove_file(&self.path);
        }
    }
}

async fn save(shared: &Shared, index: u64, body: &mut BodyReader) -> Result<Saved, AnyError> {
    let (sender, receiver) = mpsc::channel(IN_FLIGHT);
    let dir = shared.config.snap_dir.clone();
    let writing = spawn_blocking(move || write_file(&dir, index, receiver));
    let pumped = pump(shared, body, sender).await;
    let written = writing.await?;
    pumped?;
    Ok(written?)
}

/// Copies the body to the channel. Stops if the writer has ended, whose own error then tells the reason.
async fn pump(shared: &Shared, body: &mut BodyReader, sender: mpsc::Sender<Part>) -> Result<(), PumpError> {
    let (began, most) = (Instant::now(), shared.config.max_snapshot_bytes);
    while let Some(bytes) = body.chunk().await? {
        if body.received > most {
            return Err(PumpError::TooLarge { most });
        }
        if !shared.sink.has_room_for(body.received) {
            tokio::time::sleep(NO_ROOM_PAUSE).await;
            return Err(PumpError::NoRoom);
        }
        if body.received < began.elapsed().saturating_sub(GRACE).as_secs() * SLOWEST {
            return Err(PumpError::TooSlow);
        }
        if sender.send(Part::Bytes(bytes)).await.is_err() {
            return Ok(());
        }
    }
    let _ = sender.send(Part::End).await;
    Ok(())
}

/// Writes the file, on a blocking thread. It gets its final name once it is completely on disk.
fn write_file(dir: &Path, index: u64, receiver: mpsc::Receiver<Part>) -> io::Result<Saved> {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    // Two files may have the same index: one that is being installed, and one that is ignored and removed.
    let number = COUNTER.fetch_add(1, Relaxed);
    let unfinished = dir.join(format!("{UNFINISHED}{index:016x}-{number}"));
    let result = fill(&unfinished, receiver).and_then(|bytes| {
        let path = dir.join(format!("{index:016x}-{number}.snap.db"));
        fs::rename(&unfinished, &path)?;
        let saved = Saved { path, bytes };
        File::open(dir)?.sync_all()?;
        Ok(saved)
    });
    if result.is_err() {
        // Report the original error instead of this one.
        let _ = fs::remove_file(&unfinished);
    }
    result
}

/// Limit for unsynced bytes. If all of them were written at the end, they would delay every sync of the log, and those of
/// other members on the same disk.
const UNSYNCED: u64 = 1 << 20;

fn fill(path: &Path, mut receiver: mpsc::Receiver<Part>) -> io::Result<u64> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    let (mut written, mut synced) = (0, 0);
    loop {
        match receiver.blocking_recv() {
            Some(Part::Bytes(bytes)) => {
                file.write_all(&bytes)?;
                written += bytes.len() as u64;
                if written - synced >= UNSYNCED {
                    file.sync_data()?;
                    synced = written;
                }
            }
            Some(Part::End) if written == 0 => {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the database is empty"));
            }
            Some(Part::End) => {
                file.sync_all()?;
                return Ok(written);
            }
            None => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the transfer broke off")),
        }
    }
}

/// Removes the files of transfers that were interrupted by a crash.
pub(crate) fn remove_leftovers(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(UNFINISHED) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
