//! Which database is read, and whether the log reaches it.

use std::fs;

use dolmen_salvage::Loss;

use crate::evidence::puts;
use crate::member::{Member, edit, entries, find};
use crate::sources::aged;

#[test]
fn a_log_that_ends_before_the_database_has_lost_its_end() {
    let stored = puts("key");
    assert_eq!(Member::new(&stored, &stored[..4]).salvage().losses, [Loss::IncompleteLog]);

    // A hard state after the last entry shows that only that entry is lost, and the database has it.
    let report = Member::with_log(&stored, &[(entries(1, 2, &stored[..4]), 5)]).salvage();
    assert!(report.is_exact(), "{report:?}");
}

#[test]
fn a_file_that_ends_within_a_record_is_no_torn_write() {
    let logged = [puts("key"), puts("late")].concat();
    let member = Member::with_log(&logged[..3], &[(entries(1, 2, &logged[..5]), 5), (entries(6, 2, &logged[5..]), 10)]);
    let end = find(&fs::read(member.segment()).unwrap(), "late").unwrap();

    edit(&member.segment(), |bytes| bytes[end..].fill(0));
    let report = member.salvage();
    assert!(report.is_exact() && report.keys == 5, "{report:?}");

    edit(&member.segment(), |bytes| bytes.truncate(end));
    let report = member.salvage();
    assert!(report.losses == [Loss::IncompleteLog] && report.keys == 5, "{report:?}");

    let member = Member::new(&logged, &logged);
    fs::write(member.path("wal/0000000000000001-000000000000000b.wal"), "").unwrap();
    assert_eq!(member.salvage().losses, [Loss::IncompleteLog]);
}

#[test]
fn a_database_from_a_leader_may_be_ahead_of_the_entries() {
    let stored = puts("key");
    let installed = Member::with_snapshot_record(&stored, &[(entries(1, 2, &stored[..2]), 2)], Some(5));
    assert!(installed.salvage().is_exact());

    let received = Member::new(&stored[..2], &stored[..2]);
    fs::copy(installed.database(), received.path("snap/0000000000000005.snap.db")).unwrap();
    let report = received.salvage();
    assert!(report.is_exact() && report.keys == 5, "{report:?}");
}

#[test]
fn a_copy_replaces_only_a_database_without_data_and_is_named() {
    for name in ["snap/db.tmp", "snap/db.tmp.123"] {
        let member = aged(&puts("key"), &[]);
        fs::copy(member.database(), member.path(name)).unwrap();
        assert_eq!(member.salvage().used_copy, None);
        // Its pages may be newer than the copy.
        edit(&member.database(), |bytes| bytes[..8192].fill(0));
        assert_eq!(member.salvage().used_copy, None);

        edit(&member.database(), |bytes| bytes.fill(0));
        let report = member.salvage();
        assert!(report.is_exact() && report.keys == 5, "{report:?}");
        assert_eq!((report.used_copy, report.damaged_files), (Some(member.path(name)), vec![member.database()]));
    }
}
