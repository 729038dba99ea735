//! The trees, the log and the other files must agree, and each fills the gaps of the others.

use std::collections::BTreeMap;
use std::fs;

use bytes::Bytes;
use dolmen_bolt::raw::RawPage;
use dolmen_bolt::{BoltReader, PAGE_SIZE, Source as _};
use dolmen_proto::etcdserverpb::request_op::Request as Operation;
use dolmen_salvage::{Loss, Options, Reason, Report, Source, Step, Verdict};

use crate::history::State;
use crate::member::{Member, commit, database_of, edit, find};
use crate::requests::{Request, compact, create, delete, grant, put, revoke, transaction, update};

const KEYS: usize = 40;

fn value(name: &str, number: usize) -> String {
    format!("{name} of {number:02},").repeat(70)
}

/// Key `number` is written at revision `number + 2`.
fn old_keys() -> Vec<Request> {
    (0..KEYS).map(|number| put(&format!("key{number:02}"), &value("old", number), 0)).collect()
}

fn updates() -> Vec<Request> {
    (0..KEYS).map(|number| update(&format!("key{number:02}"), &value("new", number), number as i64 + 2)).collect()
}

/// A member whose log does not have the `old` requests any more.
pub fn aged(old: &[Request], recent: &[Request]) -> Member {
    Member::new(&[old, recent].concat(), &[&vec![Request::default(); old.len()], recent].concat())
}

pub fn salvage(member: &Member) -> (Report, BTreeMap<String, String>) {
    let (report, snapshot) = member.salvage_with(None).unwrap();
    let state = State::of(&BoltReader::open(snapshot).unwrap().source().unwrap(), report.revision);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (report, state.keys.values().map(|stored| (text(&stored.key), text(&stored.value))).collect())
}

pub fn doubts(report: &Report) -> Vec<(&str, Reason)> {
    report.doubtful.iter().map(|doubt| (str::from_utf8(&doubt.key).unwrap(), doubt.reason)).collect()
}

fn rows(database: &[u8], bucket: &[u8]) -> BTreeMap<Bytes, Bytes> {
    let reader = BoltReader::open(Bytes::copy_from_slice(database)).unwrap();
    let mut rows = BTreeMap::new();
    let read = reader.source().unwrap().for_each(bucket, &mut |key, value| {
        rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        Ok(())
    });
    read.unwrap();
    rows
}

fn page(database: &[u8], number: usize) -> RawPage {
    RawPage::parse(Bytes::copy_from_slice(&database[number * PAGE_SIZE..][..PAGE_SIZE])).unwrap()
}

/// The last branch page of the file.
fn top_page(database: &[u8]) -> usize {
    let is_branch =
        |number: &usize| page(database, *number).id == *number as u64 && page(database, *number).is_branch();
    (2..database.len() / PAGE_SIZE).rfind(is_branch).unwrap()
}

/// Returns the number of the copy.
fn copy_to_free_page(database: &mut Vec<u8>, number: usize) -> usize {
    let free = database.len() / PAGE_SIZE;
    database.extend_from_within(number * PAGE_SIZE..(number + 1) * PAGE_SIZE);
    database[free * PAGE_SIZE..][..8].copy_from_slice(&(free as u64).to_le_bytes());
    free
}

/// Gives a branch page the content of one of its children, counted from the end.
fn replace_by_child(database: &mut [u8], top: usize, from_end: usize) {
    let branch = page(database, top);
    let leaf = branch.branch(usize::from(branch.count) - from_end).unwrap().child as usize;
    database.copy_within(leaf * PAGE_SIZE + 8..(leaf + 1) * PAGE_SIZE, top * PAGE_SIZE + 8);
}

fn lose_write_of_top_page(database: &mut [u8]) {
    replace_by_child(database, top_page(database), 2);
}

/// The last leaves have only records above the compact revision.
fn compacted_and_busy() -> Vec<Request> {
    let beats = (0..20).map(|number| put("heartbeat", &value("beat", number), 0));
    [compact(KEYS as i64 + 1)].into_iter().chain(beats).collect()
}

#[test]
fn the_older_tree_makes_up_for_an_old_top_page() {
    let recent = compacted_and_busy();
    let member = aged(&old_keys(), &recent);
    let newest = fs::read(member.database()).unwrap();
    let mut database = database_of(&[&old_keys(), &recent[..recent.len() - 1]].concat());
    commit(&mut database, |edit| {
        let (revision, record) = rows(&newest, b"key").pop_last().unwrap();
        edit.append(b"key", revision, record).unwrap();
        edit.replace(b"meta", &rows(&newest, b"meta")).unwrap();
    });
    fs::write(member.database(), database).unwrap();
    let (report, whole) = salvage(&member);
    assert!(report.verdict() == Verdict::Consistent && report.checks.has_second_tree, "{report:?}");

    edit(&member.database(), |bytes| lose_write_of_top_page(bytes));
    let (report, keys) = salvage(&member);
    assert!(report.verdict() == Verdict::Consistent && !report.checks.has_second_tree, "{report:?}");
    assert!(keys == whole && keys.len() == KEYS + 1);
}

#[test]
fn a_sole_tree_with_an_old_top_page_keeps_its_keys_and_is_not_exact() {
    let member = aged(&old_keys(), &compacted_and_busy());
    edit(&member.database(), |bytes| lose_write_of_top_page(bytes));
    let (report, keys) = salvage(&member);
    assert!(report.verdict() == Verdict::Incomplete && keys.len() == KEYS + 1, "{report:?}");
}

#[test]
fn an_old_top_page_keeps_the_keys_after_it_although_the_compact_revision_is_a_deletion() {
    for (is_first_leaf, has_branch, changes, expected) in [
        (false, true, vec![], KEYS),
        (true, true, vec![], KEYS),
        (true, false, vec![put("key00", &value("again", 0), 0)], KEYS),
        (true, false, vec![delete("key00")], KEYS - 1),
    ] {
        let old = [old_keys(), changes, vec![put("last", "1", 0), delete("last")]].concat();
        let member = aged(&[old.clone(), vec![compact(old.len() as i64 + 1)]].concat(), &[]);
        let (mut database, compacted) = (database_of(&old), fs::read(member.database()).unwrap());
        let top = top_page(&database);
        for _ in 0..2 {
            commit(&mut database, |edit| edit.replace(b"meta", &rows(&compacted, b"meta")).unwrap());
        }
        if has_branch {
            copy_to_free_page(&mut database, top);
        }
        let from_end = if is_first_leaf { page(&database, top).count.into() } else { 3 };
        replace_by_child(&mut database, top, from_end);
        fs::write(member.database(), database).unwrap();
        let (report, keys) = salvage(&member);
        assert_eq!((report.verdict(), keys.len()), (Verdict::Incomplete, expected), "{is_first_leaf}, {has_branch}");
    }
}

#[test]
fn the_keys_of_an_old_leaf_that_ends_a_tree_early_may_have_been_deleted() {
    let member = aged(&old_keys(), &compacted_and_busy());
    edit(&member.database(), |bytes| {
        let top = top_page(bytes);
        let second = usize::from(page(bytes, top).count) - 1;
        replace_by_child(bytes, top, second);
    });
    let (report, keys) = salvage(&member);
    let may_be_deleted = doubts(&report).iter().filter(|(_, reason)| *reason == Reason::MaybeDeleted).count();
    assert_eq!((keys.len(), may_be_deleted), (KEYS + 1, KEYS), "{report:?}");
}

#[test]
fn a_top_page_that_has_a_sibling_is_only_a_part_of_the_tree() {
    let member = aged(&old_keys(), &[compact(KEYS as i64 + 1)]);
    edit(&member.database(), |bytes| {
        let top = top_page(bytes);
        copy_to_free_page(bytes, top);
        replace_by_child(bytes, top, 1);
    });
    let (report, keys) = salvage(&member);
    assert!(report.verdict() == Verdict::Incomplete && keys.len() == KEYS, "{report:?}");
}

#[test]
fn in_a_damaged_file_a_top_page_after_a_whole_branch_is_only_a_part_of_the_tree() {
    let member = aged(&old_keys(), &[compact(KEYS as i64 + 1)]);
    edit(&member.database(), |bytes| {
        // No page names both the branch and the top page.
        let top = top_page(bytes);
        let (all_but_last, free) = (page(bytes, top).count - 1, copy_to_free_page(bytes, top));
        bytes[free * PAGE_SIZE + 10..][..2].copy_from_slice(&all_but_last.to_le_bytes());
        replace_by_child(bytes, top, 1);
    });
    // So far, a deletion and a compaction can have left this file.
    let (report, keys) = salvage(&member);
    assert!(report.verdict() == Verdict::Consistent && keys.len() < KEYS, "{report:?}");

    edit(&member.database(), |bytes| bytes[PAGE_SIZE..2 * PAGE_SIZE].fill(0));
    let (report, keys) = salvage(&member);
    assert!(report.verdict() == Verdict::Incomplete && keys.len() == KEYS, "{report:?}");
}

#[test]
fn a_tree_without_a_meta_page_does_not_drop_the_keys_before_its_top_page() {
    let member = aged(&old_keys(), &[compact(KEYS as i64 + 1)]);
    edit(&member.database(), |bytes| {
        let top = top_page(bytes);
        replace_by_child(bytes, top, 1);
        bytes[..2 * PAGE_SIZE].fill(0);
    });
    let (report, keys) = salvage(&member);
    assert!(report.verdict() == Verdict::Incomplete && keys.len() == KEYS, "{report:?}");
}

/// Commits the records and positions of another database. The earlier pages stay in the file.
fn commit_state(database: &mut Vec<u8>, records: &BTreeMap<Bytes, Bytes>, other: &[u8]) {
    commit(database, |edit| {
        edit.replace(b"key", records).unwrap();
        edit.replace(b"meta", &rows(other, b"meta")).unwrap();
    });
}

#[test]
fn a_damaged_last_value_does_not_put_the_tree_ahead_of_its_log() {
    let member = aged(&old_keys(), &[updates(), vec![put("last", "right value", 0)]].concat());
    edit(&member.database(), |bytes| {
        let at = find(bytes, "right value").unwrap();
        bytes[at..at + 5].copy_from_slice(b"wrong");
    });
    let (report, keys) = salvage(&member);
    assert_eq!((&keys["last"][..], doubts(&report)), ("right value", vec![("last", Reason::Contradicted)]));
}

#[test]
fn damaged_last_values_are_marked_also_if_no_entry_is_certain_to_have_made_a_record() {
    let creations = (0..KEYS).map(|number| update(&format!("new{number:02}"), &format!("created as {number:02}"), 0));
    let member = aged(&old_keys(), &creations.collect::<Vec<_>>());
    edit(&member.database(), |bytes| {
        for value in ["created as 38", "created as 39"] {
            let at = find(bytes, value).unwrap();
            bytes[at] ^= 1;
        }
    });
    let (report, _) = salvage(&member);
    assert_eq!(doubts(&report), [("new38", Reason::Contradicted), ("new39", Reason::Contradicted)]);
}

#[test]
fn busy_keys_in_a_log_that_ends_long_before_the_database_show_no_damaged_value() {
    let beats: Vec<Request> = (0..300).map(|number| put("heartbeat", &format!("beat {number:03}"), 0)).collect();
    let (report, keys) = salvage(&Member::new(&beats, &beats[..230]));
    assert_eq!((&keys["heartbeat"][..], doubts(&report)), ("beat 299", vec![]), "{report:?}");
}

#[test]
fn a_log_that_is_cut_after_a_put_of_the_last_value_does_not_overwrite_the_tree() {
    let before_cut = [updates(), vec![put("status", "the same", 0), put("key05", "older", 0)]].concat();
    let after_cut = vec![put("key05", "newer", 0), put("key06", "newer", 0), put("status", "the same", 0)];
    let stored = [old_keys(), before_cut.clone(), after_cut].concat();
    let logged = [vec![Request::default(); KEYS], before_cut].concat();
    let (report, keys) = salvage(&Member::new(&stored, &logged));
    assert_eq!((&keys["key05"][..], report.revision), ("newer", stored.len() as i64 + 1), "{report:?}");
}

#[test]
fn a_tree_with_newer_leaves_than_its_log_keeps_their_values_and_is_incomplete() {
    let logged = [old_keys(), updates()].concat();
    let newer = [logged.clone(), vec![put("key38", "newer", 0), put("key39", "newer", 0)]].concat();
    let member = aged(&old_keys(), &updates());
    let mut database = database_of(&newer);
    for _ in 0..2 {
        commit(&mut database, |edit| edit.replace(b"meta", &rows(&database_of(&logged), b"meta")).unwrap());
    }
    fs::write(member.database(), database).unwrap();
    let (report, keys) = salvage(&member);
    assert_eq!(keys["key39"], "newer", "{report:?}");
    assert_eq!((report.verdict(), report.doubtful.len()), (Verdict::Incomplete, KEYS), "{report:?}");
}

#[test]
fn a_key_is_marked_if_a_later_write_depends_on_a_lost_lease() {
    let nothing = |count: usize| vec![Request::default(); count];
    let stored = [old_keys(), nothing(2), vec![put("last", "1", 0)]].concat();
    let logged = [nothing(KEYS), vec![grant(7), put("key05", "leased", 7), put("last", "1", 0)]].concat();
    let (report, _) = salvage(&Member::new(&stored, &logged));
    assert_eq!(doubts(&report), [("key05", Reason::Replayed)], "{report:?}");
}

#[test]
fn beside_a_lost_leaf_a_later_write_with_a_lease_replaces_an_old_record() {
    let end = vec![put("last", "1", 0), compact(KEYS as i64 + 2)];
    let stored = [old_keys(), vec![grant(7), Request::default()], end.clone()].concat();
    let logged = [vec![Request::default(); KEYS], vec![grant(7), put("key05", "leased", 7)], end].concat();
    let member = Member::new(&stored, &logged);
    edit(&member.database(), |bytes| {
        let leaf = find(bytes, "old of 20").unwrap() / PAGE_SIZE * PAGE_SIZE;
        bytes[leaf..leaf + PAGE_SIZE].fill(0);
    });
    let (report, keys) = salvage(&member);
    assert_eq!((&keys["key05"][..], doubts(&report)), ("leased", vec![("key05", Reason::Replayed)]));
}

#[test]
fn a_lost_leaf_does_not_revive_a_lock_that_ended_later() {
    let is_free = update("lock", "", 0).txn.unwrap().compare;
    let try_lock = |value: &str, lease: i64| transaction(is_free.clone(), vec![put("lock", value, lease)]);
    let lock = [grant(1), grant(2), try_lock("first", 1), try_lock("refused", 2), revoke(1)];
    let recent = [&[compact(KEYS as i64 + 1)], &lock[..], &[put("last", "1", 0)]].concat();
    let member = aged(&old_keys(), &recent);
    edit(&member.database(), |bytes| {
        let leaf = find(bytes, "old of 20").unwrap() / PAGE_SIZE * PAGE_SIZE;
        bytes[leaf..leaf + PAGE_SIZE].fill(0);
    });
    let (report, keys) = salvage(&member);
    assert!(report.verdict() == Verdict::Incomplete && !keys.contains_key("lock"), "{report:?}");
}

#[test]
fn a_lone_leaf_that_a_compaction_has_left_brings_no_deleted_key_back() {
    let mut requests = [old_keys(), vec![delete("key00")]].concat();
    requests.extend((0..20).map(|number| put("status", &value("status", number), 0)));
    requests.extend((1..KEYS).map(|number| delete(&format!("key{number:02}"))));
    requests.push(put("status", &"last".repeat(1000), 0));
    let mut database = database_of(&requests);
    requests.push(compact(requests.len() as i64 + 1));
    let deletion = database.windows(5).rposition(|window| window == b"key00").unwrap() / PAGE_SIZE * PAGE_SIZE;
    database[deletion..deletion + PAGE_SIZE].fill(0);
    let (member, compacted) = (aged(&requests, &[]), database_of(&requests));
    for _ in 0..2 {
        commit_state(&mut database, &rows(&compacted, b"key"), &compacted);
    }
    fs::write(member.database(), database).unwrap();
    let report = member.salvage();
    assert!(report.is_exact() && report.keys == 1, "{report:?}");
}

#[test]
fn a_tree_with_more_keys_loses_if_they_were_deleted() {
    let old = [old_keys(), vec![delete("key00"), put("last", "1", 0)]].concat();
    let member = aged(&old, &[compact(KEYS as i64 + 3)]);
    let (mut database, compacted) = (database_of(&old), fs::read(member.database()).unwrap());
    // The first leaf is still that from before the compaction.
    let mut records = rows(&compacted, b"key");
    records.extend(rows(&database, b"key").pop_first());
    commit_state(&mut database, &records, &compacted);
    fs::write(member.database(), &database).unwrap();
    let (report, keys) = salvage(&member);
    assert!(report.is_exact() && !keys.contains_key("key00"), "{report:?}");

    // Once both trees have that leaf, only a free page has the deletion.
    commit_state(&mut database, &records, &compacted);
    fs::write(member.database(), &database).unwrap();
    let (report, keys) = salvage(&member);
    assert!(doubts(&report) == [("key00", Reason::Contradicted)] && !keys.contains_key("key00"), "{report:?}");
}

#[test]
fn a_failed_deletion_of_a_range_does_not_hide_a_certain_one() {
    let mut certain = delete("job");
    certain.delete_range.as_mut().unwrap().range_end = "jobs".into();
    let mut failed = update("missing", "", 1000);
    failed.txn.as_mut().unwrap().success[0].request = certain.delete_range.clone().map(Operation::RequestDeleteRange);
    let requests = |third| [put("job1", "1", 0), failed.clone(), third, put("last", "1", 0), compact(4)];
    let (report, keys) = salvage(&Member::new(&requests(put("other", "1", 0)), &requests(certain)));
    assert!(doubts(&report) == [("job1", Reason::Contradicted)] && !keys.contains_key("job1"), "{report:?}");
}

#[test]
fn a_tree_that_ends_below_the_compact_revision_loses_no_key_on_either_side() {
    // Each leaf ends in the middle of a transaction, and no value is left at the compact revision.
    let old = [transaction(Vec::new(), old_keys()), put("gone", "1", 0), delete("gone")];
    let member = aged(&old, &[compact(4), put("heartbeat", "1", 0)]);
    edit(&member.database(), |bytes| {
        let top = top_page(bytes);
        replace_by_child(bytes, top, 4);
    });
    let (report, keys) = salvage(&member);
    assert!(report.verdict() == Verdict::Incomplete && keys.len() == KEYS + 1, "{report:?}");
}

#[test]
fn trees_that_disagree_without_a_symptom_are_not_exact() {
    let member = aged(&old_keys(), &compacted_and_busy());
    edit(&member.database(), |bytes| {
        let mut records = rows(bytes, b"key");
        records.pop_first();
        commit(bytes, |edit| edit.replace(b"key", &records).unwrap());
    });
    let (report, keys) = salvage(&member);
    assert_eq!(doubts(&report), [("key00", Reason::Contradicted)]);
    assert!(report.losses == [Loss::Disagreement(1)] && keys.contains_key("key00"), "{report:?}");
}

#[test]
fn conditional_writes_of_the_log_fill_a_lost_leaf_and_a_lost_database() {
    let loser = update("key20", "compared with the same revision too late", 22);
    let end = [loser, put("heartbeat", "1", 0), compact(2 * KEYS as i64 + 2), put("heartbeat", "2", 0)];
    let member = aged(&old_keys(), &[&updates()[..], &end].concat());
    let (_, whole) = salvage(&member);
    edit(&member.database(), |bytes| {
        let page = find(bytes, "new of 20").unwrap() / PAGE_SIZE * PAGE_SIZE;
        bytes[page..page + PAGE_SIZE].fill(0);
    });
    let (report, keys) = salvage(&member);
    assert!(keys == whole && doubts(&report).contains(&("key20", Reason::Replayed)), "{report:?}");
    edit(&member.database(), Vec::clear);
    let (report, keys) = salvage(&member);
    assert!(keys == whole && !report.is_exact(), "{report:?}");
}

#[test]
fn a_changed_byte_in_a_value_that_the_log_covers_is_corrected() {
    let member = aged(&old_keys(), &updates());
    assert_eq!(member.salvage().checks.logged_values, KEYS as u64);
    edit(&member.database(), |bytes| {
        let offset = find(bytes, "new of 20").unwrap();
        bytes[offset] ^= 1;
    });
    let (report, keys) = salvage(&member);
    assert_eq!(doubts(&report), [("key20", Reason::Contradicted)]);
    assert_eq!(keys["key20"], value("new", 20));
}

#[test]
fn a_key_that_the_log_has_deleted_does_not_stay() {
    let mut range = delete("key1");
    range.delete_range.as_mut().unwrap().range_end = "key11".into();
    for deletion in [delete("key10"), range] {
        let requests = |second| [old_keys(), vec![second, put("last", "1", 0), compact(KEYS as i64 + 3)]].concat();
        let logged = [&vec![Request::default(); KEYS], &requests(deletion)[KEYS..]].concat();
        let (report, keys) = salvage(&Member::new(&requests(put("other", "1", 0)), &logged));
        assert_eq!(doubts(&report), [("key10", Reason::Contradicted)]);
        assert!(!keys.contains_key("key10"));
    }
}

#[test]
fn a_failed_write_of_the_same_value_does_not_confirm_an_old_version() {
    let changed = put("setting", &value("changed", 0), 0);
    let recent =
        [&[put("first", "1", 0), create("setting")], &old_keys()[..20], &[changed], &old_keys()[20..]].concat();
    let recent = [recent, vec![create("setting")]].concat();
    let member = Member::new(&recent, &recent);
    edit(&member.database(), |bytes| {
        let page = find(bytes, "changed of 00").unwrap() / PAGE_SIZE * PAGE_SIZE;
        bytes[page..page + PAGE_SIZE].fill(0);
    });
    let (report, keys) = salvage(&member);
    let is_marked = doubts(&report).iter().any(|(key, _)| *key == "setting");
    assert!(is_marked || keys["setting"] == value("changed", 0), "{report:?}");
}

#[test]
fn a_snap_file_beyond_the_log_and_an_empty_log_are_losses() {
    let member = aged(&old_keys(), &updates());
    fs::write(member.path("snap/0000000000000002-0000000000000050.snap"), "").unwrap();
    assert!(member.salvage().is_exact());
    fs::write(member.path("snap/0000000000000002-0000000000000064.snap"), "").unwrap();
    let report = member.salvage();
    assert_eq!((&report.losses[..], report.index, report.latest_index), (&[Loss::Entries(81..=100)][..], 80, 100));

    let member = aged(&old_keys(), &updates());
    edit(&member.segment(), Vec::clear);
    assert_eq!(member.salvage().losses, [Loss::Log]);
}

#[test]
fn a_malformed_object_gets_its_earlier_version_and_is_never_removed() {
    let (whole, broken) = (r#"{"apiVersion":"v1"}"#, r#"{"apiVersion":"v1"#);
    let requests = [
        put("/registry/pods/shop/earlier", whole, 0),
        put("/registry/pods/shop/earlier", broken, 0),
        put("/registry/pods/shop/only", broken, 0),
        put("/registry/secrets/shop/encrypted", "k8s:enc:aescbc:v1:key1:noise", 0),
        put("/application/own", broken, 0),
    ];
    let (report, keys) = salvage(&aged(&requests, &[put("/registry/pods/shop/logged", broken, 0)]));
    let expected = [("/registry/pods/shop/earlier", Reason::Reverted), ("/registry/pods/shop/only", Reason::Malformed)];
    assert_eq!(doubts(&report), expected);
    assert!(keys["/registry/pods/shop/earlier"] == whole && keys.len() == 5);
}

#[test]
fn the_copy_of_a_defragmentation_replaces_an_empty_database() {
    let member = aged(&old_keys(), &updates());
    fs::copy(member.database(), member.path("snap/db.tmp.123")).unwrap();
    edit(&member.database(), Vec::clear);
    let report = member.salvage();
    assert!(report.is_exact() && report.keys == KEYS as u64, "{report:?}");
}

#[test]
fn an_unreadable_part_of_a_value_costs_only_that_key() {
    let large = put("large", &"large".repeat(300_000), 0);
    let member = aged(&[old_keys(), vec![large]].concat(), &[]);
    // Once the file is open, its end cannot be read any more.
    let progress = |_: Step, _, _| {
        fs::File::options().write(true).open(member.database()).unwrap().set_len(1 << 20).unwrap();
        Ok(())
    };
    let options = Options { temp_dir: member.dir.path(), root_password: None, progress: &progress };
    let source = Source::directory(member.dir.path(), None).unwrap();
    let report = dolmen_salvage::salvage(&source, &options, &mut Vec::new()).unwrap();
    assert!(report.keys == KEYS as u64 && doubts(&report).contains(&("large", Reason::Damaged)), "{report:?}");
}
