//! Converts an encoded message to JSON.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::MAX_DEPTH;
use crate::schema::{Field, Kind, Message};

/// The bytes are not a message of the expected type, or its fields are not in the order of their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Appends the message in `encoded` to `json`. Its fields must be in the order of their numbers, as every encoder
/// writes them.
///
/// # Errors
/// `encoded` is not such a message. Part of it may have been written.
pub fn to_json(schema: &Message, encoded: &[u8], json: &mut String) -> Result<(), Malformed> {
    message(schema, encoded, json, 0)
}

/// Appends a JSON string, with Go's escapes.
pub fn put_text(text: &str, json: &mut String) {
    json.push('"');
    let mut plain = 0;
    for (at, byte) in text.bytes().enumerate() {
        if byte >= b' ' && byte != b'"' && byte != b'\\' {
            continue;
        }
        json.push_str(&text[plain..at]);
        plain = at + 1;
        match byte {
            b'"' => json.push_str("\\\""),
            b'\\' => json.push_str("\\\\"),
            0x08 => json.push_str("\\b"),
            0x0c => json.push_str("\\f"),
            b'\n' => json.push_str("\\n"),
            b'\r' => json.push_str("\\r"),
            b'\t' => json.push_str("\\t"),
            _ => put(json, format_args!("\\u{byte:04x}")),
        }
    }
    json.push_str(&text[plain..]);
    json.push('"');
}

fn put(json: &mut String, arguments: std::fmt::Arguments<'_>) {
    json.write_fmt(arguments).expect("writing to a string cannot fail");
}

fn message(schema: &Message, mut encoded: &[u8], json: &mut String, depth: usize) -> Result<(), Malformed> {
    if depth == MAX_DEPTH {
        return Err(Malformed);
    }
    json.push('{');
    let mut before = 0;
    let mut is_first = true;
    while !encoded.is_empty() {
        let (number, wire) = decode_key(&mut encoded).map_err(|_| Malformed)?;
        let Some(field) = schema.by_number(number) else {
            skip_field(wire, number, &mut encoded, DecodeContext::default()).map_err(|_| Malformed)?;
            continue;
        };
        let goes_on = number == before && field.list;
        if number < before || number == before && !field.list {
            return Err(Malformed);
        }
        let value = Value::read(wire, &mut encoded)?;
        if !field.list && field.one_of.is_none() && value.is_default(field.kind) {
            continue;
        }
        if goes_on {
            json.push(',');
        } else {
            close_list(schema, before, json);
            if !is_first {
                json.push(',');
            }
            put(json, format_args!("\"{}\":", field.name));
            if field.list {
                json.push('[');
            }
        }
        (before, is_first) = (number, false);
        put_value(field, value, json, depth)?;
    }
    close_list(schema, before, json);
    json.push('}');
    Ok(())
}

/// Closes the list if the last field was one.
fn close_list(schema: &Message, number: u32, json: &mut String) {
    if schema.by_number(number).is_some_and(|field| field.list) {
        json.push(']');
    }
}

#[derive(Clone, Copy)]
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    fn read(wire: WireType, encoded: &mut &'a [u8]) -> Result<Self, Malformed> {
        if wire == WireType::SixtyFourBit {
            let (bits, rest) = encoded.split_first_chunk().ok_or(Malformed)?;
            *encoded = rest;
            return Ok(Self::Number(u64::from_le_bytes(*bits)));
        }
        let number = decode_varint(encoded).map_err(|_| Malformed)?;
        match wire {
            WireType::Varint => Ok(Self::Number(number)),
            WireType::LengthDelimited => {
                let len = usize::try_from(number).map_err(|_| Malformed)?;
                let (value, rest) = encoded.split_at_checked(len).ok_or(Malformed)?;
                *encoded = rest;
                Ok(Self::Bytes(value))
            }
            // etcd's messages use no other wire types.
            _ => Err(Malformed),
        }
    }

    fn is_default(self, kind: Kind) -> bool {
        match self {
            Self::Number(number) => number == 0,
            Self::Bytes(bytes) => bytes.is_empty() && !matches!(kind, Kind::Message(_)),
        }
    }
}

fn put_value(field: &Field, value: Value<'_>, json: &mut String, depth: usize) -> Result<(), Malformed> {
    match (field.kind, value) {
        (Kind::Message(schema), Value::Bytes(encoded)) => message(schema, encoded, json, depth + 1)?,
        (Kind::String, Value::Bytes(text)) => put_text(std::str::from_utf8(text).map_err(|_| Malformed)?, json),
        (Kind::Bytes, Value::Bytes(bytes)) => {
            json.push('"');
            STANDARD.encode_string(bytes, json);
            json.push('"');
        }
        // Numbers in a list are packed into one field.
        (_, Value::Bytes(mut packed)) if field.list && !packed.is_empty() => loop {
            put_number(field.kind, decode_varint(&mut packed).map_err(|_| Malformed)?, json);
            if packed.is_empty() {
                break;
            }
            json.push(',');
        },
        (Kind::Message(_) | Kind::String | Kind::Bytes, _) | (_, Value::Bytes(_)) => return Err(Malformed),
        (kind, Value::Number(number)) => put_number(kind, number, json),
    }
    Ok(())
}

fn put_number(kind: Kind, number: u64, json: &mut String) {
    match kind {
        Kind::Bool => put(json, format_args!("{}", number != 0)),
        Kind::Double => match f64::from_bits(number) {
            finite if finite.is_finite() => put(json, format_args!("{finite}")),
            f64::INFINITY => json.push_str("\"Infinity\""),
            f64::NEG_INFINITY => json.push_str("\"-Infinity\""),
            _ => json.push_str("\"NaN\""),
        },
        Kind::Uint32 => put(json, format_args!("{}", number as u32)),
        Kind::Int64 => put(json, format_args!("\"{}\"", number as i64)),
        Kind::Enum(schema) => match schema.values.iter().find(|(_, known)| *known == number as i32) {
            Some((name, _)) => put(json, format_args!("\"{name}\"")),
            None => put(json, format_args!("{}", number as i32)),
        },
        Kind::Uint64 | Kind::String | Kind::Bytes | Kind::Message(_) => put(json, format_args!("\"{number}\"")),
    }
}

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb::response_op::Response;
    use dolmen_proto::etcdserverpb::{
        AlarmMember, AlarmResponse, Member, MemberListResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp,
        StatusResponse, TxnResponse, WatchCreateRequest, WatchResponse,
    };
    use dolmen_proto::mvccpb::{Event, KeyValue};
    use prost::Message as _;

    use super::*;
    use crate::Method;

    fn json(path: &str, message: &impl prost::Message) -> String {
        let mut json = String::new();
        to_json(Method::find(path).unwrap().gives, &message.encode_to_vec(), &mut json).unwrap();
        json
    }

    fn header() -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: u64::MAX, member_id: 7, revision: 3, raft_term: 0 })
    }

    const HEADER: &str = r#""header":{"cluster_id":"18446744073709551615","member_id":"7","revision":"3"}"#;

    #[test]
    fn a_double_is_a_number_if_json_has_it() {
        use dolmen_proto::dolmen::v1::DescribeResponse;
        for (cpu_throttled, text) in [(0.25, "0.25"), (f64::NAN, r#""NaN""#), (f64::INFINITY, r#""Infinity""#)] {
            let written =
                json("/dolmen.v1.Inspect/Describe", &DescribeResponse { cpu_throttled, ..Default::default() });
            assert_eq!(written, format!(r#"{{"cpu_throttled":{text}}}"#));
        }
    }

    #[test]
    fn responses_match_those_of_etcd() {
        let kv = KeyValue {
            key: "foo".into(),
            create_revision: 2,
            value: vec![0xfb, 0xff].into(),
            lease: -1,
            ..Default::default()
        };
        let kvs = vec![kv.clone(), KeyValue { key: "b".into(), ..Default::default() }];
        assert_eq!(
            json("/etcdserverpb.KV/Range", &RangeResponse { header: header(), kvs, more: true, count: 5 }),
            format!(
                r#"{{{HEADER},"kvs":[{{"key":"Zm9v","create_revision":"2","value":"+/8=","lease":"-1"}},{{"key":"Yg=="}}],"more":true,"count":"5"}}"#
            )
        );
        let events = vec![Event { r#type: 1, kv: Some(kv), prev_kv: None }, Event { r#type: 9, ..Default::default() }];
        assert_eq!(
            json("/etcdserverpb.Watch/Watch", &WatchResponse { watch_id: 4, events, ..Default::default() }),
            r#"{"watch_id":"4","events":[{"type":"DELETE","kv":{"key":"Zm9v","create_revision":"2","value":"+/8=","lease":"-1"}},{"type":9}]}"#
        );
        let alarms = vec![AlarmMember { member_id: 5, alarm: 1 }, AlarmMember::default()];
        assert_eq!(
            json("/etcdserverpb.Maintenance/Alarm", &AlarmResponse { header: None, alarms }),
            r#"{"alarms":[{"memberID":"5","alarm":"NOSPACE"},{}]}"#
        );
        assert_eq!(json("/etcdserverpb.KV/Put", &PutResponse::default()), "{}");
    }

    #[test]
    fn an_empty_oneof_field_is_still_written() {
        let put = ResponseOp { response: Some(Response::ResponsePut(PutResponse::default())) };
        let txn = TxnResponse {
            header: Some(ResponseHeader::default()),
            succeeded: true,
            responses: vec![put, ResponseOp::default()],
        };
        assert_eq!(
            json("/etcdserverpb.KV/Txn", &txn),
            r#"{"header":{},"succeeded":true,"responses":[{"response_put":{}},{}]}"#
        );
    }

    #[test]
    fn texts_are_escaped() {
        let member = Member {
            name: "a\"\\\n\u{1}\u{e9}/<".into(),
            peer_ur_ls: vec!["x".into(), String::new()],
            ..Default::default()
        };
        let members = MemberListResponse { header: None, members: vec![member] };
        assert_eq!(
            json("/etcdserverpb.Cluster/MemberList", &members),
            "{\"members\":[{\"name\":\"a\\\"\\\\\\n\\u0001\u{e9}/<\",\"peerURLs\":[\"x\",\"\"]}]}"
        );
        let status = StatusResponse {
            version: "3.7.3".into(),
            errors: vec!["e".into()],
            is_learner: true,
            ..Default::default()
        };
        assert_eq!(
            json("/etcdserverpb.Maintenance/Status", &status),
            r#"{"version":"3.7.3","errors":["e"],"isLearner":true}"#
        );
    }

    #[test]
    fn packed_numbers_are_a_list() {
        let create = Method::find("/etcdserverpb.Watch/Watch").unwrap().takes.by_number(1).unwrap();
        let Kind::Message(create) = create.kind else { panic!("a message") };
        let mut json = String::new();
        let request = WatchCreateRequest { filters: vec![0, 1, 7], watch_id: 1, ..Default::default() };
        to_json(create, &request.encode_to_vec(), &mut json).unwrap();
        assert_eq!(json, r#"{"filters":["NOPUT","NODELETE",7],"watch_id":"1"}"#);
    }

    #[test]
    fn malformed_messages_are_refused() {
        let range = Method::find("/etcdserverpb.KV/Range").unwrap().gives;
        for bytes in
            [&[0x08][..], &[0x12, 5, 0], &[0x20, 1, 0x18, 1], &[0x0a, 0, 0x0a, 0], &[0x12, 2, 8, 1], &[0xff; 12]]
        {
            assert_eq!(to_json(range, bytes, &mut String::new()), Err(Malformed), "{bytes:?}");
        }
        // A field of a newer server.
        let mut json = String::new();
        to_json(range, &[0x20, 1, 0xa2, 6, 1, 0], &mut json).unwrap();
        assert_eq!(json, r#"{"count":"1"}"#);
    }
}
