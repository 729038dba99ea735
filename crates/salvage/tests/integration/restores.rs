//! A restore leaves traces of the cluster before it, which are no damage.

use dolmen_proto::raftpb::{ConfChange, EntryType};
use dolmen_salvage::Reason;
use prost::Message;

use crate::evidence::{commit_index, puts};
use crate::member::{Member, edit, entries};
use crate::requests::{Request, put, update};
use crate::sources::{aged, doubts, salvage};

/// A member whose log has its founder, the restore's snapshot record, and then `logged`.
fn restored(stored: &[Request], logged: &[Request]) -> Member {
    let mut founders = entries(1, 2, &[Request::default()]);
    let context = r#"{"id":7,"peerURLs":["http://127.0.0.1:2380"]}"#.into();
    founders[0].r#type = EntryType::EntryConfChange as i32;
    founders[0].data = ConfChange { node_id: 7, context, ..Default::default() }.encode_to_vec().into();
    let appends = [(founders, 1), (entries(2, 2, logged), logged.len() as u64 + 1)];
    Member::with_snapshot_record(stored, &appends, Some(1))
}

#[test]
fn a_restored_member_that_has_never_started_is_exact() {
    let member = restored(&puts("key"), &[]);
    edit(&member.database(), |bytes| commit_index(bytes, 1));
    let report = member.salvage();
    assert!(report.is_exact() && (report.keys, report.index) == (5, 1), "{report:?}");
}

#[test]
fn a_comparison_with_a_later_revision_changes_no_object_of_an_undamaged_database() {
    let (key, stored) = ("/registry/pods/shop/web", r#"{"apiVersion":"v1"}"#);
    let requests = [put(key, stored, 0), update(key, r#"{"apiVersion":"v2"}"#, 50), put("last", "1", 0)];
    let (report, keys) = salvage(&restored(&requests, &requests[1..]));
    assert!(report.is_exact() && keys[key] == stored, "{report:?}");

    // Without a restore, nothing explains that revision.
    let (report, keys) = salvage(&aged(&requests[..1], &requests[1..]));
    assert!(doubts(&report) == [(key, Reason::Contradicted)] && keys[key] == stored, "{report:?}");
}
