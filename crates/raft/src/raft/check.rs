//! The entry points: which messages are accepted.
//!
//! A message from the network may be from a newer version or a removed member, damaged, or forged. Everything that the
//! state machine assumes about a message is checked here, before anything changes: that its type is known and travels
//! between members, that it names a sender and a term, that numbers cannot overflow, that entries are consecutive.
//! Checks that need the log (acknowledging entries that do not exist, committing beyond the last one) are made where
//! the message is handled.

use dolmen_proto::raftpb::{EntryType, Message, MessageType};
use dolmen_types::Term;

use super::Raft;
use crate::entry::conf_change_of;
use crate::error::Error;
use crate::storage::Storage;
use crate::{LOCAL_APPEND_THREAD, LOCAL_APPLY_THREAD, NONE};

use MessageType::*;

/// Terms and indexes above this are refused, so that adding to one never overflows. At a million per second it takes
/// 146,000 years to reach.
const MAX_COUNTER: u64 = 1 << 62;

/// True for messages that never travel between members: local commands, and storage work and its responses.
pub const fn is_local(kind: MessageType) -> bool {
    matches!(
        kind,
        MsgHup
            | MsgBeat
            | MsgUnreachable
            | MsgSnapStatus
            | MsgCheckQuorum
            | MsgStorageAppend
            | MsgStorageAppendResp
            | MsgStorageApply
            | MsgStorageApplyResp
            | MsgForgetLeader
    )
}

/// True for the two ids that address this member's own storage.
pub const fn is_local_target(id: u64) -> bool {
    matches!(id, LOCAL_APPEND_THREAD | LOCAL_APPLY_THREAD)
}

const fn is_response(kind: MessageType) -> bool {
    matches!(kind, MsgAppResp | MsgVoteResp | MsgHeartbeatResp | MsgReadIndexResp | MsgPreVoteResp)
}

/// Messages that a follower forwards to the leader under the original sender's id, which may be the leader's own.
const fn is_forwarded(kind: MessageType) -> bool {
    matches!(kind, MsgProp | MsgReadIndex | MsgTransferLeader)
}

impl<S: Storage> Raft<S> {
    /// Checks a message from the network.
    pub(crate) fn check_remote(&self, message: &Message) -> Result<(), Error> {
        let kind = MessageType::try_from(message.r#type).map_err(|_| Error::UnknownMessageType(message.r#type))?;
        if is_local(kind) {
            return Err(Error::LocalMessage);
        }
        let refuse = |reason| Err(Error::InvalidMessage { message_type: kind, from: message.from, reason });
        if message.from == NONE || is_local_target(message.from) {
            return refuse("the sender id is invalid");
        }
        if message.from == self.id && !is_forwarded(kind) {
            return refuse("the sender is this member");
        }
        if message.to != self.id && message.to != NONE {
            return refuse("the message is addressed to another member");
        }
        if is_response(kind) && !self.tracker.progress.contains(message.from) {
            return Err(Error::PeerNotFound);
        }
        if message.term > MAX_COUNTER {
            return refuse("the term is out of bounds");
        }
        match kind {
            MsgProp | MsgReadIndex if message.term != 0 => return refuse("a forwarded request must have no term"),
            MsgProp | MsgReadIndex | MsgTransferLeader => {}
            _ if message.term == 0 => return refuse("the term is missing"),
            _ => {}
        }
        if message.index > MAX_COUNTER || message.commit > MAX_COUNTER {
            return refuse("an index is out of bounds");
        }
        if !message.responses.is_empty() {
            return refuse("a message from a peer must not contain storage responses");
        }
        match kind {
            MsgApp => self.check_append(message),
            MsgProp => {
                if message.entries.is_empty() {
                    return refuse("a proposal without entries");
                }
                self.conf_changes_in(message).map(drop)
            }
            MsgReadIndex if message.entries.len() != 1 => refuse("a read must have exactly one context"),
            MsgSnap => {
                let Some(snapshot) = &message.snapshot else {
                    return refuse("the snapshot is missing");
                };
                let position = snapshot.position();
                if position.index.get() > MAX_COUNTER || position.term.get() > message.term {
                    return refuse("the snapshot's index or term is too high");
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks that entries follow the previous one and each other, that their terms never decrease or exceed the
    /// leader's, and that membership changes decode.
    fn check_append(&self, append: &Message) -> Result<(), Error> {
        let refuse = |reason| Err(self.invalid(append, reason));
        let (mut index, mut term) = (append.index, append.log_term);
        for entry in &append.entries {
            match EntryType::try_from(entry.r#type) {
                Ok(EntryType::EntryNormal) => {}
                Ok(_) if conf_change_of(entry).is_err() => return refuse("a membership change does not decode"),
                Ok(_) => {}
                Err(_) => return refuse("an entry of unknown type"),
            }
            index += 1;
            if entry.index != index || entry.term < term {
                return refuse("the entries are not consecutive, or their terms decrease");
            }
            term = entry.term;
        }
        if term > append.term || index > MAX_COUNTER {
            return refuse("an entry's index or term is too high");
        }
        Ok(())
    }

    /// Checks a storage response, or this member's own vote or acknowledgement that waited for storage.
    pub(crate) fn check_local(&self, message: &Message) -> Result<(), Error> {
        let kind = MessageType::try_from(message.r#type).map_err(|_| Error::UnknownMessageType(message.r#type))?;
        if Term::new(message.term) > self.term.next() {
            // No response refers to a later term than a pre-candidate's.
            return Err(self.invalid(message, "the term is out of bounds"));
        }
        match kind {
            MsgStorageAppendResp if message.from == LOCAL_APPEND_THREAD && Term::new(message.term) <= self.term => {
                Ok(())
            }
            MsgStorageApplyResp if message.from == LOCAL_APPLY_THREAD => Ok(()),
            MsgAppResp | MsgVoteResp | MsgPreVoteResp if message.from == self.id && message.to == self.id => {
                if self.tracker.progress.contains(self.id) { Ok(()) } else { Err(Error::PeerNotFound) }
            }
            _ => Err(Error::LocalMessage),
        }
    }
}
