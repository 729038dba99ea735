//! Runs the scripts in `tests/golden`. Each command prints the entry's response and, indented, its changes.
//!
//! ```text
//! > put KEY=VALUE [lease=N] [prev] [ignore-value] [ignore-lease]
//! > del KEY [END] [prev]
//! > txn [COMPARE ...] ? [OP ; ...] : [OP ; ...]      an OP is put, del, get KEY [END] [OPTIONS], or ( txn )
//! > grant ID TTL     > revoke ID     > checkpoint ID SECONDS     > leases
//! > alarm get|raise|clear MEMBER none|nospace|corrupt
//! > member add|learn|promote|remove|update ID [URL]     > member name ID NAME URL     > members
//! > max-learners N|-                                 the limit in the next membership changes; `-`: none
//! > as NAME [REVISION] | as -     the user of the next requests; `as -`: none
//! > auth on|off    > login NAME PREFIX    > user NAME [ROLE]    > role NAME [read|write|both KEY [END]]    > users
//! > downgrade [X.Y.Z|off]    > version X.Y.Z    > compact N     > empty    > junk HEX    > term N    > chain
//! > reset-chain
//! > reopen                                             commits, syncs, and opens the store again
//! ```
//! A COMPARE is `FIELD KEY [END] OPERATOR VALUE` in one word with commas: `value,a,=,1`. `END` is `\0` for an open end.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dolmen_env::{Disk, Mono, SimDisk};
use dolmen_machine::{Applied, ConfChangeContext, Config, FatalError, Machine, Member, Outcome, Progress, Response};
use dolmen_mvcc::{Budget, Change, RangeOptions};
use dolmen_proto::authpb::Permission;
use dolmen_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use dolmen_proto::etcdserverpb::request_op::Request as Op;
use dolmen_proto::etcdserverpb::response_op::Response as OpAnswer;
use dolmen_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, CompactionRequest, Compare, DeleteRangeRequest, InternalAuthenticateRequest,
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestHeader, RequestOp, TxnRequest, TxnResponse,
};
use dolmen_proto::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use dolmen_revlog::Hint;
use dolmen_types::{KeyRange, MemberId};
use prost::Message;

struct World {
    disk: SimDisk,
    machine: Option<Machine>,
    term: u64,
    /// The user and the auth revision for request headers.
    who: (String, u64),
    /// The budget for one slice of an entry; `None` to apply entries whole.
    budget: Option<usize>,
    /// Whether somebody waits for the answers.
    wanted: bool,
    /// The limit on learners that membership changes carry.
    max_learners: Option<u32>,
}

fn config() -> Config {
    Config::default()
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(if text == "\\0" { b"\0" } else { text.as_bytes() })
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn number<T: std::str::FromStr>(word: &str) -> T {
    word.parse().ok().unwrap_or_else(|| panic!("no number: {word}"))
}

fn is_option(word: &str) -> bool {
    word.contains('=') || ["prev", "ignore-value", "ignore-lease", "count", "keys"].contains(&word)
}

/// Parses KEY [END]; also returns the options that follow.
fn range<'a>(words: &'a [&'a str]) -> (Bytes, Bytes, &'a [&'a str]) {
    match words {
        [key, end, rest @ ..] if !is_option(end) => (bytes(key), bytes(end), rest),
        [key, rest @ ..] => (bytes(key), Bytes::new(), rest),
        [] => panic!("a key is missing"),
    }
}

fn put(words: &[&str]) -> PutRequest {
    let (key, value) = words[0].split_once('=').expect("KEY=VALUE");
    let mut request = PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
    for option in &words[1..] {
        match *option {
            "prev" => request.prev_kv = true,
            "ignore-value" => request.ignore_value = true,
            "ignore-lease" => request.ignore_lease = true,
            other => request.lease = number(other.strip_prefix("lease=").expect("an option")),
        }
    }
    request
}

fn delete(words: &[&str]) -> DeleteRangeRequest {
    let (key, range_end, options) = range(words);
    DeleteRangeRequest { key, range_end, prev_kv: options.contains(&"prev") }
}

fn get(words: &[&str]) -> RangeRequest {
    let (key, range_end, options) = range(words);
    let mut request = RangeRequest { key, range_end, ..Default::default() };
    for option in options {
        match option.split_once('=') {
            Some(("rev", value)) => request.revision = number(value),
            Some(("limit", value)) => request.limit = number(value),
            _ if *option == "count" => request.count_only = true,
            _ if *option == "keys" => request.keys_only = true,
            _ => panic!("no option: {option}"),
        }
    }
    request
}

fn compare(word: &str) -> Compare {
    let parts: Vec<&str> = word.split(',').collect();
    let (field, key, end, operator, value) = match parts[..] {
        [field, key, operator, value] => (field, key, "", operator, value),
        [field, key, end, operator, value] => (field, key, end, operator, value),
        _ => panic!("no compare: {word}"),
    };
    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => panic!("no operator: {operator}"),
    };
    let (target, union) = match field {
        "value" => (CompareTarget::Value, TargetUnion::Value(bytes(value))),
        "version" => (CompareTarget::Version, TargetUnion::Version(number(value))),
        "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(value))),
        "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(value))),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(value))),
        _ => panic!("no field: {field}"),
    };
    Compare {
        result: result as i32,
        target: target as i32,
        key: bytes(key),
        range_end: bytes(end),
        target_union: Some(union),
    }
}

/// Takes a txn off the front of `words`, up to the end or a closing parenthesis.
fn txn(words: &mut &[&str]) -> TxnRequest {
    let mut request = TxnRequest::default();
    while let Some((word, rest)) = words.split_first() {
        *words = rest;
        if *word == "?" {
            break;
        }
        request.compare.push(compare(word));
    }
    request.success = operations(words);
    if words.first() == Some(&":") {
        *words = &words[1..];
        request.failure = operations(words);
    }
    request
}

fn operations(words: &mut &[&str]) -> Vec<RequestOp> {
    let mut operations = Vec::new();
    while let Some(first) = words.first().filter(|word| ![":", ")"].contains(*word)) {
        let request = match *first {
            ";" => {
                *words = &words[1..];
                continue;
            }
            "(" => {
                *words = &words[1..];
                let inner = txn(words);
                assert_eq!(words.first(), Some(&")"), "a txn is closed");
                *words = &words[1..];
                Op::RequestTxn(inner)
            }
            verb => {
                let end = words.iter().position(|word| [";", ":", ")"].contains(word)).unwrap_or(words.len());
                let (operation, rest) = words.split_at(end);
                *words = rest;
                match verb {
                    "put" => Op::RequestPut(put(&operation[1..])),
                    "del" => Op::RequestDeleteRange(delete(&operation[1..])),
                    "get" => Op::RequestRange(get(&operation[1..])),
                    _ => panic!("no operation: {verb}"),
                }
            }
        };
        operations.push(RequestOp { request: Some(request) });
    }
    operations
}

fn show_kv(kv: &KeyValue) -> String {
    let lease = if kv.lease == 0 { String::new() } else { format!(" lease={}", kv.lease) };
    let (key, value) = (text(&kv.key), text(&kv.value));
    format!("{key}={value}@{}.{}v{}{lease}", kv.create_revision, kv.mod_revision, kv.version)
}

fn show_kvs<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>) -> String {
    kvs.into_iter().map(|kv| format!(" {}", show_kv(kv))).collect()
}

fn show_txn(response: &TxnResponse) -> String {
    let mut out = if response.succeeded { "yes".to_owned() } else { "no".to_owned() };
    for response in &response.responses {
        out += &match response.response.as_ref() {
            Some(OpAnswer::ResponsePut(put)) => format!(" | put{}", show_kvs(&put.prev_kv)),
            Some(OpAnswer::ResponseDeleteRange(delete)) => {
                format!(" | deleted {}{}", delete.deleted, show_kvs(&delete.prev_kvs))
            }
            Some(OpAnswer::ResponseRange(range)) => {
                let revision = range.header.as_ref().map_or(0, |header| header.revision);
                format!(" | {} of rev={revision}{}", range.count, show_kvs(&range.kvs))
            }
            Some(OpAnswer::ResponseTxn(txn)) => format!(" | ( {} )", show_txn(txn)),
            None => " | nothing".to_owned(),
        };
    }
    out
}

fn show_answer(response: &Response) -> String {
    let (header, what) = match response {
        Response::Put(put) => (&put.header, format!("put{}", show_kvs(&put.prev_kv))),
        Response::DeleteRange(delete) => {
            (&delete.header, format!("deleted {}{}", delete.deleted, show_kvs(&delete.prev_kvs)))
        }
        Response::Txn(txn) => (&txn.header, show_txn(txn)),
        Response::Unread(_) => unreachable!("it has been read"),
        Response::Compaction(compaction) => (&compaction.header, "compacted".to_owned()),
        Response::LeaseGrant(grant) => (&grant.header, format!("lease {} for {} s", grant.id, grant.ttl)),
        Response::LeaseRevoke(revoke) => (&revoke.header, "revoked".to_owned()),
        Response::Alarm(alarm) => {
            let show = |alarm: &dolmen_proto::etcdserverpb::AlarmMember| {
                format!(" {}:{}", alarm.member_id, alarm.alarm().as_str_name())
            };
            (&alarm.header, format!("alarms{}", alarm.alarms.iter().map(show).collect::<String>()))
        }
        Response::Users(dolmen_auth::Outcome::Done) => return "users changed".to_owned(),
        Response::Users(dolmen_auth::Outcome::Token(token)) => return format!("token {token}"),
        Response::Members(_) => unreachable!("no request's answer, but a conf change's"),
        Response::Empty => return "done".to_owned(),
    };
    format!("rev={} {what}", header.as_ref().expect("every answer has a header").revision)
}

fn show_change(change: &Change) -> String {
    let mut out = String::new();
    let kv = KeyValue::decode(change.payload.clone()).expect("a payload decodes");
    assert_eq!(kv.key, change.key);
    if change.tombstone {
        write!(out, "  del {}@{}.{}", text(&change.key), change.rev.main, change.rev.sub).expect("a string takes all");
    } else {
        write!(out, "  put {} sub={}", show_kv(&kv), change.rev.sub).expect("a string takes all");
    }
    if change.prev_mod != 0 {
        write!(out, " was@{}", change.prev_mod).expect("a string takes all");
    }
    if let Some(before) = change.prev_lease {
        write!(out, " was-lease={}", before.get()).expect("a string takes all");
    }
    out
}

impl World {
    fn new(budget: Option<usize>, wanted: bool) -> Self {
        let who = Default::default();
        let mut world = Self { disk: SimDisk::new(1), machine: None, term: 1, who, budget, wanted, max_learners: None };
        world.open();
        world
    }

    fn open(&mut self) {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        self.machine = Some(Machine::open(disk, Path::new("/member/store"), config()).expect("the store opens"));
    }

    fn machine(&mut self) -> &mut Machine {
        self.machine.as_mut().expect("open")
    }

    fn reopen(&mut self) {
        let log = self.machine().store_mut().log();
        while let Some(job) = log.next_job(Mono(0), Hint::Sync) {
            log.finish_job(job.run().expect("the disk works"));
        }
        self.machine = None;
        self.open();
    }

    fn entry(&mut self, kind: EntryType, data: Vec<u8>) -> String {
        let (index, term) = (self.machine().applied().next().get(), self.term);
        let entry = Entry { r#type: kind as i32, term, index, data: data.into() };
        let (applied, earlier) = match self.apply(&entry) {
            Ok(applied) => applied,
            Err(error) => return format!("fatal: {error}\n"),
        };
        assert_eq!(applied.index.get(), index);
        self.machine().commit();
        match applied.outcome {
            Outcome::Empty => "nothing\n".to_owned(),
            Outcome::Request { id, result, changes, sliced } => {
                assert!(id == index + 100 && (sliced || earlier.is_empty()));
                let mut out = match result {
                    Ok(Response::Unread(unread)) => show_answer(&unread.finish().expect("readable")),
                    Ok(response) => show_answer(&response),
                    Err(error) => format!("error: {error}"),
                };
                out.push('\n');
                for change in earlier.iter().chain(&changes) {
                    out += &show_change(change);
                    out.push('\n');
                }
                out
            }
            Outcome::ConfChange { id, result } => {
                assert_eq!(id, index + 100);
                let state = self.machine().conf_state().clone();
                let raft = format!("voters {:?} learners {:?}\n", state.voters, state.learners);
                match result {
                    Ok(Response::Members(members)) => {
                        assert!(members.iter().eq(self.machine().membership().members.values()));
                        raft
                    }
                    Ok(other) => panic!("another request's answer: {other:?}"),
                    Err(error) => format!("error: {error}; {raft}"),
                }
            }
        }
    }

    /// Applies an entry, in slices if there is a budget: its partial changes must not be visible between slices.
    /// Returns the changes of all slices but the last as well.
    fn apply(&mut self, entry: &Entry) -> Result<(Applied, Vec<Change>), FatalError> {
        let (budget, wanted) = (self.budget.map_or(Budget::unlimited(), Budget::new), self.wanted);
        let machine = self.machine();
        let everything = KeyRange::From(Bytes::new());
        let seen = |machine: &Machine| {
            let all = machine.store().reader().range(&everything, &RangeOptions::default()).expect("readable");
            (all, machine.applied(), machine.alarms(0), machine.membership().clone())
        };
        let before = seen(machine);
        machine.begin(entry, Mono(0));
        let mut earlier = Vec::new();
        loop {
            match machine.step(&mut budget.clone(), &|_| wanted)? {
                Progress::Done(applied) => return Ok((applied, earlier)),
                Progress::More { changes } => earlier.extend(changes),
                Progress::Waits(record) => panic!("the record of {record:?} is in memory, and well"),
            }
            assert_eq!(seen(machine), before);
        }
    }

    fn request(&mut self, mut request: InternalRaftRequest) -> String {
        let id = self.machine().applied().get() + 101;
        request.header = Some(RequestHeader { id, username: self.who.0.clone(), auth_revision: self.who.1 });
        self.entry(EntryType::EntryNormal, request.encode_to_vec())
    }

    fn member(&mut self, words: &[&str]) -> String {
        let id = number(words[1]);
        if words[0] == "name" {
            let attributes = Attributes { name: words[2].into(), client_urls: vec![words[3].into()] };
            let set = ClusterMemberAttrSetRequest { member_id: id, member_attributes: Some(attributes) };
            return self.request(InternalRaftRequest { cluster_member_attr_set: Some(set), ..Default::default() });
        }
        let kind = match words[0] {
            "add" | "promote" => ConfChangeType::ConfChangeAddNode,
            "learn" => ConfChangeType::ConfChangeAddLearnerNode,
            "remove" => ConfChangeType::ConfChangeRemoveNode,
            "update" => ConfChangeType::ConfChangeUpdateNode,
            other => panic!("no change: {other}"),
        };
        let peer_urls = words[2..].iter().map(|url| (*url).to_owned()).collect();
        let member = MemberId::new(id).expect("not 0");
        let context = ConfChangeContext {
            member: Member { is_learner: words[0] == "learn", ..Member::new(member, peer_urls) },
            is_promote: words[0] == "promote",
            max_learners: self.max_learners,
        };
        let change_id = self.machine().applied().get() + 101;
        let change = ConfChange { id: change_id, r#type: kind as i32, node_id: id, context: context.to_json() };
        self.entry(EntryType::EntryConfChange, change.encode_to_vec())
    }

    fn alarm(&mut self, words: &[&str]) -> String {
        let action = ["get", "raise", "clear"].iter().position(|action| *action == words[0]).expect("an action");
        let alarm = match words[2] {
            "none" => AlarmType::None,
            "nospace" => AlarmType::Nospace,
            "corrupt" => AlarmType::Corrupt,
            other => panic!("no alarm: {other}"),
        };
        let alarm = AlarmRequest { action: action as i32, member_id: number(words[1]), alarm: alarm as i32 };
        self.request(InternalRaftRequest { alarm: Some(alarm), ..Default::default() })
    }

    fn run(&mut self, command: &str) -> String {
        let words: Vec<&str> = command.split_whitespace().collect();
        let (verb, words) = words.split_first().expect("a command");
        let mut request = InternalRaftRequest::default();
        match *verb {
            "put" => request.put = Some(put(words)),
            "del" => request.delete_range = Some(delete(words)),
            "txn" => {
                let mut rest = words;
                request.txn = Some(txn(&mut rest));
                assert!(rest.is_empty(), "left over: {rest:?}");
            }
            "grant" => {
                request.lease_grant = Some(LeaseGrantRequest { id: number(words[0]), ttl: number(words[1]) });
            }
            "revoke" => request.lease_revoke = Some(LeaseRevokeRequest { id: number(words[0]) }),
            "checkpoint" => {
                let checkpoint = LeaseCheckpoint { id: number(words[0]), remaining_ttl: number(words[1]) };
                request.lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints: vec![checkpoint] });
            }
            "compact" => {
                request.compaction = Some(CompactionRequest { revision: number(words[0]), physical: false });
            }
            "downgrade" => match words {
                [] => return format!("{:?}\n", self.machine().membership().downgrade),
                ["off"] => request.downgrade_info_set = Some(DowngradeInfoSetRequest::default()),
                words => {
                    request.downgrade_info_set = Some(DowngradeInfoSetRequest { enabled: true, ver: words[0].into() });
                }
            },
            "version" => request.cluster_version_set = Some(ClusterVersionSetRequest { ver: words[0].into() }),
            "as" => {
                let revision = self.machine().auth().revision();
                self.who = match words {
                    ["-"] => Default::default(),
                    [name] => ((*name).into(), revision),
                    [name, revision] => ((*name).into(), number(revision)),
                    _ => panic!("nobody: {words:?}"),
                };
                return String::new();
            }
            "auth" if words == ["on"] => request.auth_enable = Some(Default::default()),
            "auth" => request.auth_disable = Some(Default::default()),
            "login" => {
                request.authenticate = Some(InternalAuthenticateRequest {
                    name: words[0].into(),
                    simple_token: words[1].into(),
                    ..Default::default()
                });
            }
            "user" => match words {
                [name] => {
                    let hashed_password = "aGFzaA==".into();
                    let add = AuthUserAddRequest { name: (*name).into(), hashed_password, ..Default::default() };
                    request.auth_user_add = Some(add);
                }
                [name, role] => {
                    let grant = AuthUserGrantRoleRequest { user: (*name).into(), role: (*role).into() };
                    request.auth_user_grant_role = Some(grant);
                }
                _ => panic!("no user: {words:?}"),
            },
            "role" => match words {
                [name] => request.auth_role_add = Some(AuthRoleAddRequest { name: (*name).into() }),
                [name, kind, key, end @ ..] => {
                    let kind = ["read", "write", "both"].iter().position(|known| known == kind).expect("a kind");
                    let range_end = end.first().map(|end| bytes(end)).unwrap_or_default();
                    let perm = Permission { perm_type: kind as i32, key: bytes(key), range_end };
                    let name = (*name).into();
                    request.auth_role_grant_permission =
                        Some(AuthRoleGrantPermissionRequest { name, perm: Some(perm) });
                }
                _ => panic!("no role: {words:?}"),
            },
            "alarm" => return self.alarm(words),
            "member" => return self.member(words),
            "max-learners" => {
                self.max_learners = words[0].parse().ok();
                return String::new();
            }
            "empty" => return self.entry(EntryType::EntryNormal, Vec::new()),
            "reset-chain" => return self.request(dolmen_machine::Chain::reset_request()),
            "junk" => {
                let byte = |at| u8::from_str_radix(&words[0][at..at + 2], 16).expect("hex");
                return self.entry(EntryType::EntryNormal, (0..words[0].len()).step_by(2).map(byte).collect());
            }
            "term" => {
                self.term = number(words[0]);
                return String::new();
            }
            "reopen" => {
                self.reopen();
                return String::new();
            }
            _ => return self.show(verb),
        }
        self.request(request)
    }

    fn show(&mut self, verb: &str) -> String {
        let machine = self.machine();
        match verb {
            "chain" => {
                let chain = machine.chain();
                format!(
                    "index {} term {} since {} value {:08x}\n",
                    machine.applied(),
                    machine.applied_term(),
                    chain.from,
                    chain.value
                )
            }
            "users" => {
                let auth = machine.auth();
                let mut out = format!("on={} revision={}\n", auth.is_enabled(), auth.revision());
                for user in auth.users() {
                    let roles = auth.roles_of(&user).expect("listed");
                    writeln!(out, "{user} {roles:?}").expect("a string takes all");
                }
                out
            }
            "leases" => {
                let mut out = String::new();
                let mut ids = machine.lessor().list();
                ids.sort_unstable();
                for id in ids {
                    let record = machine.lessor().record(id).expect("listed");
                    let keys = machine.lessor().keys(id).expect("listed");
                    let keys: String = keys.map(|key| format!(" {}", text(key))).collect();
                    writeln!(out, "{} ttl={} remaining={}{keys}", id.get(), record.ttl, record.remaining_ttl)
                        .expect("a string takes all");
                }
                out
            }
            "members" => {
                let membership = machine.membership();
                let mut out = String::new();
                for member in membership.members.values() {
                    writeln!(out, "{}", serde_json::to_string(member).expect("plain")).expect("a string takes all");
                }
                let removed: BTreeSet<u64> = membership.removed.iter().map(|id| id.get()).collect();
                writeln!(
                    out,
                    "removed {removed:?} cluster {:?} storage {:?}",
                    membership.cluster_version, membership.storage_version
                )
                .expect("a string takes all");
                out
            }
            _ => panic!("no command: {verb}"),
        }
    }
}

fn replay(script: &str, budget: Option<usize>, wanted: bool) -> String {
    let mut world = World::new(budget, wanted);
    dolmen_golden::replay(script, |command| world.run(command))
}

#[test]
fn scripts_answer_as_written() {
    dolmen_golden::check(env!("CARGO_MANIFEST_DIR"), |script| {
        let now = replay(script, None, true);
        for budget in [1, 100, 400] {
            assert_eq!(replay(script, Some(budget), true), now, "in slices of {budget}");
        }
        // A member on which no caller waits makes the same changes and returns the same errors.
        let effects = |answers: &str| {
            let kept = |line: &&str| [">", "  ", "error:", "index"].iter().any(|start| line.starts_with(start));
            answers.lines().filter(kept).map(|line| format!("{line}\n")).collect::<String>()
        };
        for budget in [None, Some(1)] {
            assert_eq!(effects(&replay(script, budget, false)), effects(&now), "unheard");
        }
        now
    });
}

#[test]
fn superseded_records_are_forgotten_only_after_their_time() {
    const MINUTE: u64 = 60_000;
    let log = dolmen_revlog::Options { segment_bytes: 2048, history_bytes: 1 << 20, ..Default::default() };
    let config = Config { log, history_keep_millis: 20 * MINUTE, ..Config::default() };
    let mut machine = Machine::open(Arc::new(SimDisk::new(1)), Path::new("/store"), config).expect("the store opens");
    let run_jobs = |machine: &mut Machine, minute: u64| {
        machine.commit();
        let log = machine.store_mut().log();
        while let Some(job) = log.next_job(Mono::from_millis(minute * MINUTE), Hint::Sync) {
            log.finish_job(job.run().expect("the disk is healthy"));
        }
    };
    // Revision N is made and compacted in minute N.
    for minute in 2..=60 {
        let put = Some(put(&[&format!("k={}", "x".repeat(500))]));
        let compaction = Some(CompactionRequest { revision: minute as i64, physical: false });
        let at = InternalRaftRequest { time: minute * MINUTE, ..Default::default() };
        for request in [InternalRaftRequest { put, ..at.clone() }, InternalRaftRequest { compaction, ..at }] {
            let data = request.encode_to_vec().into();
            let entry = Entry { index: machine.applied().get() + 1, term: 1, data, ..Entry::default() };
            machine.apply(&entry, Mono(0)).expect("applied");
        }
        run_jobs(&mut machine, minute);
        while machine.store_mut().compact_step(100) {}
    }
    let floor = |machine: &Machine| machine.store().log_ref().history_floor();
    assert!(floor(&machine) <= 2);
    machine.forget_history(60 * MINUTE);
    (61..70).for_each(|minute| run_jobs(&mut machine, minute));
    assert!((30..=40).contains(&floor(&machine)), "{}", floor(&machine));
}
