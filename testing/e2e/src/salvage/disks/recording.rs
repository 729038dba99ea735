//! Runs an etcd member whose first log file is purged, and keeps its files as they were after each of its last commits.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use dolmen_env::Rng;
use serde_json::{Value, json};

use crate::control_plane::ControlPlane;
use crate::member::Cluster;
use crate::recovery::client::{Client, items, number, text};
use crate::run::Result;
use crate::salvage::damage::{files_in, io, used_len};
use crate::salvage::ledger::{Entry, Ledger, State};
use crate::salvage::origin::{Program, SOLE_MEMBER_FLAGS, pad};
use crate::salvage::pages::metas;
use crate::wait;

/// The keys that are written once, before the log begins. They need three levels of pages.
const OLD_KEYS: usize = 600;
const MOMENTS: usize = 40;
const API_SERVER_ROUNDS: usize = 8;
/// The log's second file has no more than this.
const LOG_BYTES: u64 = 16 << 20;
const FLAGS: [&str; 3] = ["--bcrypt-cost=4", "--snapshot-count=100", "--backend-batch-interval=30ms"];
/// etcd has committed a write by then, unless the machine is busy.
const COMMIT_TIME: Duration = Duration::from_millis(45);

/// A member's files between two requests.
pub struct Moment {
    pub database: Bytes,
    pub log_len: usize,
    pub snap_files: Vec<(OsString, Vec<u8>)>,
    /// The position of its state in [`Recording::states`].
    pub state: usize,
}

pub struct Recording {
    pub description: String,
    /// The log has the writes after the first one.
    pub states: Vec<State>,
    /// Whether `states` also has those between the moments.
    pub has_every_state: bool,
    pub moments: Vec<Moment>,
    pub log_path: PathBuf,
    pub log: Vec<u8>,
}

impl Recording {
    /// A quiet member commits each write alone, and most of them renew one key.
    pub fn of_client(rng: &mut Rng, program: &Program, is_busy: bool, dir: &Path) -> Result<Self> {
        let has_auth = rng.chance(250);
        let cluster = Cluster::start(&program.server, 1, dir, &[&FLAGS[..], &SOLE_MEMBER_FLAGS].concat())?;
        let mut ledger = Ledger::new(cluster.client(0), has_auth);
        if has_auth {
            ledger.enable_auth()?;
        }
        for number in 0..OLD_KEYS {
            ledger.put(&format!("/old/{number:03}"), format!("{number:03}").repeat(300).as_bytes(), 0)?;
        }
        (0..100).try_for_each(|_| ledger.step(rng, true))?;
        pad(&mut ledger)?;
        ledger.states.drain(..ledger.states.len() - 1);
        (0..150).try_for_each(|_| ledger.step(rng, true))?;
        ledger.compact(rng.below(100) as i64)?;
        let is_defragmented = rng.chance(250);
        if is_defragmented {
            ledger.defragment()?;
        }
        let pace = if is_busy { "busy" } else { "quiet" };
        let description =
            format!("{}, {pace}, authentication {has_auth}, defragmented {is_defragmented}", program.name);
        let mut recording = Self::new(description, cluster.data(0))?;
        while recording.moments.len() < MOMENTS {
            let requests = if is_busy { rng.range(2, 20) } else { 1 };
            for _ in 0..requests {
                match rng.below(100) {
                    0..3 => ledger.compact(*rng.pick(&[0, 10, 100]))?,
                    3..6 => ledger.delete_prefix(&format!("/old/{:03}", rng.below(OLD_KEYS as u64)))?,
                    6..70 if !is_busy => ledger.put("/heartbeat", &rng.next_u64().to_le_bytes(), 0)?,
                    _ => ledger.step(rng, true)?,
                }
                recording.note(cluster.data(0), ledger.states.len() - 1)?;
            }
            std::thread::sleep(COMMIT_TIME);
            recording.note(cluster.data(0), ledger.states.len() - 1)?;
        }
        recording.states = ledger.states;
        Ok(recording)
    }

    /// Its ledger is what etcd answers before and after each moment.
    pub fn of_api_server(program: &Program, dolmen: &Path, dir: &Path) -> Result<Self> {
        let store = Cluster::start(&program.server, 1, &dir.join("store"), &FLAGS)?;
        let (data, address) = (store.data(0).to_owned(), store.client(0).to_owned());
        let plane = ControlPlane::start_on(store, dolmen, dir, &["secrets"])?;
        let client = Client::anonymous(&address);
        let mut ledger = Ledger::new(&address, false);
        pad(&mut ledger)?;
        let mut recording = Self::new(format!("{} with an API server", program.name), &data)?;
        recording.has_every_state = false;
        recording.states.push(state_of(&client)?);
        for round in 0..API_SERVER_ROUNDS {
            let removed = if round % 2 == 0 { "secret" } else { "configmap" };
            for command in [
                format!("create deployment web{round} --image=web"),
                format!("create configmap item{round} --from-literal=text={}", "text".repeat(2000)),
                format!("create secret generic item{round} --from-literal=password=secret"),
                format!("scale deployment web0 --replicas={}", round + 2),
                format!("delete {removed} item{}", round / 2),
            ] {
                plane.kubectl(&command)?;
                recording.note_with_state(&data, &client)?;
            }
            if round % 3 == 1 {
                ledger.reconnect(&address)?;
                ledger.compact(2)?;
            }
        }
        Ok(recording)
    }

    fn new(description: String, data: &Path) -> Result<Self> {
        let mut segments = files_in(&data.join("member/wal"))?;
        let log_path = segments.drain(..).rfind(|path| path.extension().is_some_and(|it| it == "wal"));
        let log_path = log_path.ok_or("the member has no log")?;
        Ok(Self {
            description,
            states: Vec::new(),
            has_every_state: true,
            moments: Vec::new(),
            log_path,
            log: Vec::new(),
        })
    }

    /// The API server also writes by itself. A moment during which it has done so is left out.
    fn note_with_state(&mut self, data: &Path, client: &Client) -> Result {
        let (state, count) = (state_of(client)?, self.moments.len());
        self.note(data, self.states.len())?;
        let after = state_of(client)?;
        if after.revision != state.revision || after.leases != state.leases {
            self.moments.truncate(count);
        }
        self.states.push(state);
        Ok(())
    }

    /// Adds a moment, if there was a commit since the last one.
    fn note(&mut self, data: &Path, state: usize) -> Result {
        let path = data.join("member/snap/db");
        let transaction = |file: &Bytes| metas(file).iter().map(|meta| meta.txid).max();
        let now = || read_start(&path, 2 * dolmen_bolt::PAGE_SIZE as u64).map(|start| transaction(&start.into()));
        if self.moments.last().map(|last| transaction(&last.database)) == Some(now()?) {
            return Ok(());
        }
        let database = wait::until(Duration::from_secs(30), || {
            let mut bytes = io(fs::read(&path))?;
            bytes.truncate(used_len(&bytes) + 4 * dolmen_bolt::PAGE_SIZE);
            let bytes = Bytes::copy_from_slice(&bytes);
            if transaction(&bytes) == now()? { Ok(bytes) } else { Err("etcd keeps committing".to_owned()) }
        })?;
        let mut snap_files = Vec::new();
        for file in files_in(&data.join("member/snap"))? {
            if let Some(name) = file.file_name().filter(|name| name.to_string_lossy().ends_with(".snap")) {
                // etcd may have purged it meanwhile.
                snap_files.extend(fs::read(&file).ok().map(|bytes| (name.to_owned(), bytes)));
            }
        }
        self.log = read_start(&self.log_path, LOG_BYTES)?;
        let log_len = self.log[..used_len(&self.log)].iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        self.moments.push(Moment { database, log_len, snap_files, state });
        Ok(())
    }
}

fn read_start(path: &Path, len: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(len as usize);
    io(io(File::open(path))?.take(len).read_to_end(&mut bytes))?;
    Ok(bytes)
}

fn state_of(client: &Client) -> Result<State> {
    let decoded = |value: &Value| BASE64_STANDARD.decode(text(value)).unwrap_or_default();
    let entry = |pair: &Value| Entry {
        value: decoded(&pair["value"]).into(),
        lease: number(&pair["lease"]),
        create_revision: number(&pair["create_revision"]),
        mod_revision: number(&pair["mod_revision"]),
        version: number(&pair["version"]),
    };
    let all = client.call("kv/range", &json!({"key": "AA==", "range_end": "AA=="}))?;
    let leases = client.call("lease/leases", &json!({}))?;
    let key = |pair: &Value| String::from_utf8_lossy(&decoded(&pair["key"])).into_owned();
    Ok(State {
        revision: number(&all["header"]["revision"]),
        keys: items(&all["kvs"]).map(|pair| (key(pair), entry(pair))).collect(),
        leases: items(&leases["leases"]).map(|lease| number(&lease["ID"])).collect(),
        ..State::default()
    })
}
