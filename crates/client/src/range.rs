//! Decodes the response to a range while it arrives.
//!
//! A server sends a whole range in one `RangeResponse`. Decoded in the usual way, a range of several megabytes is in
//! memory twice, as bytes and as key-values, and cannot be processed before its last byte arrives. Here each key-value
//! is passed on as soon as it is complete, directly from the received bytes; only the start of an incomplete one is
//! kept.
//!
//! ```text
//! pieces   [header|kv|kv|k] [v|kv|kv|kv|k] [v|count]
//! passed on         kv kv      kv kv kv kv    kv         and the rest at the end: header, count
//! ```

use dolmen_proto::Code;
use dolmen_proto::etcdserverpb as pb;
use dolmen_proto::fields::{Fields, Value};
use dolmen_types::varint::{MAX_VARINT_LEN, take_varint};
use prost::Message;

use crate::error::Error;
use crate::wire::Intake;

/// A borrowed key-value of a response; fields as in `mvccpb.KeyValue`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValueRef<'a> {
    pub key: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: i64,
}

/// Receives the key-values of a range one by one.
///
/// They are provisional: only after the last one is it known whether the call succeeded.
pub trait KeyValues {
    /// A response of `len` bytes begins. Discard key-values of an earlier, failed attempt.
    fn begin(&mut self, len: usize);

    /// The next key-value.
    fn key_value(&mut self, kv: KeyValueRef<'_>);
}

const KVS: u64 = 2;

/// Why bytes are not a `RangeResponse`.
type Malformed = &'static str;

/// Decoder state between two pieces.
pub(crate) struct RangeIntake<'a> {
    to: &'a mut (dyn KeyValues + Send),
    /// The start of an incomplete field.
    begun: Vec<u8>,
    /// Everything but the key-values.
    rest: pb::RangeResponse,
    failed: Option<String>,
}

impl<'a> RangeIntake<'a> {
    /// Creates a decoder that passes key-values on to `to`.
    pub fn new(to: &'a mut (dyn KeyValues + Send)) -> Self {
        Self { to, begun: Vec::new(), rest: pb::RangeResponse::default(), failed: None }
    }

    /// The response without its key-values, which have been passed on.
    ///
    /// # Errors
    /// The bytes were not a valid message.
    pub fn finish(self) -> Result<pb::RangeResponse, Error> {
        let cut = || (!self.begun.is_empty()).then(|| "unexpected EOF".to_owned());
        match self.failed.clone().or_else(cut) {
            None => Ok(self.rest),
            Some(why) => {
                Err(Error::status(Code::Internal, format!("grpc: failed to unmarshal the received message: {why}")))
            }
        }
    }

    fn take(&mut self, mut bytes: &[u8]) -> Result<(), Malformed> {
        // Complete the field that the previous piece started, without taking a byte more.
        while let (false, Some((first, others))) = (self.begun.is_empty(), bytes.split_first()) {
            match field_len(&self.begun)? {
                Some(len) => {
                    let missing = len.saturating_sub(self.begun.len()).min(bytes.len());
                    let (taken, left) = bytes.split_at(missing);
                    self.begun.extend_from_slice(taken);
                    bytes = left;
                }
                None => {
                    self.begun.push(*first);
                    bytes = others;
                }
            }
            if field_len(&self.begun)? == Some(self.begun.len()) {
                let mut whole = std::mem::take(&mut self.begun);
                self.field(&whole)?;
                whole.clear();
                self.begun = whole;
            }
        }
        while let Some(len) = field_len(bytes)? {
            let Some((field, left)) = bytes.split_at_checked(len) else { break };
            self.field(field)?;
            bytes = left;
        }
        self.begun.extend_from_slice(bytes);
        Ok(())
    }

    /// Decodes one complete field of the response.
    fn field(&mut self, field: &[u8]) -> Result<(), Malformed> {
        match Fields(field).next().flatten().ok_or(INVALID)? {
            (KVS, Value::Bytes(kv)) => self.to.key_value(key_value(kv)?),
            (KVS, _) => return Err("field kvs has the wrong wire type"),
            _ => self.rest.merge(field).map_err(|_| INVALID)?,
        }
        Ok(())
    }
}

impl Intake for RangeIntake<'_> {
    fn begin(&mut self, len: usize) {
        self.begun.clear();
        self.rest.clear();
        self.failed = None;
        self.to.begin(len);
    }

    fn piece(&mut self, bytes: &[u8]) {
        if self.failed.is_none() {
            self.failed = self.take(bytes).err().map(str::to_owned);
        }
    }
}

/// Protobuf wire types; etcd's messages use no others.
const VARINT: u64 = 0;
const FIXED64: u64 = 1;
const BYTES: u64 = 2;
const FIXED32: u64 = 5;
const TYPE_MASK: u64 = 7;

const INVALID: Malformed = "invalid field";

/// Length of the field at the start of these bytes, including its tag; `None` when there are too few.
fn field_len(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
    let mut rest = bytes;
    let Some(tag) = varint(&mut rest)? else { return Ok(None) };
    let value = match tag & TYPE_MASK {
        VARINT => {
            let mut after = rest;
            match varint(&mut after)? {
                Some(_) => rest.len() - after.len(),
                None => return Ok(None),
            }
        }
        FIXED64 => 8,
        FIXED32 => 4,
        BYTES => match varint(&mut rest)? {
            Some(len) => usize::try_from(len).map_err(|_| "invalid length")?,
            None => return Ok(None),
        },
        _ => return Err("invalid wire type"),
    };
    (bytes.len() - rest.len()).checked_add(value).map(Some).ok_or("invalid length")
}

/// `None` when the number is incomplete; `bytes` is then unchanged.
fn varint(bytes: &mut &[u8]) -> Result<Option<u64>, Malformed> {
    match take_varint(bytes) {
        None if bytes.len() >= MAX_VARINT_LEN => Err("invalid varint"),
        value => Ok(value),
    }
}

fn key_value(bytes: &[u8]) -> Result<KeyValueRef<'_>, Malformed> {
    let mut kv = KeyValueRef::default();
    for field in Fields(bytes) {
        match field.ok_or(INVALID)? {
            (1, Value::Bytes(key)) => kv.key = key,
            (2, Value::Varint(revision)) => kv.create_revision = revision.cast_signed(),
            (3, Value::Varint(revision)) => kv.mod_revision = revision.cast_signed(),
            (4, Value::Varint(version)) => kv.version = version.cast_signed(),
            (5, Value::Bytes(value)) => kv.value = value,
            (6, Value::Varint(lease)) => kv.lease = lease.cast_signed(),
            (1..=6, _) => return Err("a field of a key-value has the wrong type"),
            // A field of a later version.
            _ => {}
        }
    }
    Ok(kv)
}

#[cfg(test)]
mod tests {
    use dolmen_proto::mvccpb::KeyValue;

    use super::*;

    /// Decoded copies of what was passed on.
    #[derive(Default)]
    struct Kept(Vec<KeyValue>, Vec<usize>);

    impl KeyValues for Kept {
        fn begin(&mut self, len: usize) {
            self.0.clear();
            self.1.push(len);
        }

        fn key_value(&mut self, kv: KeyValueRef<'_>) {
            let KeyValueRef { create_revision, mod_revision, version, lease, .. } = kv;
            let (key, value) = (kv.key.to_vec().into(), kv.value.to_vec().into());
            self.0.push(KeyValue { key, create_revision, mod_revision, version, value, lease });
        }
    }

    fn answer() -> pb::RangeResponse {
        let kv = |at: i64| KeyValue {
            key: format!("key{at}").into(),
            create_revision: at,
            mod_revision: i64::MAX - at,
            version: at % 3,
            value: vec![b'v'; usize::try_from(at * at * 7 % 400).unwrap()].into(),
            lease: if at % 2 == 0 { 0 } else { -at },
        };
        let header = pb::ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision: 300, raft_term: 4 };
        pb::RangeResponse { header: Some(header), kvs: (0..40).map(kv).collect(), more: true, count: 1 << 40 }
    }

    /// Decodes a response in pieces of `size` bytes and reassembles it.
    fn through(bytes: &[u8], size: usize) -> Result<pb::RangeResponse, Error> {
        let mut kept = Kept::default();
        let mut intake = RangeIntake::new(&mut kept);
        intake.begin(bytes.len());
        bytes.chunks(size).for_each(|piece| intake.piece(piece));
        let rest = intake.finish()?;
        Ok(pb::RangeResponse { kvs: kept.0, ..rest })
    }

    #[test]
    fn chunks_of_any_size_decode_to_the_same_response() {
        let bytes = answer().encode_to_vec();
        for size in (1..200).chain([1000, bytes.len()]) {
            assert_eq!(through(&bytes, size).unwrap(), answer(), "{size}");
        }
        assert_eq!(through(&[], 1).unwrap(), pb::RangeResponse::default());
    }

    #[test]
    fn an_attempt_that_failed_leaves_nothing() {
        let bytes = answer().encode_to_vec();
        let mut kept = Kept::default();
        let mut intake = RangeIntake::new(&mut kept);
        for len in [0, 1, 77, bytes.len()] {
            intake.begin(bytes.len());
            intake.piece(&bytes[..len]);
        }
        let rest = intake.finish().unwrap();
        assert_eq!(pb::RangeResponse { kvs: kept.0, ..rest }, answer());
        assert_eq!(kept.1, [bytes.len(); 4]);
    }

    #[test]
    fn damaged_bytes_give_the_same_result_as_a_full_decode() {
        let bytes = answer().encode_to_vec();
        for len in 0..bytes.len() {
            assert_eq!(through(&bytes[..len], 50).ok(), pb::RangeResponse::decode(&bytes[..len]).ok(), "cut at {len}");
        }
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1 << (at % 8);
            let whole = pb::RangeResponse::decode(&damaged[..]);
            match through(&damaged, 50) {
                Ok(pieces) => assert_eq!(Some(pieces), whole.ok(), "damaged at {at}"),
                // Groups and tags of zero length are already rejected here.
                Err(error) => assert!(error.to_string().contains("failed to unmarshal"), "{error}"),
            }
        }
        let error = through(&[0xff; 20], 3).unwrap_err().to_string();
        assert!(error.ends_with("grpc: failed to unmarshal the received message: invalid varint"), "{error}");
    }
}
