//! Three members of one program, each on its own file system in memory, and the fault of one of them.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::cell::{Cell, FAULTY, Fault};
use super::links::Links;
use crate::go::GoBinary;
use crate::hostile::disk::Small;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::wait;

pub const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The file from which `slowsync` reads the delay.
const SYNC_DELAY: &str = "sync-delay";

/// The fields are dropped in this order.
pub struct Site {
    pub cluster: Cluster,
    /// The founding members' ids, as the JSON gateway writes them.
    pub ids: [Value; 3],
    pub peer_urls: [String; 3],
    disks: [Option<Small>; 3],
    links: Option<Links>,
    fault: Fault,
    dir: PathBuf,
}

impl Site {
    /// Starts a healthy cluster in which [`FAULTY`] has the cell's role.
    pub fn start(program: &Path, dir: &Path, cell: &Cell) -> Result<Self> {
        let ports = member::free_ports(9)?;
        let peer_ports = [0, 1, 2].map(|member| (ports[3 * member + 1], ports[3 * member + 2]));
        let mut site = Self {
            cluster: Cluster::prepare(program, &ports, dir, &[], None)?,
            ids: Default::default(),
            peer_urls: peer_ports.map(|(port, _)| format!("http://127.0.0.1:{port}")),
            disks: Default::default(),
            links: None,
            fault: cell.fault,
            dir: dir.to_owned(),
        };
        site.prepare_fault(peer_ports)?;
        for member in 0..3 {
            site.cluster.set_flag(member, "--log-level", "info");
            site.new_disk(member)?;
            site.spawn(member)?;
        }
        site.cluster.set_timeout(SETUP_TIMEOUT);
        for member in 0..3 {
            site.cluster.wait_one(member)?;
            site.ids[member] = site.call(member, "maintenance/status", &json!({}))?["header"]["member_id"].take();
        }
        let wanted = if cell.on_leader { FAULTY } else { 1 };
        wait::until(SETUP_TIMEOUT, || site.move_leader(wanted))?;
        Ok(site)
    }

    fn prepare_fault(&mut self, peer_ports: [(u16, u16); 3]) -> Result {
        match self.fault {
            Fault::SlowDisk { .. } | Fault::HungDisk => {
                self.cluster.wrap(FAULTY, &GoBinary::Slowsync.path(), &self.dir.join(SYNC_DELAY));
            }
            Fault::Link(_) => {
                self.links = Some(Links::start(peer_ports).map_err(|error| format!("cannot relay: {error}"))?);
                for (member, (_, port)) in peer_ports.into_iter().enumerate() {
                    self.cluster.set_flag(member, "--listen-peer-urls", &format!("http://127.0.0.1:{port}"));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Begins the fault. Faults of disks and links outlast a restart.
    pub fn inject(&mut self) -> Result {
        match self.fault {
            Fault::None => {}
            Fault::SlowDisk { millis } => run::write(&self.dir.join(SYNC_DELAY), &format!("{millis}ms"))?,
            Fault::HungDisk => run::write(&self.dir.join(SYNC_DELAY), "1h")?,
            Fault::FullDisk => self.disks[FAULTY].as_ref().expect("mounted at the start").fill()?,
            Fault::Down => self.cluster.kill_one(FAULTY),
            Fault::Paused => {
                self.cluster.id(FAULTY).filter(|id| run::signal(*id, Signal::STOP)).ok_or("no member to pause")?;
            }
            Fault::Link(fault) => self.links.as_ref().expect("prepared at the start").set(Some(fault)),
        }
        self.note("the fault has begun")
    }

    /// Kills a member, and prepares a new one at its address, without its data and its fault.
    pub fn discard(&mut self, member: usize) -> Result {
        self.cluster.kill_one(member);
        self.cluster.set_flag(member, "--initial-cluster-state", "existing");
        if member == FAULTY {
            run::write(&self.dir.join(SYNC_DELAY), "0s")?;
            self.links.iter().for_each(|links| links.set(None));
        }
        self.new_disk(member)
    }

    fn new_disk(&mut self, member: usize) -> Result {
        // The old one has to be unmounted first.
        self.disks[member] = None;
        self.disks[member] = Some(Small::mount(self.cluster.data(member))?.ok_or("cannot mount a tmpfs")?);
        Ok(())
    }

    pub fn spawn(&mut self, member: usize) -> Result {
        // The lock keeps the member's first connections waiting until its id is known.
        let processes = self.links.as_ref().map(Links::processes);
        self.cluster.spawn_one(member)?;
        if let Some(mut processes) = processes {
            processes[member] = self.cluster.id(member);
        }
        self.note(&format!("started m{member}"))
    }

    /// The leader, according to the members without a fault.
    pub fn leader(&self) -> Result<usize> {
        let known_to = |member| {
            let status = self.call(member, "maintenance/status", &json!({})).ok()?;
            self.ids.iter().position(|id| *id == status["leader"])
        };
        (1..3).find_map(known_to).ok_or_else(|| "no member leads".to_owned())
    }

    pub fn move_leader(&self, to: usize) -> Result {
        self.call(self.leader()?, "maintenance/transfer-leadership", &json!({"targetID": self.ids[to]})).map(drop)
    }

    pub fn check_health(&self, member: usize) -> Result {
        ["/readyz", "/health"].into_iter().try_for_each(|path| {
            body(member::get(self.cluster.client(member), path))
                .map(drop)
                .map_err(|why| format!("m{member}{path}: {why}"))
        })
    }

    /// Calls the JSON gateway, for five seconds at most.
    pub fn call(&self, member: usize, path: &str, request: &Value) -> Result<Value> {
        body(member::post(self.cluster.client(member), &format!("/v3/{path}"), &request.to_string()))
            .and_then(|text| serde_json::from_str(&text).map_err(|error| error.to_string()))
            .map_err(|why| format!("m{member}/{path}: {why}"))
    }

    pub fn panicked(&self) -> Result<bool> {
        let logs = (0..3).map(|member| run::read(&self.cluster.data(member).with_extension("log")));
        Ok(logs.collect::<Result<String>>()?.contains("panicked at"))
    }

    /// Adds a line to `steps.log`, beside the members' logs.
    pub fn note(&self, text: &str) -> Result {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(self.dir.join("steps.log"));
        file.and_then(|mut file| writeln!(file, "{:.3} {text}", jiff::Timestamp::now()))
            .map_err(|error| format!("cannot write to {}: {error}", self.dir.display()))
    }
}

/// The body of a response, as an error unless the status is 200.
fn body(response: Option<String>) -> Result<String> {
    let response = response.ok_or("no connection")?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no answer")?;
    if head.split(' ').nth(1) == Some("200") { Ok(body.to_owned()) } else { Err(body.replace('\n', " ")) }
}
