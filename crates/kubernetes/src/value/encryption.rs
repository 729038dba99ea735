//! Reads the header that encryption at rest puts before a value: `k8s:enc:PROVIDER:VERSION:NAME:`.
//!
//! Source: `k8s.io/apiserver`, `pkg/server/options/encryptionconfig` and `pkg/storage/value/encrypt`.

use std::fmt;

use dolmen_proto::fields::{Fields, Value};

pub const MAGIC: &[u8] = b"k8s:enc:";
/// The number of `keyID` in the `EncryptedObject` that follows the header of KMS v2.
const KMS_V2_KEY_ID: u64 = 2;

/// How a value is encrypted. The texts come from the value, so escape them before printing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Encryption {
    /// `aescbc`, `aesgcm`, `secretbox`, or a KMS plugin with its configured name, such as `kms v2 vault`.
    pub provider: String,
    /// The name of the key, or with KMS v2 its id. `None` if the value does not record it, as with KMS v1.
    ///
    /// A KMS plugin keeps its name when its key is rotated. So two values are known to need the same key only if they are
    /// equal in both fields and this one is `Some`.
    pub key: Option<String>,
}

impl Encryption {
    /// `None` if the value is not encrypted.
    pub fn of(value: &[u8]) -> Option<Encryption> {
        let parts: Vec<&[u8]> = value.strip_prefix(MAGIC)?.splitn(4, |byte| *byte == b':').collect();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let (provider, key) = match parts[..] {
            [b"kms", b"v2", name, object] => (format!("kms v2 {}", text(name)), kms_v2_key_id(object)),
            [b"kms", version, name, _] => (format!("kms {} {}", text(version), text(name)), None),
            [provider @ (b"aescbc" | b"aesgcm" | b"secretbox"), b"v1", key, _] => (text(provider), Some(key)),
            [provider, version, _, _] => (format!("{} {}", text(provider), text(version)), None),
            _ => ("unknown".to_owned(), None),
        };
        Some(Encryption { provider, key: key.map(text) })
    }
}

fn kms_v2_key_id(object: &[u8]) -> Option<&[u8]> {
    Fields(object).flatten().find_map(|field| match field {
        (KMS_V2_KEY_ID, Value::Bytes(id)) if !id.is_empty() => Some(id),
        _ => None,
    })
}

impl fmt::Display for Encryption {
    /// `provider aescbc, key key1`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => write!(f, "provider {}, key {key}", self.provider),
            None => write!(f, "provider {}, key not recorded", self.provider),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_named_only_if_the_value_records_it() {
        for (value, expected) in [
            (&b"k8s:enc:aescbc:v1:key1:\x01:\x02"[..], "provider aescbc, key key1"),
            (b"k8s:enc:kms:v2:vault:\x0a\x02::\x12\x03k:1\x1a\x01s", "provider kms v2 vault, key k:1"),
            (b"k8s:enc:kms:v2:vault:\x0a\x02::\x12\x03k:2\x1a\x01s", "provider kms v2 vault, key k:2"),
            (b"k8s:enc:kms:v2:vault:\x01", "provider kms v2 vault, key not recorded"),
            (b"k8s:enc:kms:v1:vault:\x12\x01k", "provider kms v1 vault, key not recorded"),
            (b"k8s:enc:other:v1:name:\x01", "provider other v1, key not recorded"),
            (b"k8s:enc:", "provider unknown, key not recorded"),
        ] {
            assert_eq!(Encryption::of(value).unwrap().to_string(), expected);
        }
        assert_eq!(Encryption::of(b"{}"), None);
    }
}
