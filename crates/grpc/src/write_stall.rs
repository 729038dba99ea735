//! Detects HTTP/1 clients that do not read their responses. (`http2.rs` gets this from its session.)

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// The time since which the connection has accepted no output, although some is waiting.
#[derive(Clone, Default)]
pub(crate) struct WriteStall(Arc<Mutex<Option<Instant>>>);

impl WriteStall {
    /// Whether the connection has accepted no waiting output for at least `timeout`.
    pub(crate) fn exceeds(&self, timeout: Duration) -> bool {
        self.0.lock().is_some_and(|since| since.elapsed() >= timeout)
    }
}

/// A connection that updates its [`WriteStall`].
pub(crate) struct Monitored<S> {
    pub(crate) io: S,
    pub(crate) stall: WriteStall,
}

impl<S> Monitored<S> {
    fn note<T>(&self, written: Poll<T>) -> Poll<T> {
        let mut since = self.stall.0.lock();
        match written {
            Poll::Pending => _ = since.get_or_insert_with(Instant::now),
            Poll::Ready(_) => *since = None,
        }
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Monitored<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Monitored<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, bytes);
        self.note(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, pieces);
        self.note(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // This is also ready when there was nothing to write, so it says nothing about the client.
        let flushed = ready!(Pin::new(&mut self.io).poll_flush(cx));
        Poll::Ready(flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
