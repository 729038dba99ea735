//! Whether a set of voters can commit. Handovers, membership changes, drain and the members of a StatefulSet all use
//! this check.

/// The evidence about one voter. The speed of its disk is not part of it.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    pub is_reachable: bool,
    /// The voter has reported that it cannot store entries. Members of etcd report nothing, so their connection
    /// decides.
    pub is_stalled: bool,
}

impl Voter {
    /// Whether it counts for a quorum.
    pub fn can_sync(self) -> bool {
        self.is_reachable && !self.is_stalled
    }
}

/// The size of a quorum of this many voters.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether a quorum of these voters can sync their logs.
pub fn can_sync(voters: impl IntoIterator<Item = Voter>) -> bool {
    let count = |(all, able), voter: Voter| (all + 1, able + usize::from(voter.can_sync()));
    let (all, able) = voters.into_iter().fold((0, 0), count);
    able >= majority(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_and_unreachable_voters_are_both_missing() {
        let [able, stalled, down] = [(true, false), (true, true), (false, false)]
            .map(|(is_reachable, is_stalled)| Voter { is_reachable, is_stalled });
        assert!(can_sync([able]) && can_sync([able, able, stalled]) && can_sync([able, able, able, stalled, down]));
        assert!(!can_sync([]) && !can_sync([able, stalled]) && !can_sync([able, stalled, down]));
    }
}
