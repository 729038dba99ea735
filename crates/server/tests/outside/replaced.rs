//! A member that was replaced has no past. It gets that from another one, and can then tell it alone.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use dolmen_client::history::{Change, ChangesRequest, Moment};
use dolmen_client::{Client, Config};

use crate::server::{PATIENCE, Port, Server, Start};

fn tool(words: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_dolmen")).args(words).output().expect("the tool starts");
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Members by name and peer URL, and where their data is.
pub struct Cluster {
    scratch: tempfile::TempDir,
    members: Vec<(String, String)>,
    pub servers: Vec<Server>,
    /// Given to every member.
    flags: Vec<String>,
}

impl Cluster {
    /// Begins with a snapshot, so that whoever joins gets one, too: there is no log from the first entry on.
    pub fn new(more: &[&str]) -> Self {
        let scratch = tempfile::tempdir().expect("a directory");
        let at = |name: &str| scratch.path().join(name).display().to_string();
        let mut first = Start::on(Path::new(&at("first"))).spawn();
        first.wait_until_ready();
        let endpoint = first.client[0].address.to_string();
        tool(&["ctl", "--endpoints", &endpoint, "put", "old", "x"]);
        tool(&["ctl", "--endpoints", &endpoint, "snapshot", "save", &at("snapshot.db")]);
        drop(first);
        let (ports, data) = (Port::free(), at("m0"));
        let url = format!("http://{}", ports[2].address);
        let cluster = format!("m0={url}");
        let words = ["utl", "snapshot", "restore", &at("snapshot.db"), "--data-dir", &data, "--name", "m0"];
        tool(&[&words[..], &["--initial-cluster", &cluster, "--initial-advertise-peer-urls", &url]].concat());
        let mut server = {
            // Members are added right after one another.
            let flags = [&["--name", "m0", "--strict-reconfig-check=false"], more].concat();
            Start { flags: &flags, ports: Some(ports), ..Start::on(Path::new(&data)) }.spawn()
        };
        server.wait_until_ready();
        let flags = more.iter().map(ToString::to_string).collect();
        Self { scratch, members: vec![("m0".into(), url)], servers: vec![server], flags }
    }

    pub fn endpoint(&self, at: usize) -> String {
        self.servers[at].client[0].address.to_string()
    }

    pub fn ctl(&self, words: &[&str]) -> String {
        tool(&[&["ctl", "--endpoints", &self.endpoint(0)], words].concat())
    }

    pub fn data(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    pub fn join(&mut self, name: &str) {
        let ports = Port::free();
        let url = format!("http://{}", ports[2].address);
        self.ctl(&["member", "add", name, "--peer-urls", &url]);
        self.members.push((name.into(), url));
        let cluster: Vec<String> = self.members.iter().map(|(name, url)| format!("{name}={url}")).collect();
        let flags = ["--name", name, "--initial-cluster-state", "existing", "--initial-cluster", &cluster.join(",")];
        let flags: Vec<&str> = flags.into_iter().chain(self.flags.iter().map(String::as_str)).collect();
        let mut server = Start { flags: &flags, ports: Some(ports), ..Start::on(&self.data(name)) }.spawn();
        server.wait_until_ready();
        self.servers.push(server);
    }

    /// Ends a member and takes it out of the cluster.
    fn remove(&mut self, name: &str) {
        let at = self.members.iter().position(|member| member.0 == name).expect("a member");
        self.servers.remove(at).kill();
        self.members.remove(at);
        let listed = self.ctl(&["member", "list"]);
        let line = listed.lines().find(|line| line.contains(name)).expect("it is listed");
        self.ctl(&["member", "remove", line.split(',').next().expect("an id")]);
    }
}

/// All that a member can tell of everything.
async fn past(endpoint: &str, from: i64) -> Result<Vec<Change>, dolmen_client::Error> {
    let client = Client::connect(Config::new([endpoint.to_owned()])).await?.at(endpoint);
    let from = Some(Moment { revision: from, time: 0 });
    let request = ChangesRequest { key: vec![0].into(), range_end: vec![0].into(), from, ..ChangesRequest::default() };
    let (mut pages, mut changes) = (client.history_changes(request).await?, Vec::new());
    while let Some(page) = pages.next().await {
        changes.extend(page?.changes);
    }
    Ok(changes)
}

#[tokio::test]
async fn a_replaced_member_copies_the_history_from_another() {
    let mut cluster = Cluster::new(&[]);
    cluster.join("m1");
    cluster.join("m2");
    let client = Client::connect(Config::new([cluster.endpoint(0)])).await.expect("a client");
    let mut revisions = Vec::new();
    for at in 0..150 {
        // Several pages of it.
        let put = client.put(format!("key{}", at % 7), format!("{at}").repeat(10_000)).await.expect("a write");
        revisions.push(put.header.expect("a header").revision);
    }
    cluster.ctl(&["del", "key3"]);
    let last = revisions[149] + 1;
    cluster.ctl(&["compact", "--physical", &last.to_string()]);
    cluster.remove("m2");
    cluster.join("m3");

    let known = past(&cluster.endpoint(0), revisions[0]).await.expect("the past");
    assert!(known.len() == 151 && known.iter().all(|change| change.time > 0), "{}", known.len());
    let begin = Instant::now();
    for restart in [false, true] {
        if restart {
            let mut server = cluster.servers.pop().expect("a server");
            server.kill();
            let flags = ["--name", "m3"];
            let mut server =
                Start { flags: &flags, ports: Some(server.ports()), ..Start::on(&cluster.data("m3")) }.spawn();
            server.wait_until_ready();
            cluster.servers.push(server);
        }
        let log = || cluster.servers[2].log();
        let told = loop {
            match past(&cluster.endpoint(2), revisions[0]).await {
                Ok(told) if told.iter().all(|change| change.author.is_some()) => break told,
                Ok(_) => assert!(begin.elapsed() < PATIENCE, "authors are missing: {}", log()),
                // Killed before all of it is on the disk, it copies again.
                Err(error) => assert!(begin.elapsed() < PATIENCE, "{error}: {}", log()),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        let shown = |change: &Change| (change.kv.as_ref().map(|kv| kv.mod_revision), change.time);
        let other = told.iter().zip(&known).find(|(told, known)| told != known);
        assert!(
            told.len() == known.len() && other.is_none(),
            "{:?}",
            (other.map(|(a, b)| (shown(a), shown(b))), log())
        );
        if !restart {
            cluster.servers[2].wait_until_it_says("copied the history of another member");
        }
    }
    let status = cluster.ctl(&["history", "status"]);
    assert_eq!(status.lines().count(), 4, "{status}");
}
