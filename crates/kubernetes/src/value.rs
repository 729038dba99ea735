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
    let starts = [protobuf::MAGIC, cbor::MAGIC, compression::MAGIC, br#"{"apiVersion""#, br#"{"kind":""#];
    starts.iter().any(|start| value.starts_with(start))
}

/// Whether a value begins like an object that is not encrypted, but breaks the rules of its format.
///
/// A value that only exceeds a limit of this decoder is not malformed: an API server may well read it.
pub fn is_malformed(value: &[u8]) -> bool {
    if !is_plain_object(value) {
        return false;
    }
    let Some(plain) = compression::decompress(value) else { return !compression::is_beyond_limits(value) };
    if let Some(envelope) = plain.strip_prefix(protobuf::MAGIC) {
        !protobuf::is_well_formed(envelope)
    } else if let Some(item) = plain.strip_prefix(cbor::MAGIC) {
        cbor::is_malformed(item)
    } else {
        // `serde_json` has no error code for its limit.
        let is_too_deep = |error: &serde_json::Error| error.to_string().starts_with("recursion limit exceeded");
        serde_json::from_slice::<Value>(&plain).is_err_and(|error| !is_too_deep(&error))
    }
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
