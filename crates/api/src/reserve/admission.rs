//! How far into the reserve each kind of write may go. Less important kinds stop earlier, so they cannot take the space
//! of the others.

use super::{Kind, Quota, Restriction, Scope};

/// Why a write may not use the reserve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It writes to these restricted keys.
    Restricted(Scope),
    /// The rest of the reserve is for more important writes.
    Reserved,
    /// Nothing is left, so NOSPACE must be raised.
    Exhausted,
}

/// Decides about a write that would bring the live bytes to `after`. `restriction`: the one that covers its key.
///
/// # Errors
/// The write must not be proposed.
pub fn admit(quota: Quota, after: u64, kind: Kind, restriction: Option<&Restriction>) -> Result<(), Refusal> {
    // A leak of Leases must not stop the renewal of the others.
    let restriction = restriction.filter(|it| kind != Kind::Heartbeat || matches!(it.scope, Scope::Key(_)));
    // Restricted keys must remain deletable however much the others have written. So they may go further as long as they
    // have few old versions, which each compaction makes true again.
    let has_few_old_versions = restriction.map(|it| it.superseded_bytes < quota.percent(1));
    let limit = match (kind, has_few_old_versions) {
        (Kind::Growth, Some(_)) => quota.0,
        (Kind::Update | Kind::Heartbeat, Some(false)) => quota.percent(101),
        (Kind::Encrypted | Kind::Deletion, Some(false)) => quota.percent(103),
        (Kind::Update | Kind::Heartbeat, Some(true)) => quota.percent(104),
        (Kind::Growth, None) => quota.percent(106),
        (Kind::Update | Kind::Encrypted, None) => quota.percent(107),
        (Kind::Encrypted | Kind::Deletion, Some(true)) | (Kind::Deletion, None) => quota.percent(108),
        (Kind::Heartbeat, None) => quota.alarm_at(true),
    };
    match restriction {
        _ if after < limit => Ok(()),
        Some(restriction) => Err(Refusal::Restricted(restriction.scope.clone())),
        None if kind == Kind::Heartbeat => Err(Refusal::Exhausted),
        None => Err(Refusal::Reserved),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [Kind; 5] = [Kind::Growth, Kind::Update, Kind::Encrypted, Kind::Deletion, Kind::Heartbeat];

    /// For each kind, the lowest size at which it is refused, with a quota of 100.
    fn limits(restricted: Option<(Scope, u64)>) -> [u64; 5] {
        let restriction = restricted.map(|(scope, superseded_bytes)| Restriction {
            scope,
            bytes: 50,
            superseded_bytes,
            initial_bytes: 50,
        });
        KINDS.map(|kind| (0..200).find(|after| admit(Quota(100), *after, kind, restriction.as_ref()).is_err()).unwrap())
    }

    #[test]
    fn the_last_of_the_reserve_is_for_recovery() {
        assert_eq!(limits(None), [106, 107, 107, 108, 110]);
    }

    #[test]
    fn restricted_keys_cannot_grow_but_can_be_deleted() {
        let prefix = Scope::Prefix("/a/".into());
        assert_eq!(limits(Some((prefix.clone(), 0))), [100, 104, 108, 108, 110]);
        assert_eq!(limits(Some((prefix, 1))), [100, 101, 103, 103, 110]);
    }

    #[test]
    fn a_lease_that_is_renewed_in_a_loop_has_no_priority() {
        assert_eq!(limits(Some((Scope::Key("/a".into()), 49)))[4], 101);
    }

    #[test]
    fn only_a_refused_heartbeat_raises_the_alarm() {
        let raises = KINDS.map(|kind| admit(Quota(100), 500, kind, None) == Err(Refusal::Exhausted));
        assert_eq!(raises, [false, false, false, false, true]);
    }
}
