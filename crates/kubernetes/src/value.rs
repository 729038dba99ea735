//! Decodes the values that a Kubernetes API server stores.
//!
//! The API server serializes an object (protobuf for most built-in kinds, JSON or CBOR for the others), may compress the
//! result, and may then encrypt it. Each layer is recognized by its first bytes. Tenants control these values in part, so
//! nesting and decompressed size are bounded.

mod cbor;
mod compression;
mod deletion;
mod encryption;
mod protobuf;
mod schema;

use serde_json::Value;

pub use self::compression::decompress;
pub use self::deletion::is_terminating;
pub use self::encryption::Encryption;

/// Maximum nesting of protobuf messages and of CBOR. It is also the limit of `serde_json`.
const MAX_DEPTH: usize = 128;

/// What a stored value contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded {
    /// A JSON object, shaped as the API serves it in the stored version.
    ///
    /// The object has no `metadata.resourceVersion`, which is not stored. If it was protobuf, fields that the API
    /// serves as `null` are left out, and a field without a known name appears under its number, such as `"#12"`. Of an
    /// unknown kind, only `apiVersion`, `kind` and `metadata` have names.
    Object(Value),
    /// Encrypted at rest: only the API server can read it.
    Encrypted(Encryption),
    /// Not a format of Kubernetes, or damaged.
    Unknown,
}

/// Decodes a stored value. Any JSON object counts as an object: only its key can tell whether Kubernetes wrote it.
pub fn decode(value: &[u8]) -> Decoded {
    if let Some(encryption) = Encryption::of(value) {
        return Decoded::Encrypted(encryption);
    }
    let object = compression::decompress(value).and_then(|plain| match plain.strip_prefix(protobuf::MAGIC) {
        Some(envelope) => protobuf::decode(envelope),
        None => self_describing(&plain),
    });
    object.filter(Value::is_object).map_or(Decoded::Unknown, Decoded::Object)
}

/// Whether a value begins like one that is encrypted at rest.
pub fn is_encrypted(value: &[u8]) -> bool {
    value.starts_with(encryption::MAGIC)
}

/// Whether a value begins like an object that is not encrypted.
pub fn is_plain_object(value: &[u8]) -> bool {
    [protobuf::MAGIC, cbor::MAGIC, compression::MAGIC, br#"{"apiVersion""#].iter().any(|start| value.starts_with(start))
}

/// Whether a value begins like an object that is not encrypted, but breaks the rules of its format.
pub fn is_malformed(value: &[u8]) -> bool {
    let is_well_formed = |plain: &[u8]| match plain.strip_prefix(protobuf::MAGIC) {
        Some(envelope) => protobuf::is_well_formed(envelope),
        None => self_describing(plain).is_some(),
    };
    is_plain_object(value) && !compression::decompress(value).is_some_and(|plain| is_well_formed(&plain))
}

/// Decodes JSON or CBOR, which need no schema.
fn self_describing(bytes: &[u8]) -> Option<Value> {
    match bytes.strip_prefix(cbor::MAGIC) {
        Some(item) => cbor::decode(item),
        None => serde_json::from_slice(bytes).ok(),
    }
}

/// Encodes bytes as base64, as Kubernetes does in JSON.
fn base64(bytes: &[u8]) -> Value {
    base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes).into()
}
