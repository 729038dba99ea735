//! Decides when members compare `HashKV`, and at which revision. A hash reads the whole index, so comparisons are rare,
//! except to confirm a difference.

use std::time::Duration;

use dolmen_mvcc::{HashKv, RangeOptions};
use dolmen_node::Handle;
use dolmen_types::{KeyRange, MemberId, NEVER_COMPACTED};

use crate::agreement::votes::{Voters, judge};
use crate::agreement::{KeysOutcome, Outcome};

/// `HashKV` may use at most 1/`HASH_SHARE` of this member's time, including the hashes that other members request.
const HASH_SHARE: u32 = 100;

/// Another member's answer to [`Action::Ask`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    Hash(HashKv),
    /// It has not reached the revision.
    Behind,
    Failed,
}

/// The beginning of a round, or the result of the last [`Action`].
pub enum Input {
    /// `now` is on any clock that never goes back.
    Begin {
        now: Duration,
    },
    Hashed {
        hash: Option<HashKv>,
        took: Duration,
    },
    /// One for each member that was asked.
    Answers(Vec<(MemberId, Answer)>),
    /// One for each other member that is not known to run Dolmen.
    EtcdAnswers(Vec<(MemberId, Answer)>),
}

/// What the caller of [`Comparison::step`] does. Revision 0 is the newest.
pub enum Action {
    /// Compute this member's hash.
    Hash { revision: i64 },
    /// Ask all other members for theirs, which may take them as long as `work`.
    Ask { revision: i64, work: Duration },
    /// Like `Ask`, but only for the members that may run etcd.
    AskEtcd { revision: i64, work: Duration },
    /// The round is over. An outcome goes to [`crate::agreement::Monitor::step`].
    Done(Option<KeysOutcome>),
}

/// The comparisons of one process.
#[derive(Default)]
pub struct Comparison {
    /// The earliest time for the next one.
    due: Duration,
    /// The revision and compact revision at which all members last agreed.
    agreed: Option<(i64, Option<i64>)>,
    /// Whether the last result was a difference.
    differed: bool,
    round: Round,
}

#[derive(Default)]
struct Round {
    began: Duration,
    /// This member's revision and compact revision at that time.
    revisions: (i64, Option<i64>),
    /// The time that a member needs for the hashes of a round.
    work: Duration,
    /// Whether most others were behind, so that the round uses an earlier revision.
    is_ahead: bool,
    /// Whether stored hashes may have hidden the result, so that the round is repeated at the newest revisions.
    is_repeated: bool,
    /// In a repeated round: the members that may run etcd, each with the compaction that it is known to have finished.
    etcd: Vec<(MemberId, Option<i64>)>,
    /// `None` while the others are asked for their newest revisions.
    own: Option<HashKv>,
}

impl Comparison {
    /// Takes the result of the last action, and returns the next one.
    pub fn step(&mut self, node: &Handle, input: Input) -> Action {
        match input {
            Input::Begin { now } => self.begin(node, now),
            Input::Hashed { hash, took } => self.ask(node, hash, took),
            Input::Answers(answers) => self.compare(node, &answers),
            Input::EtcdAnswers(answers) => self.repeat(&answers),
        }
    }

    fn begin(&mut self, node: &Handle, now: Duration) -> Action {
        let reader = node.reader();
        let revisions = (reader.revision(), reader.compact_revision());
        if now < self.due || count_others(node) == 0 || self.agreed == Some(revisions) {
            return Action::Done(None);
        }
        self.round = Round { began: now, revisions, ..Round::default() };
        Action::Hash { revision: 0 }
    }

    fn ask(&mut self, node: &Handle, own: Option<HashKv>, took: Duration) -> Action {
        let round = &mut self.round;
        if !round.is_ahead {
            // Each member asks all the others, so each makes as many hashes as there are members, one after the other.
            round.work = took * (count_others(node) + 1);
            // A hash that fails on a damaged record has read the store up to there, so it counts too.
            self.due = round.began + HASH_SHARE * round.work;
        }
        round.own = own;
        let Some(own) = own else { return Action::Done(None) };
        Action::Ask { revision: if round.is_repeated { 0 } else { own.hash_revision }, work: round.work }
    }

    fn compare(&mut self, node: &Handle, answers: &[(MemberId, Answer)]) -> Action {
        let hash_of = |(id, answer): &(MemberId, Answer)| match answer {
            Answer::Hash(hash) => Some((*id, *hash)),
            Answer::Behind | Answer::Failed => None,
        };
        let theirs: Vec<(MemberId, HashKv)> = answers.iter().filter_map(hash_of).collect();
        let round = &mut self.round;
        let Some(own) = round.own.take() else {
            let common = theirs.iter().map(|(_, hash)| hash.hash_revision).min();
            return common.map_or(Action::Done(None), |revision| Action::Hash { revision });
        };
        let behind = answers.iter().filter(|(_, answer)| *answer == Answer::Behind).count();
        if !round.is_ahead && 2 * behind > answers.len() {
            // If this member's data is ahead, they may never reach its revision. Compare at one that they have.
            round.is_ahead = true;
            self.due += 2 * HASH_SHARE * round.work;
            return Action::Ask { revision: 0, work: round.work };
        }
        let (voters, mut votes) = (Voters::of(node), comparable(&own, &theirs));
        let is_unclear = votes.iter().any(|(_, hash)| *hash != own.hash) && !has_keys(node, own.hash_revision);
        // At the revision of a compaction, members answer with the hash that it has stored, which cannot be compared.
        let is_stuck = own.hash_revision == own.compact_revision && votes.len() < theirs.len();
        if (is_unclear || is_stuck) && !round.is_repeated {
            round.is_repeated = true;
            return Action::AskEtcd { revision: own.compact_revision.max(0), work: round.work };
        }
        if is_unclear {
            votes.retain(|(id, hash)| *hash == own.hash || !round.may_be_compacting(*id, own.compact_revision));
        }
        let Some(outcome) = judge(&voters, own.hash, &votes) else { return Action::Done(None) };
        if outcome.differs() && !self.differed {
            // The pause is minutes for a large store, in which a member that is wrong would continue serving.
            self.due = round.began;
        }
        self.differed = outcome.differs();
        let all_agree = outcome == Outcome::Same(answers.len());
        self.agreed = (all_agree && own.hash_revision == round.revisions.0).then_some(round.revisions);
        let is_confirmed = own.hash_revision >= round.revisions.0 && voters.confirm(own.hash, &votes);
        Action::Done(Some(KeysOutcome { outcome, is_confirmed }))
    }

    /// Takes the answers of etcd's members at this member's compact revision, and compares again.
    fn repeat(&mut self, answers: &[(MemberId, Answer)]) -> Action {
        // etcd stores a compaction's hash, with the compact revision before it, when it has finished.
        let finished = |answer: &Answer| match answer {
            Answer::Hash(hash) if hash.compact_revision < hash.hash_revision => Some(hash.hash_revision),
            _ => None,
        };
        self.round.etcd = answers.iter().map(|(id, answer)| (*id, finished(answer))).collect();
        // Revision 0 is never answered with a stored hash.
        Action::Hash { revision: 0 }
    }
}

impl Round {
    /// Whether a member may still be deleting the records of a compaction. If a store has no keys, etcd's hash covers
    /// those that are left, and so proves nothing.
    fn may_be_compacting(&self, member: MemberId, compact_revision: i64) -> bool {
        let is_unfinished =
            |(id, finished): &(MemberId, Option<i64>)| *id == member && *finished != Some(compact_revision);
        compact_revision != NEVER_COMPACTED && self.etcd.iter().any(is_unfinished)
    }
}

/// The hashes of the members that have hashed the same revisions as this one.
fn comparable(own: &HashKv, theirs: &[(MemberId, HashKv)]) -> Vec<(MemberId, u32)> {
    let revisions = |hash: &HashKv| (hash.compact_revision, hash.hash_revision);
    theirs.iter().filter(|(_, hash)| revisions(hash) == revisions(own)).map(|(id, hash)| (*id, hash.hash)).collect()
}

/// Whether the store is known to have a key at a revision. If it has none, two right members can differ: as in etcd, the hash
/// that a compaction at this revision has stored then covers other records than the hash from before that compaction.
fn has_keys(node: &Handle, revision: i64) -> bool {
    let options = RangeOptions { revision, count_only: true, ..RangeOptions::default() };
    node.reader().range(&KeyRange::From(Default::default()), &options).is_ok_and(|found| found.count > 0)
}

/// The number of other members; 0 if this one is not a member itself.
fn count_others(node: &Handle) -> u32 {
    let members = node.members();
    if members.members.contains_key(&node.status().member_id) { members.members.len() as u32 - 1 } else { 0 }
}
