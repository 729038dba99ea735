//! The turns of a member's loop, and the messages between members.

use std::io;
use std::path::Path;

use dolmen_bolt::{BoltWriter, Source, WriteError};
use dolmen_env::{Disk, Need};
use dolmen_machine::snapshot_stream;
use dolmen_node::{DiskSpace, Effects, Input, Output, ReceivedSnapshot, Reply, StopReason, StoreBuilder};
use dolmen_proto::raftpb::{Message, MessageType};
use dolmen_types::error_chain;

use crate::clients::ANSWERS;
use crate::invariants::crc;
use crate::mutants::Mutant;
use crate::net::kind;
use crate::plan::{MS, US};
use crate::queue::NEVER;
use crate::service_calls::SERVICES;
use crate::world::{Event, World};

impl World {
    pub(crate) fn input(&mut self, node: usize, input: Input) {
        if let Some(running) = &mut self.members[node].running {
            let can_wait = running.deferrable.covers(&input);
            running.inbox.push_back(input);
            if !can_wait {
                self.wake(node);
            }
        }
    }

    /// Schedules a turn of the node's loop.
    pub(crate) fn wake(&mut self, node: usize) {
        let (low, high) = self.plan.turn_latency;
        let member = &mut self.members[node];
        let epoch = member.epoch;
        if let Some(running) = &mut member.running
            && !running.awake
        {
            running.awake = true;
            let delay = self.rng.range(low, high + 1);
            self.queue.after(delay, Event::Turn { node, epoch });
        }
    }

    pub(crate) fn turn(&mut self, node: usize) -> Result<(), String> {
        self.check_space(node)?;
        let (now, unix_millis) = (self.queue.now, self.unix_millis());
        let member = &mut self.members[node];
        let (local, epoch) = (member.clock(now), member.epoch);
        let Some(running) = &mut member.running else { return Ok(()) };
        running.awake = false;
        let mut ticked = false;
        if local.0 >= running.next_tick {
            let unix_millis = if self.plan.ages { unix_millis } else { local.0 / MS };
            running.node.step(local, Input::Tick { unix_millis });
            running.next_tick = local.0 + self.plan.tick;
            ticked = true;
        }
        let (inputs, installed) = (running.inbox.len() as u64, running.installed);
        for input in running.inbox.drain(..) {
            let installs = matches!(input, Input::Installed(_));
            running.node.step(local, input);
            if installs {
                self.liveness.catches_up(node, now);
                running.installed = running.node.machine().applied();
            }
        }
        let has_installed = running.installed != installed;
        running.look_ahead();
        let effects = running.node.advance(local);
        let machine = running.node.machine();
        if machine.applied() > running.seen && machine.store().log_ref().backlog_bytes() > self.plan.store_backlog_bytes
        {
            self.liveness.catches_up(node, now);
        }
        running.deferrable = effects.deferrable;
        let next_tick = running.next_tick;
        let earlier = std::mem::replace(&mut running.wake_at, effects.wake_at);
        let wake_at = effects.wake_at.filter(|at| Some(*at) != earlier || *at <= local);
        if ticked {
            let at = member.when(next_tick);
            self.queue.at(at, Event::Tick { node, epoch });
        }
        if let Some(wake_at) = wake_at {
            let at = member.when(wake_at.0);
            self.queue.at(at, Event::Wake { node, epoch, at: wake_at });
        }
        self.watch_leaving(node, local, effects.stopped.is_some())?;
        let applied = self.members[node].running.as_ref().map_or(0, |running| running.node.machine().applied().get());
        self.trace.note(now, node as u8, if ticked { "tick" } else { "turn" }, inputs, applied);
        if effects.stopped.is_none() && !self.has_diverged(node) {
            self.observe(node)?;
            self.watch_past(node)?;
            if has_installed {
                self.read_past(node)?;
            }
        }
        self.carry_out(node, effects)
    }

    /// Carries out the effects of a turn, in the order of the real driver.
    fn carry_out(&mut self, node: usize, mut effects: Effects) -> Result<(), String> {
        let epoch = self.members[node].epoch;
        for output in effects.take_outputs() {
            self.output(node, output)?;
        }
        for (message, source) in effects.snapshots {
            let to = self.cluster.position(message.to).ok_or("a snapshot for nobody")?;
            self.stats.snapshots_ahead += u64::from(self.members[node].is_ahead());
            let delay = self.rng.range(MS, 100 * MS);
            let message = Box::new(message);
            self.queue.after(delay, Event::SnapshotArrives { from: node, epoch, to, message, source });
        }
        if let Some(running) = &mut self.members[node].running {
            running.store.hand(effects.store, effects.install);
            running.hash.hand(effects.hashes);
            if let Some(job) = effects.history {
                running.history.hand(job);
                let delay = self.rng.range(20 * US, 30 * MS);
                self.queue.after(delay, Event::HistoryDone { node, epoch });
            }
        }
        if let Some(job) = effects.record {
            let read = job.run();
            if let Some(record) = read.damaged() {
                let delay = self.rng.range(MS, 300 * MS);
                self.queue.after(delay, Event::Mend { node, epoch, record });
            }
            self.input(node, Input::RecordRead(read));
        }
        for job in effects.log_reads {
            self.stats.log_reads += 1;
            self.input(node, Input::LogRead(job.run()));
        }
        match effects.stopped {
            None => {}
            Some(StopReason::Fatal(what)) => return self.broken(node, &what),
            Some(StopReason::Removed) => return self.left(node),
            Some(StopReason::Asked) => return Err(format!("n{node} stopped and nobody asked")),
        }
        if effects.busy {
            self.wake(node);
        }
        self.work_wal(node)?;
        self.work_store(node)?;
        self.work_hash(node);
        Ok(())
    }

    fn output(&mut self, node: usize, output: Output) -> Result<(), String> {
        match output {
            Output::Messages(messages) => {
                for message in messages {
                    self.send(node, message);
                }
                if self.options.mutant == Some(Mutant::ProposeTooSoon) {
                    self.propose_too_soon(node);
                }
            }
            Output::Wal(jobs) => {
                if let Some(running) = &mut self.members[node].running {
                    running.log.hand(jobs);
                }
            }
            Output::Replies(replies) => {
                for (runtime, batch) in replies {
                    for (slot, reply) in batch {
                        match runtime {
                            ANSWERS => self.node_replied(node, slot as usize, reply)?,
                            SERVICES => self.call_ended(node, slot, matches!(reply, Reply::ReadReady(Ok(()))))?,
                            _ => self.watch_ready(node, slot as usize),
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Forwards a proposal again to the next leader, without waiting for the result of the first attempt.
    fn propose_too_soon(&mut self, node: usize) {
        let Some(running) = &mut self.members[node].running else { return };
        let status = running.node.raft().basic_status();
        if let Some(message) = running.passed_on.take_if(|message| {
            message.sent_term < status.term.get() && status.leader_id != 0 && status.leader_id != message.from
        }) {
            self.send(node, Message { to: status.leader_id, sent_term: status.term.get(), ..message });
        }
    }

    /// Sends a message, which may be lost, delayed or repeated on its way.
    pub(crate) fn send(&mut self, from: usize, mut message: Message) {
        if !self.plan.known {
            // As between Dolmen and etcd, which skips these fields and does not send them.
            (message.received, message.fitness) = (0, None);
            // It has no need to report a log that hangs, because it then falls silent.
            if self.members[from].hangs_until == NEVER && message.r#type == MessageType::MsgHeartbeatResp as i32 {
                return;
            }
        }
        if message.received > 0 && self.options.mutant == Some(Mutant::ReceivedCounts) {
            let index = std::mem::take(&mut message.received);
            self.send(from, Message { r#type: MessageType::MsgAppResp as i32, index, ..message.clone() });
        }
        if message.r#type == MessageType::MsgProp as i32
            && let Some(running) = &mut self.members[from].running
        {
            running.passed_on = Some(message.clone());
        }
        if message.r#type == MessageType::MsgTimeoutNow as i32 && self.options.mutant == Some(Mutant::HandOverLost) {
            return;
        }
        if self.options.mutant == Some(Mutant::LearnerConfirms) {
            self.confirm_by_learner(from, &message);
        }
        let now = self.queue.now;
        let Some(to) = self.cluster.position(message.to) else { return };
        for other in self.asked_too(&message) {
            let copy = Box::new(Message { to: self.members[other].id.get(), ..message.clone() });
            self.queue.after(MS, Event::Deliver { from, to: other, message: copy });
        }
        if let Some(copy) = self.in_a_voters_name(&message) {
            self.queue.after(MS, Event::Deliver { from, to, message: Box::new(copy) });
        }
        let Some((at, again)) = self.net.send(&self.plan, &mut self.rng, now, from, to, &message) else {
            let epoch = self.members[from].epoch;
            // Broken connections are noticed eventually, lost packets are not.
            if self.net.is_cut(from, to) && self.rng.chance(100) {
                let (delay, to) = (self.rng.range(MS, 100 * MS), self.members[to].id);
                self.queue.after(delay, Event::Unreachable { node: from, epoch, to });
            }
            if self.members[from].in_core && !self.net.is_cut(from, to) && is_publication(&message) {
                self.trace.note(now, from as u8, "publication lost", to as u64, 0);
                self.liveness.loses_publication(from, now);
            }
            return;
        };
        if self.rivals.is_some_and(|rivals| rivals.contains(&to) && !rivals.contains(&from))
            && message.r#type == MessageType::MsgVoteResp as i32
            && !message.reject
        {
            self.voted(from, to);
        }
        if let Some(again) = again {
            self.queue.at(again, Event::Deliver { from, to, message: Box::new(message.clone()) });
        }
        self.queue.at(at, Event::Deliver { from, to, message: Box::new(message) });
    }

    pub(crate) fn deliver(&mut self, from: usize, to: usize, message: Message) {
        if self.members[to].running.is_none() {
            let (epoch, id) = (self.members[from].epoch, self.members[to].id);
            if self.rng.chance(300) {
                self.queue.after(MS, Event::Unreachable { node: from, epoch, to: id });
            }
            return;
        }
        self.trace.note(self.queue.now, to as u8, kind(&message), from as u64, message.index);
        self.trace.say(self.queue.now, || {
            let entries: Vec<_> = message.entries.iter().map(|e| (e.index, e.term, crc(&e.data) % 10_000)).collect();
            format!("term {} {entries:?} reject {}", message.term, message.reject)
        });
        self.input(to, Input::Peer(message));
    }

    pub(crate) fn snapshot_arrives(
        &mut self,
        from: usize,
        epoch: u64,
        to: usize,
        message: Message,
        source: Box<dyn Source + Send>,
    ) -> Result<(), String> {
        let now = self.queue.now;
        if self.members[from].epoch != epoch {
            return Ok(());
        }
        if now < self.members[to].paused_until && self.members[to].running.is_some() {
            let at = self.members[to].paused_until + MS;
            let message = Box::new(message);
            self.queue.at(at, Event::SnapshotArrives { from, epoch, to, message, source });
            return Ok(());
        }
        let id = self.members[to].id;
        self.trace.note(now, to as u8, "MsgSnap", from as u64, 0);
        let index = message.snapshot.as_ref().ok_or("a MsgSnap without a snapshot")?.position().index.get();
        debug_assert_eq!(message.r#type, MessageType::MsgSnap as i32);
        let lost =
            self.net.is_cut(from, to) || self.members[to].room() == DiskSpace::Out || self.rng.chance(self.plan.loss);
        let mut arrived = false;
        if let Some(receiver) = self.members[to].running.as_ref().filter(|_| !lost) {
            let (dir, files_before) = (self.plan.layout().snap(), self.members[to].files());
            // Between Dolmen and etcd, it is a file.
            let builder = receiver.node.machine().store().log_ref().builder_factory().create();
            let builder = builder.expect("the store is open");
            let received = if self.plan.known {
                let mut stream = Vec::new();
                snapshot_stream::write(&*source, &mut stream).map_err(WriteError::Io).map(|()| {
                    ReceivedSnapshot::stage(builder, &mut &stream[..], message.chain, &|| true)
                        .map_err(io::Error::other)
                })
            } else {
                dolmen_bolt::PagePlan::new(&*source)
                    .and_then(|plan| BoltWriter::new(Vec::new()).write(&plan, &*source))
                    .map(|bytes| receive_file(builder, &*receiver.storage.disk, &dir, &message, &bytes))
            };
            match received {
                Ok(received) => match received {
                    Ok(db) => {
                        arrived = true;
                        self.stats.snapshots += 1;
                        self.note_stale_snapshot(to, index, &files_before);
                        self.trace.note(now, to as u8, "snapshot", from as u64, index);
                        self.input(to, Input::PeerSnapshot(message, db));
                    }
                    Err(error) => {
                        // The transport reports the error and the process continues; only a crash ends it.
                        if self.members[to].disk.crashed() {
                            self.broken(to, &error_chain(&error))?;
                        }
                    }
                },
                // A member with a damaged store cannot bring others up to date, and must give way to one that can. This
                // is checked first, because planned disk errors may not have occurred.
                Err(error) if self.members[from].rotten => self.input(from, Input::StoreDamaged(error_chain(&error))),
                Err(_) if self.members[from].disk_trouble => {}
                Err(error) => return Err(format!("n{from} cannot make a snapshot: {error}")),
            }
        }
        let delay = self.rng.range(US, 50 * MS);
        self.queue.after(delay, Event::SnapshotStatus { node: from, epoch, to: id, arrived });
        Ok(())
    }
}

/// Saves, converts and removes a received file, as the transport does.
fn receive_file(
    builder: StoreBuilder,
    disk: &dyn Disk,
    dir: &Path,
    message: &Message,
    bytes: &[u8],
) -> io::Result<ReceivedSnapshot> {
    let path = dir.join("received.snap.db");
    let staged = save(disk, &path, bytes)
        .and_then(|()| ReceivedSnapshot::stage_file(builder, disk, &path, message, &|| true).map_err(io::Error::other));
    let _left = disk.remove_file(&path);
    staged
}

fn save(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = disk.create(path, Need::Deferrable)?;
    disk.extend(&*file, path, 0..bytes.len() as u64, 0, Need::Deferrable)?;
    file.write_all_at(bytes, 0)?;
    file.sync_data()
}

/// Whether a message proposes its sender's name and client URLs.
fn is_publication(message: &Message) -> bool {
    let mut requests = message.entries.iter().filter_map(|entry| dolmen_machine::decode_request(&entry.data).ok());
    message.r#type == MessageType::MsgProp as i32 && requests.any(|request| request.cluster_member_attr_set.is_some())
}
