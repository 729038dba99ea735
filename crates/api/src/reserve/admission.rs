//! Whether a write fits a quota.

use super::{Kind, Quota, Restriction, Scope};

/// Why a write may not use the reserve, the extra space above the quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It writes to these restricted keys.
    Restricted(Scope),
    /// The remaining space above the quota is for more important writes.
    Reserved,
    /// Nothing is left, so NOSPACE must be raised.
    Exhausted,
}

/// Decides about a write that would bring the live bytes to `after`. `restriction`: the one that covers its key.
///
/// # Errors
/// The write must not be proposed.
pub fn admit(quota: Quota, after: u64, kind: Kind, restriction: Option<&Restriction>) -> Result<(), Refusal> {
    // A restriction caused by leaked Kubernetes Leases must not block the renewal of other Leases under the same
    // prefix.
    let restriction = restriction.filter(|it| kind != Kind::Heartbeat || matches!(it.scope, Scope::Key(_)));
    let left = |kind| quota.limit(kind).saturating_sub(after);
    let Some(Restriction { scope, rewritten, .. }) = restriction else {
        return match (left(kind), kind) {
            (0, Kind::Heartbeat) => Err(Refusal::Exhausted),
            (0, _) => Err(Refusal::Reserved),
            _ => Ok(()),
        };
    };
    // The allowance is the number of bytes that may be rewritten in restricted keys. Each compaction renews it, so
    // restricted keys remain deletable however much was written to other keys.
    let allowance = match kind {
        Kind::Growth => 0,
        Kind::Update | Kind::Heartbeat => left(Kind::Update) / 4,
        Kind::Deletion => left(kind).saturating_mul(2),
    };
    if *rewritten < allowance { Ok(()) } else { Err(Refusal::Restricted(scope.clone())) }
}

/// The size up to which a kind of write may fill a prefix. Deletions and heartbeats have no limit, because the quota
/// may have been set far below the current size of the prefix.
pub fn prefix_limit(quota: Quota, kind: Kind) -> u64 {
    match kind {
        Kind::Growth => quota.0,
        Kind::Update => quota.limit(kind),
        Kind::Deletion | Kind::Heartbeat => u64::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [Kind; 4] = [Kind::Growth, Kind::Update, Kind::Deletion, Kind::Heartbeat];

    /// For each kind, the size at which a writer that begins at `from` is refused, with a quota of 1000.
    fn limits(from: u64, scope: Option<&Scope>) -> [u64; 4] {
        KINDS.map(|kind| {
            let is_refused = |after: &u64| {
                let restriction = scope.cloned().map(|scope| Restriction { scope, bytes: 80, rewritten: after - from });
                admit(Quota(1000), *after, kind, restriction.as_ref()).is_err()
            };
            (from..2000).find(is_refused).unwrap()
        })
    }

    #[test]
    fn the_last_of_the_reserve_is_for_recovery() {
        assert_eq!(limits(1000, None), [1080, 1085, 1090, 1100]);
    }

    #[test]
    fn restricted_keys_cannot_grow_but_can_be_deleted() {
        let prefix = Scope::Prefix("/a/".into());
        assert_eq!(limits(1000, Some(&prefix)), [1000, 1017, 1060, 1100]);
        assert_eq!(limits(1085, Some(&prefix)), [1085, 1085, 1089, 1100]);
    }

    #[test]
    fn a_lease_that_is_renewed_in_a_loop_has_no_priority() {
        assert_eq!(limits(1000, Some(&Scope::Key("/a".into())))[3], 1017);
    }

    #[test]
    fn only_a_refused_heartbeat_raises_the_alarm() {
        let raises = KINDS.map(|kind| admit(Quota(100), 500, kind, None) == Err(Refusal::Exhausted));
        assert_eq!(raises, [false, false, false, true]);
    }
}
