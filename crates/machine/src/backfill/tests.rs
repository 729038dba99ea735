//! Purges, backfills and the times of revisions on a simulated disk, with crashes between their steps.

use std::path::Path;

use bytes::Bytes;
use dolmen_env::{Disk, Mono, PowerLoss, SimDisk};
use dolmen_mvcc::{Budget, KeyValueRef};
use dolmen_proto::etcdserverpb::{
    CompactionRequest, InternalPurgeRequest, InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use dolmen_proto::raftpb::Entry;
use dolmen_revlog::{Hint, JobKind, Options};
use dolmen_types::{KeyRange, Revision};
use prost::Message;

use super::*;
use crate::{Config, Progress};

const DIR: &str = "/member/store";
const MINUTE: u64 = 60_000;
/// The revision at which [`source`] is compacted.
const TO: i64 = 12;

struct Member {
    disk: SimDisk,
    machine: Machine,
    seconds: u64,
}

impl Member {
    fn open(disk: SimDisk) -> Self {
        let log = Options { history_bytes: 1 << 20, trims_history: false, ..Options::default() };
        let config = Config { log, history_keep_millis: MINUTE, ..Config::default() };
        let mut machine = Machine::open(Arc::new(disk.clone()), Path::new(DIR), config).unwrap();
        machine.store.log().remove_orphans().unwrap();
        Self { disk, machine, seconds: 0 }
    }

    fn crash(self) -> Self {
        drop(self.machine);
        self.disk.power_loss(PowerLoss::ALL[self.seconds as usize % PowerLoss::ALL.len()]);
        Self::open(self.disk)
    }

    /// Applies an entry, whose time in minutes is the next revision.
    fn apply(&mut self, request: InternalRaftRequest) {
        let time = (self.machine.store.revision() as u64 + 1) * MINUTE;
        let data = InternalRaftRequest { time, ..request }.encode_to_vec().into();
        let entry = Entry { index: self.machine.applied().get() + 1, term: 1, data, ..Entry::default() };
        self.machine.apply(&entry, Mono(0)).unwrap();
        self.machine.commit();
    }

    /// The value names the key and the revision.
    fn put(&mut self, key: &'static str) {
        let value = format!("<{key} {}>", self.machine.store.revision() + 1).into();
        let put = Some(PutRequest { key: key.into(), value, ..PutRequest::default() });
        self.apply(InternalRaftRequest { put, ..InternalRaftRequest::default() });
    }

    fn compact(&mut self) {
        let compaction = Some(CompactionRequest { revision: self.machine.store.revision(), physical: false });
        self.apply(InternalRaftRequest { compaction, ..InternalRaftRequest::default() });
        self.machine.take_compaction();
    }

    fn purge(&mut self, key: &'static str) {
        let purge = Some(InternalPurgeRequest { key: key.into(), range_end: Bytes::new() });
        self.apply(InternalRaftRequest { purge, ..InternalRaftRequest::default() });
    }

    /// Runs this number of jobs that write.
    fn run_jobs(&mut self, jobs: u64) {
        for _ in 0..jobs {
            self.seconds += 1;
            while self.machine.store.compact_step(100) {}
            let log = self.machine.store.log();
            while let Some(job) = log.next_job(Mono::from_millis(1000 * self.seconds), Hint::Sync) {
                let only_reads = job.kind() == JobKind::History;
                log.finish_job(job.run().unwrap());
                if !only_reads {
                    break;
                }
            }
            self.machine.continue_backfill();
            self.machine.purge();
        }
    }

    fn floor(&self) -> i64 {
        self.machine.store.reader().history_floor()
    }

    fn value_at(&self, key: &'static str, at: i64) -> Option<String> {
        let mut state = self.machine.store.reader().past_state(KeyRange::Single(key.into()).into(), at).unwrap();
        while !state.turn().unwrap() {}
        assert_eq!(state.next_gap(), None);
        let payload = state.next()?.unwrap();
        Some(String::from_utf8_lossy(KeyValueRef::decode(&payload).unwrap().value).into_owned())
    }

    fn has_on_disk(&self, value: &str) -> bool {
        let names = self.disk.read_dir(Path::new(DIR)).unwrap();
        let mut files = names.into_iter().map(|name| self.disk.read(&Path::new(DIR).join(name)).unwrap());
        files.any(|file| file.windows(value.len()).any(|bytes| bytes == value.as_bytes()))
    }

    fn are_purges_done(&self) -> Vec<bool> {
        self.machine.purges.list().iter().map(|purge| purge.done).collect()
    }

    /// The step with all records that a member lacks which began with a snapshot of this one.
    fn records(&self) -> Backfill {
        let found = self.machine.store.reader().superseded(Revision::default(), 0, TO, usize::MAX).unwrap();
        let records = found.records.into_iter().rev();
        Backfill::Records(
            records.map(|(rev, is_deletion, kv)| dolmen_mvcc::record(rev, is_deletion, kv).unwrap()).collect(),
        )
    }

    fn end_copy(&mut self, purges: Vec<Purge>) {
        let past = Past { progress: progress(), is_complete: true, purges, provenance: Provenance::default() };
        self.machine.backfill(Backfill::End(Box::new(past)));
    }
}

/// Has put "secret" at the even revisions up to [`TO`], and "other" at the odd ones.
fn source() -> Member {
    let mut member = Member::open(SimDisk::new(1));
    (2..=TO).for_each(|main| member.put(if main % 2 == 0 { "secret" } else { "other" }));
    member.compact();
    member.run_jobs(5);
    member
}

fn from_snapshot(source: &Member) -> Member {
    let mut member = Member::open(SimDisk::new(2));
    let snapshot = source.machine.snapshot_source().unwrap();
    let restored = dolmen_mvcc::restore_from(member.machine.store.log().replace(), &snapshot).unwrap();
    member.machine.store.install(restored).unwrap();
    member.crash()
}

fn progress() -> BackfillProgress {
    BackfillProgress { to: TO, floor: 1, ..BackfillProgress::default() }
}

fn copying(source: &Member) -> Member {
    let mut member = from_snapshot(source);
    member.machine.backfill(Backfill::Begin(Box::new(progress())));
    member.run_jobs(5);
    member
}

fn purge_at(revision: i64) -> Purge {
    Purge { key: "secret".into(), revision, done: true, ..Purge::default() }
}

#[test]
fn a_purge_hides_its_values_at_once_and_is_done_when_they_are_gone_also_after_a_crash() {
    for jobs in 1..12 {
        let mut member = source();
        member.purge("secret");
        assert_eq!(member.value_at("secret", 5), None);
        member.put("secret");
        member.compact();
        member.run_jobs(jobs);
        let mut member = member.crash();
        for _ in 0..12 {
            let values = [5, 11, TO].map(|at| member.value_at("secret", at));
            assert_eq!(values, [None, None, Some("<secret 12>".to_owned())], "after {jobs} jobs");
            assert!(member.are_purges_done() == [false] || !member.has_on_disk("<secret 4>"), "after {jobs} jobs");
            member.run_jobs(1);
        }
        assert_eq!(member.are_purges_done(), [true]);
    }
}

#[test]
fn a_purge_removes_values_that_have_expired() {
    let mut member = source();
    member.machine.forget_history(100 * MINUTE);
    member.run_jobs(5);
    assert!(member.floor() == TO && member.has_on_disk("<secret 4>"));
    member.purge("secret");
    member.run_jobs(12);
    assert!(member.are_purges_done() == [true] && !member.has_on_disk("<secret 4>"));
}

#[test]
fn a_purge_is_forgotten_only_when_no_restart_brings_back_its_time() {
    let mut has_forgotten = false;
    for rounds in 1..5 {
        let mut member = source();
        member.purge("secret");
        member.run_jobs(12);
        for _ in 0..rounds {
            member.machine.forget_history(100 * MINUTE);
            member.put("other");
            member.run_jobs(3);
        }
        let member = member.crash();
        has_forgotten = member.are_purges_done().is_empty();
        assert!(!has_forgotten || member.floor() == TO, "after {rounds} rounds");
    }
    assert!(has_forgotten);
}

/// It may have removed a deletion of that revision, but only if a later compaction has superseded that deletion.
#[test]
fn a_purge_at_the_floor_stays_known_only_after_a_later_compaction() {
    for (is_compacted_again, listed) in [(true, vec![true]), (false, vec![])] {
        let mut member = source();
        member.purge("secret");
        if is_compacted_again {
            member.put("other");
            member.compact();
        }
        member.run_jobs(12);
        for _ in 0..5 {
            member.machine.forget_history((TO as u64 + 1) * MINUTE);
            member.put("other");
            member.run_jobs(3);
        }
        assert_eq!((member.floor(), member.are_purges_done()), (TO, listed));
    }
}

#[test]
fn a_purge_ends_during_a_backfill_which_then_writes_none_of_its_values() {
    // The purge comes before the records, while they wait, or after they were written.
    for jobs in [None, Some(0), Some(1), Some(5)] {
        let source = source();
        let mut member = copying(&source);
        if let Some(jobs) = jobs {
            member.machine.backfill(source.records());
            member.run_jobs(jobs);
        }
        member.put("secret");
        member.put("secret");
        member.compact();
        member.purge("secret");
        member.machine.backfill(source.records());
        for _ in 0..15 {
            member.run_jobs(1);
            assert!(jobs > Some(0) || !member.has_on_disk("<secret 4>"), "{jobs:?}");
            assert_eq!(member.value_at("secret", 13), None, "{jobs:?}");
        }
        assert!(member.are_purges_done() == [true] && !member.has_on_disk("<secret 4>"), "{jobs:?}");
        member.end_copy(Vec::new());
        assert_eq!([member.value_at("secret", 5), member.value_at("other", 5)], [None, Some("<other 5>".to_owned())]);
    }
}

#[test]
fn a_start_repeats_the_purges_that_an_earlier_release_has_copied_past() {
    let source = source();
    let mut member = copying(&source);
    member.purge("secret");
    member.run_jobs(12);
    let Backfill::Records(records) = source.records() else { unreachable!() };
    member.machine.store.log().backfill(records);
    member.put("other");
    member.run_jobs(12);
    assert!(member.are_purges_done() == [true] && member.has_on_disk("<secret 4>"));
    let mut member = member.crash();
    assert_eq!(member.are_purges_done(), [false]);
    member.run_jobs(12);
    assert!(member.are_purges_done() == [true] && !member.has_on_disk("<secret 4>"));
}

#[test]
fn after_a_crash_at_its_end_a_backfill_is_complete_or_continues() {
    let source = source();
    let is_complete = [0, 1, 2, 3, 10].map(|jobs| {
        let mut member = copying(&source);
        member.machine.backfill(source.records());
        member.run_jobs(5);
        member.end_copy(vec![purge_at(7)]);
        assert_eq!((member.floor(), member.value_at("secret", 5)), (1, None));
        member.run_jobs(jobs);

        let mut member = member.crash();
        let is_complete = member.floor() == 1;
        assert_eq!(*member.machine.backfill_progress().lock(), (!is_complete).then(progress), "after {jobs} jobs");
        if !is_complete {
            member.run_jobs(10);
            member.end_copy(vec![purge_at(7)]);
        }
        assert_eq!([5, 7].map(|at| member.value_at("secret", at)), [None, Some("<secret 6>".to_owned())]);
        member.run_jobs(10);
        assert!(member.are_purges_done() == [true] && !member.has_on_disk("<secret 4>"), "after {jobs} jobs");
        assert_eq!(member.value_at("secret", 7).as_deref(), Some("<secret 6>"));
        is_complete
    });
    assert!(is_complete.is_sorted() && !is_complete[0] && is_complete[4], "{is_complete:?}");
}

#[test]
fn a_purge_never_reaches_revisions_that_a_branch_uses_again() {
    let mut member = source();
    let key = [&b"dolmenPurge"[..], &[0; 8]].concat().into();
    let value = Some(purge_at(50).encode_to_vec().into());
    member.machine.ops.push(dolmen_revlog::TableOp { table: dolmen_revlog::Table::Meta, key, value });
    member.put("other");
    member.run_jobs(5);
    let mut member = member.crash();
    member.put("secret");
    member.put("secret");
    member.compact();
    member.run_jobs(12);
    assert_eq!(member.crash().value_at("secret", 14).as_deref(), Some("<secret 14>"));
}

#[test]
fn times_are_taken_only_for_the_revisions_of_this_store_and_from_a_source_that_has_them_all() {
    let mut source = source();
    let mut member = from_snapshot(&source);
    source.put("other");
    for (applied, time) in [(member.machine.applied().previous(), 0), (source.machine.applied(), 5 * MINUTE)] {
        let provenance = Provenance { applied, times: source.machine.times.between(0, i64::MAX), ..Default::default() };
        member.machine.backfill(Backfill::Provenance(Box::new(provenance)));
        assert_eq!(member.machine.times.time_of(5), time);
    }
    assert_eq!(member.machine.times.time_of(TO + 1), TO as u64 * MINUTE);
    member.put("other");
    member.run_jobs(5);
    let member = member.crash();
    assert!((2..=TO + 1).all(|main| member.machine.times.time_of(main) == main as u64 * MINUTE));
}

#[test]
fn an_entry_in_slices_that_changes_no_key_leaves_the_time_of_the_revision() {
    let mut member = source();
    let lease_grant = Some(LeaseGrantRequest { id: 1, ttl: 60 });
    member.apply(InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() });
    let lease_revoke = Some(LeaseRevokeRequest { id: 1 });
    let data = InternalRaftRequest { lease_revoke, time: 100 * MINUTE, ..Default::default() }.encode_to_vec().into();
    let machine = &mut member.machine;
    machine.begin(&Entry { index: machine.applied().get() + 1, term: 1, data, ..Entry::default() }, Mono(0));
    let mut spent = Budget::new(1);
    spent.spend(1);
    assert!(matches!(machine.step(&mut spent, &|_| true), Ok(Progress::More { .. })));
    assert!(matches!(machine.step(&mut Budget::unlimited(), &|_| true), Ok(Progress::Done(_))));
    assert_eq!(machine.times.time_of(TO), TO as u64 * MINUTE);
}
