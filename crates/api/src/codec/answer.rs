//! Responses of handlers: encoded messages, not yet framed.
//!
//! gRPC puts a prefix before a message and the JSON gateway turns it into text; handlers do neither. A response is
//! built with room for the prefix in front, so that adding it costs neither a copy nor a separate piece.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use dolmen_grpc::Budget;
use dolmen_grpc::body::Emitter;
use dolmen_grpc::frame::{PREFIX, prefix};
use dolmen_proto::etcdserverpb::ResponseHeader;
use dolmen_proto::fields::{Fields, Value};
use prost::Message;

use crate::status::{Code, Status};
use crate::telemetry::stats::CallGuard;

/// One encoded message.
pub struct Answer {
    /// [`PREFIX`] reserved bytes, then the message or its beginning.
    head: Vec<u8>,
    /// The rest of the message, if it is in several pieces.
    rest: Vec<Bytes>,
    /// For the log: number of keys found or deleted; for a transaction, 1 if its comparisons succeeded.
    pub count: i64,
}

impl Answer {
    /// Encodes a message.
    pub fn new(message: &impl Message) -> Self {
        let mut head = Self::buffer(message.encoded_len());
        message.encode_raw(&mut head);
        Self { head, rest: Vec::new(), count: 0 }
    }

    /// Like [`Answer::new`], but checks a large message against the memory budget before encoding it.
    ///
    /// # Errors
    /// The budget for requests and responses in flight is exhausted, or the message exceeds gRPC's limit.
    pub fn within(message: &impl Message, budget: &Arc<Budget>) -> Result<Self, Status> {
        let len = message.encoded_len();
        check_len(len)?;
        budget.check(len)?;
        Ok(Self::new(message))
    }

    /// Sets [`Answer::count`].
    pub fn counting(self, count: i64) -> Self {
        Self { count, ..self }
    }

    /// A buffer for the first `len` bytes of a message, to be filled and given to [`Answer::of`].
    pub fn buffer(len: usize) -> Vec<u8> {
        let mut head = Vec::with_capacity(PREFIX + len);
        head.put_bytes(0, PREFIX);
        head
    }

    /// Makes a response from `head`, a filled buffer from [`Answer::buffer`], and the remaining pieces, which are not
    /// copied.
    pub fn of(head: Vec<u8>, rest: Vec<Bytes>) -> Self {
        Self { head, rest, count: 0 }
    }

    /// Length of the message in bytes, without the prefix.
    pub fn len(&self) -> usize {
        self.head.len() - PREFIX + self.rest.iter().map(Bytes::len).sum::<usize>()
    }

    /// The revision in the message's header; 0 if it has none.
    pub fn revision(&self) -> i64 {
        match Fields(&self.head[PREFIX..]).next().flatten() {
            Some((1, Value::Bytes(header))) => ResponseHeader::decode(header).map_or(0, |header| header.revision),
            _ => 0,
        }
    }

    /// The message as gRPC sends it: the first piece, with the length prefix, and the remaining pieces.
    ///
    /// # Errors
    /// The message exceeds gRPC's limit.
    pub fn frame(mut self) -> Result<(Bytes, Vec<Bytes>), Status> {
        check_len(self.len())?;
        let prefix = prefix(self.len());
        self.head[..PREFIX].copy_from_slice(&prefix);
        Ok((self.head.into(), self.rest))
    }

    /// The message without the prefix; copied into one buffer if it is in several pieces.
    pub fn into_message(self) -> Bytes {
        let head = Bytes::from(self.head).slice(PREFIX..);
        if self.rest.is_empty() {
            return head;
        }
        [head].into_iter().chain(self.rest).collect::<Vec<_>>().concat().into()
    }

    /// A copy of the message in one buffer.
    #[cfg(test)]
    pub fn message(&self) -> Vec<u8> {
        [&self.head[PREFIX..]].into_iter().chain(self.rest.iter().map(|piece| &piece[..])).collect::<Vec<_>>().concat()
    }

    /// The pieces after the first.
    #[cfg(test)]
    pub fn rest(&self) -> &[Bytes] {
        &self.rest
    }
}

fn check_len(len: usize) -> Result<(), Status> {
    if i32::try_from(len).is_ok() { Ok(()) } else { Err(too_large(len)) }
}

/// grpc-go's error for a message that is too large.
pub fn too_large(bytes: usize) -> Status {
    Status::owned(
        Code::ResourceExhausted,
        format!("grpc: trying to send message larger than max ({bytes} vs. {})", i32::MAX),
    )
}

/// Sends the responses of a streaming call: each is framed, counted, and sent when the connection has room.
pub struct Answers {
    emitter: Emitter,
    counted: CallGuard,
    budget: Arc<Budget>,
}

impl Answers {
    /// `counted` counts the messages and the end of the call; `budget` limits what is in flight.
    pub fn new(emitter: Emitter, counted: CallGuard, budget: Arc<Budget>) -> Self {
        Self { emitter, counted, budget }
    }

    /// Sends one message and waits until the stream can take more.
    ///
    /// # Errors
    /// The budget for requests and responses in flight is exhausted.
    pub async fn send(&self, answer: Answer) -> Result<(), Status> {
        let len = PREFIX + answer.len();
        let (head, rest) = self.budget.keep(answer.frame()?)?;
        self.counted.sent(1, len as u64);
        self.emitter.send(head).await;
        for piece in rest {
            self.emitter.send(piece).await;
        }
        Ok(())
    }

    /// Sends bytes that are already framed; the caller counts their messages with [`Answers::sent`].
    pub async fn send_framed(&self, piece: Bytes) {
        self.emitter.send(piece).await;
    }

    /// Counts messages sent with [`Answers::send_framed`].
    pub fn sent(&self, messages: u64, bytes: u64) {
        self.counted.sent(messages, bytes);
    }

    /// Counts a message from the client; `bytes` includes its prefix.
    pub fn received(&self, bytes: u64) {
        self.counted.received(bytes);
    }

    /// Counts the end of the call.
    pub fn end(self, result: Result<(), &Status>) {
        self.counted.end(result);
    }
}

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb::LeaseKeepAliveRequest;

    use super::*;

    #[test]
    fn the_prefix_is_written_into_the_reserved_bytes() {
        let answer = Answer::new(&LeaseKeepAliveRequest { id: 300 });
        assert_eq!((answer.len(), answer.message()), (3, vec![8, 0xac, 2]));
        let at = answer.head.as_ptr();
        let (framed, rest) = answer.frame().unwrap();
        assert_eq!(framed.as_ref(), [0, 0, 0, 0, 3, 8, 0xac, 2]);
        assert_eq!((framed.as_ptr(), rest.len()), (at, 0));
    }

    #[test]
    fn the_prefix_counts_all_pieces() {
        let mut head = Answer::buffer(2);
        head.put_slice(b"ab");
        let answer = Answer::of(head, vec!["cde".into(), "f".into()]);
        assert_eq!(answer.message(), b"abcdef");
        let mut head = Answer::buffer(2);
        head.put_slice(b"ab");
        assert_eq!(Answer::of(head, vec!["cd".into()]).into_message(), "abcd");
        assert_eq!(answer.frame().unwrap().0.as_ref(), [0, 0, 0, 0, 6, b'a', b'b']);
    }
}
