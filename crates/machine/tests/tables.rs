//! The quotas, times and authors that requests leave in the tables.

use std::path::Path;
use std::sync::Arc;

use dolmen_env::{Mono, SimDisk};
use dolmen_machine::authors::AuthorReader;
use dolmen_machine::{Config, Machine};
use dolmen_proto::dolmen::MISSED_BY_SHADOW;
use dolmen_proto::etcdserverpb::{
    InternalMirrorRequest, InternalQuotaRequest as Quota, InternalRaftRequest, PutRequest,
};
use dolmen_proto::mvccpb::{Event, KeyValue};
use dolmen_proto::raftpb::Entry;
use dolmen_types::marks::MARK_MILLIS;
use prost::Message;

const MINUTE: u64 = 60_000;

fn open() -> Machine {
    let config = Config { history_keep_millis: 0, ..Config::default() };
    Machine::open(Arc::new(SimDisk::new(1)), Path::new("/member/store"), config).unwrap()
}

fn apply(machine: &mut Machine, request: &InternalRaftRequest) {
    let data = request.encode_to_vec().into();
    machine.apply(&Entry { index: machine.applied().get() + 1, term: 1, data, ..Entry::default() }, Mono(0)).unwrap();
    machine.commit();
}

#[test]
fn either_limit_alone_is_a_quota() {
    for (max_bytes, max_keys) in [(1000, 0), (0, 5)] {
        let mut machine = open();
        let quota = Quota { prefix: "/a/".into(), max_bytes, max_keys, ..Quota::default() };
        apply(&mut machine, &InternalRaftRequest { quota: Some(quota.clone()), ..InternalRaftRequest::default() });
        assert_eq!(machine.quotas().list(|_| true), [quota]);
    }
}

#[test]
fn a_second_copy_of_etcd_marks_its_gap_and_leaves_the_revisions_before_it() {
    let mut machine = open();
    // Each revision, and whether a full copy brings it.
    for (revision, is_copy) in [(5, true), (6, false), (7, false), (8, false), (20, true)] {
        let kv =
            KeyValue { key: "k".into(), create_revision: 5, mod_revision: revision, version: 1, ..KeyValue::default() };
        let events = vec![Event { kv: Some(kv), ..Event::default() }];
        let copy_revision = if is_copy { revision } else { 0 };
        let mirror = Some(InternalMirrorRequest { events, copy_revision, ..InternalMirrorRequest::default() });
        let time = revision as u64 * MINUTE;
        apply(&mut machine, &InternalRaftRequest { mirror, time, ..InternalRaftRequest::default() });
    }
    assert_eq!([7, 8, 9, 20].map(|revision| machine.times().time_of(revision)), [7 * MINUTE, 8 * MINUTE, 0, 0]);
    let mut authors = AuthorReader::new(machine.authors().clone());
    let causes = [7, 8, 9].map(|revision| authors.author_of(revision).map(|author| author.cause));
    assert_eq!(causes, [None, None, Some(MISSED_BY_SHADOW.into())]);
}

#[test]
fn thinning_keeps_no_time_that_a_clock_contradicts_two_days_later() {
    const START: u64 = 20_000 * 1440 * MINUTE;
    let mut machine = open();
    let mut write = |marks: std::ops::Range<u64>| {
        for time in marks.map(|mark| START + mark * MARK_MILLIS) {
            let put = Some(PutRequest { key: "k".into(), ..PutRequest::default() });
            apply(&mut machine, &InternalRaftRequest { put, time, ..InternalRaftRequest::default() });
        }
    };
    write(0..3 * 1440 * MINUTE / MARK_MILLIS);
    // The clock steps back, so the row before the last begins with a reversal. Thinning looks exactly that far.
    write(10_000..10_100);
    let known = |machine: &Machine| (20_000..60_000).filter(|revision| machine.times().time_of(*revision) != 0).count();
    assert_eq!(known(&machine), 40_000);
    machine.thin_times();
    assert_eq!(known(&machine), 0);
}
