//! The cluster record: what remains of a cluster when all its volumes are lost.

use dolmen_types::{ClusterId, hex_id};
use serde::{Deserialize, Serialize};

use crate::{MAX_PODS, Nonce, Ordinal};

const VERSION: u32 = 1;

/// Names the cluster of a StatefulSet. Without it, empty pods could not tell an installation from a total loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub cluster: ClusterId,
    /// The nonces of the founders, by ordinal. Empty if the record was written for a cluster that already ran. For a
    /// [fork](crate::copied), the nonce of its only founder.
    pub founders: Vec<Nonce>,
    /// The token of the backup from which the founders start.
    pub restore_token: Option<String>,
    /// The number of ordinals whose volumes may hold data, even while the StatefulSet has fewer replicas.
    pub pods: Ordinal,
}

/// Why a text is not a valid cluster record.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("it has version {0}, and this release knows version {VERSION}")]
    Version(u32),
    #[error("it is malformed: {0}")]
    Malformed(String),
}

/// The JSON form. Ids are hexadecimal, as etcd's tools print them.
#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    cluster: String,
    founders: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restore_token: Option<String>,
    pods: Ordinal,
}

#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

impl Record {
    /// The text that is stored.
    pub fn encode(&self) -> String {
        let stored = Stored {
            version: VERSION,
            cluster: hex_id(self.cluster),
            founders: self.founders.iter().map(Nonce::to_string).collect(),
            restore_token: self.restore_token.clone(),
            pods: self.pods,
        };
        serde_json::to_string(&stored).expect("a record is plain strings and numbers")
    }

    /// Reads the text of [`Record::encode`].
    ///
    /// # Errors
    /// See [`RecordError`].
    pub fn decode(text: &str) -> Result<Self, RecordError> {
        let malformed = |error: serde_json::Error| RecordError::Malformed(error.to_string());
        let Versioned { version } = serde_json::from_str(text).map_err(malformed)?;
        if version != VERSION {
            return Err(RecordError::Version(version));
        }
        let Stored { cluster, founders, restore_token, pods, .. } = serde_json::from_str(text).map_err(malformed)?;
        if pods > MAX_PODS || founders.len() > MAX_PODS as usize {
            return Err(RecordError::Malformed(format!("more than {MAX_PODS} pods")));
        }
        let id = |hex: &String| {
            let id = u64::from_str_radix(hex, 16).ok().and_then(Nonce::new);
            id.ok_or_else(|| RecordError::Malformed(format!("invalid id {hex:?}")))
        };
        let founders = founders.iter().map(id).collect::<Result<_, _>>()?;
        Ok(Self { cluster: id(&cluster)?.get(), founders, restore_token, pods })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::id;

    /// A stored sample of version 1.
    const FIRST: &str = r#"{"version":1,"cluster":"c1","founders":["a","1f"],"restore_token":"t","pods":3}"#;

    #[test]
    fn version_1_is_read_and_written() {
        let record = Record { cluster: 0xc1, founders: vec![id(10), id(31)], restore_token: Some("t".into()), pods: 3 };
        assert_eq!(Record::decode(FIRST).as_ref(), Ok(&record));
        assert_eq!(record.encode(), FIRST);
    }

    #[test]
    fn other_texts_are_never_taken_for_an_empty_record() {
        assert_eq!(Record::decode(r#"{"version":2}"#), Err(RecordError::Version(2)));
        for text in ["{}".to_owned(), "null".into(), FIRST.replace("1f", "0"), FIRST.replace(":3", ":4000000000")] {
            assert!(matches!(Record::decode(&text), Err(RecordError::Malformed(_))), "{text}");
        }
    }
}
