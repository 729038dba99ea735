//! `dolmen.v1.Inspect`: results, limits and permissions.

use std::time::Duration;

use bytes::Bytes;
use dolmen_api::{Config, Mode, status};
use dolmen_node::Agreement;
use dolmen_proto::authpb::{Permission, permission};
use dolmen_proto::dolmen::v1::*;
use dolmen_proto::etcdserverpb::request_op::Request;
use dolmen_proto::etcdserverpb::*;
use prost::Message;

use crate::client::{Answers, Client, Failed, framed, http1_with};
use crate::member::TestMember;
use crate::users::{failed, token, with_users};

/// A client with the headers of one user.
struct User {
    client: Client,
    token: String,
}

impl User {
    async fn anonymous(member: &TestMember) -> Self {
        Self { client: Client::connect(member.address).await, token: String::new() }
    }

    async fn login(&self, name: &str) -> Self {
        Self { client: self.client.clone(), token: token(&self.client, name).await }
    }

    fn headers(&self) -> Vec<(&str, &str)> {
        [("token", self.token.as_str())].into_iter().filter(|(_, token)| !token.is_empty()).collect()
    }

    async fn call<A: Message + Default>(&self, path: &str, request: &impl Message) -> Result<A, Failed> {
        self.client.unary_with(path, &self.headers(), request).await
    }

    async fn put(&self, keys: impl IntoIterator<Item = impl Into<String>>, value: &str) {
        let put = |key: String| PutRequest { key: key.into(), value: value.to_owned().into(), ..Default::default() };
        let puts = keys.into_iter().map(|key| RequestOp { request: Some(Request::RequestPut(put(key.into()))) });
        let txn = TxnRequest { success: puts.collect(), ..Default::default() };
        self.call::<TxnResponse>("/etcdserverpb.KV/Txn", &txn).await.unwrap();
    }

    async fn delete(&self, key: &'static str, range_end: &'static str) -> i64 {
        let request = DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
        let response = self.call::<DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", &request).await;
        response.unwrap().header.unwrap().revision
    }

    async fn children(&self, request: ChildrenRequest) -> Result<ChildrenResponse, Failed> {
        self.call("/dolmen.v1.Inspect/Children", &request).await
    }

    /// Runs a search, and merges all its responses into one.
    async fn search(&self, request: SearchRequest) -> Result<SearchResponse, Failed> {
        let body = vec![framed(&request.encode_to_vec())];
        let mut answers = Answers::new(self.client.raw("/dolmen.v1.Inspect/Search", &self.headers(), body).await);
        let mut all = SearchResponse::default();
        while let Some(SearchResponse { header, matches, examined, next }) = answers.next().await {
            assert!(header.is_some() != all.header.is_some() && all.next.is_empty() && examined >= all.examined);
            all = SearchResponse {
                header: header.or(all.header),
                matches: [all.matches, matches].concat(),
                examined,
                next,
            };
        }
        answers.end().await.map(|()| all)
    }

    async fn activity(&self, request: ActivityRequest) -> Result<ActivityResponse, Failed> {
        self.call("/dolmen.v1.Inspect/Activity", &request).await
    }

    async fn recent(&self, since: i64) -> Result<RecentResponse, Failed> {
        self.call("/dolmen.v1.Inspect/Recent", &RecentRequest { since }).await
    }

    async fn describe(&self) -> Result<DescribeResponse, Failed> {
        self.call("/dolmen.v1.Inspect/Describe", &DescribeRequest {}).await
    }
}

fn text(bytes: &Bytes) -> &str {
    str::from_utf8(bytes).unwrap()
}

fn listed(response: &ChildrenResponse) -> Vec<(&str, i64)> {
    response.children.iter().map(|child| (text(&child.key), child.keys)).collect()
}

fn found(response: &SearchResponse) -> Vec<(&str, bool)> {
    response.matches.iter().map(|found| (text(&found.key.as_ref().unwrap().key), found.in_value)).collect()
}

/// The name, the puts and the deletions of each row.
fn changed(response: &ActivityResponse) -> Vec<(&str, i64, i64)> {
    response.rows.iter().map(|row| (text(&row.key), row.puts.iter().sum(), row.deletions.iter().sum())).collect()
}

fn under(prefix: &'static str) -> ChildrenRequest {
    ChildrenRequest { prefix: prefix.into(), ..Default::default() }
}

fn containing(text: &'static str) -> SearchRequest {
    SearchRequest { text: text.into(), values: true, ..Default::default() }
}

fn config() -> Config {
    Config { bcrypt_cost: 4, max_txn_ops: 2000, ..Config::default() }
}

#[tokio::test]
async fn keys_are_listed_searched_and_counted() {
    let member = TestMember::with(config(), Mode::GrpcAndHttp);
    let user = User::anonymous(&member).await;
    assert_eq!(user.activity(ActivityRequest::default()).await.unwrap().intervals.len(), 60);
    user.put(["/a/1", "/a/2", "/b", "/Needle/"], "hay").await;
    user.put(["/b"], "a NEEDLE").await;
    assert_eq!(user.delete("/a/2", "").await, 4);

    let page = user.children(ChildrenRequest { limit: 2, ..under("/") }).await.unwrap();
    assert_eq!(listed(&page), [("/Needle/", 1), ("/a/", 1)]);
    let page = user.children(ChildrenRequest { from: page.next, ..under("/") }).await.unwrap();
    let key = Child { key: "/b".into(), mod_revision: 3, version: 2, value_size: 8, ..Child::default() };
    assert_eq!((page.children, page.next), (vec![key], Bytes::new()));
    let page = user.children(ChildrenRequest { revision: 2, delimiter: "a/".into(), ..under("") }).await.unwrap();
    assert_eq!(listed(&page), [("/Needle/", 0), ("/a/", 2), ("/b", 0)]);

    let all = user.search(containing("needle")).await.unwrap();
    assert_eq!((found(&all), all.examined, text(&all.next)), (vec![("/Needle/", false), ("/b", true)], 3, ""));
    let names = user.search(SearchRequest { values: false, ..containing("needle") }).await.unwrap();
    assert_eq!(found(&names), [("/Needle/", false)]);
    let first = user.search(SearchRequest { limit: 2, revision: 2, ..containing("hay") }).await.unwrap();
    assert_eq!((first.matches.len(), first.header.unwrap().revision), (2, 2));
    let rest = user.search(SearchRequest { from: first.next, revision: 2, ..containing("hay") }).await.unwrap();
    assert_eq!(found(&rest), [("/a/2", true), ("/b", true)]);

    let activity = user.activity(ActivityRequest { prefix: "/".into(), ..Default::default() }).await.unwrap();
    assert_eq!(changed(&activity), [("/Needle/", 1, 0), ("/a/", 2, 1), ("/b", 2, 0)]);
    let busy = activity.intervals.iter().filter(|interval| interval.first_revision > 0);
    let revisions: Vec<i64> = busy.flat_map(|interval| interval.first_revision..=interval.last_revision).collect();
    assert_eq!((revisions, activity.truncated, activity.rows[0].puts.len()), (vec![2, 3, 4], false, 60));
    let before = ActivityRequest { from: 1, to: activity.intervals[0].from, ..Default::default() };
    assert_eq!(user.activity(before).await.unwrap().rows, []);

    for call in ["children", "search", "activity", "recent", "describe"] {
        let (status, _, text) =
            http1_with(member.address, "POST", &format!("/v3/dolmen/inspect/{call}"), &[], "{}").await;
        assert!(status == 200 && text.contains(r#"{"header":"#), "{call}: {status} {text}");
    }

    // A member whose state is known to be wrong shows no keys, but can be examined.
    member.node().set_agreement(Agreement::Outvoted);
    let corrupt = Some(failed(&status::CORRUPT));
    assert_eq!(user.children(under("")).await.err(), corrupt);
    assert_eq!(user.search(containing("")).await.err(), corrupt);
    assert_eq!(user.activity(ActivityRequest::default()).await.err(), corrupt);
    assert!(user.recent(0).await.is_ok() && user.describe().await.is_ok());
}

#[tokio::test]
async fn requests_are_limited() {
    let member = TestMember::with(config(), Mode::GrpcAndHttp);
    let user = User::anonymous(&member).await;
    user.put((0..1100).map(|number| format!("k{number}")), "").await;
    for (limit, children, matches) in [(0, 200, 100), (i64::MAX, 1000, 1000)] {
        let page = user.children(ChildrenRequest { limit, ..under("") }).await.unwrap();
        let search = user.search(SearchRequest { limit, ..containing("K") }).await.unwrap();
        assert_eq!((page.children.len(), search.matches.len()), (children, matches));
        assert!(!page.next.is_empty() && !search.next.is_empty());
    }
    let activity = user.activity(ActivityRequest { intervals: i64::MAX, ..Default::default() }).await.unwrap();
    assert_eq!((activity.intervals.len(), activity.rows.len(), changed(&activity)[39]), (240, 40, ("", 1061, 0)));

    // Long names end a page, and a message of a search.
    for number in 0..3 {
        user.put([format!("long{number}{}", "x".repeat(600_000))], "").await;
    }
    let page = user.children(under("long")).await.unwrap();
    assert!(page.children.len() == 2 && page.next.starts_with(b"long2"));
    let search = user.search(containing("long")).await.unwrap();
    assert_eq!((search.matches.len(), search.examined, search.next.len()), (3, 1103, 0));

    let long = Bytes::from(vec![b'x'; 5000]);
    for refused in [
        user.children(ChildrenRequest { limit: -1, ..under("") }).await.err(),
        user.children(ChildrenRequest { delimiter: long.clone(), ..under("") }).await.err(),
        user.search(SearchRequest { text: long, ..Default::default() }).await.err(),
        user.activity(ActivityRequest { from: 5, to: 5, ..Default::default() }).await.err(),
        user.activity(ActivityRequest { from: i64::MIN, ..Default::default() }).await.err(),
    ] {
        assert_eq!(refused.map(|failed| failed.code), Some(3));
    }
    let future = Some(failed(&status::FUTURE_REVISION));
    assert_eq!(user.children(ChildrenRequest { revision: 9, ..under("") }).await.err(), future);
    assert_eq!(user.search(SearchRequest { revision: 9, ..containing("") }).await.err(), future);
}

#[tokio::test]
async fn a_user_learns_nothing_of_other_keys() {
    let member = TestMember::with(Config { slow_call: Duration::ZERO, ..config() }, Mode::GrpcAndHttp);
    let nobody = User::anonymous(&member).await;
    with_users(&nobody.client).await;
    let root = nobody.login("root").await;
    for (kind, key, end) in [(permission::Type::Read, "/a/b/", "/a/b0"), (permission::Type::Write, "/w/", "/w0")] {
        let perm = Some(Permission { perm_type: kind as i32, key: key.into(), range_end: end.into() });
        let grant = AuthRoleGrantPermissionRequest { name: "r".into(), perm };
        root.call::<AuthRoleGrantPermissionResponse>("/etcdserverpb.Auth/RoleGrantPermission", &grant).await.unwrap();
    }
    let alice = nobody.login("alice").await;
    root.put(["/a/a", "/a/b/1", "/a/b/2", "/a/c/1", "/w/1", "/z"], "secret").await;
    root.put((0..30).flat_map(|number| [format!("/a/b/old/{number}"), format!("/a/old/{number}")]), "secret").await;
    let deleted = [root.delete("/a/b/old/", "/a/b/old0").await, root.delete("/a/old/", "/a/old0").await];

    assert_eq!(listed(&root.children(under("/")).await.unwrap()), [("/a/", 4), ("/w/", 1), ("/z", 0)]);
    let page = alice.children(ChildrenRequest { limit: 1, ..under("/") }).await.unwrap();
    assert_eq!((listed(&page), text(&page.next)), (vec![("/a/", 2)], ""));
    assert_eq!(alice.children(under("/w/")).await.unwrap().children, []);
    let search = alice.search(containing("secret")).await.unwrap();
    assert_eq!((found(&search), search.examined), (vec![("/a/b/1", true), ("/a/b/2", true)], 2));
    let activity = alice.activity(ActivityRequest { prefix: "/".into(), ..Default::default() }).await.unwrap();
    assert_eq!(changed(&activity), [("/a/", 32, 30)]);

    let deletions = |recent: &RecentResponse| -> Vec<(i64, String)> {
        let events = recent.events.iter().filter(|event| event.kind == "deletion");
        events.map(|event| (event.revision, text(&event.prefix).to_owned())).collect()
    };
    let recorded = async {
        loop {
            let recent = root.recent(0).await.unwrap();
            if deletions(&recent).len() == 2 && recent.samples.iter().any(|sample| sample.revision == deleted[1]) {
                return recent;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let all = tokio::time::timeout(Duration::from_secs(60), recorded).await.unwrap();
    assert_eq!(deletions(&all), [(deleted[0], "/a/b/old/".into()), (deleted[1], "/a/old/".into())]);
    assert!(all.events[0].kind == "start" && all.events.iter().any(|event| event.kind == "leader"));
    assert!(all.samples.iter().any(|sample| sample.writes > 0.0 && sample.write_p99 > 0.0));
    let last = all.samples.last().unwrap();
    assert!(last.keys == 6 && last.resident_bytes > 0 && all.samples.iter().all(|sample| sample.reads == 0.0));
    assert!(root.recent(last.time).await.unwrap().samples.iter().all(|sample| sample.time > last.time));
    assert!(matches!(&all.callers[..], [Caller { address, connections: 1, .. }] if address == "127.0.0.1"));
    // Every call is slow here.
    let slow = format!("{:?}", all.slow_requests);
    assert!(
        slow.contains("/a/old0") && !["secret", "-pw", "Children"].iter().any(|text| slow.contains(text)),
        "{slow}"
    );

    let own = alice.recent(0).await.unwrap();
    assert_eq!(deletions(&own), [(deleted[0], "/a/b/old/".into())]);
    assert!(own.callers.is_empty() && own.slow_requests.is_empty() && !own.samples.is_empty());
    assert_eq!(alice.describe().await.err(), Some(failed(&status::PERMISSION_DENIED)));
    assert!(root.describe().await.is_ok_and(|described| (1..=described.time).contains(&described.started)));
    for refused in [
        nobody.children(under("")).await.err(),
        nobody.search(containing("")).await.err(),
        nobody.activity(ActivityRequest::default()).await.err(),
        nobody.recent(0).await.err(),
        nobody.describe().await.err(),
    ] {
        assert_eq!(refused, Some(failed(&status::USER_EMPTY)));
    }
}
