//! Whoever sees a leader also sees what the node knew when it published that leader.

#[path = "../../../crates/node/src/shared/raft_status.rs"]
mod product;

use loom::sync::Arc;
use loom::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use loom::thread;

use self::product::{PublishedRaftStatus, RaftStatus};

#[test]
fn a_new_leader_appears_with_its_term_and_indexes() {
    crate::model(|| {
        let elected = RaftStatus { leader: 2, term: 7, committed: 12, applied: 11, is_learner: true };
        let published = Arc::new(PublishedRaftStatus::default());
        let node = published.clone();
        thread::spawn(move || node.set(elected));

        let seen = published.get();
        if seen.leader != 0 {
            assert_eq!(seen, elected);
        }
    });
}
