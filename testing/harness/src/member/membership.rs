//! Changes the members of a running cluster without TLS, through the JSON gateway of its first member.

use std::time::Duration;

use super::{Cluster, Machine, Member, free_ports, post};
use crate::run::{self, Result};
use crate::wait;

/// Members refuse a change until they have been connected for five seconds, and a promotion until the learner has
/// caught up.
const REFUSED_FOR: Duration = Duration::from_secs(60);

impl Cluster {
    /// Adds a learner with the first member's program and flags, starts it without waiting, and returns its number.
    ///
    /// # Errors
    /// The cluster refuses, or the program cannot be started.
    pub fn add_learner(&mut self) -> Result<usize> {
        self.add(true)
    }

    /// Like [`Cluster::add_learner`], for a voter, and waits until it is ready.
    ///
    /// # Errors
    /// Also if it does not get ready.
    pub fn add_voter(&mut self) -> Result {
        let voter = self.add(false)?;
        self.wait_one(voter)
    }

    fn add(&mut self, is_learner: bool) -> Result<usize> {
        let (ports, first) = (free_ports(2)?, &self.members[0]);
        let (name, client) = (format!("m{}", ports[0]), format!("127.0.0.1:{}", ports[0]));
        let (peer, data) = (format!("http://127.0.0.1:{}", ports[1]), first.data.with_file_name(&name));
        self.change("add", &format!(r#"{{"peerURLs":["{peer}"],"isLearner":{is_learner}}}"#))?;
        let others =
            self.members.iter().map(|one| format!("{}={},", one.flag("--name"), one.flag("--listen-peer-urls")));
        let flags = [
            ("--initial-cluster", format!("{}{name}={peer}", others.collect::<String>())),
            ("--initial-cluster-state", "existing".to_owned()),
            ("--name", name),
            ("--data-dir", data.display().to_string()),
            ("--listen-client-urls", format!("http://{client}")),
            ("--advertise-client-urls", format!("http://{client}")),
            ("--listen-peer-urls", peer.clone()),
            ("--initial-advertise-peer-urls", peer),
        ];
        let (program, arguments) = (first.program.clone(), first.arguments.clone());
        let (health, log) = (client.clone(), data.with_extension("log"));
        let machine = Machine::default();
        self.members.push(Member {
            program,
            arguments,
            client,
            health,
            data,
            log,
            log_start: 0,
            process: None,
            machine,
        });
        let added = self.members.len() - 1;
        flags.iter().for_each(|(name, value)| self.set_flag(added, name, value));
        self.spawn_one(added).map(|()| added)
    }

    /// Makes a running learner a voter.
    ///
    /// # Errors
    /// The cluster refuses.
    pub fn promote(&self, member: usize) -> Result {
        self.change("promote", &format!(r#"{{"ID":"{}"}}"#, self.members[member].id()?))
    }

    /// Kills a running member other than the first, removes it from the cluster, and deletes its data. Later members
    /// move down by one.
    ///
    /// # Errors
    /// The cluster refuses, or the data cannot be deleted.
    pub fn remove(&mut self, member: usize) -> Result {
        let id = self.members[member].id()?;
        self.kill_one(member);
        self.change("remove", &format!(r#"{{"ID":"{id}"}}"#))?;
        run::remove(&self.members.remove(member).data)
    }

    fn change(&self, verb: &str, request: &str) -> Result {
        wait::until(REFUSED_FOR, || self.members[0].call(&format!("/v3/cluster/member/{verb}"), request)).map(drop)
    }
}

impl Member {
    /// The member's id, in decimal.
    fn id(&self) -> Result<String> {
        let status = self.call("/v3/maintenance/status", "{}")?;
        let id = status.split_once("\"member_id\"").and_then(|(_, rest)| rest.split('"').nth(1));
        id.map(str::to_owned).ok_or_else(|| format!("no member id in {status}"))
    }

    fn call(&self, path: &str, request: &str) -> Result<String> {
        let response = post(&self.client, path, request).unwrap_or_default();
        if response.split(' ').nth(1) == Some("200") { Ok(response) } else { Err(format!("{path}: {response:?}")) }
    }
}
