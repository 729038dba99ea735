//! The receiving side of streams, which the node's thread reads itself: a message wakes one thread instead of two.
//!
//! The transport's thread dials a member, performs the TLS handshake and checks the response. Only then does it hand
//! the socket over ([`Inbound::read`]), so nothing that an unknown client sends reaches the node this way. That thread
//! also learns why a stream has ended, and dials again. A node that is slow reads less, which slows the sender down;
//! nothing piles up here.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use dolmen_node::PeerReceiver;
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use rustix::net::{Shutdown, shutdown};
use tokio::sync::oneshot;

use crate::codec::DecodeError;
use crate::net::IO_TIMEOUT;

/// The interval at which all streams are read while `poll` fails for lack of memory.
const POLL_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// The open streams from all members.
pub(crate) struct Inbound {
    /// An eventfd that wakes the waiting thread.
    wake_fd: OwnedFd,
    /// Streams that were handed over since the last [`PeerReceiver::receive`].
    new: Mutex<Vec<Stream>>,
    /// Only locked by the receiving thread, which holds the lock while it waits.
    streams: Mutex<Vec<Stream>>,
}

struct Stream {
    socket: Arc<File>,
    /// Delivers messages until it has to wait for the socket. It needs no waker: it is polled when that is readable.
    reading: Pin<Box<dyn Future<Output = DecodeError> + Send>>,
    is_readable: bool,
    /// When the socket was last readable, and for how long it is known to have been silent since.
    last_readable: Instant,
    silence: Duration,
    ended: Option<oneshot::Sender<DecodeError>>,
}

/// Ends a connection when dropped, which both the peer and the receiving thread notice.
struct Hangup(Arc<File>);

impl Drop for Hangup {
    fn drop(&mut self) {
        let _has_ended = shutdown(&self.0, Shutdown::Both);
    }
}

impl Inbound {
    pub(crate) fn new() -> io::Result<Self> {
        let wake_fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { wake_fd, new: Mutex::default(), streams: Mutex::default() })
    }

    /// Has the receiving thread poll `reading` whenever `socket` is readable, and returns why the stream has ended. Dropping
    /// the future closes the connection.
    pub(crate) async fn read(
        &self,
        socket: Arc<File>,
        reading: impl Future<Output = DecodeError> + Send + 'static,
    ) -> DecodeError {
        let _hangup = Hangup(socket.clone());
        let (ended, end) = oneshot::channel();
        self.new.lock().push(Stream {
            socket,
            reading: Box::pin(reading),
            // The first messages may have come with the head of the response.
            is_readable: true,
            last_readable: Instant::now(),
            silence: Duration::ZERO,
            ended: Some(ended),
        });
        self.wake();
        end.await.unwrap_or(DecodeError::Ended)
    }
}

impl PeerReceiver for Inbound {
    fn wait(&self, limit: Duration) {
        let mut streams = self.streams.lock();
        if streams.is_empty() && limit.is_zero() {
            return;
        }
        let sockets = streams.iter().map(|stream| PollFd::new(&stream.socket, PollFlags::IN));
        let mut polled: Vec<_> = sockets.chain([PollFd::new(&self.wake_fd, PollFlags::IN)]).collect();
        // Read the clock first, so that a pause of this process is not counted as silence of the peers.
        let now = Instant::now();
        let timeout = Timespec::try_from(limit.min(IO_TIMEOUT)).unwrap_or_default();
        let mut readable: Vec<bool> = match poll(&mut polled, Some(&timeout)) {
            Ok(_) => polled.iter().map(|fd| !fd.revents().is_empty()).collect(),
            Err(Errno::INTR) => return,
            Err(_) => {
                std::thread::sleep(limit.min(POLL_RETRY_INTERVAL));
                vec![true; polled.len()]
            }
        };
        if readable.pop() == Some(true) {
            let _was_silent = rustix::io::read(&self.wake_fd, &mut [0; 8]);
        }
        for (stream, is_readable) in streams.iter_mut().zip(readable) {
            stream.is_readable = is_readable;
            stream.silence = now.saturating_duration_since(stream.last_readable);
        }
    }

    fn wake(&self) {
        let _already_signalled = rustix::io::write(&self.wake_fd, &1u64.to_ne_bytes());
    }

    fn receive(&self) {
        let mut streams = self.streams.lock();
        streams.append(&mut self.new.lock());
        streams.retain_mut(|stream| {
            let Poll::Ready(reason) = stream.poll() else { return true };
            let _was_stopped = stream.ended.take().map(|ended| ended.send(reason));
            false
        });
    }
}

impl Stream {
    fn poll(&mut self) -> Poll<DecodeError> {
        if std::mem::take(&mut self.is_readable) {
            (self.last_readable, self.silence) = (Instant::now(), Duration::ZERO);
            self.reading.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        } else if self.silence >= IO_TIMEOUT {
            Poll::Ready(DecodeError::TimedOut(IO_TIMEOUT))
        } else {
            Poll::Pending
        }
    }
}
