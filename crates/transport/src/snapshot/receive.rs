//! The receiver of a snapshot.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use dolmen_bolt::BoltReader;
use dolmen_env::RealDisk;
use dolmen_machine::snapshot_file::conversion_bytes;
use dolmen_machine::{InstallError, check_etcd_snapshot, v2_keys};
use dolmen_node::metrics::nanos;
use dolmen_node::{ReceivedSnapshot, StoreBuilder};
use dolmen_proto::raftpb::{Message, MessageType};
use dolmen_types::conditions::{Condition, Kind};
use dolmen_types::{MemberId, error_chain};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{IN_FLIGHT, file, snapshot_index};
use crate::codec::{DecodeError, Refusal};
use crate::metrics::SnapshotCounts;
use crate::net::BodyReader;
use crate::shared::Shared;

/// How long an upload may be slower than [`MIN_BYTES_PER_SECOND`].
const GRACE: Duration = Duration::from_secs(30);
/// Minimum number of bytes per second once [`GRACE`] has passed. An upload without any data ends earlier, because of
/// the timeout for each read.
const MIN_BYTES_PER_SECOND: u64 = 16 << 10;

/// Bytes that hold both meta pages of a bbolt file, at any usual page size.
const METAS: usize = 128 << 10;

/// The format of the data that follows the raft message.
pub(crate) enum Format {
    Bolt,
    /// Dolmen's stream format, with the builder of the new store.
    Stream(Box<StoreBuilder>),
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
    #[error(transparent)]
    Size(#[from] SizeError),
}

/// Why a snapshot does not fit.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum SizeError {
    #[error(
        "the database is larger than {max_bytes} bytes, which is more than --quota-backend-bytes allows a member to hold"
    )]
    TooLarge { max_bytes: u64 },
    #[error("the disk has no room for it: at least {} MiB must be free in addition to the member's own files", needed.div_ceil(1 << 20))]
    NoRoom { needed: u64 },
}

/// Accepts or refuses a snapshot of `len` bytes that takes `needed` bytes on disk. The leader keeps offering one, so
/// only the first of consecutive refusals is logged.
pub(crate) fn admit(shared: &Shared, len: u64, needed: u64) -> Result<(), SizeError> {
    let result = match shared.config.max_snapshot_bytes {
        max_bytes if len > max_bytes => Err(SizeError::TooLarge { max_bytes }),
        _ if !shared.sink.has_room_for(needed) => Err(SizeError::NoRoom { needed }),
        _ => Ok(()),
    };
    let conditions = &shared.stats.conditions;
    match &result {
        Ok(()) => conditions.clear(Kind::SnapshotRefused, ""),
        Err(error) => {
            if !conditions.list().iter().any(|known| known.kind == Kind::SnapshotRefused) {
                tracing::warn!(%error, incoming_snapshot_size_bytes = len, "refused a database snapshot");
            }
            conditions.record(Condition::new(Kind::SnapshotRefused, format!("refused the leader's snapshot: {error}")));
        }
    }
    result
}

/// Reads the beginning of a bbolt file, and checks the size in its meta pages, because etcd sends no content length.
async fn admit_file(shared: &Shared, body: &mut BodyReader) -> Result<Bytes, ReceiveError> {
    let mut head = Vec::new();
    while head.len() < METAS
        && let Some(bytes) = body.chunk().await.map_err(|error| ReceiveError::Save(error_chain(&error)))?
    {
        head.extend_from_slice(&bytes);
    }
    let len = match BoltReader::open(&head[..]) {
        Err(dolmen_bolt::Error::Truncated { needed, .. }) => needed,
        _ => head.len() as u64,
    };
    admit(shared, len, len.saturating_add(conversion_bytes(len)))?;
    Ok(head.into())
}

/// Stores the database that follows `message` in the body, and passes both to raft.
pub(crate) async fn receive(
    shared: &Arc<Shared>,
    message: Message,
    format: Format,
    mut body: BodyReader,
) -> Result<(), ReceiveError> {
    if message.r#type != MessageType::MsgSnap as i32 || message.snapshot.is_none() {
        return Err(ReceiveError::Type);
    }
    // Check this before reading a whole database.
    shared.check(&message)?;
    let index = snapshot_index(&message);
    let Some(sender) = MemberId::new(message.from) else { return Err(ReceiveError::Type) };
    let remote_snapshot_sender_id = sender.to_string();
    let stats = shared.stats.of(sender);
    let head = match format {
        Format::Bolt => admit_file(shared, &mut body).await.inspect_err(|_| {
            stats.snapshot_receive.failures.fetch_add(1, Relaxed);
        })?,
        Format::Stream(_) => Bytes::new(),
    };
    let began = Instant::now();
    tracing::info!(
        local_member_id = shared.member_hex,
        remote_snapshot_sender_id,
        incoming_snapshot_index = index,
        "receiving database snapshot"
    );
    let saved = {
        let _counted = Inflight::new(&stats.snapshot_receive);
        save(shared, message, format, head, &mut body).await
    };
    stats.received_bytes.fetch_add(body.received, Relaxed);
    saved.map_err(|error| {
        stats.snapshot_receive.failures.fetch_add(1, Relaxed);
        if let UploadError::Size(refusal) = error {
            return ReceiveError::Size(refusal);
        }
        let error = error_chain(&error);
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
        incoming_snapshot_size_bytes = body.received,
        "received and saved database snapshot"
    );
    stats.snapshot_receive.success.fetch_add(1, Relaxed);
    stats.snapshot_receive.seconds.observe(nanos(began.elapsed()));
    Ok(())
}

/// Why an upload was aborted.
#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error(transparent)]
    Read(#[from] DecodeError),
    #[error(transparent)]
    Size(#[from] SizeError),
    #[error("the snapshot transfer is slower than {MIN_BYTES_PER_SECOND} bytes per second")]
    TooSlow,
    #[error("writing the snapshot to disk has made no progress for {GRACE:?}")]
    Stalled,
    #[error(transparent)]
    Write(AnyError),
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

/// Saves `head` and the rest of the body. The writer's thread passes the result to raft, so that it has an owner even if
/// this task is aborted at the very end.
async fn save(
    shared: &Shared,
    message: Message,
    format: Format,
    head: Bytes,
    body: &mut BodyReader,
) -> Result<(), UploadError> {
    let (sender, receiver) = mpsc::channel(IN_FLIGHT);
    let (dir, sink) = (shared.config.snap_dir.clone(), Arc::clone(&shared.sink));
    let is_file = matches!(format, Format::Bolt);
    let writing = spawn_blocking(move || -> Result<(), AnyError> {
        let mut parts = Parts { current: Part::Bytes(head), receiver };
        let db = match format {
            Format::Bolt => {
                let disk = sink.disk().unwrap_or_else(|| Arc::new(RealDisk));
                let path = file::save(&*disk, &dir, snapshot_index(&message), &mut parts, sink.is_serving())?;
                // A file that cannot be removed now is removed at the next start.
                check_if_from_etcd(&message, &path).inspect_err(|_| drop(std::fs::remove_file(&path)))?;
                ReceivedSnapshot::File(path)
            }
            Format::Stream(builder) => ReceivedSnapshot::stage(*builder, &mut parts, message.chain)?,
        };
        sink.receive_snapshot(message, db);
        Ok(())
    });
    // After an error the writer cleans up by itself. It is not awaited, because its disk may hang.
    pump(shared, body, is_file, sender).await?;
    let written = timeout(GRACE, writing).await.map_err(|_| UploadError::Stalled)?;
    written.unwrap_or_else(|panicked| Err(panicked.into())).map_err(UploadError::Write)
}

/// Refuses a snapshot whose membership cannot be determined, so that the leader sends another. Once raft has it, the
/// same error would be fatal.
fn check_if_from_etcd(message: &Message, path: &Path) -> Result<(), InstallError> {
    let (None, Some(snapshot)) = (message.chain, &message.snapshot) else { return Ok(()) };
    if let Err(error @ InstallError::Members(_)) = check_etcd_snapshot(&RealDisk, path, snapshot) {
        return Err(error);
    }
    let keys = v2_keys(&snapshot.data, &[]);
    if let Some(first) = keys.first() {
        let remedy = "copy them to the v3 API before you replace another etcd member";
        tracing::warn!(keys = keys.len(), first, remedy, "left out the v2 keys in the leader's snapshot");
    }
    Ok(())
}

/// Copies the body to the channel. Stops if the writer has ended, whose own error then tells the reason.
async fn pump(
    shared: &Shared,
    body: &mut BodyReader,
    is_file: bool,
    sender: mpsc::Sender<Part>,
) -> Result<(), UploadError> {
    let began = Instant::now();
    while let Some(bytes) = body.chunk().await? {
        // Check again, because something else may fill the disk meanwhile. A bbolt file also needs space for its
        // conversion.
        admit(shared, body.received, if is_file { conversion_bytes(body.received) } else { bytes.len() as u64 })?;
        if body.received < began.elapsed().saturating_sub(GRACE).as_secs() * MIN_BYTES_PER_SECOND {
            return Err(UploadError::TooSlow);
        }
        // An etcd leader sets no timeout, and keeps a read transaction open until the transfer ends.
        if timeout(GRACE, sender.send(Part::Bytes(bytes))).await.map_err(|_| UploadError::Stalled)?.is_err() {
            return Ok(());
        }
    }
    let _ended = timeout(GRACE, sender.send(Part::End)).await.map_err(|_| UploadError::Stalled)?;
    Ok(())
}

/// The channel as a blocking reader.
struct Parts {
    current: Part,
    receiver: mpsc::Receiver<Part>,
}

impl Read for Parts {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Part::Bytes(bytes) = &mut self.current {
            if !bytes.is_empty() {
                return bytes.reader().read(buffer);
            }
            let interrupted = || io::Error::new(io::ErrorKind::UnexpectedEof, "the transfer was interrupted");
            self.current = self.receiver.blocking_recv().ok_or_else(interrupted)?;
        }
        Ok(0)
    }
}
