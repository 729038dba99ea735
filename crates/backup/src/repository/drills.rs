//! The results of drills, and their records in a repository:
//! `drill/<time>-<took>-<revision>`, which are empty objects. Only the newest one is kept.

use bytes::Bytes;
use dolmen_env::RealClock;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::repository::Repository;
use crate::storage::objects::Listed;

/// A successful drill: a state was restored and started as a member, and had the expected `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drill {
    pub revision: i64,
    /// When the drill ended, in milliseconds since 1970.
    #[serde(rename = "timeUnixMillis")]
    pub time_ms: u64,
    /// Time from reading the first byte until the member responded, in milliseconds: how long a recovery from this
    /// repository takes.
    #[serde(rename = "tookMillis")]
    pub took_ms: u64,
}

/// The result of a drill, which `dolmen backup drill -w json` prints and the server reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum DrillReport {
    Passed {
        repository: String,
        #[serde(rename = "hashKV")]
        hash_kv: u64,
        #[serde(flatten)]
        drill: Drill,
    },
    Failed {
        error: DrillError,
    },
}

/// Why a drill failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct DrillError {
    pub kind: DrillErrorKind,
    pub message: String,
}

/// What a failed drill says about the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DrillErrorKind {
    /// It is damaged, or the restored member differs from the original.
    Damaged,
    /// It is encrypted, and the key is missing.
    NoKey,
    /// The drill could not be run, so nothing is known about the backup.
    Other,
}

impl Drill {
    fn object(&self) -> String {
        format!("drill/{}-{}-{}", self.time_ms, self.took_ms, self.revision)
    }

    /// `None` for a file of the operator, even one that is named after a date.
    fn parse(object: &Listed) -> Option<Self> {
        if object.bytes > 0 {
            return None;
        }
        let parts: Vec<&str> = object.name.strip_prefix("drill/")?.split('-').collect();
        let [time, took, revision] = parts[..] else { return None };
        Some(Self { revision: revision.parse().ok()?, time_ms: time.parse().ok()?, took_ms: took.parse().ok()? })
    }
}

impl Repository {
    /// The newest successful drill of any member.
    ///
    /// # Errors
    /// Errors of the object store.
    pub fn last_drill(&self) -> Result<Option<Drill>, Error> {
        let listed = self.objects.list("drill")?;
        let drills = listed.iter().filter_map(Drill::parse);
        // Where records cannot be deleted, one from a clock that was ahead would otherwise hide all later ones.
        let now_ms = RealClock::unix_millis();
        Ok(drills.min_by_key(|drill| drill.time_ms.abs_diff(now_ms)))
    }

    /// Records a successful drill, and removes earlier records.
    ///
    /// # Errors
    /// Errors of the object store.
    pub fn remember(&self, drill: &Drill) -> Result<(), Error> {
        let before = self.objects.list("drill")?;
        self.objects.put(&drill.object(), Bytes::new())?;
        let earlier = before.into_iter().filter(|object| Drill::parse(object).is_some_and(|other| other != *drill));
        let _kept = self.objects.delete_all(earlier.map(|object| object.name).collect())?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;

    #[test]
    fn reports_keep_their_json_fields() {
        let drill = Drill { revision: 45, time_ms: 70, took_ms: 3 };
        let error = DrillError { kind: DrillErrorKind::NoKey, message: "why".into() };
        for (report, json) in [
            (
                DrillReport::Passed { repository: "/b".into(), hash_kv: 7, drill },
                r#"{"repository":"/b","hashKV":7,"revision":45,"timeUnixMillis":70,"tookMillis":3}"#,
            ),
            (DrillReport::Failed { error }, r#"{"error":{"kind":"noKey","message":"why"}}"#),
        ] {
            assert_eq!(serde_json::to_string(&report).expect("serializable"), json);
            assert_eq!(serde_json::from_str::<DrillReport>(json).expect("valid"), report);
        }
    }

    #[test]
    fn the_newest_is_remembered() {
        let repository = Repository::open_or_create_on(Arc::new(InMemory::new()), "memory", "1").expect("new");
        assert_eq!(repository.last_drill().expect("healthy"), None);
        for time_ms in [5, 70] {
            let drill = Drill { revision: 45, time_ms, took_ms: 3 };
            repository.remember(&drill).expect("healthy");
            assert_eq!(repository.last_drill().expect("healthy"), Some(drill));
        }
        assert_eq!(repository.objects.list("drill").expect("healthy").len(), 1);

        let [real, ahead] = [0, 365 * 86_400_000].map(|by_ms| Drill {
            revision: 45,
            time_ms: RealClock::unix_millis() + by_ms,
            took_ms: 3,
        });
        for drill in [real, ahead] {
            repository.objects.put(&drill.object(), Bytes::new()).expect("healthy");
        }
        assert_eq!(repository.last_drill().expect("healthy"), Some(real));
    }
}
