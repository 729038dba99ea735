//! Converts the CBOR that Kubernetes writes to JSON.
//!
//! Kubernetes writes text as byte strings, marks real bytes with a tag, and uses no indefinite lengths.
//! Source: `k8s.io/apimachinery`, `pkg/runtime/serializer/cbor/internal/modes/encode.go`.

use minicbor::Decoder;
use minicbor::data::Type;
use serde_json::{Number, Value};

use super::{MAX_DEPTH, base64};

/// The tag "self-described CBOR".
pub const MAGIC: &[u8] = b"\xd9\xd9\xf7";
/// The tag "expected conversion to base64".
const BASE64: u64 = 22;

/// Decodes the one item that follows [`MAGIC`].
pub fn decode(bytes: &[u8]) -> Option<Value> {
    only_item(bytes, &mut false)
}

/// Whether [`decode`] fails for another reason than its limit on nesting.
pub fn is_malformed(bytes: &[u8]) -> bool {
    let mut is_too_deep = false;
    only_item(bytes, &mut is_too_deep).is_none() && !is_too_deep
}

fn only_item(bytes: &[u8], is_too_deep: &mut bool) -> Option<Value> {
    let mut decoder = Decoder::new(bytes);
    item(&mut decoder, 0, is_too_deep).filter(|_| decoder.position() == bytes.len())
}

fn item(decoder: &mut Decoder<'_>, depth: usize, is_too_deep: &mut bool) -> Option<Value> {
    if depth > MAX_DEPTH {
        *is_too_deep = true;
        return None;
    }
    Some(match decoder.datatype().ok()? {
        Type::Null => decoder.null().map(|()| Value::Null).ok()?,
        Type::Bool => decoder.bool().ok()?.into(),
        Type::U8 | Type::U16 | Type::U32 | Type::U64 => decoder.u64().ok()?.into(),
        Type::I8 | Type::I16 | Type::I32 | Type::I64 => decoder.i64().ok()?.into(),
        Type::F16 => Number::from_f64(half_float(decoder)?)?.into(),
        Type::F32 | Type::F64 => Number::from_f64(decoder.f64().ok()?)?.into(),
        Type::Bytes | Type::String => text(decoder)?.into(),
        Type::Tag if decoder.tag().ok()?.as_u64() == BASE64 => base64(decoder.bytes().ok()?),
        // Collecting into an `Option` reserves nothing, so a false length costs no memory.
        Type::Array => {
            (0..decoder.array().ok()??).map(|_| item(decoder, depth + 1, is_too_deep)).collect::<Option<_>>()?
        }
        Type::Map => {
            let entries =
                (0..decoder.map().ok()??).map(|_| Some((text(decoder)?, item(decoder, depth + 1, is_too_deep)?)));
            Value::Object(entries.collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

fn text(decoder: &mut Decoder<'_>) -> Option<String> {
    match decoder.datatype().ok()? {
        Type::Bytes => Some(String::from_utf8_lossy(decoder.bytes().ok()?).into_owned()),
        _ => decoder.str().ok().map(str::to_owned),
    }
}

/// Reads a finite 16-bit float. `minicbor` would need several more crates for it.
fn half_float(decoder: &mut Decoder<'_>) -> Option<f64> {
    let start = decoder.position() + 1;
    let bits = u16::from_be_bytes(*decoder.input().get(start..)?.first_chunk()?);
    decoder.set_position(start + 2);
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match i32::from((bits >> 10) & 0x1f) {
        0 => fraction * 2f64.powi(-24),
        31 => return None,
        exponent => (fraction + 1024.0) * 2f64.powi(exponent - 25),
    };
    Some(if bits >> 15 == 0 { magnitude } else { -magnitude })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cbor_items_decode_to_kubernetes_json() {
        for (bytes, expected) in [
            (&b"\xa2\x41a\x42hi\x61b\xd6\x42hi"[..], json!({"a": "hi", "b": "aGk="})),
            (b"\x84\xf6\xf5\x19\x03\xe8\x38\x63", json!([null, true, 1000, -100])),
            // The examples of RFC 8949, appendix A.
            (b"\x84\xf9\x3e\x00\xf9\xc4\x00\xf9\x7b\xff\xf9\x00\x01", json!([1.5, -4.0, 65504.0, 2f64.powi(-24)])),
            (b"\x82\xfa\x47\xc3\x50\x00\xfb\x3f\xf1\x99\x99\x99\x99\x99\x9a", json!([100_000.0, 1.1])),
        ] {
            assert_eq!(decode(bytes), Some(expected));
        }
    }

    #[test]
    fn malformed_and_unbounded_items_are_refused() {
        let deep = [vec![0x81; 100_000], vec![0]].concat();
        let huge = b"\x9b\x7f\xff\xff\xff\xff\xff\xff\xff";
        for bytes in [&b""[..], b"\x00\x00", b"\xa1\x01\x01", b"\xf9\x7c\x00", b"\xf9\x00", b"\xc2\x41a", huge, &deep] {
            assert_eq!(decode(bytes), None, "{:?}", bytes.get(..3));
        }
    }
}
