//! When the history expires.

use super::*;

const HOUR_MILLIS: u64 = 3_600_000;

/// A cluster whose clocks all show the same time of day.
struct Clocks {
    group: Group,
    leader: u64,
    /// How far the time of day is ahead of the monotonic clock.
    ahead_millis: u64,
}

impl Clocks {
    fn unix_millis(&self) -> u64 {
        self.group.now / 1_000_000 + self.ahead_millis
    }

    /// Lets hours pass, with a write and a compaction in each.
    fn pass(&mut self, hours: u64) {
        for _ in 0..hours {
            self.group.now += HOUR_MILLIS * 1_000_000;
            let time = self.unix_millis();
            for member in self.group.members.values_mut() {
                member.node.step(Mono(self.group.now), Input::Tick { unix_millis: time });
            }
            self.group.settle();
            let put = Some(PutRequest { key: "key".into(), ..PutRequest::default() });
            self.group.propose(self.leader, InternalRaftRequest { put, time, ..InternalRaftRequest::default() });
            let revision = self.group.handle(self.leader).revision();
            let compaction = Some(CompactionRequest { revision, physical: false });
            self.group.propose(self.leader, InternalRaftRequest { compaction, time, ..InternalRaftRequest::default() });
        }
    }

    /// Number of revisions that the history reaches back, which is its age in hours.
    fn reach(&self) -> i64 {
        let reader = self.group.handle(self.leader).reader();
        reader.revision() - reader.history_floor()
    }
}

#[test]
fn the_history_lasts_a_day_although_the_clocks_jump_ahead() {
    let log = dolmen_revlog::Options { history_bytes: 1 << 20, ..Default::default() };
    let (mut group, mut options) = (Group::new(), common::options(found(3), log, 1 << 16));
    options.machine.history_keep_millis = 24 * HOUR_MILLIS;
    for id in [1, 2, 3] {
        let Started { node, wal, lock: _ } =
            dolmen_node::start(Arc::new(SimDisk::new(id)), &options, common::config(id, 3), Mono(0)).unwrap();
        group.members.insert(id, TestNode { node, wal });
    }
    let leader = group.elect(&[1, 2, 3]);
    let mut clocks = Clocks { group, leader, ahead_millis: 0 };
    clocks.pass(40);
    assert!((24..=28).contains(&clocks.reach()), "{}", clocks.reach());

    clocks.ahead_millis = 1000 * HOUR_MILLIS;
    for hour in 0..60 {
        clocks.pass(1);
        assert!((24..=28).contains(&clocks.reach()), "{} in hour {hour}", clocks.reach());
    }
}
