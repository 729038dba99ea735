//! A single-member cluster for tests.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dolmen_api::{Config, Edge, Forwarder, Listener, Mode, Options, PeerAnswer, Runtimes, serve};
use dolmen_env::{Memory, Mono, RealClock, SimDisk};
use dolmen_net::{Bound, ConnectionLimit};
use dolmen_node::{
    Bootstrap, Handle, Layout, Member, NoStreams, PeerAddress, PeerSender, Running, StartOptions, spawn, start,
};
use dolmen_types::MemberId;

/// A transport for a member without peers.
struct NoPeers;

impl PeerSender for NoPeers {
    fn send(&self, _messages: Vec<dolmen_proto::raftpb::Message>) {}
    fn send_snapshot(&self, _message: dolmen_proto::raftpb::Message, _source: Box<dyn dolmen_bolt::Source + Send>) {}
    fn set_peers(&self, _peers: Vec<PeerAddress>, _removed: Vec<MemberId>) {}
    fn active_since(&self, _id: MemberId) -> Option<Mono> {
        None
    }
}

impl Forwarder for NoPeers {
    fn post<'a>(
        &'a self,
        _member: MemberId,
        _urls: &'a [String],
        _path: &'static str,
        _body: Bytes,
    ) -> Pin<Box<dyn Future<Output = PeerAnswer> + Send + 'a>> {
        Box::pin(async { Err(std::io::Error::other("no peers")) })
    }

    fn promote<'a>(
        &'a self,
        _urls: &'a [String],
        _id: MemberId,
        _token: Option<&'a str>,
    ) -> Pin<Box<dyn Future<Output = PeerAnswer> + Send + 'a>> {
        Box::pin(async { Err(std::io::Error::other("no peers")) })
    }

    fn may_promote<'a>(
        &'a self,
        _urls: &'a [String],
        _id: MemberId,
    ) -> Pin<Box<dyn Future<Output = PeerAnswer> + Send + 'a>> {
        Box::pin(async { Err(std::io::Error::other("no peers")) })
    }
}

pub struct TestMember {
    pub address: SocketAddr,
    pub edge: Option<Edge>,
    running: Option<Running>,
    disk: Arc<SimDisk>,
}

pub const MEMBER: u64 = 7;
/// The cluster id that etcd computes for this single member.
pub const CLUSTER: u64 = 0xaebf_7400_96fe_a5f7;

impl TestMember {
    /// Starts a member and waits until it leads.
    pub fn start() -> Self {
        Self::with(Config::default(), Mode::GrpcAndHttp)
    }

    pub fn with(config: Config, mode: Mode) -> Self {
        Self::with_history(config, mode, 0)
    }

    /// Keeps up to `history_bytes` of compacted revisions.
    pub fn with_history(config: Config, mode: Mode, history_bytes: u64) -> Self {
        // A test's clients end with the test, on the same thread, so there is no need to wait for them.
        let config = Config { drain_timeout: Duration::from_millis(100), ..config };
        let disk = Arc::new(SimDisk::new(1));
        let id = MemberId::new(MEMBER).expect("not 0");
        let member = Member::new(id, vec!["http://localhost:2380".into()]);
        let options = StartOptions {
            layout: Layout::new(Path::new("/data"), None),
            bootstrap: Bootstrap::New { members: vec![member] },
            machine: dolmen_machine::Config {
                log: dolmen_revlog::Options { segment_bytes: 1 << 20, history_bytes, ..Default::default() },
                // With the default of 0, the history would expire about a second after its compaction.
                history_keep_millis: 24 * 60 * 60 * 1000,
                ..Default::default()
            },
            wal: dolmen_wal::WalOptions { segment_bytes: 1 << 20 },
            is_unsynced: false,
        };
        let node_config = dolmen_node::Config {
            member_id: id,
            cluster_id: CLUSTER,
            name: "one".into(),
            client_urls: vec!["http://localhost:2379".into()],
            tick_nanos: 10_000_000,
            election_ticks: 10,
            pre_vote: true,
            snapshot_count: 10_000,
            catch_up_entries: 5_000,
            snapshot_beyond: false,
            role: dolmen_node::Role::Member,
            leader_priority: 0,
            log_bytes: dolmen_node::LOG_BYTES,
            log_disk_bytes: dolmen_node::LOG_DISK_BYTES,
            max_request_bytes: config.max_request_bytes,
            slow_apply_nanos: dolmen_node::Config::SLOW_APPLY_NANOS,
            progress_notify_nanos: 600_000_000_000,
            apply_bytes_per_turn: dolmen_node::Config::APPLY_BYTES_PER_TURN,
            store_backlog_bytes: dolmen_node::Config::STORE_BACKLOG_BYTES,
            wal_jobs: dolmen_node::Config::WAL_JOBS,
            watch_near_revisions: dolmen_node::Config::WATCH_NEAR_REVISIONS,
            watch_slice_bytes: dolmen_node::Config::WATCH_SLICE_BYTES,
            priority_request: false,
            seed: 1,
            incarnation: 1,
        };
        let started = start(disk.clone(), &options, node_config, RealClock::mono()).unwrap();
        let (runtimes, sinks) = Runtimes::new(2);
        let running =
            spawn(started, disk.clone(), Arc::new(NoPeers), Arc::new(NoStreams::default()), sinks, Memory::noop())
                .unwrap();
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let listener =
            Listener { socket: Bound::Tcp(socket), mode, plain: true, tls: None, limit: ConnectionLimit::new(1000) };
        let node = running.handle().clone();
        let options = Options {
            config,
            node,
            forwarder: Arc::new(NoPeers),
            extra_metrics: Vec::new(),
            debug_pages: None,
            backups: None,
            host: None,
            memory: Memory::noop(),
        };
        let edge = serve(runtimes, vec![listener], options).unwrap();
        let member = Self { address, edge: Some(edge), running: Some(running), disk };
        for _ in 0..1000 {
            let handle = member.running.as_ref().unwrap().handle();
            if handle.status().is_leader() && handle.is_published() {
                return member;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("no leader in 10 s");
    }
}

impl TestMember {
    pub fn node(&self) -> &Handle {
        self.running.as_ref().expect("it runs until it is dropped").handle()
    }

    /// The data of all entries in the write-ahead log.
    pub fn log(&self) -> Vec<Bytes> {
        let dir = Layout::new(Path::new("/data"), None).wal;
        let log = dolmen_wal::Wal::read(&self.disk.fork(1), &dir, Default::default()).unwrap();
        log.entries.into_iter().map(|entry| entry.data).collect()
    }
}

impl Drop for TestMember {
    fn drop(&mut self) {
        if let Some(edge) = self.edge.take() {
            edge.join();
        }
        if let Some(running) = self.running.take() {
            running.handle().stop(false);
            let stopped = running.wait();
            if !std::thread::panicking() {
                stopped.unwrap();
            }
        }
    }
}
