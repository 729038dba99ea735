//! However a client encodes a request, the log holds the one encoding that all members read alike.

use bytes::Bytes;
use dolmen_env::Rng;
use dolmen_proto::fields::{Fields, Value};

use crate::client::{Answers, Client, framed};
use crate::member::TestMember;

/// The fields of a message, in the order in which they are encoded.
type Schema = &'static [(u64, Kind)];

#[derive(Clone, Copy)]
enum Kind {
    /// A number below this bound; 1 for a field that must end up 0 for the request to be valid.
    Number(u64),
    /// Bytes or a string that must not be empty.
    Key,
    /// Bytes or a string.
    Text,
    Message(Schema),
    Repeated(Schema),
    OneOf(Schema),
    Txn,
}

use Kind::*;

const FLAG: Kind = Number(2);
const RANGE: Schema = &[(1, Key), (2, Text), (3, Number(300)), (4, Number(1)), (5, Number(3)), (8, FLAG)];
const PUT: Schema = &[(1, Key), (2, Text), (3, Number(1)), (4, FLAG), (5, Number(1)), (6, FLAG)];
const DELETE: Schema = &[(1, Key), (2, Text), (3, FLAG)];
const TARGET: Schema = &[(4, Number(3)), (5, Number(3)), (6, Number(300)), (7, Text), (8, Number(2))];
const COMPARE: Schema = &[(1, Number(4)), (2, Number(5)), (3, Key), (0, OneOf(TARGET)), (64, Text)];
const OPERATION: Schema = &[(0, OneOf(&[(1, Message(RANGE)), (2, Message(PUT)), (3, Message(DELETE)), (4, Txn)]))];
const TXN: Schema = &[(1, Repeated(COMPARE)), (2, Repeated(OPERATION)), (3, Repeated(OPERATION))];

/// The method, the field of the log entry, and the request.
const REQUESTS: [(&str, u64, Schema); 16] = [
    ("KV/Put", 4, PUT),
    ("KV/DeleteRange", 5, DELETE),
    ("KV/Txn", 6, TXN),
    ("KV/Compact", 7, &[(1, Number(3)), (2, Number(1))]),
    ("Lease/LeaseGrant", 8, &[(1, Number(1 << 30)), (2, Number(1 << 62))]),
    ("Lease/LeaseRevoke", 9, &[(1, Number(300))]),
    ("Maintenance/Alarm", 10, &[(1, Number(3)), (2, Number(3)), (3, Number(1))]),
    ("Auth/AuthEnable", 1000, &[]),
    ("Auth/AuthDisable", 1011, &[]),
    ("Auth/UserDelete", 1101, &[(1, Text)]),
    ("Auth/UserGrantRole", 1104, &[(1, Text), (2, Text)]),
    ("Auth/UserRevokeRole", 1105, &[(1, Text), (2, Text)]),
    ("Auth/RoleAdd", 1200, &[(1, Text)]),
    ("Auth/RoleDelete", 1201, &[(1, Text)]),
    ("Auth/RoleGrantPermission", 1203, &[(1, Text), (2, Message(&[(1, Number(3)), (2, Text), (3, Text)]))]),
    ("Auth/RoleRevokePermission", 1204, &[(1, Text), (2, Text), (3, Text)]),
];

/// Two encodings of the same content.
#[derive(Default)]
struct Pair {
    /// As etcd encodes it.
    plain: Vec<u8>,
    /// The fields of an unusual but valid encoding.
    odd: Vec<Vec<u8>>,
}

struct Generator(Rng);

impl Generator {
    fn message(&mut self, schema: Schema, depth: u32) -> Pair {
        let (mut pair, mut lanes) = (Pair::default(), Vec::new());
        for (number, kind) in schema {
            let Pair { plain, odd } = self.field(*number, *kind, false, depth);
            pair.plain.extend(plain);
            lanes.push(odd);
        }
        lanes.push((0..self.0.below(3)).map(|_| self.unknown()).collect());
        // Only the occurrences of one field keep their order.
        lanes.retain(|lane| !lane.is_empty());
        while !lanes.is_empty() {
            let at = self.0.below(lanes.len() as u64) as usize;
            pair.odd.push(lanes[at].remove(0));
            lanes.retain(|lane| !lane.is_empty());
        }
        pair
    }

    /// `chosen`: it is the member of a oneof, which is encoded even with its default value.
    fn field(&mut self, number: u64, kind: Kind, chosen: bool, depth: u32) -> Pair {
        let mut pair = Pair::default();
        match kind {
            Number(bound) => {
                let value = Value::Varint(self.0.below(bound));
                return self.scalar(number, value, Value::Varint(77), chosen);
            }
            Key | Text => {
                let text = if matches!(kind, Text) && self.0.chance(500) { 0 } else { self.0.range(1, 1000) };
                let text = if text == 0 { String::new() } else { format!("k{text}") };
                return self.scalar(number, Value::Bytes(text.as_bytes()), Value::Bytes(b"overwritten"), chosen);
            }
            Message(schema) => {
                let inner = self.message(schema, depth);
                Value::Bytes(&inner.plain).put(number, &mut pair.plain);
                // A message that occurs twice is merged.
                let (first, second) = inner.odd.split_at(self.0.below(inner.odd.len() as u64 + 1) as usize);
                pair.odd.push(self.encode(number, Value::Bytes(&first.concat())));
                if !second.is_empty() {
                    pair.odd.push(self.encode(number, Value::Bytes(&second.concat())));
                }
            }
            Repeated(schema) => {
                for _ in 0..if depth < 3 { self.0.below(3) } else { 0 } {
                    let inner = self.message(schema, depth);
                    Value::Bytes(&inner.plain).put(number, &mut pair.plain);
                    pair.odd.push(self.encode(number, Value::Bytes(&inner.odd.concat())));
                }
            }
            OneOf(members) => {
                let (other, last) = (*self.0.pick(members), *self.0.pick(members));
                pair = self.field(last.0, last.1, true, depth);
                if other.0 != last.0 && self.0.chance(500) {
                    pair.odd.splice(0..0, self.field(other.0, other.1, true, depth).odd);
                }
            }
            Txn => return self.field(number, Message(TXN), chosen, depth + 1),
        }
        pair
    }

    fn scalar(&mut self, number: u64, value: Value<'_>, overwritten: Value<'_>, chosen: bool) -> Pair {
        let mut pair = Pair::default();
        if chosen || !matches!(value, Value::Varint(0) | Value::Bytes([])) {
            value.put(number, &mut pair.plain);
        }
        if self.0.chance(250) {
            pair.odd.push(self.encode(number, overwritten));
        }
        if !pair.plain.is_empty() || !pair.odd.is_empty() || self.0.chance(500) {
            pair.odd.push(self.encode(number, value));
        }
        pair
    }

    fn unknown(&mut self) -> Vec<u8> {
        let number = *self.0.pick(&[20, 100, 7005, (1 << 29) - 1]);
        if self.0.chance(200) {
            return [self.varint(number << 3 | 3), vec![0x08, 1], self.varint(number << 3 | 4)].concat();
        }
        let values = [Value::Varint(u64::MAX), Value::Bytes(b"?"), Value::Fixed(&[1; 4]), Value::Fixed(&[1; 8])];
        let value = *self.0.pick(&values);
        self.encode(number, value)
    }

    fn encode(&mut self, number: u64, value: Value<'_>) -> Vec<u8> {
        let (kind, rest) = match value {
            Value::Varint(value) => (0, self.varint(value)),
            Value::Fixed(bytes) => (if bytes.len() == 8 { 1 } else { 5 }, bytes.to_vec()),
            Value::Bytes(bytes) => (2, [&self.varint(bytes.len() as u64), bytes].concat()),
        };
        [self.varint(number << 3 | kind), rest].concat()
    }

    /// Encodes a varint, sometimes with more bytes than needed.
    fn varint(&mut self, value: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        prost::encoding::encode_varint(value, &mut bytes);
        while bytes.len() < 10 && self.0.chance(200) {
            *bytes.last_mut().unwrap() |= 0x80;
            bytes.push(0);
        }
        bytes
    }
}

/// The field `number` of a log entry.
fn request_in(entry: &Bytes, number: u64) -> Option<&[u8]> {
    Fields(entry).flatten().find_map(|field| match field {
        (found, Value::Bytes(request)) if found == number => Some(request),
        _ => None,
    })
}

#[tokio::test]
async fn every_encoding_of_a_request_becomes_the_same_entry() {
    let mut generator = Generator(Rng::new(1));
    let member = TestMember::start();
    let stream = tokio::net::TcpStream::connect(member.address).await.unwrap();
    // Otherwise each call waits 40 ms for a delayed acknowledgement.
    stream.set_nodelay(true).unwrap();
    let client = Client::over(stream).await;
    for (method, number, schema) in REQUESTS {
        let rounds = if number <= 6 { 200 } else { 16 };
        let sent: Vec<Pair> = (0..rounds).map(|_| generator.message(schema, 0)).collect();
        let before = member.log().len();
        for Pair { odd, .. } in &sent {
            let answer = client.raw(&format!("/etcdserverpb.{method}"), &[], vec![framed(&odd.concat())]).await;
            let status = answer.headers().get("grpc-status").cloned();
            assert!(status.is_none_or(|status| status != "13"), "{method} cannot decode {odd:02x?}");
            Answers::new(answer).next::<()>().await;
        }
        // Some are refused or only read; the others are in the log in this order.
        let log = member.log();
        let logged: Vec<&[u8]> = log[before..].iter().filter_map(|entry| request_in(entry, number)).collect();
        assert!(logged.len() > rounds / 4, "{method}: only {} of {rounds} reached the log", logged.len());
        let mut sent = sent.iter();
        for request in logged {
            assert!(sent.any(|pair| pair.plain == request), "{method} is logged as {request:02x?}");
        }
    }
}
