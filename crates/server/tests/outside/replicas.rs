//! Read replicas: learners with `--read-replica`.

use std::path::Path;

use dolmen_client::pb::watch_request::RequestUnion;
use dolmen_client::{Client, Config, Forwarder, pb, text};
use http::{HeaderMap, HeaderValue};

use crate::backups::tool;
use crate::members::add_learner;
use crate::server::{PATIENCE, Server, Start, wait_for};
use crate::timelines::{Cluster, http_get};

fn join(cluster: &Cluster, dir: &Path, name: &str, flag: &str) -> Server {
    let (ports, members) = add_learner(cluster, name);
    let flags = ["--name", name, "--initial-cluster", &members, "--initial-cluster-state=existing", flag];
    let mut learner = Start { flags: &flags, ports: Some(ports), ..Start::on(&dir.join(name)) }.spawn();
    learner.wait_until_ready();
    learner
}

/// All that `etcdctl` prints.
fn ctl(server: &Server, words: &[&str]) -> String {
    let output = tool(&[&["ctl", "--endpoints", &server.client[0].address.to_string()], words].concat());
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned()
}

fn page(server: &Server, path: &str) -> String {
    http_get(server.metrics[0], path, "")
}

#[tokio::test]
async fn a_replica_serves_like_a_follower_until_it_is_cut_off() {
    let (cluster, scratch) = (Cluster::new(), tempfile::tempdir().expect("a directory"));
    let mut voters = [0, 1, 2].map(|n| cluster.spawn(n, &["--max-learners=2", "--read-replica"]));
    voters.iter_mut().for_each(Server::wait_until_ready);
    voters[0].wait_until_it_says("--read-replica has no effect");
    let replica = join(&cluster, scratch.path(), "replica", "--read-replica");
    let plain = join(&cluster, scratch.path(), "plain", "--read-replica=false");
    let third = ctl(&voters[0], &["member", "add", "third", "--learner", "--peer-urls=http://127.0.0.1:1"]);
    assert!(third.contains("too many learner members") && third.contains("a higher --max-learners"), "{third}");

    for words in [&["get", "k"][..], &["put", "k", "v"], &["lease", "grant", "60"], &["member", "list"]] {
        assert!(ctl(&plain, words).contains(text::NOT_SUPPORTED_FOR_LEARNER), "{words:?}");
    }
    assert!(page(&plain, "/readyz").contains("[-]non_learner failed"));
    assert!(page(&replica, "/readyz").starts_with("HTTP/1.1 200"));
    for (server, value) in [(&replica, 1), (&plain, 0), (&voters[0], 0)] {
        assert!(page(server, "/metrics").contains(&format!("\ndolmen_server_is_read_replica {value}\n")));
    }
    let report = ctl(&voters[0], &["doctor"]);
    assert!(report.contains("plain is still a learner") && !report.contains("replica is still"), "{report}");
    let status = ctl(&voters[0], &["history", "status"]);
    assert!(status.contains("is a learner") && !status.contains("Error"), "{status}");

    let config = Config::new([replica.client[0].address.to_string()]);
    let client = Client::connect(config.clone()).await.expect("a client").with_timeout(Some(PATIENCE));
    let metadata = HeaderMap::from_iter([("hasleader".parse().expect("a name"), HeaderValue::from_static("true"))]);
    let forwarder = Forwarder::new(config, false).expect("an endpoint");
    let watch = forwarder.duplex::<_, pb::WatchResponse>("/etcdserverpb.Watch/Watch", &metadata, None);
    let (requests, mut responses) = watch.await.expect("a stream");
    let create = RequestUnion::CreateRequest(pb::WatchCreateRequest { key: "k".into(), ..Default::default() });
    requests.send(&pb::WatchRequest { request_union: Some(create) }).expect("sent");
    let mut next = async || tokio::time::timeout(PATIENCE, responses.next()).await.expect("in time").expect("no end");
    assert!(next().await.expect("a watcher").created);

    cluster.put(1, "k", "by a voter");
    assert_eq!(ctl(&replica, &["get", "k", "--print-value-only"]), "by a voter");
    assert_eq!(next().await.expect("an event").events.len(), 1);
    let lease = format!("{:x}", client.lease_grant(600).await.expect("a lease").id);
    for (words, answer) in [
        (&["put", "leased", "v", "--lease", &lease][..], "OK"),
        (&["get", "leased", "--stream"], "leased\nv"),
        (&["lease", "keep-alive", "--once", &lease], "TTL(600)"),
        (&["lease", "timetolive", &lease, "--keys"], "[leased]"),
        (&["lease", "revoke", &lease], "revoked"),
        (&["compaction", "3"], "compacted revision 3"),
        (&["lock", "l", "echo", "held"], "held"),
        (&["member", "remove", "plain"], "removed from cluster"),
        (&["user", "add", "root:secret"], "created"),
        (&["user", "grant-role", "root", "root"], "granted"),
        (&["auth", "enable"], "Enabled"),
        (&["get", "k"], "user name is empty"),
        (&["--user=root:secret", "get", "k"], "by a voter"),
        (&["--user=root:secret", "auth", "disable"], "Disabled"),
    ] {
        let said = ctl(&replica, words);
        assert!(said.contains(answer), "{words:?}: {said}");
    }

    // Stopped processes keep their connections, so nothing but their silence tells.
    voters.iter().for_each(|voter| voter.signal(libc::SIGSTOP));
    assert!(next().await.expect_err("the end").is(text::NO_LEADER));
    assert!(page(&replica, "/health").contains("RAFT NO LEADER"));
    assert_eq!(ctl(&replica, &["get", "k", "--print-value-only", "--consistency=s"]), "by a voter");
    voters.iter().for_each(|voter| voter.signal(libc::SIGCONT));
    wait_for("the leader", || page(&replica, "/metrics").contains("\netcd_server_has_leader 1\n").then_some(()));

    wait_for("the promotion", || ctl(&replica, &["member", "promote", "replica"]).contains("promoted").then_some(()));
    assert_eq!(ctl(&replica, &["put", "k", "v"]), "OK");
    assert!(page(&replica, "/metrics").contains("\ndolmen_server_is_read_replica 0\n"));
}
