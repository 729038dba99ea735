//! Members and proxies as processes, and a client that hides nothing: no retries, no resumed watches.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use dolmen_client::pb::watch_request::RequestUnion;
use dolmen_client::{Client, Code, Config, Error, Forwarder, Requests, Streaming, pb};
use dolmen_harness::member::{self, Cluster};
use dolmen_harness::ports;
use dolmen_harness::process::Process;
use http::{HeaderMap, HeaderValue};
use prost::Message;
use tempfile::TempDir;

pub const DOLMEN: &str = env!("CARGO_BIN_EXE_dolmen");
/// How long anything may take on a machine that is busy with something else.
pub const PATIENCE: Duration = Duration::from_secs(60);

pub fn member_program() -> PathBuf {
    std::env::var_os("DOLMEN_PROXY_MEMBER").map_or(DOLMEN.into(), PathBuf::from)
}

/// Starts a cluster; its data lasts as long as the directory.
pub fn members(count: usize, flags: &[&str]) -> (Cluster, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Cluster::start(&member_program(), count, dir.path(), flags).unwrap(), dir)
}

pub struct Proxy {
    pub process: Process,
    pub address: String,
    _dir: TempDir,
}

impl Proxy {
    /// Starts the process. `SELF` in a flag stands for its address.
    pub fn spawn(endpoints: &str, flags: &[&str]) -> Self {
        let (dir, [address]) = (tempfile::tempdir().unwrap(), ports::free());
        let address = address.to_string();
        let own = ["--listen-addr", "SELF", "--endpoints", endpoints];
        let mut command = Command::new(DOLMEN);
        command.current_dir(dir.path()).args(["grpc-proxy", "start"]);
        command.args(own.iter().chain(flags).map(|word| word.replace("SELF", &address)));
        Self { process: Process::spawn(&mut command, &dir.path().join("log")).unwrap(), address, _dir: dir }
    }

    pub fn start(endpoints: &str, flags: &[&str]) -> Self {
        let mut proxy = Self::spawn(endpoints, flags);
        proxy.process.wait_for_log(PATIENCE, "started gRPC proxy").unwrap();
        proxy
    }

    pub fn metric(&self, name: &str) -> u64 {
        let page = member::get(&self.address, "/proxy/metrics").unwrap();
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {name} in {page}")).parse().unwrap()
    }

    pub async fn wait_for_metric(&self, name: &str, value: u64) {
        until(name, async || self.metric(name) == value).await;
    }
}

pub async fn until(what: &str, mut is_done: impl AsyncFnMut() -> bool) {
    let deadline = std::time::Instant::now() + PATIENCE;
    while !is_done().await {
        assert!(std::time::Instant::now() < deadline, "still waiting: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A client that retries, for what is not under test.
pub async fn client(endpoints: &str) -> Client {
    Client::connect(Config::new(endpoints.split(','))).await.unwrap().with_timeout(Some(PATIENCE))
}

/// An error as it was sent.
pub type Status = (Code, String);

fn status(error: Error) -> Status {
    (error.sent_code(), error.message().to_owned())
}

/// One connection.
pub struct Wire {
    pub forwarder: Forwarder,
    metadata: HeaderMap,
}

impl Wire {
    pub fn to(address: &str) -> Self {
        Self { forwarder: Forwarder::new(Config::new([address]), false).unwrap(), metadata: HeaderMap::new() }
    }

    pub fn with(mut self, name: &'static str, value: &str) -> Self {
        self.metadata.insert(name, HeaderValue::from_str(value).unwrap());
        self
    }

    /// Makes a call, and returns its first response.
    pub async fn call<R: Message + Default>(&self, path: &str, request: impl Message) -> Result<R, Status> {
        let request = request.encode_to_vec();
        let call = self.forwarder.call(path, &self.metadata, None, &request);
        let mut responses = tokio::time::timeout(PATIENCE, call).await.expect("an answer").map_err(status)?;
        Ok(R::decode(responses.next_encoded().await.map_err(status)?.expect("a response")).unwrap())
    }

    /// Opens a stream, and queues its first request.
    pub async fn open<Q: Message, R: Message + Default>(
        &self,
        path: &'static str,
        request: &Q,
    ) -> (Requests<Q>, Streaming<R>) {
        let (requests, responses) = self.forwarder.duplex(path, &self.metadata, None).await.unwrap();
        requests.send(request).unwrap();
        (requests, responses)
    }

    pub async fn watch(&self) -> Stream {
        let (requests, responses) =
            self.forwarder.duplex("/etcdserverpb.Watch/Watch", &self.metadata, None).await.unwrap();
        Stream { requests, responses }
    }

    /// Opens a stream with one watcher.
    pub async fn watching(&self, request: pb::WatchCreateRequest) -> Stream {
        let mut stream = self.watch().await;
        stream.create(request);
        let created = stream.next().await.unwrap();
        assert!(created.created && !created.canceled, "{created:?}");
        stream
    }
}

/// A `Watch` call.
pub struct Stream {
    requests: Requests<pb::WatchRequest>,
    pub responses: Streaming<pb::WatchResponse>,
}

impl Stream {
    fn send(&self, request: RequestUnion) {
        self.requests.send(&pb::WatchRequest { request_union: Some(request) }).unwrap();
    }

    pub fn create(&self, request: pb::WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request));
    }

    pub fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
    }

    pub fn request_progress(&self) {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    }

    pub async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        tokio::time::timeout(PATIENCE, self.responses.next())
            .await
            .expect("a response")
            .expect("no end")
            .map_err(status)
    }

    /// The revisions of the next `count` events.
    pub async fn revisions(&mut self, count: usize) -> Vec<i64> {
        let mut revisions = Vec::new();
        while revisions.len() < count {
            let response = self.next().await.unwrap();
            assert!(!response.canceled, "{response:?}");
            revisions.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
        }
        revisions
    }
}

pub fn key(key: &'static str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), ..Default::default() }
}

pub fn range(key: &'static str, end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

pub fn put(key: &'static str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: "v".into(), lease, prev_kv: true, ..Default::default() }
}
