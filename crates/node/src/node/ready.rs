//! Raft's output: messages to peers, appends to our own log, and entries to apply.
//!
//! Raft passes on work as messages to itself. An append becomes a job for the WAL's thread ([`WalJob`]); the responses that
//! depend on it travel with it, and leave only when it is durable ([`Node::wal_done`]). Messages that promise nothing leave
//! immediately.

use dolmen_proto::raftpb::{Message, MessageType, Snapshot, SnapshotMetadata};
use dolmen_raft::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, Role};
use dolmen_types::MemberId;

use super::{Node, WalJob};

impl Node {
    pub(super) fn carry_out_ready(&mut self) {
        let ready = self.raft.ready_messages();
        if let Some(soft_state) = ready.soft_state {
            self.on_leader_change(MemberId::new(soft_state.leader_id), soft_state.role == Role::Leader);
        }
        for read in ready.read_states {
            self.reads.answered(&read.request_ctx, read.index);
        }
        for message in ready.messages {
            match message.to {
                LOCAL_APPEND_THREAD => self.persist(message),
                LOCAL_APPLY_THREAD => self.applying.push(message),
                _ => self.send(message),
            }
        }
    }

    /// Sends one message. For a snapshot, adds the fields that only the state machine knows.
    fn send(&mut self, mut message: Message) {
        if message.r#type == MessageType::MsgHeartbeatResp as i32 {
            message.fitness = Some(self.fitness());
            if !self.log.has_capacity() {
                message.received = 0;
            }
        }
        let messages = &mut self.cx.effects.messages;
        if message.r#type == MessageType::MsgHeartbeat as i32 {
            message.fitness = self.reports.for_followers();
            // Only the last of several heartbeats is sent: it also confirms the reads of the earlier ones.
            let same =
                |sent: &&mut Message| (sent.r#type, sent.to, sent.term) == (message.r#type, message.to, message.term);
            match messages.iter_mut().find(same) {
                Some(sent) => *sent = message,
                None => messages.push(message),
            }
            return;
        }
        if message.r#type != MessageType::MsgSnap as i32 {
            self.notices.pass(message, self.cx.now, messages);
            return;
        }
        if MemberId::new(message.to).is_some_and(|to| self.send_from_log(to)) {
            return;
        }
        let source = if self.may_send_snapshot() {
            self.snapshot_source()
        } else {
            self.cx.shared.note_denied_snapshot(MemberId::new(message.to));
            None
        };
        let Some(source) = source else {
            self.raft.report_snapshot(message.to, false);
            return;
        };
        let position = self.machine.position();
        message.chain = Some(self.machine.snapshot_chain());
        message.snapshot = Some(Snapshot {
            data: self.machine.snapshot_message_data(),
            metadata: Some(SnapshotMetadata {
                conf_state: Some(position.conf_state),
                index: position.index.get(),
                term: position.term.get(),
            }),
        });
        self.cx.effects.snapshots.push((message, source));
    }

    pub(super) fn append(&mut self, message: Message) {
        let job = self.log.job(message);
        self.send_wal(job);
    }

    /// Hands a job to the WAL, unless it only updates the commit index. That is written with the next job, at the latest
    /// with the next tick: after a restart without it, the leader supplies it.
    pub(super) fn send_wal(&mut self, job: WalJob) {
        let is_nothing = !job.must_sync && job.entries.is_empty() && job.snapshot.is_none();
        if is_nothing && (self.log.is_idle() || job.answers.is_empty() && job.own_answers.is_empty()) {
            self.wal_acknowledged(job);
        } else {
            self.log.push(job, self.cx.now);
        }
    }

    /// Writes the commit index, if nothing else has to be written.
    pub(super) fn write_commit(&mut self) {
        if self.log.has_unwritten_state() && self.log.is_idle() {
            self.log.push(WalJob::default(), self.cx.now);
        }
    }

    pub(super) fn wal_done(&mut self, job: WalJob) {
        self.log.done(&job, self.cx.now);
        self.wal_acknowledged(job);
    }

    /// Makes the entries that the WAL has written durably visible to raft's log, and releases the responses that waited for
    /// them.
    fn wal_acknowledged(&mut self, job: WalJob) {
        let storage = self.raft.storage_mut();
        if let Some(hard_state) = job.hard_state {
            storage.set_hard_state(hard_state);
        }
        if let Some(snapshot) = job.received {
            // This fails only if the snapshot is older than our state, and then there is nothing to do.
            let _outdated = storage.apply_snapshot(snapshot);
        }
        if !job.entries.is_empty()
            && let Err(error) = storage.append(job.entries)
        {
            self.shutdown.fatal(format!("appending entries would leave a gap in the raft log: {error}"));
        }
        for answer in job.own_answers {
            let _refused = self.raft.step_local(answer);
        }
        self.cx.effects.messages.extend(job.answers);
    }
}
