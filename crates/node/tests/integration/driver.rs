//! The node on its own threads, with the real clock.

#![allow(clippy::disallowed_methods, reason = "the driver has the real clock, and so does its test")]

use crate::common;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use common::{TICK, found, id_of};
use dolmen_env::{Fault, Memory, Mono, RealClock, SimDisk};
use dolmen_node::{NoStreams, PeerAddress, PeerSender, RaftSink as _, driver};
use dolmen_proto::raftpb::{Message, MessageType};
use dolmen_types::MemberId;

/// A transport without any peers.
struct Alone;

impl PeerSender for Alone {
    fn send(&self, _messages: Vec<Message>) {}
    fn send_snapshot(&self, _message: Message, _source: Box<dyn dolmen_bolt::Source + Send>) {}
    fn set_peers(&self, _peers: Vec<PeerAddress>, _removed: Vec<MemberId>) {}
    fn active_since(&self, _id: MemberId) -> Option<Mono> {
        None
    }
}

/// The answers to its heartbeats give an idle leader nothing to do, so they must not count as work either.
#[test]
fn an_idle_leader_returns_memory_although_others_answer_it() {
    static RETURNED: AtomicBool = AtomicBool::new(false);
    let memory = Memory::new(|| {
        let is_node = std::thread::current().name() == Some("node");
        RETURNED.fetch_or(is_node, Relaxed);
    });
    let log = dolmen_revlog::Options { segment_bytes: 1 << 16, sync_interval: TICK, ..Default::default() };
    let disk = Arc::new(SimDisk::new(0));
    let options = common::options(found(1), log, 4096);
    let started = dolmen_node::start(disk.clone(), &options, common::config(1, 1), RealClock::mono()).expect("starts");
    let running = driver::spawn(started, disk, Arc::new(Alone), Arc::new(NoStreams::default()), Vec::new(), memory)
        .expect("starts");
    let handle = running.handle();
    let answer =
        Message { r#type: MessageType::MsgHeartbeatResp as i32, from: 2, to: 1, term: 2, ..Message::default() };
    let begin = Instant::now();
    while !RETURNED.load(Relaxed) {
        assert!(begin.elapsed() < Duration::from_secs(30), "it never does");
        handle.receive(answer.clone());
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(handle.status().leader, Some(id_of(1)));
    handle.stop(false);
    running.wait().expect("stops");
}

/// Only a member whose files were deleted keeps running, because its memory may hold the last copy.
#[test]
fn a_failed_disk_ends_the_node_without_a_search_for_its_files() {
    let disk = Arc::new(SimDisk::new(0));
    let options = common::options(found(1), dolmen_revlog::Options::default(), 4096);
    let started = dolmen_node::start(disk.clone(), &options, common::config(1, 1), RealClock::mono()).expect("starts");
    disk.inject(Fault::CrashAfter { calls: 0 });
    let (streams, memory) = (Arc::new(NoStreams::default()), Memory::new(|| {}));
    let running = driver::spawn(started, disk, Arc::new(Alone), streams, Vec::new(), memory).expect("starts");
    running.wait_with(|| panic!("no file was missing")).expect_err("the disk has failed");
}
