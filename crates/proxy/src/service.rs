//! The proxy as a server: its listeners, the dispatch of calls, and its stop.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dolmen_client::Forwarder;
use dolmen_grpc::body::{Body, Emitter, RequestBody};
use dolmen_grpc::frame::{self, MessageReader};
use dolmen_grpc::listener::{self, Listener};
use dolmen_grpc::{Budget, Code, Mode, Peer, Service, Settings, Status, poll_on_wake, within};
use dolmen_http2::Head;
use http::{Request, Response};
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::config::Config;
use crate::forward::Call;
use crate::members::Members;
use crate::methods::{self, Kind, MEMBER_LIST, Method};
use crate::metrics::Calls;
use crate::namespace::Namespace;
use crate::upstream::{DEADLINE_EXCEEDED, Upstream};
use crate::watch::Watches;
use crate::{pages, resume};

/// Upper limit of the memory for requests and responses in flight, in bytes: half the window of an upstream connection.
const MAX_BUDGET: u64 = 1 << 30;
/// gRPC's default size limit of a request in bytes. It applies unless larger ones may be sent upstream.
const MAX_REQUEST: usize = 4 << 20;
/// How long open calls may continue after the proxy has been asked to stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client may leave its responses unread while memory is short.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Headers that describe the client's own request and are not forwarded.
const NOT_FORWARDED: [&str; 4] = ["grpc-timeout", "grpc-encoding", "content-length", "host"];

const STOPPED: Status = Status::new(Code::Unavailable, "etcdserver: server stopped");

/// A gRPC proxy.
pub struct Proxy {
    config: Config,
    upstream: Arc<Upstream>,
    watches: Arc<Watches>,
    members: Option<Members>,
    calls: Arc<Calls>,
    stop: watch::Sender<bool>,
    stopping: watch::Receiver<bool>,
}

impl Proxy {
    /// Makes a proxy that has no connections yet.
    ///
    /// # Errors
    /// No endpoint, or an invalid one; an unusable TLS file.
    pub fn new(config: Config) -> Result<Arc<Self>, dolmen_client::Error> {
        let forwarder = Forwarder::new(config.upstream.clone(), config.ping_idle)?;
        let budget = Budget::new(Budget::default_limit().min(MAX_BUDGET));
        let upstream = Arc::new(Upstream::new(forwarder, Namespace::new(config.namespace.clone()), budget));
        let (stop, stopping) = watch::channel(false);
        let watches = Watches::new(upstream.clone());
        let (members, calls) = (Members::new(upstream.clone(), &config), Calls::new(config.log_calls));
        Ok(Arc::new(Self { config, upstream, watches, members, calls, stop, stopping }))
    }

    /// Serves until `stop` completes, lets open calls finish, and returns the output of `stop`.
    pub async fn serve<T>(self: Arc<Self>, listeners: Vec<Listener>, stop: impl Future<Output = T>) -> T {
        self.upstream.forwarder().check_health();
        let (arrivals, arrived) = mpsc::unbounded_channel();
        let mut tasks = JoinSet::new();
        for listener in listeners {
            tasks.spawn(listener::accept(listener, vec![arrivals.clone()], 0, self.stopping.clone()));
        }
        if !self.config.sync_interval.is_zero() {
            let proxy = self.clone();
            tasks.spawn(async move { proxy.upstream.sync(proxy.config.sync_interval, &proxy.config.upstream).await });
        }
        let proxy = self.clone();
        tasks.spawn(async move {
            if let Some(members) = &proxy.members {
                members.register().await;
            }
        });
        let stopped = async {
            let output = stop.await;
            tasks.shutdown().await;
            self.stop.send_replace(true);
            if let Some(members) = &self.members {
                members.deregister().await;
            }
            output
        };
        tokio::join!(stopped, listener::serve(self.clone(), arrived, None)).0
    }

    fn admit(
        &self,
        path: String,
        method: &'static Method,
        head: &Head,
        body: RequestBody,
    ) -> Result<(Call, MessageReader), Status> {
        let mut metadata = frame::headers(head);
        let encoding = frame::encoding(&metadata)?;
        // A timeout too long for the clock means no timeout.
        let deadline = frame::timeout(&metadata)?.and_then(|timeout| Instant::now().checked_add(timeout));
        for name in NOT_FORWARDED {
            metadata.remove(name);
        }
        self.upstream.mark(&mut metadata)?;
        let limit = MAX_REQUEST.max(self.config.upstream.max_request_bytes);
        let requests = MessageReader::new(body, encoding, limit, self.upstream.budget.hold());
        Ok((Call { upstream: self.upstream.clone(), path, method, metadata, deadline }, requests))
    }

    async fn unary(&self, call: &Call, mut requests: MessageReader) -> Result<Body, Status> {
        let request = requests.only().await.0?;
        let response = match &self.members {
            Some(members) if call.path == MEMBER_LIST => members.list().await.encode_to_vec().into(),
            _ => call.unary(request).await?,
        };
        let prefix = Bytes::copy_from_slice(&frame::prefix(response.len()));
        let (prefix, mut pieces) = self.upstream.budget.keep((prefix, vec![response]))?;
        pieces.insert(0, prefix);
        pieces.retain(|piece| !piece.is_empty());
        Ok(Body::ok(pieces))
    }

    async fn stream(&self, call: &Call, mut requests: MessageReader, emitter: &Emitter) -> Result<(), Status> {
        let served = async {
            match call.method.kind {
                Kind::Watch => self.watches.open(&call.metadata).serve(requests, emitter).await,
                Kind::KeepAlive => resume::keep_alive(call, requests, emitter).await,
                Kind::Observe => resume::observe(call, requests.only().await.0?, emitter).await,
                Kind::Unary | Kind::ServerStream => call.stream(requests.only().await.0?, emitter).await,
            }
        };
        // Only endless streams are ended at shutdown; the others may finish within the drain timeout.
        let is_endless = matches!(call.method.kind, Kind::Watch | Kind::KeepAlive | Kind::Observe);
        let mut stopping = self.stopping.clone();
        tokio::select! {
            biased;
            served = within(call.deadline, DEADLINE_EXCEEDED, served) => served?,
            _ = poll_on_wake(stopping.wait_for(|stopping| *stopping)), if is_endless => Err(STOPPED),
        }
    }
}

impl Service for Proxy {
    type Connection = Peer;

    fn settings(&self) -> Settings {
        let Config { max_concurrent_streams, keepalive_interval, keepalive_timeout, .. } = self.config;
        let (drain_timeout, stall_timeout) = (DRAIN_TIMEOUT, STALL_TIMEOUT);
        Settings { max_concurrent_streams, keepalive_interval, keepalive_timeout, drain_timeout, stall_timeout }
    }

    fn budget(&self) -> &Arc<Budget> {
        &self.upstream.budget
    }

    fn stopping(&self) -> &watch::Receiver<bool> {
        &self.stopping
    }

    fn opened(&self) {}

    fn closed(&self) {}

    fn connect(&self, peer: Peer) -> Peer {
        peer
    }

    async fn call(self: Arc<Self>, peer: Arc<Peer>, head: Head, body: RequestBody) -> Response<Body> {
        let path = String::from_utf8_lossy(head.get(":path").unwrap_or_default()).into_owned();
        let method = methods::find(&path);
        let record = self.calls.start(method.path, peer.address);
        let answer = match self.admit(path, method, &head, body) {
            Ok((call, requests)) if method.kind == Kind::Unary => {
                within(call.deadline, DEADLINE_EXCEEDED, self.unary(&call, requests)).await.unwrap_or_else(Err)
            }
            Ok((call, requests)) => {
                return Response::new(Body::stream(move |emitter| async move {
                    let ended = self.stream(&call, requests, &emitter).await;
                    record.end(&ended);
                    ended
                }));
            }
            Err(status) => Err(status),
        };
        record.end(&answer);
        Response::new(answer.unwrap_or_else(Body::Refused))
    }

    async fn page(self: Arc<Self>, _: Arc<Peer>, _: Mode, request: Request<RequestBody>) -> Response<Body> {
        let (head, _) = request.into_parts();
        pages::page(&self.upstream, &self.watches, &self.calls, head).await
    }

    fn is_call(_: &[u8]) -> bool {
        false
    }
}
