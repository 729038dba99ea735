//! What a reader of the store learns from one published value also holds for those that it reads next.

#[path = "../../../crates/revlog/src/reader/sizes.rs"]
mod product;

use loom::sync::Arc;
use loom::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use loom::thread;

use self::product::{PublishedSizes, Sizes};

#[test]
fn backfilled_revisions_appear_together_with_their_gaps() {
    crate::model(|| {
        let published = Arc::new(PublishedSizes::default());
        let writer = published.clone();
        thread::spawn(move || {
            writer.set(Sizes { history_floor: 10, thinned_to: 50, routine_to: 70, ..Sizes::default() })
        });

        let seen = published.get();
        if seen.history_floor == 10 {
            assert_eq!((seen.thinned_to, seen.routine_to), (50, 70));
        }
    });
}

#[test]
fn backfilled_records_never_seem_written_too_early() {
    crate::model(|| {
        let published = Arc::new(PublishedSizes::default());
        let writer = published.clone();
        thread::spawn(move || writer.set_backfill(5, 5));

        let (received, waiting) = published.backfill();
        assert!(waiting >= received, "{received} received, {waiting} waiting");
    });
}
