//! Sends the same requests to a shadow and to an etcd member, at the same revision, and compares the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_client::mvccpb::{Event, KeyValue};
use dolmen_client::{Client, Error, Watch, text};
use dolmen_proto::dolmen::v1::ShadowDifference;
use prost::Message as _;

/// Limits of the range that a round reads from etcd. It contains at least one key, however large.
const RANGE_KEYS: usize = 100;
const RANGE_BYTES: usize = 1 << 20;
/// A round watches at most this many of the newest revisions. If they exceed `WATCH_BYTES`, the watch on etcd is
/// skipped.
const WATCH_REVISIONS: i64 = 100;
const WATCH_BYTES: usize = 4 << 20;
const WATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// etcd applies no writes while `HashKV` reads its whole store. So hashes are compared once every `HASH_ROUNDS` rounds,
/// and take at most 1/`HASH_SHARE` of the time.
const HASH_ROUNDS: u32 = 10;
const HASH_SHARE: u32 = 1000;
const HASH_TIMEOUT: Duration = Duration::from_secs(300);
/// The lowest key. As a range end, it means that the range is unbounded.
const ZERO: Bytes = Bytes::from_static(b"\0");

/// Which server's failed request has ended a round of comparisons.
#[derive(Debug)]
pub enum Failed {
    Etcd(Error),
    Shadow(Error),
}

/// What one round has compared, and found. The `endpoint` and `time` fields of its differences are not filled in yet.
#[derive(Debug, Default)]
pub struct Round {
    pub revision: i64,
    pub hashes: i64,
    pub keys: i64,
    pub events: i64,
    pub bytes: i64,
    pub differences: Vec<ShadowDifference>,
}

impl Round {
    fn differs(&mut self, kind: &str, key: Bytes, etcd: String, shadow: String) {
        let (kind, revision) = (kind.to_owned(), self.revision);
        self.differences.push(ShadowDifference { kind, key, revision, etcd, shadow, ..Default::default() });
    }

    /// Compares two lists of key-values or events, key by key.
    fn compare(&mut self, kind: &str, etcd: &[Event], shadow: &[Event]) {
        self.bytes += etcd.iter().map(|event| event.encoded_len() as i64).sum::<i64>();
        if etcd == shadow {
            return;
        }
        let mut by_key: BTreeMap<Bytes, [Vec<&Event>; 2]> = BTreeMap::new();
        for (side, events) in [etcd, shadow].into_iter().enumerate() {
            for event in events {
                by_key.entry(event.kv.clone().unwrap_or_default().key).or_default()[side].push(event);
            }
        }
        by_key.retain(|_, [etcd, shadow]| etcd != shadow);
        if by_key.is_empty() {
            self.differs(kind, Bytes::new(), "one order of keys".into(), "another order".into());
        }
        for (key, [etcd, shadow]) in by_key {
            let same = etcd.iter().zip(&shadow).take_while(|(etcd, shadow)| etcd == shadow).count();
            self.differs(kind, key, summary(etcd.get(same).copied()), summary(shadow.get(same).copied()));
        }
    }
}

fn summary(event: Option<&Event>) -> String {
    let Some((event, kv)) = event.and_then(|event| Some((event, event.kv.as_ref()?))) else { return "missing".into() };
    let KeyValue { create_revision, mod_revision, version, lease, value, .. } = kv;
    format!(
        "{} at revision {mod_revision}, created at {create_revision}, version {version}, lease {lease:x}, {} bytes, checksum {:04x}",
        event.r#type().as_str_name(),
        value.len(),
        // Enough to tell two values apart, and too little to recover a secret.
        crc32c::crc32c(value) & 0xffff
    )
}

/// How far the comparison with one etcd member has come.
#[derive(Debug, Default)]
pub struct Comparison {
    /// Whether the member's store is small enough to be hashed.
    pub may_hash: bool,
    /// Whether the shadow is a learner. A shadow in client mode has its own member list, and orders the changes within
    /// copied revisions differently, which changes hashes.
    pub is_member: bool,
    /// Where the next range begins; `None`: at the first key.
    next_key: Option<Bytes>,
    watched: i64,
    rounds_until_hash: u32,
    hash_due: Option<Instant>,
}

impl Comparison {
    /// Runs one round. `round` is valid even after an error.
    ///
    /// # Errors
    /// The first call that failed. A compaction only skips the comparison that it interrupts.
    pub async fn run(&mut self, etcd: &Client, shadow: &Client, round: &mut Round) -> Result<(), Failed> {
        // These reads are linearizable, so their revisions cannot decrease.
        let before = revision(etcd).await.map_err(Failed::Etcd)?;
        let own = revision(shadow).await;
        // Report etcd's error first: if etcd has failed, that also explains the shadow's error.
        let (after, own) = (revision(etcd).await.map_err(Failed::Etcd)?, own.map_err(Failed::Shadow)?);
        round.revision = before.min(own);
        if !(before..=after).contains(&own) {
            round.differs("revision", Bytes::new(), format!("{before} to {after}"), own.to_string());
        }
        let outcomes = [
            if self.is_member { members(etcd, shadow, round).await } else { Ok(()) },
            self.range(etcd, shadow, round).await,
            self.watch(etcd, shadow, round).await,
            if self.is_member { self.hash(etcd, shadow, round).await } else { Ok(()) },
        ];
        let mut failures = outcomes.into_iter().filter_map(Result::err);
        failures.find(|(Failed::Etcd(error) | Failed::Shadow(error))| !error.is(text::COMPACTED)).map_or(Ok(()), Err)
    }

    async fn range(&mut self, etcd: &Client, shadow: &Client, round: &mut Round) -> Result<(), Failed> {
        let (start, at) = (self.next_key.clone().unwrap_or(ZERO), round.revision);
        let limit = RANGE_KEYS as i64 + 1;
        // etcd counts all keys of a range whatever the limit, so the shadow's answer decides where the range ends.
        let mut own =
            shadow.get(start.clone()).range_end(ZERO).revision(at).limit(limit).await.map_err(Failed::Shadow)?.kvs;
        let mut bytes = 0;
        let fits = own.iter().take(RANGE_KEYS).take_while(|kv| {
            bytes += kv.encoded_len();
            bytes <= RANGE_BYTES
        });
        let count = fits.count().max(1);
        let mut end = own.get(count).map(|kv| kv.key.clone());
        let theirs = etcd.get(start).range_end(end.clone().unwrap_or(ZERO)).revision(at).limit(limit).await;
        let mut theirs = theirs.map_err(Failed::Etcd)?;
        if theirs.more {
            end = theirs.kvs.pop().map(|kv| kv.key);
        }
        own.retain(|kv| end.as_ref().is_none_or(|end| kv.key < end));
        self.next_key = end;
        round.keys = theirs.kvs.len() as i64;
        let [theirs, own] = [theirs.kvs, own]
            .map(|kvs| kvs.into_iter().map(|kv| Event { kv: Some(kv), ..Event::default() }).collect::<Vec<_>>());
        round.compare("range", &theirs, &own);
        Ok(())
    }

    async fn watch(&mut self, etcd: &Client, shadow: &Client, round: &mut Round) -> Result<(), Failed> {
        let last = round.revision;
        let after = std::mem::replace(&mut self.watched, last).max(last - WATCH_REVISIONS).max(1);
        if after >= last {
            return Ok(());
        }
        // etcd loads all these revisions at once, so the shadow's answer decides whether it is asked.
        if let Some(own) = events(shadow, after, last, WATCH_BYTES).await.map_err(Failed::Shadow)?
            && let Some(theirs) = events(etcd, after, last, usize::MAX).await.map_err(Failed::Etcd)?
        {
            round.events = theirs.len() as i64;
            round.compare("watch", &theirs, &own);
        }
        Ok(())
    }

    async fn hash(&mut self, etcd: &Client, shadow: &Client, round: &mut Round) -> Result<(), Failed> {
        let begun = Instant::now();
        self.rounds_until_hash = self.rounds_until_hash.saturating_sub(1);
        if !self.may_hash || self.rounds_until_hash > 0 || self.hash_due.is_some_and(|due| begun < due) {
            return Ok(());
        }
        let [etcd, shadow] = [etcd, shadow].map(|client| client.with_timeout(Some(HASH_TIMEOUT)));
        let (theirs, own) = tokio::join!(etcd.hash_kv(round.revision), shadow.hash_kv(round.revision));
        (self.rounds_until_hash, self.hash_due) = (HASH_ROUNDS, Some(begun + HASH_SHARE * begun.elapsed()));
        let (theirs, own) = (theirs.map_err(Failed::Etcd)?, own.map_err(Failed::Shadow)?);
        if theirs.compact_revision == own.compact_revision {
            round.hashes = 1;
            if theirs.hash != own.hash {
                round.differs("hash", Bytes::new(), theirs.hash.to_string(), own.hash.to_string());
            }
        }
        Ok(())
    }
}

async fn revision(client: &Client) -> Result<i64, Error> {
    Ok(client.get(ZERO).await?.header.unwrap_or_default().revision)
}

async fn members(etcd: &Client, shadow: &Client, round: &mut Round) -> Result<(), Failed> {
    async fn ids(client: &Client) -> Result<String, Error> {
        let ids: BTreeSet<_> =
            client.member_list(true).await?.members.iter().map(|it| format!("{:x}", it.id)).collect();
        Ok(Vec::from_iter(ids).join(", "))
    }
    let before = ids(etcd).await.map_err(Failed::Etcd)?;
    let own = ids(shadow).await.map_err(Failed::Shadow)?;
    let after = ids(etcd).await.map_err(Failed::Etcd)?;
    if before == after && own != after {
        round.differs("members", Bytes::new(), after, own);
    }
    Ok(())
}

/// The events of the revisions above `after`, up to `last`; `None` if they are compacted, or exceed `max_bytes`.
///
/// # Errors
/// The watch fails, or takes too long.
pub async fn events(client: &Client, after: i64, last: i64, max_bytes: usize) -> Result<Option<Vec<Event>>, Error> {
    let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    // One revision early: older releases of etcd omit the deletions of the compact revision itself.
    let mut watcher = client.watch([Watch::new(ZERO).range_end(ZERO).start_revision(after)]);
    let (mut events, deadline) = (Vec::new(), tokio::time::Instant::now() + WATCH_TIMEOUT);
    let late = |_| Error::client(format!("a watch did not reach revision {last} in time"));
    let mut bytes = 0;
    while events.last().is_none_or(|event| revision(event) < last) {
        let response = tokio::time::timeout_at(deadline, watcher.next()).await.map_err(late)?;
        let response = response.ok_or_else(Error::canceled)??;
        bytes += response.events.iter().map(Event::encoded_len).sum::<usize>();
        if response.compact_revision != 0 || bytes > max_bytes {
            return Ok(None);
        }
        if response.canceled {
            return Err(Error::client(format!("a watch was canceled: {}", response.cancel_reason)));
        }
        events.extend(response.events);
    }
    events.retain(|event| (after + 1..=last).contains(&revision(event)));
    Ok(Some(events))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_that_differs_is_named_and_no_value() {
        let put = |(key, value): (&'static str, &'static str)| Event {
            kv: Some(KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() }),
            ..Event::default()
        };
        let etcd = [("a", "1"), ("b", "secret"), ("c", "3")].map(put);
        let mut round = Round::default();
        round.compare("range", &etcd, &etcd);
        round.compare("range", &etcd, &[("a", "1"), ("b", "secreT"), ("d", "4")].map(put));
        round.compare("watch", &etcd, &[("c", "3"), ("b", "secret"), ("a", "1")].map(put));
        assert_eq!(round.differences.iter().map(|it| it.key.clone()).collect::<Vec<_>>(), ["b", "c", "d", ""]);
        assert!(round.differences.iter().all(|it| it.etcd != it.shadow && !it.etcd.contains("secret")));
    }
}
