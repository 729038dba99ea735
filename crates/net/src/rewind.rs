use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// A stream that can be inspected before it is read: inspected bytes are returned again.
pub struct Rewind<S> {
    inner: S,
    ahead: Vec<u8>,
    /// Number of bytes of `ahead` that were returned again.
    at: usize,
}

impl<S> Rewind<S> {
    /// Wraps a stream of which nothing has been read yet.
    pub fn new(inner: S) -> Self {
        Self::ahead(inner, Vec::new())
    }

    /// Wraps a stream whose first bytes, `ahead`, have already been read.
    pub fn ahead(inner: S, ahead: Vec<u8>) -> Self {
        Self { inner, ahead, at: 0 }
    }

    /// The inspected bytes. Call this before reading.
    pub fn beginning(&self) -> &[u8] {
        &self.ahead
    }

    /// Returns the stream and the inspected bytes. Call this before reading.
    pub fn into_parts(self) -> (S, Vec<u8>) {
        (self.inner, self.ahead)
    }
}

impl<S: AsyncRead + Unpin> Rewind<S> {
    /// Inspects more bytes, up to `len` in total. Call this before reading. Cancel-safe.
    ///
    /// # Errors
    /// The connection fails or ends.
    pub async fn peek_more(&mut self, len: usize) -> io::Result<()> {
        let more = len.saturating_sub(self.ahead.len()) as u64;
        match (&mut self.inner).take(more).read_buf(&mut self.ahead).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Rewind<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let ahead = &this.ahead[this.at..];
        if ahead.is_empty() {
            return Pin::new(&mut this.inner).poll_read(cx, buf);
        }
        let count = ahead.len().min(buf.remaining());
        buf.put_slice(&ahead[..count]);
        this.at += count;
        if this.at == this.ahead.len() {
            this.ahead = Vec::new();
            this.at = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Rewind<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}
