//! Two histories under one cluster id: a cluster that is founded again, rescued, or restored from different snapshots.

use std::path::PathBuf;

use crate::backups::{initial_cluster, tool};
use crate::server::{Port, Server, Start, wait_for};

/// The directories and ports of three members.
pub struct Cluster {
    scratch: tempfile::TempDir,
    pub ports: [[Port; 6]; 3],
}

impl Cluster {
    pub fn new() -> Self {
        Self { scratch: tempfile::tempdir().expect("a directory"), ports: [(); 3].map(|()| Port::free()) }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    pub fn data(&self, n: usize) -> PathBuf {
        self.path(&format!("data{n}"))
    }

    pub fn spawn(&self, n: usize, flags: &[&str]) -> Server {
        let (name, members) = (format!("m{n}"), initial_cluster(&self.ports));
        let flags = [&["--name", &name, "--initial-cluster", &members], flags].concat();
        Start { flags: &flags, ports: Some(self.ports[n]), ..Start::on(&self.data(n)) }.spawn()
    }

    /// Starts members, and waits until they serve in a timeline.
    pub fn start<const N: usize>(&self, members: [usize; N]) -> [Server; N] {
        let mut servers = members.map(|n| self.spawn(n, &[]));
        for server in &mut servers {
            server.wait_until_ready();
            timeline(server);
        }
        servers
    }

    /// The output of `etcdctl`, or its error.
    pub fn ctl(&self, n: usize, words: &[&str]) -> Result<String, String> {
        let output = tool(&[&["ctl", "--endpoints", &self.ports[n][0].address.to_string()], words].concat());
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Writes a key, as soon as there is a leader.
    pub fn put(&self, n: usize, key: &str, value: &str) {
        wait_for("a write", || self.ctl(n, &["put", key, value]).ok());
    }

    pub fn get(&self, n: usize, key: &str) -> Result<String, String> {
        self.ctl(n, &["get", key, "--print-value-only"])
    }

    fn wait_until_fenced(&self, n: usize) {
        let read = || self.ctl(n, &["get", "k", "--consistency=s"]).err();
        wait_for("the member to stop serving keys", || read().filter(|error| error.contains("corrupt cluster")));
    }

    pub fn restore(&self, n: usize, snapshot: &str) {
        let _absent = std::fs::remove_dir_all(self.data(n));
        let (snapshot, data) = (self.path(snapshot).display().to_string(), self.data(n).display().to_string());
        let (name, peer) = (format!("m{n}"), format!("http://{}", self.ports[n][2].address));
        let words = ["utl", "snapshot", "restore", &snapshot, "--data-dir", &data, "--name", &name];
        let members = initial_cluster(&self.ports);
        let output =
            tool(&[&words[..], &["--initial-cluster", &members, "--initial-advertise-peer-urls", &peer]].concat());
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    fn save(&self, n: usize, snapshot: &str) {
        self.ctl(n, &["snapshot", "save", &self.path(snapshot).display().to_string()]).expect("a snapshot");
    }
}

pub fn http_get(port: Port, path: &str, headers: &str) -> String {
    port.connect().http1(&format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}\r\n"))
}

/// The id and the origin of a member's timeline, once it has one.
fn timeline(server: &Server) -> (String, String) {
    wait_for("a timeline", || {
        let metrics = http_get(server.metrics[0], "/metrics", "");
        let line = metrics.lines().find(|line| line.starts_with("dolmen_timeline_info{"))?;
        let parts: Vec<&str> = line.split('"').collect();
        Some((parts[1].to_owned(), parts[3].to_owned()))
    })
}

pub fn stop<const N: usize>(servers: [Server; N]) {
    for mut server in servers {
        server.stop();
    }
}

#[test]
fn a_member_never_joins_a_cluster_that_was_founded_again_without_it() {
    let cluster = Cluster::new();
    let servers = cluster.start([0, 1, 2]);
    let (old, origin) = timeline(&servers[2]);
    assert_eq!((timeline(&servers[0]).0, origin.as_str()), (old.clone(), "founding"));
    cluster.put(2, "k", "real");
    cluster.put(2, "other", "real");
    stop(servers);
    (0..2).for_each(|n| std::fs::remove_dir_all(cluster.data(n)).expect("removed"));
    let [first, second] = cluster.start([0, 1]);
    let (new, _) = timeline(&first);
    assert_ne!(new, old);
    cluster.put(0, "k", "new");

    // As kubeadm starts it.
    let third = cluster.spawn(2, &["--feature-gates=InitialCorruptCheck=true"]);
    for server in [&first, &second, &third] {
        server.wait_until_it_says("timeline conflict");
        let log = server.log();
        let line = log.lines().find(|line| line.contains("timeline conflict")).expect("logged");
        for part in [&old, &new, "(founded 2", "at revision 3 with 2 keys", "at revision 2 with 1 key"] {
            assert!(line.contains(part), "{part} is not in {line}");
        }
    }
    assert!(cluster.ctl(0, &["endpoint", "status", "-w", "json"]).expect("a status").contains("timeline conflict"));
    let health = http_get(third.metrics[0], "/health", "");
    assert!(health.contains("RAFT NO LEADER") && health.contains("timeline conflict"), "{health}");
    assert!(http_get(third.metrics[0], "/metrics", "").contains("\ndolmen_timeline_conflicts 2\n"));
    assert!(cluster.ctl(0, &["cluster", "rescue"]).is_err_and(|error| error.contains(&old) && error.contains(&new)));
    cluster.put(1, "k", "newer");
    assert!(cluster.get(2, "k").is_err());
    for server in [&first, &second, &third] {
        assert!(!server.log().contains("CORRUPT"), "{}", server.log());
    }

    // The remedy in the log brings the real data back.
    stop([first, second, third]);
    let [new_data, old_data] = [0, 2].map(|n| cluster.data(n).display().to_string());
    let both = tool(&["utl", "rescue", &new_data, &old_data, "--apply"]);
    let error = String::from_utf8_lossy(&both.stderr);
    assert!(both.status.code() == Some(4) && error.contains(&old) && error.contains(&new), "{error}");
    assert!(tool(&["utl", "rescue", &old_data, "--apply"]).status.success());
    let [_rescued] = cluster.start([2]);
    assert_eq!(cluster.get(2, "k").as_deref(), Ok("real"));
    // The rescue has removed this id, but of another history: its member is not told to delete its data.
    let other = cluster.spawn(0, &[]);
    other.wait_until_it_says("timeline conflict");
    assert!(!other.log().contains("removed"), "{}", other.log());
}

#[test]
fn a_flag_left_in_place_is_refused_while_the_others_have_not_elected_yet() {
    let cluster = Cluster::new();
    let [mut first, second, third] = cluster.start([0, 1, 2]);
    first.stop();
    cluster.put(1, "k", "acknowledged");
    stop([second, third]);
    // No election ends while this test runs. One other member is enough: with it, there is a quorum.
    let second = cluster.spawn(1, &["--election-timeout=50000", "--heartbeat-interval=5000"]);
    wait_for("the peer port", || std::net::TcpStream::connect(second.peer[0].address).ok());
    let (code, log) = cluster.spawn(0, &["--force-new-cluster"]).ends();
    assert!(code == 1 && log.contains("lost its quorum") && log.contains("without the flag"), "{code}: {log}");
    drop(second);
    let _servers = cluster.start([0, 1]);
    assert_eq!(wait_for("a read", || cluster.get(0, "k").ok()), "acknowledged");
}

#[test]
fn a_member_that_is_forced_before_its_store_has_members_does_not_count_itself_twice() {
    let cluster = Cluster::new();
    stop(cluster.start([0, 1]));
    // As after a kill before the store's first sync.
    std::fs::remove_dir_all(cluster.data(0).join("member/store")).expect("a store");
    crate::kept_files::add_empty_store(&cluster.data(0));
    // Its name and peer URL give another id than it has.
    let mut rescued = Start { flags: &["--force-new-cluster"], ..Start::on(&cluster.data(0)) }.spawn();
    rescued.wait_until_ready();
    rescued.run("put k v").ok();
}

#[test]
fn a_flag_left_in_place_after_a_rescue_does_not_remove_the_new_members() {
    let cluster = Cluster::new();
    stop(cluster.start([0, 1]));
    let mut rescued = cluster.spawn(0, &["--force-new-cluster"]);
    rescued.wait_until_ready();
    let url = format!("http://{}", cluster.ports[1][2].address);
    wait_for("a new member", || cluster.ctl(0, &["member", "add", "m1", "--peer-urls", &url]).ok());
    rescued.stop();
    let (code, log) = cluster.spawn(0, &["--force-new-cluster"]).ends();
    assert!(code == 1 && log.contains("already set at the last start"), "{code}: {log}");
    // A second rescue is possible, but has to be asked for.
    assert!(tool(&["utl", "rescue", &cluster.data(0).display().to_string(), "--apply"]).status.success());
    let [_rescued] = cluster.start([0]);
    cluster.put(0, "k", "v");
}

#[test]
fn members_that_return_after_a_rescue_stop_serving_once_they_reach_it() {
    let cluster = Cluster::new();
    let servers = cluster.start([0, 1, 2]);
    let (old, _) = timeline(&servers[0]);
    cluster.put(0, "k", "old");
    stop(servers);
    let mut rescued = cluster.spawn(0, &["--force-new-cluster"]);
    rescued.wait_until_ready();
    cluster.put(0, "k", "rescued");
    let (new, origin) = timeline(&rescued);
    assert!(new != old && origin == "rescue", "{new} {origin}");
    rescued.stop();

    let returned = cluster.start([1, 2]);
    cluster.put(1, "k", "returned");
    // Still with the flag, it would be refused; without, it keeps its timeline.
    let [rescued] = cluster.start([0]);
    assert_eq!(timeline(&rescued).0, new);
    for (n, server) in [1, 2].into_iter().zip(&returned) {
        cluster.wait_until_fenced(n);
        assert!(cluster.ctl(n, &["put", "k", "lost"]).is_err());
        let health = http_get(server.metrics[0], "/health", "");
        assert!(
            health.contains("superseded by a rescue") && health.contains(&old) && health.contains(&new),
            "{health}"
        );
    }
    cluster.save(1, "returned.db");
    assert_eq!(cluster.get(0, "k").as_deref(), Ok("rescued"));
    drop(returned);

    // A new member replays the log through the old timeline, and ends in the new one.
    std::fs::remove_dir_all(cluster.data(1)).expect("removed");
    let url = |n: usize| format!("http://{}", cluster.ports[n][2].address);
    cluster.ctl(0, &["member", "add", "m1", "--learner", "--peer-urls", &url(1)]).expect("added");
    let members = format!("m0={},m1={}", url(0), url(1));
    let mut joined = cluster.spawn(1, &["--initial-cluster-state=existing", "--initial-cluster", &members]);
    joined.wait_until_ready();
    assert_eq!(timeline(&joined).0, new);
}

#[test]
fn a_member_restored_from_a_newer_snapshot_than_the_others_stops_serving() {
    let cluster = Cluster::new();
    let servers = cluster.start([0, 1, 2]);
    let (old, _) = timeline(&servers[0]);
    cluster.put(0, "k", "old");
    cluster.save(0, "old.db");
    cluster.put(0, "k", "new");
    cluster.save(0, "new.db");
    stop(servers);
    // Member 2 gets past its first start with member 1, and is suspended before any election.
    let slow = ["--election-timeout=50000", "--heartbeat-interval=5000"];
    (1..3).for_each(|n| cluster.restore(n, "new.db"));
    let [second, ahead] = [1, 2].map(|n| cluster.spawn(n, &slow));
    ahead.wait_until_it_says("started stream reader");
    ahead.signal(libc::SIGSTOP);
    drop(second);
    (0..2).for_each(|n| cluster.restore(n, "old.db"));
    let servers = cluster.start([0, 1]);
    let (new, origin) = timeline(&servers[0]);
    assert!(new != old && origin == "restore", "{new} {origin}");
    ahead.signal(libc::SIGCONT);
    ahead.wait_until_it_says("ready to serve client requests");
    // Without any write: up to their revision, the three have the same keys.
    cluster.wait_until_fenced(2);
    assert_eq!(wait_for("a read", || cluster.get(0, "k").ok()), "old");
}

#[test]
fn a_member_restored_late_from_another_snapshot_does_not_start() {
    let cluster = Cluster::new();
    let servers = cluster.start([0, 1]);
    for snapshot in ["old.db", "new.db"] {
        cluster.put(0, "k", snapshot);
        cluster.save(0, snapshot);
    }
    stop(servers);
    (0..2).for_each(|n| cluster.restore(n, "old.db"));
    let _servers = cluster.start([0, 1]);
    // Now they are at the revision of the newer snapshot, with other data.
    cluster.put(0, "k", "later");
    cluster.restore(2, "new.db");
    let (code, log) = cluster.spawn(2, &[]).ends();
    assert!(code == 1 && log.contains("restored at revision 3, but the running members began at revision 2"), "{log}");
    cluster.restore(2, "old.db");
    let _third = cluster.start([2]);
    assert_eq!(cluster.get(2, "k").as_deref(), Ok("later"));
}

#[test]
fn a_member_that_installs_a_snapshot_learns_the_timeline() {
    let cluster = Cluster::new();
    let flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1"];
    let mut servers = [0, 1].map(|n| cluster.spawn(n, &flags));
    servers.iter_mut().for_each(Server::wait_until_ready);
    let expected = timeline(&servers[0]);
    (0..30).for_each(|n| cluster.put(0, "k", &n.to_string()));
    let [late] = cluster.start([2]);
    assert!(http_get(late.metrics[0], "/metrics", "").contains("\ndolmen_snapshots_installed_total 1\n"));
    assert_eq!(timeline(&late), expected);
}
