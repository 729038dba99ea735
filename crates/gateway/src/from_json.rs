//! Converts a JSON value to an encoded message.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use crate::read::{Reader, Token, TokenKind, is_word};
use crate::schema::{Enum, Field, Kind, Message};
use crate::{Invalid, MAX_DEPTH};

const fn base64(alphabet: &base64::alphabet::Alphabet, padding: DecodePaddingMode) -> GeneralPurpose {
    let config = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true).with_decode_padding_mode(padding);
    GeneralPurpose::new(alphabet, config)
}

static STANDARD: GeneralPurpose = base64(&base64::alphabet::STANDARD, DecodePaddingMode::RequireCanonical);
static STANDARD_BARE: GeneralPurpose = base64(&base64::alphabet::STANDARD, DecodePaddingMode::RequireNone);
static URL_SAFE: GeneralPurpose = base64(&base64::alphabet::URL_SAFE, DecodePaddingMode::RequireCanonical);
static URL_SAFE_BARE: GeneralPurpose = base64(&base64::alphabet::URL_SAFE, DecodePaddingMode::RequireNone);

/// Encodes the message that `json` represents. `json` is one complete value, as delimited by
/// [`Scanner`](crate::Scanner).
///
/// # Errors
/// The value does not match the schema; the text contains the position.
pub fn from_json(schema: &Message, json: &[u8]) -> Result<Vec<u8>, Invalid> {
    let mut decoder = Decoder { reader: Reader::new(json), encoded: Encoded::default(), depth: 0 };
    decoder.message(schema)?;
    Ok(decoder.encoded.finish())
}

struct Decoder<'a> {
    reader: Reader<'a>,
    encoded: Encoded,
    depth: usize,
}

impl Decoder<'_> {
    fn message(&mut self, schema: &Message) -> Result<(), Invalid> {
        if self.depth == MAX_DEPTH {
            return Err(Invalid("proto: exceeded max recursion depth".into()));
        }
        self.depth += 1;
        let open = self.reader.next()?;
        if open.kind != TokenKind::Object {
            return Err(self.reader.unexpected(&open));
        }
        // Vectors are fast enough: messages have a dozen fields at most.
        let (mut seen, mut one_ofs) = (Vec::new(), Vec::new());
        loop {
            let name = self.reader.next()?;
            let TokenKind::String(text) = &name.kind else { break };
            let Some(field) = schema.by_name(text) else {
                self.reader.skip()?;
                continue;
            };
            if seen.contains(&field.number) {
                return Err(self.reader.error(name.at, &format!("duplicate field {}", name.raw())));
            }
            seen.push(field.number);
            if self.reader.peek()?.kind == TokenKind::Null {
                self.reader.skip()?;
                continue;
            }
            if field.list {
                self.list(field)?;
                continue;
            }
            if let Some(one_of) = field.one_of {
                if one_ofs.contains(&one_of) {
                    let text = format!("error parsing {}, oneof {one_of} is already set", name.raw());
                    return Err(self.reader.error(name.at, &text));
                }
                one_ofs.push(one_of);
            }
            self.value(field)?;
        }
        self.depth -= 1;
        Ok(())
    }

    fn list(&mut self, field: &Field) -> Result<(), Invalid> {
        let open = self.reader.next()?;
        if open.kind != TokenKind::Array {
            return Err(self.reader.unexpected(&open));
        }
        while self.reader.peek()?.kind != TokenKind::ArrayEnd {
            self.value(field)?;
        }
        self.reader.next().map(drop)
    }

    fn value(&mut self, field: &Field) -> Result<(), Invalid> {
        if let Kind::Message(schema) = field.kind {
            let begun = self.encoded.begin(field.number);
            self.message(schema)?;
            self.encoded.end(begun);
            return Ok(());
        }
        let token = self.reader.next()?;
        // A default value is only encoded in a list or a `oneof`; other fields omit it.
        let explicit = field.list || field.one_of.is_some();
        match scalar(field.kind, &token) {
            Some(Scalar::Number(value)) if value != 0 || explicit => self.encoded.number(field.number, value),
            Some(Scalar::Bytes(value)) if !value.is_empty() || explicit => self.encoded.bytes(field.number, &value),
            Some(_) => {}
            None => {
                let (kind, name) = (field.kind.name(), field.json_name);
                let text = format!("invalid value for {kind} field {name}: {}", token.raw());
                return Err(self.reader.error(token.at, &text));
            }
        }
        Ok(())
    }
}

/// A scalar in its encoded form.
enum Scalar<'a> {
    Number(u64),
    Bytes(Cow<'a, [u8]>),
    /// An unknown name of an enum.
    Unknown,
}

fn scalar<'t>(kind: Kind, token: &'t Token<'_>) -> Option<Scalar<'t>> {
    Some(match (kind, &token.kind) {
        (Kind::Bool, TokenKind::Bool(value)) => Scalar::Number((*value).into()),
        (Kind::String, TokenKind::String(text)) => Scalar::Bytes(text.as_bytes().into()),
        (Kind::Bytes, TokenKind::String(text)) => Scalar::Bytes(bytes(text)?.into()),
        (Kind::Enum(schema), TokenKind::String(text)) => named(schema, text),
        // Encoded as 64 bits, sign-extended.
        (Kind::Enum(_), TokenKind::Number) => {
            Scalar::Number(i64::from(i32::try_from(integer(token.raw)?).ok()?) as u64)
        }
        (Kind::Int64, _) => Scalar::Number(i64::try_from(any_integer(token)?).ok()? as u64),
        (Kind::Uint32, _) => Scalar::Number(u32::try_from(any_integer(token)?).ok()?.into()),
        (Kind::Uint64, _) => Scalar::Number(u64::try_from(any_integer(token)?).ok()?),
        _ => return None,
    })
}

fn named<'t>(schema: &Enum, name: &str) -> Scalar<'t> {
    let value = schema.values.iter().find(|(known, _)| *known == name);
    value.map_or(Scalar::Unknown, |(_, number)| Scalar::Number(i64::from(*number) as u64))
}

fn bytes(text: &str) -> Option<Vec<u8>> {
    let url_safe = text.contains(['-', '_']);
    let engine = match (url_safe, text.len().is_multiple_of(4)) {
        (false, true) => &STANDARD,
        (false, false) => &STANDARD_BARE,
        (true, true) => &URL_SAFE,
        (true, false) => &URL_SAFE_BARE,
    };
    // Go's decoder skips line breaks.
    let broken = text.contains(['\r', '\n']);
    if broken { engine.decode(text.replace(['\r', '\n'], "")) } else { engine.decode(text) }.ok()
}

/// An integer written as a number, or as a string that begins with one.
fn any_integer(token: &Token<'_>) -> Option<i128> {
    match &token.kind {
        TokenKind::Number => integer(token.raw),
        TokenKind::String(text) if text.trim().len() == text.len() => {
            let len = text.bytes().take_while(|byte| is_word(*byte)).count();
            integer(&text.as_bytes()[..len])
        }
        _ => None,
    }
}

/// Parses a JSON number that is an integer, in any notation, with at most 20 digits.
fn integer(text: &[u8]) -> Option<i128> {
    let text = std::str::from_utf8(text).ok()?;
    let (negative, text) = text.strip_prefix('-').map_or((false, text), |text| (true, text));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) || whole.len() > 1 && whole.starts_with('0') {
        return None;
    }
    let (whole, fraction) = (whole.trim_start_matches('0'), fraction.trim_end_matches('0'));
    if whole.is_empty() && fraction.is_empty() {
        return Some(0);
    }
    let exponent: i32 = exponent.parse().ok()?;
    // The digits before and after the decimal point, to which zeros are added or removed according to the exponent.
    let places = exponent.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    if places > 20 {
        return None;
    }
    let digits = format!("{whole}{fraction}");
    let digits = match usize::try_from(places) {
        Ok(zeros) => format!("{digits}{}", "0".repeat(zeros)),
        Err(_) => {
            let (kept, zeros) = digits.split_at_checked(digits.len().checked_sub(places.unsigned_abs() as usize)?)?;
            if zeros.bytes().any(|byte| byte != b'0') {
                return None;
            }
            kept.to_owned()
        }
    };
    let value: i128 = digits.parse().ok()?;
    Some(if negative { -value } else { value })
}

/// An encoded message. The lengths of nested messages are inserted in one pass at the end, because they are known last.
#[derive(Default)]
struct Encoded {
    bytes: Vec<u8>,
    /// The position and value of each length, ordered by position.
    lengths: Vec<(usize, usize)>,
    /// Number of bytes that these lengths take.
    added: usize,
}

/// A nested message being written.
struct OpenMessage {
    length: usize,
    added: usize,
}

impl Encoded {
    fn number(&mut self, field: u32, value: u64) {
        encode_key(field, WireType::Varint, &mut self.bytes);
        encode_varint(value, &mut self.bytes);
    }

    fn bytes(&mut self, field: u32, value: &[u8]) {
        encode_key(field, WireType::LengthDelimited, &mut self.bytes);
        encode_varint(value.len() as u64, &mut self.bytes);
        self.bytes.extend_from_slice(value);
    }

    fn begin(&mut self, field: u32) -> OpenMessage {
        encode_key(field, WireType::LengthDelimited, &mut self.bytes);
        self.lengths.push((self.bytes.len(), 0));
        OpenMessage { length: self.lengths.len() - 1, added: self.added }
    }

    fn end(&mut self, begun: OpenMessage) {
        let (at, length) = &mut self.lengths[begun.length];
        *length = self.bytes.len() - *at + self.added - begun.added;
        self.added += encoded_len_varint(*length as u64);
    }

    fn finish(self) -> Vec<u8> {
        if self.lengths.is_empty() {
            return self.bytes;
        }
        let mut whole = Vec::with_capacity(self.bytes.len() + self.added);
        let mut copied = 0;
        for (at, length) in self.lengths {
            whole.extend_from_slice(&self.bytes[copied..at]);
            encode_varint(length as u64, &mut whole);
            copied = at;
        }
        whole.extend_from_slice(&self.bytes[copied..]);
        whole
    }
}

#[cfg(test)]
mod tests {
    use dolmen_proto::etcdserverpb::compare::TargetUnion;
    use dolmen_proto::etcdserverpb::request_op::Request;
    use dolmen_proto::etcdserverpb::{
        Compare, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
    };
    use prost::Message as _;

    use super::*;
    use crate::Method;

    fn from(path: &str, json: &str) -> Result<Vec<u8>, String> {
        from_json(Method::find(path).unwrap().takes, json.as_bytes()).map_err(|invalid| invalid.0)
    }

    fn range(json: &str) -> Result<RangeRequest, String> {
        from("/etcdserverpb.KV/Range", json).map(|bytes| RangeRequest::decode(&bytes[..]).unwrap())
    }

    #[test]
    fn both_field_names_are_accepted_and_unknown_fields_are_skipped() {
        let expected = RangeRequest { key: "foo".into(), range_end: "fop".into(), limit: 5, ..Default::default() };
        let json = r#"{"key":"Zm9v", "rangeEnd":"Zm9w", "limit":"5", "x":{"y":[{}]}, "sort_order":"NOPE"}"#;
        assert_eq!(range(json).unwrap(), expected);
        assert_eq!(range(r#"{"key":"Zm9v","range_end":"Zm9w","limit":5,"revision":null}"#).unwrap(), expected);
        assert_eq!(from("/etcdserverpb.KV/Range", r#"{"key":"","limit":"0","serializable":false}"#).unwrap(), []);
    }

    #[test]
    fn integers_are_numbers_or_text_however_written() {
        for (json, expected) in [
            ("10", Some(10)),
            (r#""10""#, Some(10)),
            ("1e1", Some(10)),
            ("100.0e-1", Some(10)),
            ("0.01E+3", Some(10)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("1.5", None),
            ("1e30", None),
            (r#"" 1""#, None),
            (r#""""#, None),
            (r#""0x1""#, None),
            (r#""01""#, None),
            ("true", None),
        ] {
            let got = range(&format!("{{\"limit\":{json}}}"));
            assert_eq!(got.clone().ok().map(|range| range.limit), expected, "{json}: {got:?}");
        }
        assert!(from("/etcdserverpb.Cluster/MemberRemove", r#"{"ID":"18446744073709551615"}"#).is_ok());
        assert!(from("/etcdserverpb.Cluster/MemberRemove", r#"{"ID":-1}"#).is_err());
    }

    #[test]
    fn bytes_are_base64_of_either_alphabet() {
        for (text, expected) in [
            ("+/8=", Some(&[0xfb, 0xff][..])),
            ("-_8=", Some(&[0xfb, 0xff])),
            ("-_8", Some(&[0xfb, 0xff])),
            ("aa==", Some(b"i")),
            (r"Zm\n9v\r\n", Some(b"foo")),
            ("Zm9", Some(b"fo")),
            ("-/8=", None),
            ("Zm9v=", None),
            ("Z", None),
            ("foo!", None),
        ] {
            let got = range(&format!("{{\"key\":\"{text}\"}}")).ok().map(|range| range.key);
            assert_eq!(got.as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn nested_messages_get_length_prefixes() {
        let put = PutRequest { key: "k".into(), value: vec![7; 300].into(), ..Default::default() };
        let inner = TxnRequest {
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }; 2],
            ..Default::default()
        };
        let compare =
            Compare { key: "k".into(), result: 1, target_union: Some(TargetUnion::Version(0)), ..Default::default() };
        let failure = vec![RequestOp { request: Some(Request::RequestTxn(inner)) }, RequestOp { request: None }];
        let expected = TxnRequest { compare: vec![compare], success: Vec::new(), failure };
        let put = format!(r#"{{"requestPut":{{"key":"aw","value":"{}"}}}}"#, "BwcH".repeat(100));
        let json = format!(
            r#"{{"failure":[{{"request_txn":{{"success":[{put},{put}]}}}},{{}}],
                "compare":[{{"result":"GREATER","version":"0","key":"aw==","lease":null}}]}}"#
        );
        let bytes = from("/etcdserverpb.KV/Txn", &json).unwrap();
        assert_eq!(TxnRequest::decode(&bytes[..]).unwrap(), expected);
    }

    #[test]
    fn lists_of_enums_take_names_and_numbers() {
        let bytes = from("/etcdserverpb.Watch/Watch", r#"{"create_request":{"filters":["NOPUT",1,"WHAT"]}}"#).unwrap();
        let expected = WatchCreateRequest { filters: vec![0, 1], ..Default::default() };
        assert_eq!(WatchRequest::decode(&bytes[..]).unwrap(), expected.into_request());
        let bytes = from("/etcdserverpb.Lease/LeaseGrant", r#"{"TTL":"-1"}"#).unwrap();
        assert_eq!(LeaseGrantRequest::decode(&bytes[..]).unwrap(), LeaseGrantRequest { ttl: -1, id: 0 });
    }

    trait IntoRequest {
        fn into_request(self) -> WatchRequest;
    }

    impl IntoRequest for WatchCreateRequest {
        fn into_request(self) -> WatchRequest {
            use dolmen_proto::etcdserverpb::watch_request::RequestUnion;
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(self)) }
        }
    }

    /// Each text is etcd 3.7.3's response.
    #[test]
    fn schema_errors_have_the_texts_of_go() {
        for (json, expected) in [
            ("null", "proto: syntax error (line 1:1): unexpected token null"),
            (r#"{"key":5}"#, "proto: (line 1:8): invalid value for bytes field key: 5"),
            (r#"{"key":"Zm9v","key":"Zm9v"}"#, "proto: (line 1:15): duplicate field \"key\""),
            (
                "{\n \"serializable\":\"true\"}",
                "proto: (line 2:17): invalid value for bool field serializable: \"true\"",
            ),
            (r#"{"rangeEnd":[]}"#, "proto: (line 1:13): invalid value for bytes field rangeEnd: ["),
            (r#"{"key":"\ud800"}"#, "proto: unexpected EOF"),
            (r#"{"key":"\ud800abcdef"}"#, "proto: syntax error (line 1:8): invalid escape code \"abcdef\" in string"),
        ] {
            assert_eq!(range(json).unwrap_err(), expected);
        }
        let txn = |json: &str| from("/etcdserverpb.KV/Txn", json).unwrap_err();
        assert_eq!(
            txn(r#"{"compare":[{"key":"Zm9v","version":"0","value":"aa=="}]}"#),
            "proto: (line 1:41): error parsing \"value\", oneof etcdserverpb.Compare.target_union is already set"
        );
        assert_eq!(txn(r#"{"compare":{}}"#), "proto: syntax error (line 1:12): unexpected token {");
        let deep = r#"{"success":[{"request_txn":"#.repeat(60) + "{}" + &"}]}".repeat(60);
        assert_eq!(txn(&deep), "proto: exceeded max recursion depth");
    }
}
