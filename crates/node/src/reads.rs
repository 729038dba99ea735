//! Linearizable reads: leadership is confirmed once for all waiting readers, which then wait until everything committed by
//! then is applied here.
//!
//! A read index request confirms all readers that were waiting when it was sent. Later ones share the next request,
//! which follows the answer, or [`OVERLAP_NANOS`] after the last request if that is sooner. Without new readers, a request
//! that gets no answer (no leader, a lost message, an election) is repeated after [`RETRY_NANOS`], with a new context.
//! All requests remain valid: a late answer still confirms the readers that waited when its request was sent, and no
//! others. Contexts are never reused, so an answer cannot be attributed to another request (etcd issue 20418).

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use dolmen_env::Mono;
use dolmen_types::Index;

/// A reader that waits for confirmation.
#[derive(Debug)]
pub(crate) struct Waiting<T> {
    pub(crate) what: T,
    pub(crate) since: Mono,
}

#[derive(Debug)]
pub(crate) struct Reads<T> {
    /// Readers that arrived after the last read index request.
    waiting: VecDeque<Waiting<T>>,
    /// Unanswered read index requests, oldest first. Bounded by [`MAX_OVERLAPPING`] and the retries within a read's
    /// timeout, since a request is forgotten when all its readers have timed out.
    asked: VecDeque<ReadIndexRequest<T>>,
    /// When the newest read index request was sent; `None` if the next one is due immediately.
    asked_at: Option<Mono>,
    /// Confirmed readers, by the index that must be applied first.
    confirmed: BTreeMap<Index, Vec<Waiting<T>>>,
    next_context: u64,
}

/// A read index request, and the readers that arrived between the previous one and this one. Its answer also confirms
/// earlier readers.
#[derive(Debug)]
struct ReadIndexRequest<T> {
    context: u64,
    readers: VecDeque<Waiting<T>>,
}

/// How long to wait for an answer before asking again, as in etcd.
const RETRY_NANOS: u64 = 500_000_000;
/// How long new readers wait for the answer to the last request before they get their own. Where a round trip is
/// shorter, a member has one request in flight, which many readers share.
const OVERLAP_NANOS: u64 = 2_000_000;
/// With this many unanswered requests, new readers wait for an answer or a retry, so that a leader that is slow or
/// unreachable is not flooded.
const MAX_OVERLAPPING: usize = 32;

impl<T> Reads<T> {
    /// `first_context` must differ between members, because the leader sees the read index requests of all of them, and
    /// between starts of a member; see [`crate::identity::first_id`].
    pub(crate) fn new(first_context: u64) -> Self {
        Self {
            waiting: VecDeque::new(),
            asked: VecDeque::new(),
            asked_at: None,
            confirmed: BTreeMap::new(),
            next_context: first_context,
        }
    }

    pub(crate) fn push(&mut self, what: T, since: Mono) {
        self.waiting.push_back(Waiting { what, since });
    }

    /// Whether readers wait for the next read index request.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Until when new readers wait for the answer to the last read index request; `None` if they need not wait.
    pub(crate) fn held_until(&self, now: Mono) -> Option<Mono> {
        let interval = if self.asked.len() < MAX_OVERLAPPING { OVERLAP_NANOS } else { RETRY_NANOS };
        let until = Mono(self.asked_at?.0 + interval);
        (!self.asked.is_empty() && now < until).then_some(until)
    }

    /// The context with which to ask raft now, if a read index request is due.
    pub(crate) fn ask(&mut self, now: Mono) -> Option<Bytes> {
        let needs_retry = !self.asked.is_empty() && self.asked_at.is_none_or(|at| now.since(at) >= RETRY_NANOS);
        let has_new_readers = self.is_waiting() && self.held_until(now).is_none();
        if !needs_retry && !has_new_readers {
            return None;
        }
        self.next_context += 1;
        let readers = std::mem::take(&mut self.waiting);
        self.asked.push_back(ReadIndexRequest { context: self.next_context, readers });
        self.asked_at = Some(now);
        Some(Bytes::copy_from_slice(&self.next_context.to_be_bytes()))
    }

    /// Makes the next read index request due immediately, so that a new leader is asked without delay.
    pub(crate) fn ask_again(&mut self) {
        self.asked_at = None;
    }

    /// Handles raft's answer to a read index request: all readers that waited when it was sent are confirmed.
    pub(crate) fn answered(&mut self, context: &[u8], index: Index) {
        let Ok(context) = context.try_into().map(u64::from_be_bytes) else { return };
        let Some(at) = self.asked.iter().position(|request| request.context == context) else { return };
        let confirmed = self.confirmed.entry(index).or_default();
        for request in self.asked.drain(..=at) {
            confirmed.extend(request.readers);
        }
    }

    /// Removes and returns the readers whose index has been applied.
    pub(crate) fn ready(&mut self, applied: Index) -> Vec<Waiting<T>> {
        let mut ready = Vec::new();
        while let Some(entry) = self.confirmed.first_entry() {
            if *entry.key() > applied {
                break;
            }
            ready.append(&mut entry.remove());
        }
        ready
    }

    /// Removes and returns the readers that began before `deadline` and are still waiting.
    pub(crate) fn expired(&mut self, deadline: Mono) -> Vec<Waiting<T>> {
        let mut expired = Vec::new();
        let mut sweep = |readers: &mut VecDeque<Waiting<T>>| {
            while readers.front().is_some_and(|reader| reader.since < deadline) {
                expired.extend(readers.pop_front());
            }
        };
        sweep(&mut self.waiting);
        self.asked.iter_mut().for_each(|request| sweep(&mut request.readers));
        // Drop the oldest requests that have no readers left. A later request without readers is kept, because its
        // answer also confirms the readers of earlier ones.
        while self.asked.front().is_some_and(|request| request.readers.is_empty()) {
            self.asked.pop_front();
        }
        self.confirmed.retain(|_, readers| {
            let (old, new) = std::mem::take(readers).into_iter().partition(|reader| reader.since < deadline);
            expired.extend::<Vec<_>>(old);
            *readers = new;
            !readers.is_empty()
        });
        expired
    }

    /// Removes and returns all readers, when the node stops.
    pub(crate) fn drain(&mut self) -> Vec<Waiting<T>> {
        self.expired(Mono(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The readers that are ready once `applied` is.
    fn ready(reads: &mut Reads<&'static str>, applied: Index) -> Vec<&'static str> {
        reads.ready(applied).into_iter().map(|waiting| waiting.what).collect()
    }

    #[test]
    fn a_late_answer_confirms_those_who_waited_for_it() {
        let mut reads = Reads::new(7);
        reads.push("a", Mono::from_millis(1));
        let first = reads.ask(Mono::from_millis(1)).expect("asked");
        reads.push("b", Mono::from_millis(2));
        assert!(reads.ask(Mono::from_millis(2)).is_none(), "the first request has only just left");
        let second = reads.ask(Mono::from_millis(600)).expect("asked again");
        assert_ne!(first, second);
        reads.push("c", Mono::from_millis(601));
        reads.answered(&first, Index::new(5));
        assert!(ready(&mut reads, Index::new(4)).is_empty(), "not applied yet");
        assert_eq!(ready(&mut reads, Index::new(5)), ["a"], "whoever came later was not asked for");
        reads.answered(&first, Index::new(5));
        reads.answered(b"junk", Index::new(5));
        assert!(ready(&mut reads, Index::new(9)).is_empty(), "an answer counts once");
        reads.answered(&second, Index::new(6));
        assert_eq!(ready(&mut reads, Index::new(6)), ["b"]);
        assert!(reads.ask(Mono::from_millis(602)).is_some(), "nothing is under way");
    }

    #[test]
    fn a_read_index_response_also_confirms_earlier_requests() {
        let mut reads = Reads::new(7);
        reads.push("a", Mono::from_millis(1));
        let _lost = reads.ask(Mono::from_millis(1)).expect("asked");
        reads.push("b", Mono::from_millis(2));
        let second = reads.ask(Mono::from_millis(600)).expect("asked again");
        reads.answered(&second, Index::new(5));
        assert_eq!(ready(&mut reads, Index::new(5)), ["a", "b"]);
    }

    #[test]
    fn a_reader_does_not_wait_for_a_slow_answer_to_earlier_ones() {
        let mut reads = Reads::new(7);
        reads.push("a", Mono::from_millis(0));
        let first = reads.ask(Mono::from_millis(0)).expect("asked");
        assert_eq!(reads.held_until(Mono::from_millis(1)), Some(Mono::from_millis(2)));
        assert!(reads.ask(Mono::from_millis(3)).is_none(), "nobody new has come");
        reads.push("b", Mono::from_millis(4));
        let second = reads.ask(Mono::from_millis(4)).expect("asked beside the first request");
        reads.answered(&first, Index::new(5));
        assert_eq!(ready(&mut reads, Index::new(9)), ["a"]);
        reads.answered(&second, Index::new(6));
        assert_eq!(ready(&mut reads, Index::new(9)), ["b"]);
    }

    #[test]
    fn a_silent_leader_gets_few_requests() {
        let mut reads = Reads::new(7);
        let mut contexts = Vec::new();
        for now in (0..2_000).map(Mono::from_millis) {
            reads.push("a", now);
            contexts.extend(reads.ask(now));
        }
        assert_eq!(contexts.len(), MAX_OVERLAPPING + 3);
        reads.answered(&contexts[contexts.len() - 1], Index::new(1));
        assert!(reads.ask(Mono::from_millis(2_000)).is_some());
    }

    #[test]
    fn confirmations_that_take_longer_than_the_retry_arrive() {
        // The round trip takes 1.3 s, and a reader arrives every 100 ms.
        let mut reads = Reads::new(7);
        let mut travelling = VecDeque::new();
        let mut answered = 0;
        for now in (0..20_000).step_by(100) {
            reads.push("a", Mono::from_millis(now));
            if let Some(context) = reads.ask(Mono::from_millis(now)) {
                travelling.push_back((now + 1300, context));
            }
            while let Some((_, context)) = travelling.pop_front_if(|(at, _)| *at <= now) {
                reads.answered(&context, Index::new(1));
            }
            for waiting in reads.ready(Index::new(1)) {
                assert!(Mono::from_millis(now).since(waiting.since) <= 1_300_000_000, "at {now}");
                answered += 1;
            }
            assert!(reads.asked.len() <= 13);
        }
        assert!(answered > 170, "{answered}");
    }

    #[test]
    fn read_index_requests_without_readers_are_dropped() {
        let mut reads = Reads::new(0);
        reads.push("a", Mono::from_millis(0));
        for now in (0..20_000).step_by(100) {
            let _unanswered = reads.ask(Mono::from_millis(now));
            reads.expired(Mono::from_millis(now.saturating_sub(7_000)));
            assert!(reads.asked.len() <= 15);
        }
        assert!(reads.asked.is_empty());
        assert!(reads.ask(Mono::from_millis(30_000)).is_none());
    }

    #[test]
    fn every_read_is_answered_or_expires() {
        let mut reads = Reads::new(0);
        for i in 0..3 {
            reads.push(i, Mono::from_millis(i));
        }
        let context = reads.ask(Mono::from_millis(3)).expect("asked");
        reads.push(3, Mono::from_millis(3));
        reads.answered(&context, Index::new(10));
        let expired: Vec<_> = reads.expired(Mono::from_millis(2)).into_iter().map(|r| r.what).collect();
        assert_eq!(expired, [0, 1]);
        assert_eq!(reads.drain().len(), 2);
    }
}
