//! The state of the reserve above the quota. Writes that reach the quota read it; the server's quota service updates it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use dolmen_kubernetes::{COMPACTION_KEY, PREFIXES};
use dolmen_mvcc::{KeyValueRef, RangeOptions, Reader};
use dolmen_node::Handle;
use dolmen_types::KeyRange;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::reserve::{self, Kind, Quota, Refusal, Restriction};

/// How long a write over the quota waits for the scan that finds the fastest-growing keys. After that, the result of
/// the previous scan applies.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of top-level key prefixes (`/name/`) that are searched for Kubernetes data, in addition to the
/// well-known prefixes such as `/registry`.
const MAX_FOLDERS: usize = 16;

/// The value of `--quota-protection`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QuotaProtection {
    /// On if the store holds Kubernetes' data.
    Auto,
    Always,
    #[default]
    Never,
}

impl std::str::FromStr for QuotaProtection {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            "always" => Ok(Self::Always),
            "never" => Ok(Self::Never),
            _ => Err("must be auto, always or never"),
        }
    }
}

/// One member's state of the reserve: extra space above the storage quota, which writes may use when the quota is full.
#[derive(Default)]
pub struct Reserve {
    protection: QuotaProtection,
    is_kubernetes: AtomicBool,
    /// Whether another member does not support the reserve, and so raises NOSPACE at the quota.
    is_unsupported: AtomicBool,
    state: Mutex<State>,
    scan_wanted: Notify,
    scanned: Notify,
}

#[derive(Default)]
struct State {
    restrictions: Vec<Restriction>,
    /// The live bytes at the end of the last scan; 0 if the store has been below its quota since.
    scanned_at: u64,
    /// Bytes admitted since the last scan.
    admitted: u64,
}

impl Reserve {
    pub(crate) fn new(protection: QuotaProtection) -> Self {
        Self { protection, ..Self::default() }
    }

    /// This member's value of `--quota-protection`.
    pub fn protection(&self) -> QuotaProtection {
        self.protection
    }

    /// Whether the store has held Kubernetes' data since the start.
    fn is_kubernetes(&self, node: &Handle) -> bool {
        if !self.is_kubernetes.load(Relaxed) && holds_kubernetes(&node.reader()) {
            self.is_kubernetes.store(true, Relaxed);
        }
        self.is_kubernetes.load(Relaxed)
    }

    /// Whether quota protection is on. Early compaction needs only this, and no support from other members.
    pub fn is_enabled(&self, node: &Handle) -> bool {
        match self.protection {
            QuotaProtection::Auto => self.is_kubernetes(node),
            protection => protection == QuotaProtection::Always,
        }
    }

    /// Whether writes may use the reserve above the quota: protection is on, and all members support it.
    pub fn is_available(&self, node: &Handle) -> bool {
        !self.is_unsupported.load(Relaxed) && self.is_enabled(node)
    }

    /// Records whether all other members support the reserve above the quota.
    pub fn set_supported(&self, is_supported: bool) {
        self.is_unsupported.store(!is_supported, Relaxed);
    }

    /// Returns when a write waits for [`Reserve::publish`].
    pub async fn scan_wanted(&self) {
        self.scan_wanted.notified().await;
    }

    /// Sets the keys that may not grow, as found by a scan of the store, and returns the previous list. `live_bytes`:
    /// the store's size at the end of the scan.
    pub fn publish(&self, restrictions: Vec<Restriction>, live_bytes: u64) -> Vec<Restriction> {
        let state = State { restrictions, scanned_at: live_bytes, admitted: 0 };
        let previous = std::mem::replace(&mut *self.state.lock(), state);
        self.scanned.notify_waiters();
        previous.restrictions
    }

    pub(crate) fn restrictions(&self) -> Vec<Restriction> {
        self.state.lock().restrictions.clone()
    }

    /// Decides about a write to `keys` that reaches the quota. Once the store has changed by an eighth of the remaining
    /// space, all writes except heartbeats wait for a scan, so that a fast writer is found before it has used up the
    /// reserve.
    pub(crate) async fn admit(
        &self,
        node: &Handle,
        quota: Quota,
        keys: &[&Bytes],
        kind: Kind,
        cost: u64,
    ) -> Result<(), Refusal> {
        let deadline = tokio::time::Instant::now() + MAX_WAIT;
        let mut may_wait = kind != Kind::Heartbeat;
        loop {
            let scanned = self.scanned.notified();
            {
                let State { restrictions, scanned_at, admitted } = &mut *self.state.lock();
                let live_bytes = node.live_bytes();
                let changed = live_bytes.abs_diff(*scanned_at).max(*admitted);
                let is_current = changed <= (quota.left(live_bytes) / 8).max(quota.negligible());
                if !may_wait || is_current || live_bytes < quota.0 {
                    let restriction = restrictions.iter_mut().find(|it| keys.iter().any(|key| it.scope.contains(key)));
                    reserve::admit(quota, live_bytes + cost, kind, restriction.as_deref())?;
                    if let Some(restriction) = restriction {
                        restriction.rewritten += cost;
                    }
                    *admitted += cost;
                    return Ok(());
                }
            }
            self.scan_wanted.notify_one();
            may_wait = tokio::time::timeout_at(deadline, scanned).await.is_ok();
        }
    }
}

/// Whether an API server has compacted this store, or has created its namespace `kube-system` in it. Reads only the index.
fn holds_kubernetes(reader: &Reader) -> bool {
    let first = |range| {
        let found =
            reader.range(&range, &RangeOptions { limit: 1, keys_only: true, ..RangeOptions::default() }).ok()?;
        Some(KeyValueRef::decode(found.kvs.first()?)?.key.to_vec())
    };
    let exists = |key: Vec<u8>| first(KeyRange::Single(key.into())).is_some();
    let mut from = b"/".to_vec();
    let folders = std::iter::from_fn(|| {
        let mut key = first(KeyRange::Range(std::mem::take(&mut from).into(), "0".into()))?;
        key.truncate(key.iter().skip(1).position(|byte| *byte == b'/').map_or(key.len(), |at| at + 1));
        // `0` is the byte after `/`, so this skips to the next top-level key prefix.
        from = [&key[..], b"0"].concat();
        Some(key)
    });
    let mut prefixes = PREFIXES.map(Vec::from).into_iter().chain(folders.take(MAX_FOLDERS));
    exists(COMPACTION_KEY.to_vec()) || prefixes.any(|prefix| exists([&prefix[..], b"/namespaces/kube-system"].concat()))
}
