//! Responses encoded by hand, because the store keeps each key-value exactly as responses contain it.
//!
//! A range responds with stored bytes: decoding and encoding them again would be most of the work of a get. Small ones
//! are copied together, large ones are sent without a copy. Every function here must produce the same bytes as prost
//! (tested below).

use bytes::{BufMut, Bytes};
use dolmen_auth::Identity;
use dolmen_grpc::frame::PREFIX;
use dolmen_proto::etcdserverpb::ResponseHeader;
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};

use crate::codec::answer::Answer;

/// Stored values of at least this many bytes are sent without a copy.
const ZERO_COPY: usize = 8 * 1024;
/// Approximate maximum size of copied pieces, so that a large response is not a single allocation.
const CHUNK: usize = 256 * 1024;

/// Tags (field number and wire type) of `RangeResponse`.
const HEADER: u8 = 1 << 3 | 2;
const KVS: u8 = 2 << 3 | 2;
const MORE: u8 = 3 << 3;
const COUNT: u8 = 4 << 3;

/// Encoded length of a length-delimited field whose tag takes one byte.
fn field_len(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

/// A `RangeResponse` of stored bytes.
pub struct RangeBody<'a> {
    /// `None` in all but the last message of a stream.
    pub header: Option<ResponseHeader>,
    /// Encoded `KeyValue`s.
    pub kvs: &'a [Bytes],
    pub more: bool,
    pub count: i64,
}

impl RangeBody<'_> {
    /// Length of the encoded message in bytes.
    pub fn encoded_len(&self) -> usize {
        let header = self.header.as_ref().map_or(0, |header| field_len(header.encoded_len()));
        let kvs: usize = self.kvs.iter().map(|kv| field_len(kv.len())).sum();
        let more = if self.more { 2 } else { 0 };
        let count = if self.count == 0 { 0 } else { 1 + encoded_len_varint(self.count as u64) };
        header + kvs + more + count
    }

    /// Number of bytes that are sent without a copy.
    fn shared_len(&self) -> usize {
        self.kvs.iter().map(Bytes::len).filter(|len| *len >= ZERO_COPY).sum()
    }

    /// Encodes a unary response, in one or more pieces.
    pub fn answer(&self) -> Answer {
        let mut pieces = Pieces::new(self.encoded_len() - self.shared_len());
        self.write(&mut pieces);
        pieces.finish()
    }

    /// Encodes one message of `RangeStream`: this response, wrapped in a `RangeStreamResponse`.
    pub fn stream_answer(&self) -> Answer {
        let len = self.encoded_len();
        let mut pieces = Pieces::new(field_len(len) - self.shared_len());
        pieces.buf.put_u8(HEADER);
        encode_varint(len as u64, &mut pieces.buf);
        self.write(&mut pieces);
        pieces.finish()
    }

    fn write(&self, pieces: &mut Pieces) {
        if let Some(header) = &self.header {
            pieces.buf.put_u8(HEADER);
            encode_varint(header.encoded_len() as u64, &mut pieces.buf);
            header.encode_raw(&mut pieces.buf);
        }
        for kv in self.kvs {
            pieces.buf.put_u8(KVS);
            encode_varint(kv.len() as u64, &mut pieces.buf);
            pieces.put(kv);
        }
        if self.more {
            pieces.buf.put_slice(&[MORE, 1]);
        }
        if self.count != 0 {
            pieces.buf.put_u8(COUNT);
            encode_varint(self.count as u64, &mut pieces.buf);
        }
    }
}

/// A message assembled from copied small parts and shared large ones.
struct Pieces {
    /// The first piece, which has room for the gRPC length prefix, once it is complete.
    head: Option<Vec<u8>>,
    done: Vec<Bytes>,
    buf: Vec<u8>,
    /// Bytes still to be copied. Buffers are not made larger than that, because a response keeps them until it is read.
    left: usize,
}

impl Pieces {
    fn new(copied: usize) -> Self {
        Self { head: None, done: Vec::new(), buf: Answer::buffer(copied.min(CHUNK)), left: PREFIX + copied }
    }

    fn put(&mut self, bytes: &Bytes) {
        if bytes.len() >= ZERO_COPY {
            self.cut();
            self.done.push(bytes.clone());
        } else {
            if self.buf.len() + bytes.len() > CHUNK {
                self.cut();
            }
            self.buf.put_slice(bytes);
        }
    }

    fn cut(&mut self) {
        self.left = self.left.saturating_sub(self.buf.len());
        let next = Vec::with_capacity(self.left.min(CHUNK));
        let full = std::mem::replace(&mut self.buf, next);
        if self.head.is_none() {
            self.head = Some(full);
        } else if !full.is_empty() {
            self.done.push(full.into());
        }
    }

    fn finish(mut self) -> Answer {
        let Some(head) = self.head else { return Answer::of(self.buf, self.done) };
        if !self.buf.is_empty() {
            self.done.push(self.buf.into());
        }
        Answer::of(head, self.done)
    }
}

/// The field of `InternalRaftRequest` that contains a client's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Command {
    Put = 4,
    DeleteRange = 5,
    Txn = 6,
    Compaction = 7,
    LeaseGrant = 8,
    LeaseRevoke = 9,
    Alarm = 10,
    AuthEnable = 1000,
    AuthDisable = 1011,
    Authenticate = 1012,
    UserAdd = 1100,
    UserDelete = 1101,
    UserChangePassword = 1103,
    UserGrantRole = 1104,
    UserRevokeRole = 1105,
    RoleAdd = 1200,
    RoleDelete = 1201,
    RoleGrantPermission = 1203,
    RoleRevokePermission = 1204,
    DowngradeInfoSet = 1302,
    /// A Dolmen extension, unknown to etcd.
    Purge = 7006,
    Quota = 7012,
}

/// Field 7005, 64 bits: 56041 as a varint.
const TIME_TAG: [u8; 3] = [0xe9, 0xb5, 0x03];
/// Field 7015, length-delimited: 56122 as a varint.
const AUTHOR_TAG: [u8; 3] = [0xba, 0xb6, 0x03];

/// Length of the fields that Dolmen adds to an `InternalRaftRequest` with this author.
pub fn own_len(author: &[u8]) -> usize {
    let author = if author.is_empty() { 0 } else { AUTHOR_TAG.len() - 1 + field_len(author.len()) };
    TIME_TAG.len() + 8 + author
}

/// Encodes a log entry: `request` in an `InternalRaftRequest` with request id `id`. `who`: the user, if authentication
/// is enabled. `time`: milliseconds since 1970. `author`: the value of the entry's `author` field. Allocates once, and
/// copies each key and value once.
///
/// The client's own bytes must never reach the log. Decoders disagree about encodings that no encoder of etcd writes: to
/// etcd 3.6, an explicitly empty `range_end` means all following keys, and a oneof that is set twice is replaced, not merged.
/// Unknown fields are left out too, because a newer member would act on them and this one would not.
pub fn raft_request(
    id: u64,
    command: Command,
    request: &impl Message,
    who: Option<&Identity>,
    time: u64,
    author: &[u8],
) -> Bytes {
    // Field 100, length-delimited: 802 as a varint.
    const HEADER_TAG: [u8; 2] = [0xa2, 0x06];
    const ALARM_TAG: u8 = (Command::Alarm as u8) << 3 | 2;
    let tag = u64::from(command as u16) << 3 | 2;
    let id_len = 1 + encoded_len_varint(id);
    let who_len = who.map_or(0, |who| field_len(who.user.len()) + 1 + encoded_len_varint(who.revision));
    let header = id_len + who_len;
    // An etcd member stops at an entry without a request it knows, so this adds a request to list the alarms.
    let for_others: &[u8] = if matches!(command, Command::Purge | Command::Quota) { &[ALARM_TAG, 0] } else { &[] };
    let request_len = request.encoded_len();
    let len = for_others.len() + encoded_len_varint(tag) + encoded_len_varint(request_len as u64) + request_len;
    let mut buf =
        Vec::with_capacity(len + HEADER_TAG.len() + encoded_len_varint(header as u64) + header + own_len(author));
    buf.put_slice(for_others);
    // Fields are written in the order of their numbers, although any order would be valid.
    let before = tag < 100 << 3;
    if before {
        encode_varint(tag, &mut buf);
        encode_varint(request_len as u64, &mut buf);
        request.encode_raw(&mut buf);
    }
    buf.put_slice(&HEADER_TAG);
    encode_varint(header as u64, &mut buf);
    buf.put_u8(1 << 3);
    encode_varint(id, &mut buf);
    if let Some(who) = who {
        buf.put_u8(2 << 3 | 2);
        encode_varint(who.user.len() as u64, &mut buf);
        buf.put_slice(who.user.as_bytes());
        buf.put_u8(3 << 3);
        encode_varint(who.revision, &mut buf);
    }
    if !before {
        encode_varint(tag, &mut buf);
        encode_varint(request_len as u64, &mut buf);
        request.encode_raw(&mut buf);
    }
    buf.put_slice(&TIME_TAG);
    buf.put_u64_le(time);
    if !author.is_empty() {
        buf.put_slice(&AUTHOR_TAG);
        encode_varint(author.len() as u64, &mut buf);
        buf.put_slice(author);
    }
    buf.into()
}

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb::{
        AlarmRequest, AuthUserGrantRoleRequest, InternalPurgeRequest, InternalRaftRequest, PutRequest, RangeResponse,
        RangeStreamResponse, RequestHeader,
    };
    use dolmen_proto::mvccpb::KeyValue;

    use super::*;

    fn kv(value: usize) -> KeyValue {
        KeyValue {
            key: Bytes::from(format!("key{value}")),
            create_revision: 2,
            mod_revision: 300,
            version: 7,
            value: vec![0x5a; value].into(),
            lease: -1,
        }
    }

    #[test]
    fn ranges_are_encoded_as_prost_does() {
        let header = ResponseHeader { cluster_id: u64::MAX, member_id: 3, revision: 9, raft_term: 2 };
        let sizes: [&[usize]; 5] = [&[], &[0], &[1, 100, 200], &[ZERO_COPY, 1, ZERO_COPY * 3], &[5000; 200]];
        for sizes in sizes {
            for (header, more, count) in
                [(Some(header), true, 300), (None, false, 0), (Some(Default::default()), false, -1)]
            {
                let kvs: Vec<KeyValue> = sizes.iter().map(|size| kv(*size)).collect();
                let encoded: Vec<Bytes> = kvs.iter().map(|kv| kv.encode_to_vec().into()).collect();
                let expected = RangeResponse { header, kvs, more, count };
                let body = RangeBody { header, kvs: &encoded, more, count };
                assert_eq!(body.answer().message(), expected.encode_to_vec());
                let expected = RangeStreamResponse { range_response: Some(expected) };
                assert_eq!(body.stream_answer().message(), expected.encode_to_vec());
            }
        }
    }

    #[test]
    fn large_values_are_shared_and_small_ones_gathered() {
        let small: Vec<Bytes> = (0..100).map(|_| kv(100).encode_to_vec().into()).collect();
        let of = |kvs: &[Bytes]| RangeBody { header: None, kvs, more: false, count: 1 }.answer();
        assert!(of(&small).rest().is_empty());
        let large: Bytes = kv(ZERO_COPY).encode_to_vec().into();
        let answer = of(std::slice::from_ref(&large));
        assert_eq!(answer.rest().len(), 2);
        assert_eq!(answer.rest()[0].as_ptr(), large.as_ptr());
        // The buffer for copied bytes is no larger than needed.
        let (head, rest) = answer.frame().unwrap();
        for piece in [head].into_iter().chain(rest) {
            let len = piece.len();
            let buffer = piece.try_into_mut().map_or(len, |piece| piece.capacity());
            assert!(buffer <= len.max(64), "{buffer} bytes for {len}");
        }
    }

    #[test]
    fn a_wrapped_request_decodes_to_the_same() {
        let put = PutRequest { key: "k".into(), value: vec![7; 300].into(), lease: 5, ..Default::default() };
        for id in [1, 0x8e9e_05c5_2164_694d] {
            let wrapped = raft_request(id, Command::Put, &put, None, 7, b"author");
            let expected = InternalRaftRequest {
                header: Some(RequestHeader { id, ..Default::default() }),
                put: Some(put.clone()),
                time: 7,
                author: "author".into(),
                ..Default::default()
            };
            assert_eq!(InternalRaftRequest::decode(wrapped.clone()).unwrap(), expected);
            assert_eq!(wrapped, expected.encode_to_vec());
            let who = Identity { user: "u".repeat(200), revision: 300 };
            let grant = AuthUserGrantRoleRequest { user: "alice".into(), role: "r".into() };
            let wrapped = raft_request(id, Command::UserGrantRole, &grant, Some(&who), u64::MAX, b"");
            let expected = InternalRaftRequest {
                header: Some(RequestHeader { id, username: who.user, auth_revision: who.revision }),
                auth_user_grant_role: Some(grant),
                time: u64::MAX,
                ..Default::default()
            };
            assert_eq!(wrapped, expected.encode_to_vec());
        }
        let purge = InternalPurgeRequest { key: "k".into(), range_end: Bytes::new() };
        let wrapped = raft_request(9, Command::Purge, &purge, None, 7, b"");
        let expected = InternalRaftRequest {
            header: Some(RequestHeader { id: 9, ..Default::default() }),
            alarm: Some(AlarmRequest::default()),
            purge: Some(purge),
            time: 7,
            ..Default::default()
        };
        assert_eq!(InternalRaftRequest::decode(wrapped).unwrap(), expected);
    }
}
