//! Whole groups under seeded random faults: lost, repeated and reordered messages, crashes that lose unfinished writes,
//! lagging storage, membership changes, snapshots; and messages that no correct member would send.

use crate::support::cluster;

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use cluster::{Invariants, Member, Rng};
use dolmen_proto::raftpb::{
    ConfChange, ConfChangeSingle, ConfChangeV2, ConfState, Entry, Message, MessageType, Snapshot, SnapshotMetadata,
};
use dolmen_raft::{Config, LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, MemoryStorage};
use dolmen_types::Index;

const MEMBERS: u64 = 5;

struct World {
    rng: Rng,
    members: Vec<Member>,
    network: Vec<Message>,
    invariants: Invariants,
    /// The highest commit index anybody knew when a read was asked, by its context.
    reads: BTreeMap<Bytes, Index>,
    answered_reads: usize,
    next_context: u64,
    /// Percent of messages lost, and repeated.
    loss: u64,
    repeat: u64,
    /// How many messages one may overtake, plus 1.
    disorder: usize,
    /// Members that are cut off; messages to and from them are lost.
    cut_off: Vec<u64>,
}

impl World {
    /// The first `voters` members begin with a common snapshot, the others with nothing.
    fn new(seed: u64, voters: u64) -> Self {
        let mut rng = Rng(seed);
        // All members use the same settings: otherwise a member with a higher term and the leader could ignore each
        // other.
        let (pre_vote, check_quorum) = (rng.chance(70), rng.chance(70));
        let members = (1..=MEMBERS)
            .map(|id| {
                let config = Config {
                    election_tick: 10,
                    async_storage_writes: rng.chance(60),
                    pre_vote,
                    check_quorum,
                    step_down_on_removal: rng.chance(50),
                    durable_candidacies: true,
                    max_size_per_msg: *rng.pick(&[0, 40, 200, 1 << 20]),
                    max_committed_size_per_ready: *rng.pick(&[0, 60, 1 << 20]),
                    max_inflight_msgs: *rng.pick(&[1, 3, 256]),
                    max_inflight_bytes: *rng.pick(&[0, 1 << 20]),
                    max_uncommitted_entries_size: *rng.pick(&[0, 100]),
                    seed: rng.next(),
                    ..Config::new(id)
                };
                let mut storage = MemoryStorage::new();
                if id <= voters {
                    storage.apply_snapshot(beginning(voters)).unwrap();
                }
                Member::start(config, storage)
            })
            .collect();
        let (loss, repeat, disorder) = (rng.below(30), rng.below(20), *rng.pick(&[1, 3, 20]));
        Self {
            rng,
            members,
            network: Vec::new(),
            invariants: Invariants::default(),
            reads: BTreeMap::new(),
            answered_reads: 0,
            next_context: 0,
            loss,
            repeat,
            disorder,
            cut_off: Vec::new(),
        }
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let cut = self.cut_off.contains(&message.to) || self.cut_off.contains(&message.from);
            let is_snapshot = message.r#type == MessageType::MsgSnap as i32;
            let lost = cut || self.rng.chance(self.loss);
            if lost {
                let sender = &mut self.members[message.from as usize - 1];
                if is_snapshot {
                    sender.node.report_snapshot(message.to, false);
                } else if self.rng.chance(30) {
                    sender.node.report_unreachable(message.to);
                }
                continue;
            }
            if self.rng.chance(self.repeat) {
                self.network.push(message.clone());
            }
            self.network.push(message);
        }
    }

    /// Delivers one message: one of the oldest `window` in flight.
    fn deliver(&mut self, window: usize) {
        if self.network.is_empty() {
            return;
        }
        let at = self.rng.below(self.network.len().min(window) as u64) as usize;
        let message = self.network.remove(at);
        let cut = self.cut_off.contains(&message.to);
        let snapshot_from = (message.r#type == MessageType::MsgSnap as i32).then_some((message.from, message.to));
        if let Some((from, to)) = snapshot_from {
            self.members[from as usize - 1].node.report_snapshot(to, !cut);
        }
        if cut {
            return;
        }
        let kind = message.r#type;
        let outcome = self.members[message.to as usize - 1].node.step(message);
        use dolmen_raft::Error::{PeerNotFound, ProposalDropped};
        if let Err(error) = outcome
            && !matches!(error, PeerNotFound | ProposalDropped)
        {
            panic!("a correct member's message of type {kind} was refused: {error}");
        }
    }

    fn work(&mut self, at: usize) {
        let messages = self.members[at].work();
        self.send(messages);
        self.check(at);
    }

    fn check(&mut self, at: usize) {
        let member = &mut self.members[at];
        for read in std::mem::take(&mut member.reads) {
            // A read may be answered more than once when messages repeat; each answer must be good.
            let least = self.reads[&read.request_ctx];
            assert!(read.index >= least, "stale read: answered at {}, {least} was committed before", read.index);
            self.answered_reads += 1;
        }
        self.invariants.check(&self.members[at]);
    }

    /// Proposes a change of one or two members.
    ///
    /// Never goes below three voters. With fewer, a member may have to learn from a removed member that the change is
    /// committed; if that member is gone, the group can stall forever. This is inherent in Raft, and operators must
    /// avoid it.
    fn propose_change(&mut self, at: usize) {
        const ADD_OR_UPDATE: [i32; 2] = [0, 2];
        let node = &mut self.members[at].node;
        let few = node.raft().tracker().config.voters.incoming.len() < 4;
        let first = if few { *self.rng.pick(&ADD_OR_UPDATE) } else { self.rng.below(4) as i32 };
        let mut single = |kind| ConfChangeSingle { r#type: kind, node_id: 1 + self.rng.below(MEMBERS) };
        let (first, second) = (single(first), single(0));
        let _ = if self.rng.chance(50) {
            let change = ConfChange { r#type: first.r#type, node_id: first.node_id, ..ConfChange::default() };
            node.propose_conf_change(&change)
        } else {
            let changes = vec![first, second];
            node.propose_conf_change_v2(&ConfChangeV2 { changes, ..ConfChangeV2::default() })
        };
    }

    fn run_with_faults(&mut self, steps: usize, changes: bool) {
        for step in 0..steps {
            let at = self.rng.below(MEMBERS) as usize;
            match self.rng.below(100) {
                0..15 => self.members[at].node.tick(),
                15..50 => self.deliver(self.disorder),
                50..70 => self.work(at),
                70..78 => {
                    let messages = self.members[at].finish_append();
                    self.send(messages);
                }
                78..84 => {
                    let messages = self.members[at].finish_apply();
                    self.send(messages);
                }
                84..90 => {
                    let count = 1 + self.rng.below(3);
                    let entry = |i: u64| Entry { data: format!("{step}.{i}").into(), ..Entry::default() };
                    let _ = self.members[at].node.propose_entries((0..count).map(entry).collect());
                }
                90..93 => {
                    self.next_context += 1;
                    let context = Bytes::from(self.next_context.to_string());
                    let known = self.members.iter().map(|member| member.node.committed()).max();
                    self.reads.insert(context.clone(), known.unwrap_or_default());
                    self.members[at].node.read_index(context);
                }
                93 => self.members[at].snapshot(step as u64 % 4),
                94 if self.rng.chance(30) => {
                    let seed = self.rng.next();
                    self.members[at].restart(seed);
                }
                95 => {
                    let target = 1 + self.rng.below(MEMBERS);
                    self.members[at].node.transfer_leader(target);
                }
                96 if changes => self.propose_change(at),
                97 if self.rng.chance(30) => {
                    let id = 1 + self.rng.below(MEMBERS);
                    self.cut_off = if self.cut_off.is_empty() { vec![id] } else { Vec::new() };
                }
                98 if self.rng.chance(20) => self.members[at].node.forget_leader(),
                _ => {}
            }
            self.check(at);
            if step % 64 == 0 {
                self.invariants.check_log(&self.members[at]);
            }
        }
    }

    /// Removes all faults and checks that the group makes progress.
    fn heal(&mut self) {
        (self.loss, self.repeat) = (0, 0);
        self.cut_off.clear();
        let mut proposed = None;
        for round in 0..3000 {
            for at in 0..self.members.len() {
                if round % 4 == 0 {
                    self.members[at].node.tick();
                }
                self.work(at);
                let mut messages = self.members[at].finish_append();
                messages.extend(self.members[at].finish_apply());
                self.send(messages);
            }
            for _ in 0..self.network.len() {
                // Deliver in order, as streams do: if single entries are reordered, the log is sent again and again.
                self.deliver(1);
            }
            if round % 500 == 250 {
                // A member that was added after the last snapshot cannot restore that one.
                self.members.iter_mut().for_each(|member| member.snapshot(3));
            }
            for member in &mut self.members {
                // A removed leader keeps leading but accepts no proposals, unless it is configured to step down.
                let removed = member.node.is_leader() && member.node.progress().all(|(id, _)| id != member.config.id);
                if removed && let Some(heir) = member.node.most_caught_up_voter() {
                    member.node.transfer_leader(heir);
                }
            }
            if round % 100 == 99 {
                proposed = self.members.iter_mut().find_map(|member| {
                    let committed = member.node.committed();
                    let leads = member.node.is_leader() && member.node.status().basic.transferee == 0;
                    (leads && member.node.propose(Bytes::from_static(b"calm")).is_ok()).then_some(committed)
                });
            }
            if round % 100 == 98 && proposed.is_some_and(|index| self.all_applied(index)) {
                for member in &self.members {
                    self.invariants.check_log(member);
                }
                return;
            }
        }
        for member in &self.members {
            let node = &member.node;
            eprintln!(
                "{:?}\n  {} last {} {:?}",
                node.basic_status(),
                node.raft().tracker().config,
                node.raft().last_index(),
                member.config
            );
            eprint!("{}", node.status().progress);
        }
        panic!("the group did not go on");
    }

    /// True when one leader leads, and all members it knows have applied more than `index`.
    fn all_applied(&self, index: Index) -> bool {
        let Some(leader) = self.members.iter().filter(|member| member.node.is_leader()).max_by_key(|m| m.node.term())
        else {
            return false;
        };
        leader.node.progress().all(|(id, _)| self.members[id as usize - 1].machine.index > index)
    }
}

fn beginning(voters: u64) -> Snapshot {
    let members = ConfState { voters: (1..=voters).collect(), ..ConfState::default() };
    let metadata = SnapshotMetadata { conf_state: Some(members), index: 2, term: 1 };
    Snapshot { metadata: Some(metadata), ..Snapshot::default() }
}

/// Seeds to run: the first few; more, or another range, with `DOLMEN_RAFT_SEEDS=100..2000`; one to replay it, with
/// `DOLMEN_RAFT_SEEDS=42`.
fn seeds(count: u64) -> std::ops::Range<u64> {
    let Ok(wanted) = std::env::var("DOLMEN_RAFT_SEEDS") else {
        return 1..count + 1;
    };
    let parse = |text: &str| text.parse::<u64>().expect("DOLMEN_RAFT_SEEDS is a number or a range of two");
    match wanted.split_once("..") {
        Some((from, to)) => parse(from)..parse(to),
        None => parse(&wanted)..parse(&wanted) + 1,
    }
}

/// Names the seed when a run fails.
fn run_seeds(count: u64, run: impl Fn(u64)) {
    for seed in seeds(count) {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(seed)));
        if let Err(cause) = outcome {
            eprintln!("replay: DOLMEN_RAFT_SEEDS={seed} cargo test -p dolmen-raft --test integration random::");
            std::panic::resume_unwind(cause);
        }
    }
}

#[test]
fn safety_and_progress_with_fixed_members() {
    run_seeds(60, |seed| {
        let mut world = World::new(seed, MEMBERS);
        world.run_with_faults(8000, false);
        world.heal();
    });
}

#[test]
fn safety_and_progress_while_members_change() {
    run_seeds(60, |seed| {
        let mut world = World::new(seed, 3);
        world.run_with_faults(8000, true);
        world.heal();
    });
}

#[test]
fn reads_are_answered_under_random_faults() {
    let mut world = World::new(3, 3);
    world.run_with_faults(40_000, false);
    assert!(world.answered_reads > 50, "{} reads answered", world.answered_reads);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = || {
        let mut world = World::new(7, 3);
        world.run_with_faults(3000, true);
        let state: Vec<_> = world.members.iter().map(|member| (member.node.status(), member.machine.clone())).collect();
        (state, world.network, world.rng.next())
    };
    assert!(run() == run());
}

/// A boundary value: near zero, near the values in use, or near the maximum.
fn number(rng: &mut Rng) -> u64 {
    let ends = [0, 1, 2, LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, u64::MAX / 2, 1 << 62, (1 << 62) + 1];
    match rng.below(4) {
        0 => *rng.pick(&ends),
        1 => rng.next(),
        _ => rng.below(40),
    }
}

fn payload(rng: &mut Rng) -> Bytes {
    let len = rng.below(12);
    (0..len).map(|_| rng.next() as u8).collect::<Vec<_>>().into()
}

fn ids(rng: &mut Rng) -> Vec<u64> {
    let len = rng.below(5);
    (0..len).map(|_| if rng.chance(90) { 1 + rng.below(MEMBERS) } else { number(rng) }).collect()
}

fn junk_snapshot(rng: &mut Rng) -> Snapshot {
    let conf_state = rng.chance(90).then(|| ConfState {
        voters: ids(rng),
        learners: if rng.chance(30) { ids(rng) } else { Vec::new() },
        voters_outgoing: if rng.chance(30) { ids(rng) } else { Vec::new() },
        learners_next: if rng.chance(20) { ids(rng) } else { Vec::new() },
        auto_leave: rng.chance(50),
    });
    let metadata = rng.chance(90).then(|| SnapshotMetadata { conf_state, index: number(rng), term: number(rng) });
    Snapshot { data: payload(rng), metadata }
}

/// Overwrites some fields of a message at random.
fn mutate(rng: &mut Rng, message: &mut Message) {
    for _ in 0..1 + rng.below(4) {
        match rng.below(13) {
            0 => message.r#type = rng.below(27) as i32 - 1,
            1 => message.from = if rng.chance(60) { 1 + rng.below(MEMBERS) } else { number(rng) },
            2 => message.term = number(rng),
            3 => message.log_term = number(rng),
            4 => message.index = number(rng),
            5 => message.commit = number(rng),
            6 => message.reject = !message.reject,
            7 => message.reject_hint = number(rng),
            8 => message.context = payload(rng),
            9 => message.snapshot = rng.chance(80).then(|| junk_snapshot(rng)),
            10 => message.vote = number(rng),
            11 => message.responses.extend(rng.chance(20).then(Message::default)),
            _ => {
                let follow = rng.chance(60);
                let mut index = message.index;
                message.entries = (0..rng.below(4))
                    .map(|_| {
                        index = if follow { index.wrapping_add(1) } else { number(rng) };
                        Entry {
                            term: if follow { message.term } else { number(rng) },
                            index,
                            r#type: if rng.chance(80) { 0 } else { rng.below(5) as i32 - 1 },
                            data: payload(rng),
                        }
                    })
                    .collect();
            }
        }
    }
}

/// Anything may come off the wire. A made-up message that looks right may well destroy the group's agreement (Raft
/// trusts its members), but not the process: every call returns.
#[test]
fn junk_never_panics() {
    let total = Cell::new((0, 0));
    run_seeds(40, |seed| {
        let mut rng = Rng(seed);
        let mut nodes: Vec<Member> = (1..=3)
            .map(|id| {
                let mut storage = MemoryStorage::new();
                storage.apply_snapshot(beginning(3)).unwrap();
                let config = Config {
                    async_storage_writes: rng.chance(50),
                    pre_vote: rng.chance(50),
                    check_quorum: rng.chance(50),
                    seed: rng.next(),
                    ..Config::new(id)
                };
                Member::start(config, storage)
            })
            .collect();
        let mut network: Vec<Message> = Vec::new();
        let (mut taken, mut refused) = (0, 0);
        for _ in 0..20_000 {
            let at = rng.below(3) as usize;
            match rng.below(10) {
                0..2 => nodes[at].node.tick(),
                2 => {
                    let _ = nodes[at].node.propose(payload(&mut rng));
                    nodes[at].node.read_index(payload(&mut rng));
                }
                3..6 => {
                    let mut message = match network.len() {
                        0 => Message::default(),
                        len => network[rng.below(len as u64) as usize].clone(),
                    };
                    let to = 1 + rng.below(3);
                    message.to = to;
                    mutate(&mut rng, &mut message);
                    match nodes[to as usize - 1].node.step(message) {
                        Ok(()) => taken += 1,
                        Err(_) => refused += 1,
                    }
                }
                6 => {
                    let mut done = nodes[at].finish_append();
                    done.extend(nodes[at].finish_apply());
                    network.extend(done);
                }
                _ => {
                    let sent = nodes[at].work();
                    network.extend(sent);
                    if !network.is_empty() {
                        let message = network.remove(rng.below(network.len() as u64) as usize);
                        if let Some(to) = nodes.iter_mut().find(|node| node.id() == message.to) {
                            let _ = to.node.step(message);
                        }
                    }
                }
            }
            network.truncate(100);
        }
        // A term from a junk message can stall one group early; over all seeds, many messages are accepted and many are
        // refused.
        total.set((total.get().0 + taken, total.get().1 + refused));
    });
    let (taken, refused) = total.get();
    assert!(taken > 5000 && refused > 5000, "taken {taken}, refused {refused}");
}
