//! A bounded list of conditions, which merges repeated observations.

use std::time::{SystemTime, UNIX_EPOCH};

use dolmen_types::conditions::{Condition, Kind, Reason};
use parking_lot::Mutex;

/// Maximum number of conditions with the same kind and reason; beyond it, the least recently observed is dropped. So a
/// flood of one kind cannot displace the others.
const MAX_OF_KIND: usize = 16;
/// Longer texts are cut.
const MAX_TEXT_BYTES: usize = 1024;

/// The conditions that one part of a member has observed.
#[derive(Debug, Default)]
pub struct Conditions(Mutex<Vec<Condition>>);

impl Conditions {
    /// Counts an occurrence. The condition stays listed for a time that depends on its kind.
    pub fn record(&self, condition: Condition) {
        merge(&mut self.0.lock(), shortened(condition), now());
    }

    /// Replaces the conditions of some kinds by those that hold now. Those that were already listed keep their start
    /// time.
    pub fn set(&self, kinds: &[Kind], current: impl IntoIterator<Item = Condition>) {
        let current: Vec<Condition> = current.into_iter().map(shortened).collect();
        let mut list = self.0.lock();
        list.retain(|known| !kinds.contains(&known.kind) || current.iter().any(|one| is_same(one, known)));
        for condition in current {
            merge(&mut list, condition, now()).count = 1;
        }
    }

    /// Removes the conditions of a kind about one subject.
    pub fn clear(&self, kind: Kind, subject: &str) {
        self.0.lock().retain(|known| known.kind != kind || known.subject != subject);
    }

    /// The conditions that have not expired.
    pub fn list(&self) -> Vec<Condition> {
        let mut list = self.0.lock();
        expire(&mut list, now());
        list.clone()
    }
}

fn now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}

fn is_same(one: &Condition, other: &Condition) -> bool {
    is_alike(one, other) && (&one.subject, &one.user, &one.prefix) == (&other.subject, &other.user, &other.prefix)
// Without a reason, only the text tells the errors of requests apart.
&& ((one.kind, one.reason) != (Kind::RequestFailed, Reason::Other) || one.evidence == other.evidence)
}

fn is_alike(one: &Condition, other: &Condition) -> bool {
    (one.kind, one.reason) == (other.kind, other.reason)
}

fn shortened(mut condition: Condition) -> Condition {
    for text in [&mut condition.subject, &mut condition.user, &mut condition.prefix, &mut condition.evidence] {
        if let Some(end) = (MAX_TEXT_BYTES..text.len()).find(|at| text.is_char_boundary(*at)) {
            *text = text[..end].to_owned();
        }
    }
    condition
}

/// Removes expired conditions, allowing for a clock that was set back.
fn expire(list: &mut Vec<Condition>, now: i64) {
    list.retain(|known| (now - known.last).abs() < known.kind.lifetime_millis());
}

/// Keeps the list in the order of the last observation.
fn merge(list: &mut Vec<Condition>, mut new: Condition, now: i64) -> &mut Condition {
    expire(list, now);
    (new.since, new.last) = (if new.since == 0 { now } else { new.since }, now);
    if let Some(at) = list.iter().position(|known| is_same(known, &new)) {
        let known = list.remove(at);
        (new.since, new.count) = (known.since, known.count.saturating_add(new.count));
    } else if let Some(oldest) = (0..list.len()).rev().filter(|at| is_alike(&list[*at], &new)).nth(MAX_OF_KIND - 1) {
        list.remove(oldest);
    }
    list.push(new);
    list.last_mut().expect("one was just added")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn occurrences_are_merged_until_they_expire() {
        let mut list = Vec::new();
        let mut seen = |now| {
            let merged = merge(&mut list, Condition::new(Kind::PeerRejected, now), now);
            (merged.since, merged.last, merged.count)
        };
        assert_eq!([seen(1), seen(9000), seen(20_000)], [(1, 1, 1), (1, 9000, 2), (20_000, 20_000, 1)]);
    }

    #[test]
    fn a_flood_is_bounded_and_displaces_no_other_kind() {
        let conditions = Conditions::default();
        conditions.set(&[Kind::NoLeader], [Condition::new(Kind::NoLeader, "")]);
        (0..100).for_each(|at| conditions.record(Condition::new(Kind::AccessDenied, "€".repeat(5000)).about(at)));
        let list = conditions.list();
        assert_eq!((list.len(), list[0].kind, &*list[1].subject), (1 + MAX_OF_KIND, Kind::NoLeader, "84"));
        assert!(list[1].evidence.len() < MAX_TEXT_BYTES + 4);
        conditions.set(&[Kind::NoLeader], []);
        assert_eq!(conditions.list().len(), MAX_OF_KIND);
    }
}
