//! Runs a member of a drawn kind, and leaves its data directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dolmen_env::{RealDisk, Rng};
use dolmen_wal::Location;

use super::ledger::{Ledger, State};
use super::remove;
use crate::go::GoBinary;
use crate::member::{Cluster, Restored};
use crate::recovery::client::PASSWORD;
use crate::run::{self, Result};
use crate::{import, wait};

/// A server, and Go's tool that restores a snapshot for it.
#[derive(Clone)]
pub struct Program {
    pub name: &'static str,
    pub server: PathBuf,
    pub restorer: PathBuf,
}

impl Program {
    /// Dolmen is listed twice, so that it gets a third of the seeds.
    pub fn all(dolmen: &Path) -> Result<Vec<Self>> {
        let etcdutl = GoBinary::Etcdutl.build()?;
        let etcd34 = import::etcd34()?;
        let own = Self { name: "Dolmen", server: dolmen.to_owned(), restorer: etcdutl.clone() };
        Ok(vec![
            own.clone(),
            Self { name: "etcd 3.7", server: GoBinary::Etcd37.build()?, restorer: etcdutl.clone() },
            Self { name: "etcd 3.5", server: GoBinary::Etcd35.build()?, restorer: GoBinary::Etcdutl35.build()? },
            own,
            Self { name: "etcd 3.6", server: GoBinary::Etcd36.build()?, restorer: etcdutl },
            Self { name: "etcd 3.4", restorer: etcd34.with_file_name("etcdctl"), server: etcd34 },
        ])
    }

    pub fn is_dolmen(&self) -> bool {
        self.name == "Dolmen"
    }

    /// Restores a snapshot with Go's tool, and prepares a member on it.
    pub fn restore(&self, snapshot: &Path, data: &Path) -> Result<Cluster> {
        let restored = Restored::new()?;
        let mut restore = Command::new(&self.restorer);
        restore.args(["snapshot", "restore"]).arg(snapshot).arg("--data-dir").arg(data);
        restore.args(["--name", &restored.name, "--initial-advertise-peer-urls", &restored.peer]);
        restore.arg(format!("--initial-cluster={}={}", restored.name, restored.peer));
        if !self.restorer.ends_with("etcdctl") {
            restore.args(["--bump-revision=1000000", "--mark-compacted"]);
        }
        run::text(&mut restore)?;
        let mut cluster = Cluster::prepare_on(&self.server, data, &restored)?;
        cluster.add_flags(&SOLE_MEMBER_FLAGS);
        Ok(cluster)
    }
}

/// A sole member is ready sooner with these.
pub const SOLE_MEMBER_FLAGS: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];
/// Writes of this size, this many times, fill a segment of the log.
const PADDING_BYTES: usize = 1_000_000;
const PADDING_WRITES: usize = 68;

/// How much of the cluster's past its log has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Past {
    Founded,
    Restored,
    /// The first segment was purged.
    Aged,
}

pub struct Origin {
    pub description: String,
    pub data: PathBuf,
    /// Every state that the client has seen, the last one last.
    pub states: Vec<State>,
    pub is_etcd: bool,
    pub is_sole_member: bool,
    /// Whether the log reaches back to the first write.
    pub has_whole_log: bool,
    /// etcd's database at some earlier moments.
    pub old_databases: Vec<Vec<u8>>,
}

impl Origin {
    /// Thirty seeds in a row give each program each past.
    pub fn make(seed: u64, rng: &mut Rng, program: &Program, dolmen: &Path, dir: &Path) -> Result<Self> {
        let past = [Past::Founded, Past::Restored, Past::Founded, Past::Restored, Past::Aged][seed as usize % 5];
        let members = if past == Past::Founded && rng.chance(300) { 3 } else { 1 };
        let has_users = rng.chance(500);
        let has_auth = has_users && rng.chance(800);
        let compacts = rng.chance(750);
        let is_killed = rng.chance(700);
        let batch_interval = format!("--backend-batch-interval={}", rng.pick(&["5ms", "100ms", "10s"]));
        let flags = ["--bcrypt-cost=4", "--snapshot-count=100", &batch_interval];
        let timeouts = if members == 1 { &SOLE_MEMBER_FLAGS[..] } else { &[] };
        let mut cluster = Cluster::start(&program.server, members, dir, &[&flags, timeouts].concat())?;
        let mut ledger = Ledger::new(cluster.client(0), has_users);
        if has_auth {
            ledger.enable_auth()?;
        }
        (0..200).try_for_each(|_| ledger.step(rng, compacts))?;
        match past {
            Past::Founded => {}
            Past::Restored => {
                let snapshot = dir.join("snapshot.db");
                let mut save = Command::new(dolmen);
                save.args(["ctl", "--endpoints", cluster.client(0), "snapshot", "save"]).arg(&snapshot);
                run::text(save.args(ledger.has_auth().then(|| format!("--user=root:{PASSWORD}"))))?;
                cluster.kill();
                cluster = program.restore(&snapshot, &dir.join("restored"))?;
                cluster.add_flags(&flags);
                cluster.restart()?;
                ledger.reconnect(cluster.client(0))?;
            }
            Past::Aged => {
                pad(&mut ledger)?;
                if program.is_dolmen() {
                    wait_for_slots(cluster.data(0))?;
                }
            }
        }
        let data = cluster.data(0).to_owned();
        let mut old_databases = Vec::new();
        for steps in [200, 60, 25, 10, 5] {
            old_databases.extend(fs::read(data.join("member/snap/db")).ok().filter(|_| !program.is_dolmen()));
            (0..steps).try_for_each(|_| ledger.step(rng, compacts))?;
        }
        if is_killed {
            cluster.kill()
        } else {
            cluster.stop()
        }
        if past == Past::Aged {
            remove(&data.join("member/wal/0000000000000000-0000000000000000.wal"))?;
        }
        let description = format!(
            "{}, {members} member(s), {past:?}, authentication {has_auth}, compactions {compacts}, killed {is_killed}",
            program.name
        );
        Ok(Self {
            description,
            data,
            states: ledger.states,
            is_etcd: !program.is_dolmen(),
            is_sole_member: members == 1,
            has_whole_log: past == Past::Founded,
            old_databases,
        })
    }
}

/// Fills the log's first segment, and leaves little of that in the data.
pub fn pad(ledger: &mut Ledger) -> Result {
    (0..PADDING_WRITES).try_for_each(|_| ledger.put("/padding", &vec![b'p'; PADDING_BYTES], 0))?;
    ledger.delete_prefix("/padding")?;
    ledger.compact(0)?;
    ledger.defragment()
}

/// Dolmen purges a segment only after its slots name a later one, and they lag behind the log.
fn wait_for_slots(data: &Path) -> Result {
    let log = Location::from(&data.join("member/wal"));
    wait::until(Duration::from_secs(60), || match dolmen_wal::synced(&RealDisk, &log) {
        Some(synced) if synced.seq > 0 => Ok(()),
        _ => Err("the slots still name the log's first segment".to_owned()),
    })
}
