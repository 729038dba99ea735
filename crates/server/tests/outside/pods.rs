//! Processes that play the pods of a StatefulSet, and the part of the Kubernetes API that they use.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use dolmen_harness::process::{Process, READY};
use dolmen_harness::wait;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::backups::tool;
use crate::ports;

/// Promotions take ten seconds each.
const PATIENCE: Duration = Duration::from_secs(120);

pub const SCALE: &str = "/apis/apps/v1/namespaces/test/statefulsets/db/scale";
pub const RECORD: &str = "/api/v1/namespaces/test/configmaps/db-cluster";
pub const CA: &str = "/api/v1/namespaces/test/secrets/db-ca";

/// Objects by path. For others, the API answers 403.
type Objects = Arc<Mutex<BTreeMap<String, Value>>>;

pub struct Pods {
    pub scratch: tempfile::TempDir,
    pub objects: Objects,
    /// Further flags of the pods that start from now on.
    pub flags: Vec<String>,
    /// How long the API takes for an answer; `None`: it closes the connection instead.
    pub latency: Arc<Mutex<Option<Duration>>>,
    api: SocketAddr,
    /// The ports for clients, peers and probes. Each pod has a loopback address of its own.
    ports: [u16; 3],
    processes: BTreeMap<u32, Process>,
}

impl Pods {
    /// A StatefulSet of which no pod runs yet.
    pub fn new(replicas: u32) -> Self {
        let object = |kind: &str| json!({"kind": kind, "metadata": {"resourceVersion": "1"}});
        let objects = [(SCALE, "Scale"), (RECORD, "ConfigMap"), (CA, "Secret")];
        let objects = Objects::new(Mutex::new(objects.map(|(path, kind)| (path.to_owned(), object(kind))).into()));
        let listener = TcpListener::bind("127.0.0.1:0").expect("binds");
        let (api, served) = (listener.local_addr().expect("bound"), objects.clone());
        let latency = Arc::new(Mutex::new(Some(Duration::ZERO)));
        let delay = latency.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (delay, served) = (*delay.lock(), served.clone());
                std::thread::spawn(move || {
                    std::thread::sleep(delay?);
                    answer(&stream, &served)
                });
            }
        });
        let (scratch, ports) = (tempfile::tempdir().expect("a folder"), ports::free().map(|address| address.port()));
        let pods = Self { scratch, objects, flags: Vec::new(), latency, api, ports, processes: BTreeMap::new() };
        pods.scale(replicas);
        pods
    }

    pub fn scale(&self, replicas: u32) {
        self.edit(SCALE, |scale| scale["spec"] = if replicas == 0 { json!({}) } else { json!({"replicas": replicas}) });
    }

    pub fn edit(&self, path: &str, edit: impl FnOnce(&mut Value)) {
        let mut objects = self.objects.lock();
        let object = objects.get_mut(path).expect("an object");
        edit(object);
        advance(object);
    }

    pub fn data(&self, path: &str) -> Value {
        self.objects.lock()[path]["data"].clone()
    }

    /// Runs the `kubectl patch configmap` that a pod has logged last.
    pub fn follow_remedy(&self, ordinal: u32) {
        let lines = self.log(ordinal);
        let remedy = |line: &str| Some(serde_json::from_str::<Value>(line).ok()?["remedy"].as_str()?.to_owned());
        let remedy = lines.lines().rev().find_map(remedy).expect("a remedy");
        let patch = remedy.split_once("kubectl -n test patch configmap db-cluster -p ").expect("a command").1;
        let patch: Value = serde_json::from_str(patch.trim_matches('\'')).expect("JSON");
        let changes = patch["data"].as_object().expect("keys");
        self.edit(RECORD, |map| changes.iter().for_each(|(key, value)| map["data"][key] = value.clone()));
    }

    pub fn volume(&self, ordinal: u32) -> PathBuf {
        self.scratch.path().join(format!("data-{ordinal}"))
    }

    pub fn address(&self, ordinal: impl std::fmt::Display, port: usize) -> String {
        format!("127.0.7.1{ordinal}:{}", self.ports[port])
    }

    pub fn start(&mut self, ordinals: impl IntoIterator<Item = u32>) {
        for ordinal in ordinals {
            let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
            command.arg("--data-dir").arg(self.volume(ordinal)).args([
                format!("--name=db-{ordinal}"),
                format!("--statefulset-api-url=http://{}", self.api),
                format!("--statefulset-peer-url=https://{}", self.address("{ordinal}", 1)),
                format!("--listen-peer-urls=https://{}", self.address(ordinal, 1)),
                format!("--listen-client-urls=http://{}", self.address(ordinal, 0)),
                format!("--advertise-client-urls=http://{}", self.address(ordinal, 0)),
                format!("--listen-metrics-urls=http://{}", self.address(ordinal, 2)),
            ]);
            command
                .args(["--statefulset=test/db", "--statefulset-peer-ca=db-ca", "--unsafe-no-fsync"])
                .args(&self.flags);
            let log = self.volume(ordinal).with_extension("log");
            std::fs::write(&log, "").expect("an empty log");
            self.processes.insert(ordinal, Process::spawn(&mut command, &log).expect("the binary starts"));
        }
    }

    pub fn process(&mut self, ordinal: u32) -> &mut Process {
        self.processes.get_mut(&ordinal).expect("a pod")
    }

    /// Kills pods, and deletes their volumes.
    pub fn wipe(&mut self, ordinals: impl IntoIterator<Item = u32>) {
        for ordinal in ordinals {
            self.process(ordinal).kill();
            std::fs::remove_dir_all(self.volume(ordinal)).expect("a volume");
        }
    }

    pub fn wait_for_exit(&mut self, ordinal: u32) {
        self.process(ordinal).wait_for_exit(PATIENCE).unwrap_or_else(|why| panic!("{why}"));
    }

    pub fn log(&self, ordinal: u32) -> String {
        self.processes[&ordinal].log()
    }

    pub fn until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        let waited = wait::until(PATIENCE, || {
            holds().then_some(()).ok_or_else(|| {
                std::thread::sleep(Duration::from_millis(200));
                what.to_owned()
            })
        });
        waited.unwrap_or_else(|why| panic!("{why}\n{}", self.processes.values().map(Process::log).collect::<String>()));
    }

    pub fn until_it_says(&self, ordinal: u32, text: &str) {
        self.until(text, || self.log(ordinal).contains(text));
    }

    /// Waits until a pod logs this reason, and asserts that it is alive and not ready.
    pub fn refuses(&self, ordinal: u32, reason: &str) {
        self.until_it_says(ordinal, reason);
        assert_eq!((self.probe(ordinal, "/livez"), self.probe(ordinal, "/readyz")), (true, false));
    }

    fn probe(&self, ordinal: u32, path: &str) -> bool {
        let (mut stream, mut answer) =
            (TcpStream::connect(self.address(ordinal, 2)).expect("it listens"), String::new());
        write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("sends");
        stream.read_to_string(&mut answer).expect("an answer");
        answer.starts_with("HTTP/1.1 200")
    }

    pub fn ctl(&self, ordinal: u32, words: &[&str]) -> Output {
        tool(&[&["ctl", "--endpoints", &self.address(ordinal, 0)], words].concat())
    }

    pub fn put(&self, ordinal: u32, key: &str) {
        self.until("a put", || self.ctl(ordinal, &["put", key, "value"]).status.success());
    }

    pub fn keys(&self, ordinal: u32) -> Vec<String> {
        let get = || self.ctl(ordinal, &["get", "", "--prefix", "--keys-only"]);
        self.until("a read", || get().status.success());
        String::from_utf8_lossy(&get().stdout).split_whitespace().map(str::to_owned).collect()
    }

    /// Waits until the first `count` pods serve, and are the only members, all voting. Returns their ids.
    pub fn voters(&self, count: u32) -> Vec<u64> {
        (0..count).for_each(|ordinal| self.until_it_says(ordinal, READY));
        let mut ids = Vec::new();
        self.until(&format!("{count} voters"), || {
            let listed = serde_json::from_slice::<Value>(&self.ctl(0, &["member", "list", "-w", "json"]).stdout);
            let members = listed.ok().and_then(|listed| listed["members"].as_array().cloned()).unwrap_or_default();
            let voter =
                |ordinal| members.iter().find(|it| it["name"] == format!("db-{ordinal}") && it["isLearner"] != true);
            ids = (0..count).filter_map(|ordinal| voter(ordinal)?["ID"].as_u64()).collect();
            members.len() == ids.len() && ids.len() == count as usize
        });
        ids
    }
}

fn advance(object: &mut Value) {
    let version = &mut object["metadata"]["resourceVersion"];
    *version = (version.as_str().and_then(|text| text.parse::<u64>().ok()).expect("a version") + 1).to_string().into();
}

/// Answers one GET or PUT.
fn answer(mut stream: &TcpStream, objects: &Objects) -> Option<()> {
    stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    let (method, target) = head.first()?.split_once(' ')?;
    let (status, json) = match objects.lock().get_mut(target.split(' ').next()?) {
        None => (403, json!({"message": "forbidden"})),
        Some(object) if method == "GET" => (200, object.clone()),
        Some(object) => {
            let new: Value = serde_json::from_slice(&body).ok()?;
            if new["metadata"] == object["metadata"] {
                *object = new;
                advance(object);
                (200, object.clone())
            } else {
                (409, json!({"message": "the object has been modified"}))
            }
        }
    };
    let json = json.to_string();
    write!(stream, "HTTP/1.1 {status} X\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{json}", json.len()).ok()
}
