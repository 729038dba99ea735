//! Detects that an HTTP/1 client has disconnected while nothing reads its connection.
//!
//! hyper stops reading after a broken or abandoned request body, and while it holds bytes of a later request. A call that
//! has nothing to send, such as a quiet watch, would then never end.
//!
//! When hyper does see the end of the input, it drops the open request. That is right for a call, but `nc` and `socat`
//! close their sending side and then read a page. [`ReadAhead::defer_end`] hides the end until the page is ready.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Number of unread bytes at which reading ahead pauses. The end of the input is then seen only once they are read.
const MAX_AHEAD: usize = 64 * 1024;
/// Buffer space for a read, in bytes.
const READ_SIZE: usize = 1024;

/// A connection that can be read ahead of its reader, to find the end of its input.
pub(crate) struct ReadAhead<S>(Arc<Mutex<Shared<S>>>);

struct Shared<S> {
    io: S,
    ahead: BytesMut,
    /// How the input ended after the bytes in `ahead`; `None` while it is open.
    end: Option<Result<(), io::ErrorKind>>,
    /// A [`DeferredEnd`] exists.
    is_end_deferred: bool,
    /// The reader from which the end was hidden.
    reader: Option<Waker>,
}

/// Hides the end of the input from the reader until it is dropped.
pub(crate) struct DeferredEnd<S>(Arc<Mutex<Shared<S>>>);

impl<S> Drop for DeferredEnd<S> {
    fn drop(&mut self) {
        let mut shared = self.0.lock();
        shared.is_end_deferred = false;
        if let Some(reader) = shared.reader.take() {
            reader.wake();
        }
    }
}

impl<S> Clone for ReadAhead<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: AsyncRead + Unpin> ReadAhead<S> {
    pub(crate) fn new(io: S) -> Self {
        Self(Arc::new(Mutex::new(Shared {
            io,
            ahead: BytesMut::new(),
            end: None,
            is_end_deferred: false,
            reader: None,
        })))
    }

    /// Makes the reader wait at the end of the input. [`ReadAhead::closed`] still sees it.
    pub(crate) fn defer_end(&self) -> DeferredEnd<S> {
        self.0.lock().is_end_deferred = true;
        DeferredEnd(self.0.clone())
    }

    /// Completes when the client has closed its side, or the connection has failed. The reader's task must poll this, each
    /// time after the reader.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + use<S> {
        let shared = self.0.clone();
        std::future::poll_fn(move |cx| shared.lock().poll_closed(cx))
    }
}

impl<S: AsyncRead + Unpin> Shared<S> {
    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut space = [0; READ_SIZE];
        while self.end.is_none() {
            if self.ahead.len() >= MAX_AHEAD {
                return Poll::Pending;
            }
            let mut buf = ReadBuf::new(&mut space);
            match ready!(Pin::new(&mut self.io).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => self.ahead.extend_from_slice(buf.filled()),
                end => self.end = Some(end.map_err(|error| error.kind())),
            }
            // The reader may be waiting for what was just read ahead, so poll it again.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let shared = &mut *self.0.lock();
        if shared.is_end_deferred && shared.ahead.is_empty() {
            // This wakes the reader if it finds more input.
            ready!(shared.poll_closed(cx));
            shared.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let Shared { io, ahead, end, .. } = shared;
        if ahead.is_empty() {
            return match *end {
                None => Pin::new(io).poll_read(cx, buf),
                Some(end) => Poll::Ready(end.map_err(io::Error::from)),
            };
        }
        let count = ahead.len().min(buf.remaining());
        buf.put_slice(&ahead[..count]);
        ahead.advance(count);
        if ahead.is_empty() {
            // An idle connection holds no buffer.
            *ahead = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0.lock().io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0.lock().io).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().io).poll_shutdown(cx)
    }
}
