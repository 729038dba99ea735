//! Users: logins, tokens, and who may do what, over real connections.

use std::time::Duration;

use bytes::Bytes;
use dolmen_api::{Config, Mode, status};
use dolmen_proto::authpb::{Permission, UserAddOptions, permission};
use dolmen_proto::etcdserverpb::watch_request::RequestUnion;
use dolmen_proto::etcdserverpb::*;
use prost::Message;

use crate::client::{Client, Failed, framed, http1};
use crate::member::TestMember;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
const LOGIN: &str = "/etcdserverpb.Auth/Authenticate";

pub fn failed(status: &status::Status) -> Failed {
    Failed { code: status.code.number() as u32, message: status.message.to_string() }
}

fn put(key: &str) -> PutRequest {
    PutRequest { key: Bytes::from(key.to_owned()), value: "v".into(), ..Default::default() }
}

fn get(key: &str, end: &str) -> RangeRequest {
    let (key, range_end) = (Bytes::from(key.to_owned()), Bytes::from(end.to_owned()));
    RangeRequest { key, range_end, serializable: true, ..Default::default() }
}

fn login(name: &str, password: &str) -> AuthenticateRequest {
    AuthenticateRequest { name: name.into(), password: password.into() }
}

/// A cluster with root, alice (who may read and write `a..b`) and bob (who has no password), with authentication
/// enabled.
pub async fn with_users(client: &Client) {
    let auth = |method: &str| format!("/etcdserverpb.Auth/{method}");
    for name in ["root", "alice"] {
        let add = AuthUserAddRequest { name: name.into(), password: format!("{name}-pw"), ..Default::default() };
        client.unary::<AuthUserAddResponse>(&auth("UserAdd"), &add).await.unwrap();
    }
    let options = Some(UserAddOptions { no_password: true });
    let add = AuthUserAddRequest { name: "bob".into(), options, ..Default::default() };
    client.unary::<AuthUserAddResponse>(&auth("UserAdd"), &add).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    client.unary::<AuthUserGrantRoleResponse>(&auth("UserGrantRole"), &grant).await.unwrap();
    let added: AuthRoleAddResponse =
        client.unary(&auth("RoleAdd"), &AuthRoleAddRequest { name: "r".into() }).await.unwrap();
    // A request that changes no key also returns the current revision.
    assert_eq!(added.header.unwrap().revision, 1);
    let perm_type = permission::Type::Readwrite as i32;
    let perm = Some(Permission { perm_type, key: "a".into(), range_end: "b".into() });
    let grant = AuthRoleGrantPermissionRequest { name: "r".into(), perm };
    client.unary::<AuthRoleGrantPermissionResponse>(&auth("RoleGrantPermission"), &grant).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: "alice".into(), role: "r".into() };
    client.unary::<AuthUserGrantRoleResponse>(&auth("UserGrantRole"), &grant).await.unwrap();
    client.unary::<AuthEnableResponse>(&auth("AuthEnable"), &AuthEnableRequest {}).await.unwrap();
}

fn denied<T>() -> Result<T, Failed> {
    Err(failed(&status::PERMISSION_DENIED))
}

pub async fn token(client: &Client, name: &str) -> String {
    let login = login(name, &format!("{name}-pw"));
    client.unary::<AuthenticateResponse>(LOGIN, &login).await.unwrap().token
}

fn quick() -> Config {
    Config { bcrypt_cost: 4, ..Config::default() }
}

#[tokio::test]
async fn a_missing_or_invalid_token_is_refused() {
    let member = TestMember::with(quick(), Mode::GrpcAndHttp);
    let client = Client::connect(member.address).await;
    with_users(&client).await;
    assert_eq!(client.unary::<PutResponse>(PUT, &put("a")).await, Err(failed(&status::USER_EMPTY)));
    assert_eq!(client.unary::<RangeResponse>(RANGE, &get("a", "")).await, Err(failed(&status::USER_EMPTY)));
    let status_path = "/etcdserverpb.Maintenance/Status";
    assert_eq!(client.unary::<StatusResponse>(status_path, &StatusRequest {}).await, Err(failed(&status::USER_EMPTY)));
    for wrong in ["abc.1", "abc", "", "abc.99999999999999999999", "Bearer x.y"] {
        let answer = client.unary_with::<PutResponse>(PUT, &[("token", wrong)], &put("a")).await;
        assert_eq!(answer, Err(failed(&status::INVALID_AUTH_TOKEN)), "{wrong:?}");
    }
    // Anyone may ask whether authentication is enabled.
    let state: AuthStatusResponse = client.unary("/etcdserverpb.Auth/AuthStatus", &AuthStatusRequest {}).await.unwrap();
    assert_eq!((state.enabled, state.auth_revision), (true, 8));
    // A wrong name and a wrong password get the same error.
    for wrong in [login("alice", "x"), login("nobody", "x"), login("", "")] {
        let answer = client.unary::<AuthenticateResponse>(LOGIN, &wrong).await;
        assert_eq!(answer, Err(failed(&status::AUTH_FAILED)), "{wrong:?}");
    }
    let answer = client.unary::<AuthenticateResponse>(LOGIN, &login("bob", "")).await;
    assert_eq!(answer, Err(failed(&status::NO_PASSWORD_USER)));
}

/// In the log, a password change carries only a hash. Only the member that receives the request may get the plain-text
/// password.
#[tokio::test]
async fn only_the_new_password_works_after_a_change() {
    let member = TestMember::with(quick(), Mode::GrpcAndHttp);
    let client = Client::connect(member.address).await;
    with_users(&client).await;
    let root = token(&client, "root").await;
    let hash = dolmen_auth::hash_password("sesame", 4).unwrap();
    for (password, hashed_password, right) in [
        ("new", String::new(), Some("new")),
        ("", hash.clone(), Some("sesame")),
        ("newer", hash, Some("newer")),
        ("", String::new(), None),
    ] {
        let change = AuthUserChangePasswordRequest { name: "alice".into(), password: password.into(), hashed_password };
        let path = "/etcdserverpb.Auth/UserChangePassword";
        client.unary_with::<AuthUserChangePasswordResponse>(path, &[("token", &root)], &change).await.unwrap();
        for tried in ["", "alice-pw", "new", "sesame", "newer"] {
            let answer = client.unary::<AuthenticateResponse>(LOGIN, &login("alice", tried)).await;
            assert_eq!(answer.is_ok(), right == Some(tried), "{tried:?} after {change:?}");
        }
    }
}

#[tokio::test]
async fn a_user_has_the_permissions_of_its_roles() {
    let member = TestMember::with(quick(), Mode::GrpcAndHttp);
    let client = Client::connect(member.address).await;
    with_users(&client).await;
    let (root, alice) = (token(&client, "root").await, token(&client, "alice").await);
    for key in ["a1", "z"] {
        client.unary_with::<PutResponse>(PUT, &[("token", &root)], &put(key)).await.unwrap();
    }
    let as_alice = [("authorization", format!("Bearer {alice}"))];
    let as_alice: Vec<(&str, &str)> = as_alice.iter().map(|(name, value)| (*name, value.as_str())).collect();
    client.unary_with::<PutResponse>(PUT, &as_alice, &put("a2")).await.unwrap();
    assert_eq!(client.unary_with::<PutResponse>(PUT, &as_alice, &put("b")).await, denied());
    let read: RangeResponse = client.unary_with(RANGE, &as_alice, &get("a", "b")).await.unwrap();
    assert_eq!(read.count, 2);
    for linearizable in [false, true] {
        let request = RangeRequest { serializable: !linearizable, ..get("a", "\0") };
        assert_eq!(client.unary_with::<RangeResponse>(RANGE, &as_alice, &request).await, denied());
    }
    // A transaction needs the permissions for both of its branches.
    let read = RequestOp { request: Some(request_op::Request::RequestRange(get("z", ""))) };
    let txn = TxnRequest { failure: vec![read], ..Default::default() };
    assert_eq!(client.unary_with::<TxnResponse>(TXN, &as_alice, &txn).await, denied());
    let write = RequestOp { request: Some(request_op::Request::RequestPut(put("z"))) };
    let txn = TxnRequest { failure: vec![write], ..Default::default() };
    assert_eq!(client.unary_with::<TxnResponse>(TXN, &as_alice, &txn).await, denied());

    // Calls that only root may make.
    let compact = CompactionRequest { revision: 2, ..Default::default() };
    let answer = client.unary_with::<CompactionResponse>("/etcdserverpb.KV/Compact", &as_alice, &compact).await;
    assert_eq!(answer, denied());
    let raise = AlarmRequest { action: 1, member_id: 1, alarm: 1 };
    let answer = client.unary_with::<AlarmResponse>("/etcdserverpb.Maintenance/Alarm", &as_alice, &raise).await;
    assert_eq!(answer, denied());
    let add = AuthUserAddRequest { name: "eve".into(), password: "x".into(), ..Default::default() };
    let answer = client.unary_with::<AuthUserAddResponse>("/etcdserverpb.Auth/UserAdd", &as_alice, &add).await;
    assert_eq!(answer, denied());
    // When a member is added, invalid URLs are reported before a missing permission.
    for (urls, wanted) in
        [(vec![], &status::MEMBER_BAD_URLS), (vec!["http://127.0.0.1:1".into()], &status::PERMISSION_DENIED)]
    {
        let add = MemberAddRequest { peer_ur_ls: urls, is_learner: true };
        let answer = client.unary_with::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &as_alice, &add).await;
        assert_eq!(answer, Err(failed(wanted)));
    }
    // Users may read their own account.
    let own = AuthUserGetRequest { name: "alice".into() };
    let roles: AuthUserGetResponse = client.unary_with("/etcdserverpb.Auth/UserGet", &as_alice, &own).await.unwrap();
    assert_eq!(roles.roles, ["r"]);

    // A revoked permission takes effect at once, also for existing tokens.
    let revoke = AuthUserRevokeRoleRequest { name: "alice".into(), role: "r".into() };
    let path = "/etcdserverpb.Auth/UserRevokeRole";
    client.unary_with::<AuthUserRevokeRoleResponse>(path, &[("token", &root)], &revoke).await.unwrap();
    assert_eq!(client.unary_with::<RangeResponse>(RANGE, &as_alice, &get("a", "b")).await, denied());
    // A password change invalidates all of the user's tokens.
    let change = AuthUserChangePasswordRequest { name: "alice".into(), password: "new".into(), ..Default::default() };
    let path = "/etcdserverpb.Auth/UserChangePassword";
    client.unary_with::<AuthUserChangePasswordResponse>(path, &[("token", &root)], &change).await.unwrap();
    let answer = client.unary_with::<RangeResponse>(RANGE, &as_alice, &get("a", "b")).await;
    assert_eq!(answer, Err(failed(&status::INVALID_AUTH_TOKEN)));
    client.unary::<AuthenticateResponse>(LOGIN, &login("alice", "new")).await.unwrap();
}

#[tokio::test]
async fn leases_and_watches_require_permission_for_their_keys() {
    let member = TestMember::with(quick(), Mode::GrpcAndHttp);
    let client = Client::connect(member.address).await;
    with_users(&client).await;
    let (root, alice) = (token(&client, "root").await, token(&client, "alice").await);
    let (as_root, as_alice) = ([("token", root.as_str())], [("token", alice.as_str())]);
    let grant = LeaseGrantRequest { id: 7, ttl: 600 };
    client.unary_with::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &as_root, &grant).await.unwrap();
    client.unary_with::<PutResponse>(PUT, &as_root, &PutRequest { lease: 7, ..put("z") }).await.unwrap();
    let under = PutRequest { lease: 7, ..put("a") };
    assert_eq!(client.unary_with::<PutResponse>(PUT, &as_alice, &under).await, denied());
    let revoke = LeaseRevokeRequest { id: 7 };
    let path = "/etcdserverpb.Lease/LeaseRevoke";
    assert_eq!(client.unary_with::<LeaseRevokeResponse>(path, &as_alice, &revoke).await, denied());
    let path = "/etcdserverpb.Lease/LeaseTimeToLive";
    let ask = LeaseTimeToLiveRequest { id: 7, keys: true };
    assert_eq!(client.unary_with::<LeaseTimeToLiveResponse>(path, &as_alice, &ask).await, denied());
    let ask = LeaseTimeToLiveRequest { id: 7, keys: false };
    client.unary_with::<LeaseTimeToLiveResponse>(path, &as_alice, &ask).await.unwrap();
    let path = "/etcdserverpb.Lease/LeaseLeases";
    assert_eq!(client.unary_with::<LeaseLeasesResponse>(path, &as_alice, &LeaseLeasesRequest {}).await, denied());
    let (requests, answers) = client.stream("/etcdserverpb.Lease/LeaseKeepAlive", &as_alice).await;
    requests.send(framed(&LeaseKeepAliveRequest { id: 7 }.encode_to_vec())).unwrap();
    assert_eq!(answers.end().await, denied());

    let (requests, mut answers) = client.stream("/etcdserverpb.Watch/Watch", &as_alice).await;
    for (key, end) in [("a", ""), ("a", "\0"), ("z", "")] {
        let create = WatchCreateRequest {
            key: Bytes::from(key.to_owned()),
            range_end: Bytes::from(end.to_owned()),
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.send(framed(&request.encode_to_vec())).unwrap();
        let answer: WatchResponse = answers.next().await.unwrap();
        assert!(answer.created);
        assert_eq!(answer.canceled, key == "z" || !end.is_empty(), "{key} {end:?}");
        if answer.canceled {
            let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
            assert_eq!((answer.watch_id, answer.cancel_reason.as_str()), (-1, reason));
        }
    }
}

#[tokio::test]
async fn failed_logins_are_slowed_and_the_right_one_is_not() {
    let member = TestMember::with(quick(), Mode::GrpcAndHttp);
    let client = Client::connect(member.address).await;
    with_users(&client).await;
    let wrong = async |client: Client| {
        let answer = client.unary::<AuthenticateResponse>(LOGIN, &login("alice", "x")).await;
        assert_eq!(answer, Err(failed(&status::AUTH_FAILED)));
    };
    let begin = std::time::Instant::now();
    for _ in 0..6 {
        wrong(client.clone()).await;
    }
    // 0, then 50, 100, 200, 400 and 800 ms.
    assert!(begin.elapsed() >= Duration::from_millis(1550), "{:?}", begin.elapsed());
    // The same user, from the same address, while others go on trying.
    let (one, other) = (wrong(client.clone()), wrong(client.clone()));
    let right = async {
        // A correct login clears the failures, so a wrong password that is checked after it has no delay.
        while !http1(member.address, "GET", "/metrics", &[]).await.2.contains("dolmen_auth_failed_logins_total 8\n") {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        token(&client, "alice").await
    };
    tokio::select! {
        biased;
        _ = one => panic!("a wrong password was answered first"),
        _ = other => panic!("a wrong password was answered first"),
        token = right => assert!(!token.is_empty()),
    }
}

#[tokio::test]
async fn ten_thousand_concurrent_logins_do_not_starve_other_users() {
    let member = TestMember::with(quick(), Mode::GrpcAndHttp);
    let client = Client::connect(member.address).await;
    with_users(&client).await;
    let root = token(&client, "root").await;
    // Comparing 500 of these takes minutes of processor time, so the queue outlasts any delay of root's two calls.
    let hashed_password = dolmen_auth::hash_password("secret", 12).unwrap();
    let change = AuthUserChangePasswordRequest { name: "alice".into(), hashed_password, ..Default::default() };
    let path = "/etcdserverpb.Auth/UserChangePassword";
    client.unary_with::<AuthUserChangePasswordResponse>(path, &[("token", &root)], &change).await.unwrap();

    let mut attempts = tokio::task::JoinSet::new();
    for _ in 0..10 {
        let client = Client::connect(member.address).await;
        for _ in 0..1_000 {
            let client = client.clone();
            attempts.spawn(async move { client.unary::<AuthenticateResponse>(LOGIN, &login("alice", "x")).await });
        }
    }
    // A thousand logins wait in the queue; the excess is refused at once.
    for _ in 0..8_000 {
        let refused = attempts.join_next().await.unwrap().unwrap().unwrap_err();
        assert!([failed(&status::TOO_MANY_REQUESTS), failed(&status::AUTH_FAILED)].contains(&refused), "{refused:?}");
    }
    let root = token(&client, "root").await;
    client.unary_with::<PutResponse>(PUT, &[("token", &root)], &put("a")).await.unwrap();
    while let Some(answered) = attempts.try_join_next() {
        answered.unwrap().unwrap_err();
    }
    assert!(attempts.len() > 500, "{} still wait", attempts.len());
}

#[tokio::test]
async fn signed_tokens_carry_their_user_and_revision() {
    let signed = dolmen_api::SignedTokens::new("HS256", b"", b"secret", Duration::from_secs(60)).unwrap();
    let config = Config { signed_tokens: Some(std::sync::Arc::new(signed)), ..quick() };
    let member = TestMember::with(config, Mode::GrpcAndHttp);
    let client = Client::connect(member.address).await;
    with_users(&client).await;
    let (root, alice) = (token(&client, "root").await, token(&client, "alice").await);
    assert_eq!(alice.split('.').count(), 3, "a header, claims and a signature");
    client.unary_with::<PutResponse>(PUT, &[("token", &alice)], &put("a")).await.unwrap();
    assert_eq!(client.unary_with::<PutResponse>(PUT, &[("token", &alice)], &put("z")).await, denied());
    let forged = format!("{}x", &alice[..alice.len() - 1]);
    let answer = client.unary_with::<PutResponse>(PUT, &[("token", &forged)], &put("a")).await;
    assert_eq!(answer, Err(failed(&status::INVALID_AUTH_TOKEN)));
    // Any change of users makes existing tokens outdated. A new login gives a valid one.
    let add = AuthUserAddRequest { name: "eve".into(), password: "x".into(), ..Default::default() };
    let path = "/etcdserverpb.Auth/UserAdd";
    client.unary_with::<AuthUserAddResponse>(path, &[("token", &root)], &add).await.unwrap();
    let old = Err(failed(&status::AUTH_OLD_REVISION));
    assert_eq!(client.unary_with::<PutResponse>(PUT, &[("token", &alice)], &put("a")).await, old);
    let alice = token(&client, "alice").await;
    client.unary_with::<PutResponse>(PUT, &[("token", &alice)], &put("a")).await.unwrap();
}
