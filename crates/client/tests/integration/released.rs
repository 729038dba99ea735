//! The public items of the released `dolmen-client` (up to 0.6.0), used as a program would use them. If this file no longer
//! compiles, neither does such a program: keep the old item, as an alias if need be. Only ever add to this file.
//!
//! The messages' fields are listed in `crates/server/tests/outside/released`.

#![allow(deprecated, reason = "a deprecated item still works")]

use std::fmt::{Debug, Display};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use dolmen_client::discovery::{self, Record};
use dolmen_client::{
    Certificate, Client, Code, Config, ConnectionError, ConnectionReason, DEFAULT_SESSION_TTL, Delete, Election, Error,
    Forwarder, Get, Is, KeepAlive, KeyValueRef, KeyValues, LOCK_RELEASED, LOCKED, Mutex, NO_LEADER, NOT_LEADER,
    Observer, Page, Probe, Put, Request, Requests, SESSION_EXPIRED, Session, SortOrder, SortTarget, Step, StepFailure,
    Streaming, Tls, Txn, Watch, WatchError, WatchHandle, Watcher, authpb, compare, history, mvccpb, pb, prefix_end,
    text,
};

// The functions are compiled, not called.
const _: () = {
    let _ = (connections, keys, leases, watches, cluster, users, extensions, concurrency, errors, traits);
    let _ = added_in_0_2_0;
    let _ = added_in_0_3_0;
    let _ = added_in_0_5_0;
    let _ = added_in_0_6_0;
    let _ = (inspection, forwarding, probing);
};

async fn connections(record: Record) -> Result<(), Error> {
    let mut config = Config::new(["host:2379"]);
    let mut tls = Tls::default();
    let _: [&mut Option<PathBuf>; 3] = [&mut tls.ca_file, &mut tls.cert_file, &mut tls.key_file];
    let _: (&Option<String>, bool) = (&tls.server_name, tls.skip_verify);
    // A new field would break such a literal.
    let _ = Tls { ca_file: None, cert_file: None, key_file: None, server_name: None, skip_verify: false };
    tls.check()?;
    let _: tokio_rustls::client::TlsStream<tokio::net::TcpStream> = tls.connect("host:443").await?;
    let _: tokio::net::TcpStream = dolmen_client::connect("host:80").await?;
    config.tls = Some(tls);
    let _: (&Vec<String>, &Option<(String, String)>, &Option<String>) =
        (&config.endpoints, &config.user, &config.token);
    let _: [Duration; 3] = [config.dial_timeout, config.keepalive_time, config.keepalive_timeout];
    let _: [usize; 2] = [config.max_request_bytes, config.max_recv_bytes];
    let client: Client = Client::connect(config).await?;
    let _: &[String] = client.endpoints();
    let _: Client = client.at("host:2379").with_timeout(None).with_patience(Duration::ZERO).with_require_leader();

    let _: Vec<Record> = discovery::client_records("domain", "name").await?;
    let _: Vec<Record> = discovery::records("https", "service", "domain").await?;
    let _: (&'static str, String, String) = (record.scheme, record.endpoint(), record.target);
    let _: [u16; 3] = [record.port, record.priority, record.weight];
    Ok(())
}

struct Sink;

impl KeyValues for Sink {
    fn begin(&mut self, _len: usize) {}

    fn key_value(&mut self, kv: KeyValueRef<'_>) {
        let _: ([&[u8]; 2], [i64; 4]) =
            ([kv.key, kv.value], [kv.create_revision, kv.mod_revision, kv.version, kv.lease]);
    }
}

async fn keys(client: &Client) -> Result<(), Error> {
    let get: Get<&Client> = client.get("a").prefix().range_end("b").limit(1).revision(1).serializable(true);
    let get = get.keys_only(true).count_only(true).min_mod_revision(1).max_mod_revision(1);
    let get = get.min_create_revision(1).max_create_revision(1).sort(SortTarget::Key, SortOrder::Ascend);
    let _: Vec<mvccpb::KeyValue> = get.clone().await?.kvs;
    let _: pb::RangeResponse = get.clone().each(&mut Sink).await?;
    let mut stream: Streaming<pb::RangeStreamResponse> = get.stream().await?;
    let _: Option<Result<pb::RangeStreamResponse, Error>> = stream.next().await;
    let put: Put<&Client> = client.put("a", "1").lease(1).prev_kv(true).ignore_value(true).ignore_lease(true);
    let _: pb::PutResponse = put.await?;
    let delete: Delete<&Client> = client.delete("a").prefix().range_end("b").prev_kv(true);
    let _: pb::DeleteRangeResponse = delete.await?;
    let conditions: [pb::Compare; 5] = [
        compare::version("a", Is::Equal, 1),
        compare::create_revision("a", Is::Less, 1),
        compare::mod_revision("a", Is::Greater, 1),
        compare::value("a", Is::NotEqual, "1"),
        compare::lease("a", Is::Equal, 1),
    ];
    let txn: Txn<&Client> = client.txn().when(conditions).then([Put::new("a", "1")]).or_else([Get::new("a")]);
    let _: pb::TxnResponse = txn.then([Delete::new("a")]).then([Txn::new()]).await?;
    let request: Request<pb::RangeRequest> = Get::new("a");
    let _: pb::RangeRequest = request.on(client).into_message();
    let _: pb::CompactionResponse = client.compact(1, true).await?;
    Ok(())
}

async fn leases(client: &Client) -> Result<(), Error> {
    let _: pb::LeaseGrantResponse = client.lease_grant(1).await?;
    let _: pb::LeaseRevokeResponse = client.lease_revoke(1).await?;
    let _: pb::LeaseTimeToLiveResponse = client.lease_time_to_live(1, true).await?;
    let _: pb::LeaseLeasesResponse = client.leases().await?;
    let _: pb::LeaseKeepAliveResponse = client.lease_keep_alive_once(1).await?;
    let mut keep_alive: KeepAlive = client.lease_keep_alive(1);
    let _: Option<pb::LeaseKeepAliveResponse> = keep_alive.next().await;
    Ok(())
}

async fn watches(client: &Client) -> Result<(), Error> {
    let watch = Watch::new("a").prefix().range_end("b").start_revision(1).prev_kv(true).progress_notify(true);
    let mut watcher: Watcher = client.watch([watch.clone().no_delete()]);
    let _: Option<Result<pb::WatchResponse, Error>> = watcher.next().await;
    let answer: Result<pb::WatchResponse, WatchError> = watcher.answer().await;
    let _: Option<WatchError> = WatchError::of(&answer?);
    let handle: WatchHandle = watcher.handle();
    let id: i64 = handle.add(watch);
    handle.cancel(id);
    handle.request_progress();
    let _ = [WatchError::Compacted(1_i64), WatchError::FutureRevision];
    let _ = [WatchError::Canceled(Error::canceled()), WatchError::Lost(Error::deadline())];
    Ok(())
}

async fn cluster(client: &Client) -> Result<(), Error> {
    let _: pb::MemberAddResponse = client.member_add(vec![String::new()], true).await?;
    let _: pb::MemberRemoveResponse = client.member_remove(1_u64).await?;
    let _: pb::MemberUpdateResponse = client.member_update(1_u64, vec![String::new()]).await?;
    let _: pb::MemberListResponse = client.member_list(true).await?;
    let _: pb::MemberPromoteResponse = client.member_promote(1_u64).await?;
    let _: pb::AlarmResponse = client.alarms().await?;
    let _: pb::AlarmResponse = client.disarm(&pb::AlarmMember::default()).await?;
    let _: pb::StatusResponse = client.status().await?;
    let _: pb::DefragmentResponse = client.defragment().await?;
    let _: pb::HashKvResponse = client.hash_kv(1_i64).await?;
    let _: pb::MoveLeaderResponse = client.move_leader(1_u64).await?;
    let action = pb::downgrade_request::DowngradeAction::Validate;
    let _: pb::DowngradeResponse = client.downgrade(action, String::new()).await?;
    let _: Streaming<pb::SnapshotResponse> = client.snapshot().await?;
    Ok(())
}

async fn users(client: &Client) -> Result<(), Error> {
    let _: pb::AuthEnableResponse = client.auth_enable().await?;
    let _: pb::AuthDisableResponse = client.auth_disable().await?;
    let _: pb::AuthStatusResponse = client.auth_status().await?;
    let _: pb::AuthUserAddResponse = client.user_add("u", Some(String::new())).await?;
    let _: pb::AuthUserGetResponse = client.user_get("u").await?;
    let _: pb::AuthUserListResponse = client.user_list().await?;
    let _: pb::AuthUserDeleteResponse = client.user_delete("u").await?;
    let _: pb::AuthUserChangePasswordResponse = client.user_change_password("u", String::new()).await?;
    let _: pb::AuthUserGrantRoleResponse = client.user_grant_role("u", "r").await?;
    let _: pb::AuthUserRevokeRoleResponse = client.user_revoke_role("u", "r").await?;
    let _: pb::AuthRoleAddResponse = client.role_add("r").await?;
    let _: pb::AuthRoleGetResponse = client.role_get("r").await?;
    let _: pb::AuthRoleListResponse = client.role_list().await?;
    let _: pb::AuthRoleDeleteResponse = client.role_delete("r").await?;
    let _: pb::AuthRoleGrantPermissionResponse =
        client.role_grant_permission("r", authpb::Permission::default()).await?;
    let _: pb::AuthRoleRevokePermissionResponse =
        client.role_revoke_permission("r", Bytes::new(), Bytes::new()).await?;
    Ok(())
}

async fn extensions(client: &Client) -> Result<(), Error> {
    let _: history::CoverageResponse = client.history_coverage().await?;
    let _: history::PurgeResponse = client.history_purge(Bytes::new(), Bytes::new()).await?;
    let _: history::AnnounceResponse = client.history_announce(String::new()).await?;
    let _: Streaming<history::RangeAtResponse> = client.history_range_at(history::RangeAtRequest::default()).await?;
    let _: Streaming<history::ChangesResponse> = client.history_changes(history::ChangesRequest::default()).await?;
    let _: history::UsageResponse = client.space_usage(history::UsageRequest::default()).await?;
    let _: history::BackupStatusResponse = client.backup_status(history::BackupStatusRequest::default()).await?;
    let _: history::BackupListResponse = client.backup_list(history::BackupListRequest::default()).await?;
    let _: history::BackupNowResponse = client.backup_now(history::BackupNowRequest::default()).await?;
    let _: history::BackupVerifyResponse = client.backup_verify(history::BackupVerifyRequest::default()).await?;
    let _: history::BackupDrillResponse = client.backup_drill(history::BackupDrillRequest::default()).await?;
    client.export_spans(Default::default()).await?;
    Ok(())
}

async fn concurrency(client: &Client) -> Result<(), Error> {
    let _: Session = Session::with_lease(client, 1_i64, 1_i64);
    let session: Session = Session::new(client, DEFAULT_SESSION_TTL).await?;
    let _: (&Client, i64, ()) = (session.client(), session.lease(), session.done().await);
    {
        let mut mutex: Mutex<'_> = Mutex::new(&session, "name");
        mutex.lock().await?;
        mutex.try_lock().await?;
        mutex.unlock().await?;
        let _: (&str, i64, Option<&pb::ResponseHeader>) = (mutex.key(), mutex.revision(), mutex.header());
        let _: pb::Compare = mutex.is_owner();

        let _: Election<'_> = Election::resume(&session, "name", "key", 1_i64);
        let mut election: Election<'_> = Election::new(&session, "name");
        election.campaign("value").await?;
        election.proclaim("value").await?;
        election.resign().await?;
        let _: (&str, i64, Option<&pb::ResponseHeader>) = (election.key(), election.revision(), election.header());
        let _: (pb::RangeResponse, Observer) = (election.leader().await?, election.observe());
        let _: pb::RangeResponse = Observer::of(client, "name").next().await?;
    }
    session.close().await
}

fn errors(error: Error, connection: ConnectionError) {
    let _: [Error; 2] = [Error::status(Code::Ok, "text"), Error::client("text")];
    let _: (Code, &str, String) = (error.code(), error.message(), error.with_code());
    let _: [bool; 3] = [error.is_known(), error.is_timeout(), error.is("text")];
    let _: Option<&ConnectionError> = error.connection();
    let _: (String, ConnectionReason, String) = (connection.endpoint, connection.reason, connection.text);
    use ConnectionReason as Reason;
    let _ = [Reason::Refused, Reason::UnknownHost, Reason::Timeout, Reason::ServerCertificate];
    let _ = [Reason::ClientCertificate, Reason::Protocol, Reason::Configuration, Reason::Other];
}

fn traits() {
    fn shared<T: Clone + Send + Sync>() {}
    fn error<T: std::error::Error + Clone + Send + Sync>() {}
    fn value<T: Copy + Debug + Eq>() {}
    fn shown<T: Display>() {}
    let _ = (shared::<Client>, shared::<Config>, shared::<Tls>, shared::<WatchHandle>, shared::<Record>);
    let _ = (error::<Error>, error::<ConnectionError>, error::<WatchError>);
    let _ = (value::<Code>, value::<ConnectionReason>, value::<KeyValueRef<'static>>, shown::<Code>);
}

async fn inspection(client: Client) -> Result<(), Error> {
    let _: history::ChildrenResponse = client.inspect_children(history::ChildrenRequest::default()).await?;
    let _: history::ActivityResponse = client.inspect_activity(history::ActivityRequest::default()).await?;
    let _: history::RecentResponse = client.inspect_recent(history::RecentRequest::default()).await?;
    let _: history::DescribeResponse = client.inspect_describe().await?;
    let _: Streaming<history::SearchResponse> = client.inspect_search(history::SearchRequest::default()).await?;
    let _: Streaming<history::RangeAtResponse> =
        client.history_query_keys(history::QueryKeysRequest::default()).await?;
    let _: Streaming<history::ChangesResponse> =
        client.history_query_changes(history::QueryChangesRequest::default()).await?;
    Ok(())
}

async fn added_in_0_2_0(config: Config, forwarder: Forwarder) -> Result<(), Error> {
    let _: (bool, usize) = (config.is_tls_downgrade("http://a:1"), forwarder.healthy_endpoints());
    forwarder.check_health();
    forwarder.retire();
    let client: Client = Client::connect_lazily(config)?;
    let _: (Bytes, Page) = (client.call_encoded("/path", b"").await?, client.conditions_page().await?);
    let _: history::SetQuotaResponse = client.set_quota(history::SetQuotaRequest::default()).await?;
    let _: history::ListQuotasResponse = client.list_quotas().await?;
    Ok(())
}

async fn added_in_0_3_0(client: Client, tls: Tls) -> Result<(), Error> {
    use dolmen_client::{Cause, probe_with_cause};

    let (_, cause): (Probe, Option<Cause>) = probe_with_cause("a:1", Some(&tls), Duration::ZERO).await;
    let _: bool = cause == Some(Cause::Closed) || matches!(cause, Some(Cause::Certificate(_)));
    let _: (Requests<pb::WatchRequest>, Streaming<pb::WatchResponse>) = client.watch_once(Watch::new("key")).await?;
    Ok(())
}

async fn added_in_0_5_0(client: Client) -> Result<(), Error> {
    use dolmen_client::{Pager, next_page_key};

    let _: (bool, &str) = (client.has_token(), dolmen_client::text::USER_NOT_FOUND);
    let mut pages: Pager<'_> = client.get("key").pages().pinned();
    pages.set_limit(1_i64);
    let page: Option<pb::RangeResponse> = pages.next().await?;
    let _: (i64, Option<Bytes>) = (pages.revision(), page.and_then(|page| next_page_key(&page.kvs, page.more)));
    Ok(())
}

async fn added_in_0_6_0(client: Client, error: Error) -> Result<(), Error> {
    let config: &Config = client.config();
    let _: [bool; 3] = [config.authenticates("url"), config.withholds_login("url"), error.is_login_withheld()];
    let _: [Client; 2] = [client.without_login(), client.anonymous()];
    let _: pb::ResponseHeader = client.identify().await?;
    client.dial().await
}

async fn forwarding(config: Config, headers: http::HeaderMap, error: Error) -> Result<(), Error> {
    let forwarder: Forwarder = Forwarder::new(config, true)?.at(vec![String::new()]);
    let _: (&[String], usize, Code) = (forwarder.endpoints(), Forwarder::WINDOW, error.sent_code());
    let mut responses: Streaming<()> =
        forwarder.call("/path", &headers, Some(tokio::time::Instant::now()), b"").await?;
    let _: (Option<usize>, Option<Bytes>) = (responses.next_len().await?, responses.next_encoded().await?);
    let _: Vec<u8> = forwarder.page("/path", &headers).await?;
    let (requests, _): (Requests<pb::WatchRequest>, Streaming<pb::WatchResponse>) =
        forwarder.duplex("/path", &headers, None).await?;
    requests.send(&pb::WatchRequest::default())
}

async fn probing(tls: Tls) -> Result<(), Error> {
    let _: Vec<(&std::path::Path, Certificate)> = tls.certificates();
    let Page { status, date, body } = dolmen_client::get_page("host:2379", Some(&tls), "/path", 1_usize).await?;
    let _: (u16, Option<String>, Vec<u8>) = (status, date, body);
    let Probe { tls, certificates, asks_for_certificate, failure } =
        dolmen_client::probe("host:2379", Some(&tls), Duration::ZERO).await;
    let _: (bool, Vec<Certificate>, bool) = (tls, certificates, asks_for_certificate);
    let _: Option<ConnectionError> = failure.map(|StepFailure { step, error }| match step {
        Step::Resolve | Step::Connect | Step::Tls | Step::Http2 => error,
    });
    Ok(())
}

#[test]
fn codes_keep_their_numbers() {
    let codes = [
        Code::Ok,
        Code::Canceled,
        Code::Unknown,
        Code::InvalidArgument,
        Code::DeadlineExceeded,
        Code::NotFound,
        Code::AlreadyExists,
        Code::PermissionDenied,
        Code::ResourceExhausted,
        Code::FailedPrecondition,
        Code::Aborted,
        Code::OutOfRange,
        Code::Unimplemented,
        Code::Internal,
        Code::Unavailable,
        Code::DataLoss,
        Code::Unauthenticated,
        Code::Other(17),
    ];
    for (number, code) in (0..).zip(codes) {
        assert_eq!((code.number(), Code::from(number)), (number, code));
    }
}

#[test]
fn constants_keep_their_values() {
    assert_eq!((DEFAULT_SESSION_TTL, prefix_end(b"a")), (60, b"b".to_vec()));
    for (constant, value) in [
        (LOCKED, "mutex: Locked by another session"),
        (SESSION_EXPIRED, "mutex: session is expired"),
        (LOCK_RELEASED, "mutex: lock has already been released"),
        (NOT_LEADER, "election: not leader"),
        (NO_LEADER, "election: no leader"),
        (text::AUTH_NOT_ENABLED, "etcdserver: authentication is not enabled"),
        (text::AUTH_OLD_REVISION, "etcdserver: revision of auth store is old"),
        (text::COMPACTED, "etcdserver: mvcc: required revision has been compacted"),
        (text::FUTURE_REVISION, "etcdserver: mvcc: required revision is a future revision"),
        (text::INVALID_AUTH_TOKEN, "etcdserver: invalid auth token"),
        (text::LEASE_NOT_FOUND, "etcdserver: requested lease not found"),
        (text::NO_LEADER, "etcdserver: no leader"),
        (text::NO_SPACE, "etcdserver: mvcc: database space exceeded"),
        (text::NOT_LEADER, "etcdserver: not leader"),
        (text::NOT_SUPPORTED_FOR_LEARNER, "etcdserver: rpc not supported for learner"),
        (text::PERMISSION_DENIED, "etcdserver: permission denied"),
        (text::REQUEST_TOO_LARGE, "etcdserver: request is too large"),
        (text::TOO_MANY_OPERATIONS, "etcdserver: too many operations in txn request"),
        (text::USER_EMPTY, "etcdserver: user name is empty"),
    ] {
        assert_eq!(constant, value);
    }
}
