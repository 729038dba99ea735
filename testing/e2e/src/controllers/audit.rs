//! Judges undo by kube-apiserver's audit log, which knows who made each change. The store does not.
//!
//! Five users make ten kinds of mistakes at the same time, in an order drawn from a seed. Just before and after each, a
//! colleague revokes access and deletes or edits objects on purpose. Then the mistakes are undone one by one. No run may
//! write a key that its plan did not show, or revert another user's change outside the mistake's namespace.

mod kinds;
mod log;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use self::kinds::{KINDS, Kind};
use crate::control_plane::{self, ControlPlane, PATIENCE};
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::wait;

pub const NAME: &str = "audit-log";
const USERS: usize = 5;
/// Number of mistakes whose first plan must be complete. The others may need the rows that it offers.
const COMPLETE_AT_ONCE: usize = 45;
/// The resources that are compared, besides the custom ones.
const RESOURCES: &str =
    "namespaces,configmaps,secrets,services,deployments,replicasets,rolebindings,clusterroles,clusterrolebindings,crds";

type Keys = BTreeSet<String>;
/// The identity and content of objects, by key.
type State = BTreeMap<String, Value>;

struct Mistake {
    /// The name of its namespace and its user. The names of its objects elsewhere contain it.
    name: String,
    kind: &'static Kind,
    /// The colleague's commands.
    before: Vec<&'static str>,
    after: Vec<&'static str>,
}

/// The mistakes of all users, those of each in the order in which they are made.
fn draw(mut state: u64) -> Vec<Mistake> {
    let mut below = |bound: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % bound
    };
    let mut all = Vec::new();
    for _ in 0..USERS {
        let mut order: Vec<&Kind> = KINDS.iter().collect();
        (1..order.len()).for_each(|at| order.swap(at, below(at + 1)));
        for kind in order {
            let (mut before, mut after) = (Vec::new(), Vec::new());
            for commands in [kinds::ELSEWHERE, kinds::IN_NAMESPACE] {
                let is_gone_after = kind.deletes_namespace && commands == kinds::IN_NAMESPACE;
                let turn = if is_gone_after || below(2) == 0 { &mut before } else { &mut after };
                turn.push(commands[below(commands.len())]);
            }
            all.push(Mistake { name: format!("team{:02}", all.len()), kind, before, after });
        }
    }
    all
}

pub fn run(server: &Path, dir: &Path, seed: u64) -> Result {
    if control_plane::skips_without_helm() {
        return Ok(());
    }
    println!("to repeat: cargo xtask scenarios controllers::{NAME} --seed {seed}");
    let mistakes = draw(seed);
    run::make_dir(dir)?;
    run::place(server, &dir.join("etcd"))?;
    let store = Cluster::start(&dir.join("etcd"), 1, &dir.join("store"), &[])?;
    let mut plane = ControlPlane::start_with(store, server, dir, &[], log::enable(dir)?)?;
    kinds::install(&plane, dir, &mistakes.iter().map(|it| (it.name.as_str(), it.kind)).collect::<Vec<_>>())?;
    plane.start_controllers(&["--leader-elect=false", "--kube-api-qps=200"])?;
    let mut before = at_rest(&plane)?;
    let since = plane.etcdctl("get none")?["header"]["revision"].as_i64().ok_or("no revision")? + 1;

    std::thread::scope(|threads| {
        let work = |own: &[Mistake]| own.iter().try_for_each(|mistake| mistake.make(&plane));
        let users: Vec<_> = mistakes.chunks(KINDS.len()).map(|own| threads.spawn(move || work(own))).collect();
        users.into_iter().try_for_each(|user| user.join().map_err(|_| "a user has panicked".to_owned())?)
    })?;
    let damaged = at_rest(&plane)?;
    let mut authors = BTreeMap::new();
    for (key, (user, is_deletion)) in log::authors(dir)? {
        match before.get_mut(&key).filter(|_| !is_deletion && !damaged.contains_key(&key)) {
            // It went with its namespace after the colleague's edit, and has to come back with that edit.
            Some(expected) => expected["data"] = kinds::edited_data(),
            None => _ = authors.insert(key, user),
        }
    }
    for key in before.keys().chain(damaged.keys()).filter(|key| before.get(*key) != damaged.get(*key)) {
        // What no user has changed, Kubernetes has deleted because of a mistake.
        let cause = mistakes.iter().find(|it| key.contains(&it.name)).ok_or(format!("nobody has changed {key}"))?;
        authors.entry(key.clone()).or_insert(cause.name.clone());
    }

    let mut judge = Judge { plane: &plane, authors: &authors, since, at_once: 0, in_namespace: 0, faults: Vec::new() };
    for mistake in &mistakes {
        if let Err(fault) = judge.undo(mistake) {
            judge.faults.push(format!("{} ({}): {fault}", mistake.name, mistake.kind.name));
        }
    }
    let (Judge { at_once, in_namespace, mut faults, .. }, after) = (judge, at_rest(&plane)?);
    let mistaken: Vec<_> = authors.iter().filter(|(_, user)| *user != kinds::COLLEAGUE).map(|(key, _)| key).collect();
    let differing = mistaken.iter().filter(|key| before.get(**key) != after.get(**key));
    faults.extend(differing.map(|key| format!("{key} is not as it was")));
    println!(
        "{} mistakes changed {} objects; {at_once} first plans were complete. Of {} deliberate changes, {in_namespace} were \
         shown and reverted with a mistake in their namespace",
        mistakes.len(),
        mistaken.len(),
        authors.len() - mistaken.len(),
    );
    faults.extend((at_once < COMPLETE_AT_ONCE).then(|| format!("only {at_once} first plans were complete")));
    if faults.is_empty() { Ok(()) } else { Err(faults.join("\n")) }
}

impl Mistake {
    fn fill(&self, template: &str) -> String {
        template.replace("TEAM", &self.name)
    }

    fn make(&self, plane: &ControlPlane) -> Result {
        let run_as = |user: &str, command: &str| {
            let flag = if command.starts_with("helm") { ["kube-as-user", "kube-as-group"] } else { ["as", "as-group"] };
            plane.run(&format!("{} --{}={user} --{}=system:masters", self.fill(command), flag[0], flag[1])).map(drop)
        };
        self.before.iter().try_for_each(|command| run_as(kinds::COLLEAGUE, command))?;
        run_as(&self.name, self.kind.command)?;
        self.after.iter().try_for_each(|command| run_as(kinds::COLLEAGUE, command))
    }
}

struct Judge<'a> {
    plane: &'a ControlPlane,
    /// The user behind the change of each key.
    authors: &'a BTreeMap<String, String>,
    /// The revision at which the users began.
    since: i64,
    /// Number of complete first plans.
    at_once: usize,
    /// Number of the colleague's changes that were reverted within the rules.
    in_namespace: usize,
    faults: Vec<String>,
}

impl Judge<'_> {
    /// Acts as an operator who knows what is lost, but reads no plan for what is too much in it.
    fn undo(&mut self, mistake: &Mistake) -> Result {
        let lost: Keys = self.authors.iter().filter(|it| *it.1 == mistake.name).map(|it| it.0.clone()).collect();
        if lost.is_empty() {
            return Err("the audit log has no change by its user".to_owned());
        }
        let mut command = self.first_command(mistake)?;
        let mut plan = self.plane.etcdctl(&command)?;
        let missing = &lost - &shown(&plan);
        if missing.is_empty() {
            self.at_once += 1;
        } else {
            println!("{} ({}): the first plan lacks {missing:?}", mistake.name, mistake.kind.name);
            // A row of a shared folder also names the objects of others, so the operator picks from it.
            let offered: Keys = items(&plan["left_out"]).flat_map(|row| items(&row["keys"])).map(key).collect();
            command.extend(offered.intersection(&missing).map(|key| format!(" --include {key}")));
            plan = self.plane.etcdctl(&command)?;
        }
        let hash = plan["plan_hash"].as_str().unwrap_or_default();
        let done = self.plane.etcdctl(&format!("{command} --apply --plan-hash {hash}"))?;
        let (written, shown) = (self.written(done["id"].as_i64().ok_or(format!("no run: {done}"))?)?, shown(&plan));

        let mut faults: Vec<_> = written.difference(&shown).map(|key| format!("wrote {key} unannounced")).collect();
        faults.extend(lost.difference(&written).map(|key| format!("did not restore {key}")));
        for key in written.difference(&lost) {
            match (self.authors.get(key), key.contains(&format!("/{}/", mistake.name))) {
                // Kubernetes had generated it for the lost objects.
                (None, _) if key.contains(&mistake.name) => {}
                (Some(_), true) if !mistake.kind.has_evidence => self.in_namespace += 1,
                (user, _) => faults.push(format!("wrote {key}, a change by {}", user.map_or("Kubernetes", |it| it))),
            }
        }
        if faults.is_empty() { Ok(()) } else { Err(format!("`{command}` {}", faults.join(", "))) }
    }

    fn first_command(&self, mistake: &Mistake) -> Result<String> {
        const UNDO: &str = "undo --wait 0s --watch 0s";
        let arguments = mistake.fill(mistake.kind.undo).replace("SINCE", &self.since.to_string());
        let mut command = format!("{UNDO} {arguments}");
        if arguments.starts_with('/') {
            command = format!("{UNDO} --deletion {}", self.plane.etcdctl(&command)?["deletion"]);
        } else if arguments.contains("--since") {
            let listed = self.plane.etcdctl(&command)?;
            command.extend(items(&listed["edits"]).map(|edit| format!(" --include {}", key(&edit["key"]))));
        }
        Ok(command)
    }

    /// The keys that share a revision with the record of a run.
    fn written(&self, run: i64) -> Result<Keys> {
        let lines = self.plane.etcdctl_text(&format!("history --since rev:{run} --prefix "))?;
        let mut by_revision = BTreeMap::<_, Keys>::new();
        for line in lines.lines() {
            let change: Value = serde_json::from_str(line).map_err(|error| format!("history: {error}"))?;
            by_revision.entry(change["revision"].as_i64()).or_default().insert(key(&change["key"]));
        }
        by_revision.retain(|_, keys| keys.remove(&format!("dolmen/undo/{run}")));
        Ok(by_revision.into_values().flatten().collect())
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn key(encoded: &Value) -> String {
    String::from_utf8_lossy(&STANDARD.decode(encoded.as_str().unwrap_or_default()).unwrap_or_default()).into_owned()
}

fn shown(plan: &Value) -> Keys {
    items(&plan["rows"]).flat_map(|row| items(&row["keys"])).map(key).collect()
}

/// The state, once it stays the same and each Deployment has its ReplicaSet, and no other.
fn at_rest(plane: &ControlPlane) -> Result<State> {
    let mut last = State::new();
    wait::until(PATIENCE, || {
        std::thread::sleep(Duration::from_secs(3));
        let earlier = std::mem::replace(&mut last, state(plane)?);
        let count = |folder: &str| last.keys().filter(|key| key.contains(folder)).count();
        let is_at_rest = earlier == last && count("/deployments/") == count("/replicasets/");
        if is_at_rest { Ok(earlier) } else { Err("the objects keep changing".to_owned()) }
    })
}

fn state(plane: &ControlPlane) -> Result<State> {
    let custom = plane.kubectl("get crds -o jsonpath={.items[*].metadata.name}")?;
    let resources: Vec<&str> = custom.split_whitespace().chain([RESOURCES]).collect();
    let list: Value = serde_json::from_str(&plane.kubectl(&format!("get -A -o json {}", resources.join(",")))?)
        .map_err(|error| format!("kubectl get: {error}"))?;
    let entry = |object: &Value| {
        let (metadata, resource) = (&object["metadata"], format!("{}s", object["kind"].as_str()?.to_lowercase()));
        let name = metadata["name"].as_str().filter(|name| *name != "kube-root-ca.crt")?;
        let group = object["apiVersion"].as_str()?.split('/').next()?;
        let key = log::key(group, &resource, metadata["namespace"].as_str(), name);
        let mut content: Value =
            ["spec", "data", "subjects"].map(|field| (field, object[field].clone())).into_iter().collect();
        content["identity"] = json!([metadata["uid"], metadata["deletionTimestamp"]]);
        key.contains("team").then_some((key, content))
    };
    Ok(items(&list["items"]).filter_map(entry).collect())
}
