use dolmen_env::Rng;
use dolmen_proto::etcdserverpb::request_op::Request;
use dolmen_proto::etcdserverpb::{
    InternalRaftRequest, LeaseRevokeRequest, PutRequest, RequestHeader, RequestOp, TxnRequest,
};

use super::*;

/// Authors, the tables that a restart would load, and the expected user of each revision.
struct Member {
    authors: Arc<Authors>,
    tables: Tables,
    users: Vec<Option<String>>,
    /// Bytes that the changes of the tables take in frames.
    written: usize,
}

impl Member {
    fn at(revision: usize) -> Self {
        let (authors, tables) = Default::default();
        let mut member = Self { authors, tables, users: vec![None; revision + 1], written: 0 };
        member.restart(0);
        member
    }

    fn commit(&mut self, change: impl FnOnce(&Authors, &Tables, &mut Vec<TableOp>)) {
        let mut ops = Vec::new();
        change(&self.authors, &self.tables, &mut ops);
        for op in ops.into_iter().chain(self.authors.take_unsaved()) {
            self.written += 3 + op.key.len() + op.value.as_ref().map_or(0, |value| 2 + value.len());
            self.tables.apply(op);
        }
    }

    fn restart(&mut self, chain_from: u64) {
        let revision = self.users.len() as i64 - 1;
        self.commit(|authors, tables, ops| authors.load(tables, revision, Index::new(chain_from), ops));
        self.tables.apply(write(CHAIN.as_bytes(), Some(b"")));
    }

    /// One batch for each revision, which takes the most space.
    fn write(&mut self, count: usize, identities: u64) {
        let mut rng = Rng::new(self.users.len() as u64);
        for _ in 0..count {
            let user = format!("user-{:x}", rng.below(identities));
            let author = Author { user: user.clone(), address: "192.0.2.1".into(), ..Author::default() };
            let revision = self.users.len() as i64;
            self.commit(|authors, _, ops| authors.record(revision, &author.encode_to_vec(), ops));
            self.users.push(Some(user));
        }
    }

    #[track_caller]
    fn check(&self) {
        let mut reader = AuthorReader::new(self.authors.clone());
        for (revision, user) in self.users.iter().chain(&[None]).enumerate() {
            assert_eq!(&reader.author_of(revision as i64).map(|it| it.user), user, "revision {revision}");
        }
    }
}

#[test]
fn authors_survive_restarts_in_under_8_bytes_a_revision() {
    let mut member = Member::at(1);
    for count in [1, 4096, 0, 4097, 1806] {
        member.write(count, 5);
        member.check();
        member.restart(0);
        member.check();
    }
    assert!(member.written < 6 * 10_000, "{} bytes in frames", member.written);
    assert!(member.authors.0.read().closed_bytes < 6_000, "{} bytes", member.authors.0.read().closed_bytes);
}

#[test]
fn rows_are_left_out_with_the_times_and_not_read_as_times() {
    let mut member = Member::at(1);
    member.write(5000, 5);
    assert_eq!((crate::times::rows(&member.tables).len(), member.tables.len(Table::Meta)), (3, 4));
    assert!(!crate::Times::of(&member.tables).reach(i64::MAX));
}

#[test]
fn revisions_of_an_older_release_have_no_author() {
    let mut member = Member::at(1);
    member.write(10, 5);
    member.users.extend([None, None]);
    member.restart(0);
    member.write(10, 5);
    member.check();
}

#[test]
fn a_branch_never_has_the_authors_of_the_revisions_that_it_dropped() {
    for (end, continued_by_older_release) in [(100, false), (8500, false), (100, true)] {
        let mut member = Member::at(1);
        member.write(9000, 5);
        member.users.truncate(end);
        if continued_by_older_release {
            member.users = vec![None; end + 50];
        } else {
            member.tables.apply(write(CHAIN.as_bytes(), None));
        }
        member.restart(7);
        member.write(10, 3);
        member.restart(7);
        member.check();
    }
}

#[test]
fn a_member_that_began_with_a_snapshot_copies_earlier_authors() {
    let (mut source, mut member) = (Member::at(1), Member::at(5000));
    source.write(4000, 5);
    assert_eq!((source.authors.missing_before(0), member.authors.missing_before(0)), (None, Some(5001)));
    assert_eq!(source.authors.blocks_before(5001), [], "it is behind");
    source.write(2000, 5);
    member.commit(|authors, _, ops| authors.prepend(4000, &source.authors.blocks_before(4000), ops));
    member.check();
    member.commit(|authors, _, ops| authors.prepend(5001, &source.authors.blocks_before(5001), ops));
    member.users = source.users[..=5000].to_vec();
    member.restart(0);
    member.check();
    member.commit(|authors, _, ops| authors.forget_before(4500, ops));
    member.users[..4098].fill(None);
    member.check();
    assert_eq!(member.authors.missing_before(4500), None);
}

#[test]
fn the_oldest_authors_are_dropped_at_the_limit() {
    let mut member = Member::at(1);
    member.write(250_000, u64::MAX);
    let first = member.authors.0.read().first();
    let stored: usize = member.tables.iter(Table::Meta).map(|(_, value)| value.len()).sum();
    assert!(first > 2 && (MAX_BYTES / 2..MAX_BYTES).contains(&stored), "{stored} bytes from revision {first}");
    member.users[..first as usize].fill(None);
    member.check();
    assert_eq!(member.authors.missing_before(0), None);
}

#[test]
fn copied_authors_are_taken_up_to_the_limit() {
    let data = Bytes::from(vec![0; MAX_BYTES / 8 - BLOCK_OVERHEAD]);
    let blocks: Vec<_> =
        (1..=10).map(|block| AuthorBlock { first_revision: block * 100, data: data.clone() }).collect();
    let mut member = Member::at(5000);
    member.commit(|authors, _, ops| authors.prepend(5001, &blocks, ops));
    let state = member.authors.0.read();
    assert_eq!((state.first(), state.closed_bytes), (300, MAX_BYTES));
}

#[test]
fn a_block_ends_at_its_first_invalid_byte() {
    for rest in [&b"\x02\x00"[..], b"\x01\x09b", b"\x01", MAGIC] {
        let block = Block::decode([b"\x00\x01a", rest].concat().into());
        assert_eq!([block.get(-1), block.get(0), block.get(1)], [None, Some(&b"a"[..]), None]);
        assert_eq!(Block::decompress(rest).get(0), None);
    }
}

#[test]
fn an_author_has_only_the_fields_that_the_entry_proves() {
    let of = |request: &InternalRaftRequest, author: &[u8]| {
        let (header, mut out) = (Some(RequestHeader { username: "root".into(), ..Default::default() }), vec![1]);
        encode(&InternalRaftRequest { header, author: author.to_vec().into(), ..request.clone() }, &mut out);
        let Author { user, certificate, address, cause, undo_run } = Author::decode(&out[..]).unwrap();
        format!("{user}|{certificate}|{address}|{cause}|{undo_run}")
    };
    let client = of_connection("::1".into(), "ci");
    let revoke = InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: 1 }), ..Default::default() };
    assert_eq!(of(&revoke, &client), "root|ci|::1|lease revocation|0");
    assert_eq!(of(&revoke, LEASE_EXPIRY), "|||lease expiry|0");
    assert_eq!(of(&revoke, b""), "||||0");
    let put = PutRequest { key: "dolmen/undo/42".into(), ..Default::default() };
    let puts = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let txn = |failure| InternalRaftRequest {
        txn: Some(TxnRequest { success: puts.clone(), failure, ..Default::default() }),
        ..Default::default()
    };
    assert_eq!(of(&txn(Vec::new()), &client), "root|ci|::1|undo|42");
    assert_eq!(of(&txn(puts.clone()), b""), "root||||0");
    assert_eq!(short_name(&"€".repeat(50)), "€".repeat(42) + "...");
}
