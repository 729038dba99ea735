//! What the comparison with the other members has found, and what follows from it for this member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use dolmen_types::MemberId;
use parking_lot::Mutex;

use super::{Handle, Shared};

/// The result of comparing this member's state with that of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// No difference is known.
    Agrees,
    /// Members differ, and there is no majority that agrees.
    Split,
    /// A majority agrees on a different state: this member must not serve its data.
    Outvoted,
    /// A rescued member has continued the cluster without this one, which must not serve its data either.
    Superseded,
}

impl Agreement {
    /// Whether this member serves no keys.
    pub fn is_fenced(self) -> bool {
        matches!(self, Self::Outvoted | Self::Superseded)
    }
}

/// The comparisons of one subject since this process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ComparisonCount {
    pub total: u64,
    /// Whether the last one found a difference.
    pub differs: bool,
}

#[derive(Default)]
pub(super) struct ComparisonState {
    /// An [`Agreement`].
    agreement: AtomicU8,
    withholds_snapshots: AtomicBool,
    /// The members that were denied a snapshot since this was last taken.
    denied: Mutex<BTreeSet<MemberId>>,
    hides_chain: AtomicBool,
    counts: Mutex<BTreeMap<&'static str, ComparisonCount>>,
}

impl ComparisonState {
    /// Returns to [`Agreement::Agrees`] if the state is `from`, and otherwise keeps it.
    fn clear(&self, from: Agreement) {
        let (from, agrees) = (from as u8, Agreement::Agrees as u8);
        let _other = self.agreement.compare_exchange(from, agrees, Ordering::Relaxed, Ordering::Relaxed);
    }
}

impl Shared {
    pub(crate) fn agreement(&self) -> Agreement {
        match self.comparison.agreement.load(Ordering::Relaxed) {
            agreement if agreement == Agreement::Superseded as u8 => Agreement::Superseded,
            agreement if agreement == Agreement::Outvoted as u8 => Agreement::Outvoted,
            agreement if agreement == Agreement::Split as u8 => Agreement::Split,
            _ => Agreement::Agrees,
        }
    }

    pub(crate) fn withholds_snapshots(&self) -> bool {
        self.comparison.withholds_snapshots.load(Ordering::Relaxed) || self.agreement() == Agreement::Outvoted
    }

    pub(crate) fn note_denied_snapshot(&self, to: Option<MemberId>) {
        self.comparison.denied.lock().extend(to);
    }
}

impl Handle {
    /// The result of the last comparison with other members.
    pub fn agreement(&self) -> Agreement {
        self.shared.agreement()
    }

    /// Records the result of comparing this member's state with the others'. `Superseded` is permanent, and only
    /// [`Handle::clear_outvoted`] ends `Outvoted`.
    pub fn set_agreement(&self, agreement: Agreement) {
        self.shared.comparison.agreement.fetch_max(agreement as u8, Ordering::Relaxed);
        if agreement == Agreement::Agrees {
            self.shared.comparison.clear(Agreement::Split);
        }
    }

    /// Lets an outvoted member serve again, once its state is known to be right.
    pub fn clear_outvoted(&self) {
        self.shared.comparison.clear(Agreement::Outvoted);
    }

    /// Sets whether followers that need a snapshot wait for the next comparison of this member's state.
    pub fn withhold_snapshots(&self, withholds: bool) {
        self.shared.comparison.withholds_snapshots.store(withholds, Ordering::Relaxed);
    }

    /// The members from which a snapshot was withheld since the last call.
    pub fn take_denied_snapshots(&self) -> Vec<MemberId> {
        std::mem::take(&mut *self.shared.comparison.denied.lock()).into_iter().collect()
    }

    /// Whether a running hash that covers the founding entries is kept from the other members. Its reports then have
    /// one over no entries.
    pub fn hides_chain(&self) -> bool {
        self.shared.comparison.hides_chain.load(Ordering::Relaxed)
    }

    /// Sets what [`Handle::hides_chain`] returns.
    pub fn hide_chain(&self, hides: bool) {
        self.shared.comparison.hides_chain.store(hides, Ordering::Relaxed);
    }

    /// How often a subject was compared, and with which result.
    pub fn comparisons(&self, subject: &str) -> ComparisonCount {
        self.shared.comparison.counts.lock().get(subject).copied().unwrap_or_default()
    }

    /// Sets what [`Handle::comparisons`] returns.
    pub fn set_comparisons(&self, subject: &'static str, count: ComparisonCount) {
        self.shared.comparison.counts.lock().insert(subject, count);
    }
}
