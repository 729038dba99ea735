//! `undo` against unchanged etcd 3.4 to 3.7, which have no history. Some scenarios also run on Dolmen, in settings.

mod losses;
mod revisions;
mod window;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dolmen_harness::setting::Setting;
use serde_json::{Value, json};

use crate::go::GoBinary;
use crate::import;
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::runner::Test;
use crate::world::{PAST_KEYS, World};

/// They share a cluster of three members, and later ones use what earlier ones have left.
const IN_ORDER: [fn(&mut Etcd) -> Result; 7] =
    [plain_keys, interrupted, objects, releases, encrypted_release, formats, files];

/// A name, and steps that take a cluster of one member.
type Scenario = (&'static str, fn(&Etcd) -> Result);

pub fn tests() -> Vec<Test> {
    let mut tests: Vec<Test> = on_release("3.7", || GoBinary::Etcd37.build()).into_iter().map(Test::in_ci).collect();
    tests.extend(on_release("3.6", || GoBinary::Etcd36.build()));
    tests.extend(on_release("3.5", || GoBinary::Etcd35.build()));
    tests.extend(on_release("3.4", import::etcd34));
    tests
}

fn on_release(version: &str, etcd: fn() -> Result<PathBuf>) -> Vec<Test> {
    let world =
        move |server: &Path| World::in_setting(server, "undo-from-snapshot", Setting::default(), &etcd()?, None);
    let mut tests =
        vec![Test::measuring(format!("undo::snapshots::{version}"), move |server| on_etcd(&world(server)?))];
    for (name, scenario) in [revisions::SCENARIOS, losses::SCENARIOS, window::SCENARIOS].concat() {
        let run = move |server: &Path| scenario(&Etcd::start(&world(server)?, "revisions", 1)?);
        tests.push(Test::new(format!("undo::{name}::{version}"), run));
    }
    tests
}

/// Runs the scenarios that share a cluster on etcd, in a setting.
pub fn on_etcd(world: &World) -> Result<String> {
    Etcd::start(world, "own", 3)?.run_all(&IN_ORDER)
}

/// Runs the scenarios of [`revisions`] on etcd, in a setting.
pub fn from_revisions(world: &World) -> Result<String> {
    for (number, (_, scenario)) in revisions::SCENARIOS.iter().enumerate() {
        scenario(&Etcd::start(world, &format!("revisions-{number}"), 1)?)?;
    }
    Ok(format!("{} scenarios", revisions::SCENARIOS.len()))
}

/// Runs the scenarios that hold with a history too, and one that needs it, on three members of Dolmen, in a setting.
pub fn on_dolmen(world: &World) -> Result<String> {
    let mut dolmen = Etcd::of_world(world, world.start(3, "own", &[])?)?;
    // What `objects` leaves for the later ones.
    dolmen.all(&["put /registry/secrets/blog/c k8s:enc:aescbc:v1:new:2"])?;
    ["kube-system", "blog"].iter().try_for_each(|name| dolmen.put(&format!("namespaces/{name}"), json!({})))?;
    dolmen.run_all(&[from_history, releases, encrypted_release])
}

struct Etcd<'a> {
    world: &'a World,
    cluster: Cluster,
    /// How many revisions the past of the setting has made.
    past_revisions: i64,
}

impl<'a> Etcd<'a> {
    fn start(world: &'a World, name: &str, members: usize) -> Result<Self> {
        // At the usual cost, the logins of one command can outlast its timeout beside other scenarios.
        let flags = [&format!("--initial-cluster-token={name}"), "--bcrypt-cost=4"];
        Self::of_world(world, world.start_etcd(members, name, &flags)?)
    }

    fn of_world(world: &'a World, cluster: Cluster) -> Result<Self> {
        let mut etcd = Self { world, cluster, past_revisions: 0 };
        etcd.past_revisions = etcd.revision()?.parse::<i64>().map_err(|error| error.to_string())? - 1;
        Ok(etcd)
    }

    /// The revision that would be `number` in a cluster without a past.
    fn rev(&self, number: i64) -> i64 {
        self.past_revisions + number
    }

    fn run_all(&mut self, scenarios: &[fn(&mut Etcd) -> Result]) -> Result<String> {
        scenarios.iter().try_for_each(|scenario| scenario(self))?;
        Ok(format!("{} scenarios", scenarios.len()))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.world.command(&format!("ctl --endpoints {}", self.world.entry(&self.cluster)));
        command.args(self.world.connection()).args(line.split(' '));
        command
    }

    /// Runs an undo, calls `action` once that waits for Kubernetes, and returns the plan.
    fn when_waiting(&self, line: &str, action: impl FnOnce() -> Result) -> Result<String> {
        let mut undo = run::spawn(self.command(line).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
        let mut notes = BufReader::new(undo.stderr.take().ok_or("no stderr")?).lines().map_while(|line| line.ok());
        notes.find(|note| note.starts_with("waiting")).ok_or("undo did not wait")?;
        action()?;
        let output = undo.wait_with_output().map_err(|error| error.to_string())?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Makes at least this many revisions.
    fn churn(&self, key: &str, value_bytes: usize, revisions: usize) -> Result {
        const WRITERS: usize = 20;
        let (address, put) = (
            self.cluster.client(0),
            json!({"key": STANDARD.encode(key), "value": STANDARD.encode(vec![0; value_bytes])}).to_string(),
        );
        let put = || self.world.call_with_text(address, "kv/put", &put).map(drop);
        let write = || (0..revisions.div_ceil(WRITERS)).try_for_each(|_| put());
        std::thread::scope(|threads| {
            let writers = [write; WRITERS].map(|write| threads.spawn(write));
            writers.into_iter().try_for_each(|writer| writer.join().expect("no panic"))
        })
    }

    /// Runs a command, which must exit with `code`, and print each of `texts` but none that begins with `!`.
    fn expect(&self, line: &str, code: i32, texts: &[&str]) -> Result<String> {
        let output = run::output(&mut self.command(line))?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let holds = |text: &&str| text.strip_prefix('!').map_or(said.contains(text), |text| !said.contains(text));
        if output.status.code() == Some(code) && texts.iter().all(holds) {
            return Ok(said);
        }
        Err(format!("`{line}` should exit with {code} and {texts:?}; {}:\n{said}", output.status))
    }

    fn all(&self, lines: &[&str]) -> Result {
        lines.iter().try_for_each(|line| self.expect(line, 0, &[]).map(drop))
    }

    /// Applies a plan that has `texts`, and returns the id of the run.
    fn undo(&self, arguments: &str, texts: &[&str], code: i32) -> Result<String> {
        self.apply(arguments, &self.expect(&format!("undo {arguments}"), 0, texts)?, code)
    }

    fn apply(&self, arguments: &str, plan: &str, code: i32) -> Result<String> {
        let hash = plan.split_once("--plan-hash ").and_then(|(_, rest)| rest.get(..12)).ok_or(plan)?;
        let done =
            self.expect(&format!("undo {arguments} --watch 0s -w json --apply --plan-hash {hash}"), code, &[])?;
        Ok(first_json(&done)?["id"].to_string())
    }

    fn compact(&self) -> Result {
        let revision = &first_json(&self.expect("put clock 1 -w json", 0, &[])?)?["header"]["revision"];
        self.all(&[&format!("compact {revision}")])
    }

    /// Writes an object, whose key is also its UID.
    fn put(&self, key: &str, mut object: Value) -> Result {
        object["metadata"]["uid"] = key.into();
        self.all(&[&format!("put /registry/{key} {object}")])
    }
}

fn first_json(text: &str) -> Result<Value> {
    serde_json::from_str(text.lines().next().unwrap_or_default()).map_err(|error| format!("{error}: {text}"))
}

/// Keys from the cluster's past come back too, after a compaction and a crash.
fn from_history(dolmen: &mut Etcd) -> Result {
    let get = format!("get --prefix {PAST_KEYS}");
    dolmen.all(&[&format!("put {PAST_KEYS}new 1")])?;
    let before = dolmen.expect(&get, 0, &["new"])?;
    let revision = dolmen.revision()?;
    dolmen.all(&[&format!("del --prefix {PAST_KEYS}")])?;
    dolmen.compact()?;
    dolmen.cluster.kill();
    dolmen.cluster.restart()?;
    dolmen.undo(&format!("--prefix {PAST_KEYS} --at rev:{revision}"), &[], 0)?;
    let after = dolmen.expect(&get, 0, &[])?;
    if after == before { Ok(()) } else { Err(format!("undo has restored {after:?}, not {before:?}")) }
}

/// Only missing keys are written, and a revert takes only those that nobody has changed.
fn plain_keys(etcd: &mut Etcd) -> Result {
    const APP: &str = "--from plain.db --prefix /app/";
    etcd.all(&["put /app/a 1", "put /app/b 2", "put /app/c 3", "put /other 4", "snapshot save plain.db"])?;
    etcd.all(&["del /app/a /app/c", "put /app/c 30", "put /app/d 40", "del /other"])?;
    etcd.compact()?;
    etcd.expect("undo", 1, &["--from SNAPSHOT"])?;
    etcd.expect("undo --from plain.db", 0, &["2  --prefix /app/", "other", "!warning"])?;
    etcd.expect("undo --from plain.db --prefix /ap/", 1, &["nothing of that name"])?;
    etcd.expect(&format!("undo {APP} --exclude /app/x"), 1, &["no row or key"])?;
    etcd.expect(&format!("undo {APP} --exact"), 1, &["only creates"])?;
    let run = etcd.undo(APP, &["deleted on purpose", "1 changed since", "!--exact"], 0)?;
    etcd.expect("get / --prefix --print-value-only", 0, &["1\n2\n30\n40\n", "!\n4\n"])?;
    etcd.expect(&format!("undo {APP}"), 0, &["Nothing to do", "1 changed since"])?;
    etcd.all(&["put /app/b 20"])?;
    etcd.compact()?;
    let revert = etcd.undo(&format!("--revert {run}"), &[], 3)?;
    etcd.expect("get / --prefix --print-value-only", 0, &["20\n30\n40\n", "!1"])?;
    etcd.expect(&format!("undo --revert {revert}"), 1, &["it deleted keys"]).map(drop)
}

/// A run that cannot write one value is continued after a compaction, and then reverted as a whole.
fn interrupted(etcd: &mut Etcd) -> Result {
    // More than the first page of a read.
    (0..40)
        .try_for_each(|at| etcd.all(&[&format!("put /many/{at} {}", "v".repeat(if at == 7 { 9000 } else { 1 }))]))?;
    etcd.all(&["snapshot save many.db", "del --prefix /many/"])?;
    let run = etcd.undo("--from many.db --prefix /many/ --max-request-bytes 4000", &[], 3)?;
    etcd.compact()?;
    let resume = format!("--continue {run}");
    etcd.apply(&resume, &etcd.expect(&format!("undo {resume}"), 1, &["+ /many/7"])?, 0)?;
    etcd.expect("undo list", 0, &["40 of 40 keys", "!not ended"])?;
    etcd.undo(&format!("--revert {run}"), &["40 created since"], 0)?;
    etcd.expect("get --prefix /many/", 0, &["!many"]).map(drop)
}

/// Jobs stay out, grants are named, and the checks see other namespaces.
fn objects(etcd: &mut Etcd) -> Result {
    const SHOP: &str = "--from objects.db --namespace shop";
    let (service, marked) =
        (json!({"spec": {"clusterIP": "10.0.0.7"}}), json!({"metadata": {"deletionTimestamp": "2026"}}));
    let owned_by =
        |kind, name, uid| json!({"metadata": {"ownerReferences": [{"kind": kind, "name": name, "uid": uid}]}});
    let objects = [
        ("namespaces/shop", json!({})),
        ("jobs/shop/bill", json!({})),
        ("pods/shop/bill-x2k4z", owned_by("Job", "bill", "jobs/shop/bill")),
        ("rolebindings/shop/leaver", json!({})),
        ("services/specs/shop/web", service.clone()),
        ("deployments/blog/web", json!({"spec": 1})),
        ("apiextensions.k8s.io/customresourcedefinitions/widgets.example.org", json!({})),
        ("example.org/widgets/blog/w", json!({})),
        ("configmaps/blog/owned", owned_by("Widget", "w", "example.org/widgets/blog/w")),
    ];
    objects.iter().try_for_each(|(key, object)| etcd.put(key, object.clone()))?;
    etcd.put("namespaces/kube-system", json!({}))?;
    etcd.put("namespaces/blog", json!({}))?;
    etcd.all(&[
        "put /registry/secrets/shop/a k8s:enc:aescbc:v1:new:1",
        "put /registry/secrets/shop/b k8s:enc:aescbc:v1:old:1",
    ])?;
    etcd.all(&[
        "snapshot save objects.db",
        "del --prefix /registry/secrets/",
        "put /registry/secrets/blog/c k8s:enc:aescbc:v1:new:2",
    ])?;
    etcd.put("rolebindings/shop/leaver", marked.clone())?;
    etcd.expect("undo --from objects.db /registry/rolebindings/shop/leaver", 3, &["being deleted"])?;
    etcd.put("namespaces/shop", marked)?;
    etcd.expect(&format!("undo {SHOP} --wait 1ms"), 1, &["still deleting"])?;
    etcd.expect("undo --from objects.db /registry/secrets/shop/a --wait 0s", 1, &["still deleting"])?;
    objects.iter().try_for_each(|(key, _)| etcd.all(&[&format!("del /registry/{key}")]))?;
    etcd.expect("undo --from objects.db /registry/secrets/shop/a", 1, &["namespace shop of these objects"])?;
    etcd.put("services/specs/blog/new", service)?;

    etcd.expect("undo --from objects.db", 0, &["--namespace shop", "--crd widgets.example.org", "!warning"])?;
    etcd.expect(
        "undo --from objects.db --crd widgets.example.org",
        0,
        &["3 deleted since", "+ /registry/configmaps/blog/owned"],
    )?;
    etcd.expect(&format!("undo {SHOP} --include /registry/jobs/shop/"), 0, &["+ /registry/jobs/shop/bill"])?;
    etcd.undo(SHOP, &["leaver  (GRANTS ACCESS)", "may have run since): bill", "cluster IP 10.0.0.7", "key old"], 3)?;
    etcd.expect("get --prefix /registry/ --keys-only", 0, &["leaver", "shop/a", "!shop/b", "!shop/web"])?;

    let revert = format!("--revert {}", etcd.undo("--from objects.db /registry/deployments/blog/web", &[], 0)?);
    etcd.put("deployments/blog/web", json!({"spec": 2}))?;
    etcd.expect(&format!("undo {revert}"), 3, &["changed since the run"])?;
    etcd.put("deployments/blog/web", json!({"spec": 1, "status": 1}))?;
    etcd.compact()?;
    etcd.undo(&revert, &["- /registry/deployments/blog/web"], 0).map(drop)
}

/// A release may have its records in another namespace, and old records must not overrule a new installation.
fn releases(etcd: &mut Etcd) -> Result {
    const RECORD: &str = "secrets/kube-system/sh.helm.release.v1.web.v";
    let annotations = json!({"meta.helm.sh/release-name": "web", "meta.helm.sh/release-namespace": "blog"});
    etcd.put("configmaps/blog/web", json!({"metadata": {"annotations": annotations}}))?;
    etcd.put("configmaps/blog/unrelated", json!({}))?;
    // Without it, all remaining Secrets would be encrypted, and the records unreadable.
    etcd.put("secrets/blog/plain", json!({}))?;
    etcd.put(&format!("{RECORD}20"), json!({}))?;
    etcd.put(&format!("{RECORD}21"), json!({}))?;
    etcd.all(&[
        "snapshot save helm.db",
        "del --prefix /registry/configmaps/",
        &format!("del --prefix /registry/{RECORD}"),
    ])?;
    etcd.expect("undo --from helm.db", 0, &["--helm-release web --namespace kube-system"])?;
    // A restored record is no new installation.
    etcd.undo(&format!("--from helm.db /registry/{RECORD}20"), &[], 0)?;
    etcd.expect(
        "undo --from helm.db --helm-release web",
        0,
        &["+ /registry/configmaps/blog/web", "+ /registry/secrets"],
    )?;
    etcd.put(&format!("{RECORD}1"), json!({}))?;
    etcd.expect("undo --from helm.db", 0, &["!--helm-release"])?;
    etcd.expect("undo --from helm.db --helm-release web", 0, &["!+ /registry/secrets", "!unrelated"]).map(drop)
}

/// A release is not back while an encrypted Secret in its namespace is missing, unless the user has excluded that.
fn encrypted_release(etcd: &mut Etcd) -> Result {
    const KEYS: [&str; 3] = ["blog/sh.helm.release.v1.db.v1", "blog/password", "shop/revoked"];
    KEYS.iter().try_for_each(|key| etcd.all(&[&format!("put /registry/secrets/{key} k8s:enc:aescbc:v1:new:1")]))?;
    etcd.all(&["snapshot save secret.db"])?;
    for (flag, code) in
        [("", 3), (" --exclude /registry/secrets/blog/password", 0), (" --include /registry/secrets/blog/", 0)]
    {
        KEYS.iter().try_for_each(|key| etcd.all(&[&format!("del /registry/secrets/{key}")]))?;
        etcd.undo(&format!("--from secret.db --helm-release db{flag}"), &[], code)?;
    }
    etcd.expect("get --prefix /registry/secrets/ --keys-only", 0, &["password", "!revoked"]).map(drop)
}

/// Objects in other namespaces show what the API server can read.
fn formats(etcd: &mut Etcd) -> Result {
    const UNDO: &str = "undo --from formats.db /registry/limitranges/blog/a";
    etcd.put("limitranges/blog/a", json!({"apiVersion": "v1"}))?;
    etcd.all(&["snapshot save formats.db", "del /registry/limitranges/blog/a"])?;
    etcd.expect(UNDO, 0, &["+ /registry/limitranges/blog/a", "cannot confirm that the API server"])?;
    etcd.all(&["put /registry/limitranges/other/b k8s:enc:aescbc:v1:new:1"])?;
    etcd.expect(UNDO, 3, &["not encrypted, unlike newer objects", "--force"]).map(drop)
}

/// The database of a member that is down serves as a snapshot, and the snapshot of another cluster is noticed.
fn files(etcd: &mut Etcd) -> Result {
    let other = Etcd::start(etcd.world, "other", 1)?;
    other.expect("undo --from plain.db --prefix /app/", 0, &["another cluster: none of its members"])?;
    other.all(&[r#"put /registry/namespaces/kube-system {"metadata":{"uid":"other"}}"#])?;
    other.expect("undo --from objects.db", 0, &["another cluster: its namespace kube-system"])?;
    other.all(&["put /registry/secrets/blog/c k8s:enc:aescbc:v1:new:3"])?;
    other.expect("undo --from objects.db --namespace shop", 0, &["key new): skip", "!+ /registry/secrets"])?;
    // This installation is newer than the snapshot, although its revision is lower.
    other.put("namespaces/blog", json!({}))?;
    other.put("secrets/kube-system/sh.helm.release.v1.web.v1", json!({}))?;
    other.expect("undo --from helm.db --helm-release web", 0, &["web.v21", "!+ /registry/secrets"])?;

    const FROM: &str = "--from own/m2/member/snap/db /app/d";
    etcd.expect(&format!("undo {FROM}"), 128, &["a running etcd"])?;
    etcd.cluster.stop_one(2);
    crate::wait::until(std::time::Duration::from_secs(60), || etcd.all(&["del /app/d"]))?;
    etcd.undo(FROM, &["no checksum", "!another cluster"], 0)?;
    etcd.expect("get /app/d", 0, &["40"]).map(drop)
}
