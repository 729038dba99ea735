//! Somebody deletes a prefix and has it back, by the commands that people give: the tool as a process, against a server that
//! has compacted what was deleted.

use std::fs::File;
use std::io::Write;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dolmen_client::{Client, Config, Put, Watch};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

use crate::backups::{json, tool};
use crate::server::{PATIENCE, Server, Start};

/// Enough for an undo to be met on its way.
const KEYS: usize = 12_000;
const PREFIX: &str = "/app/";

/// A server whose keys below [`PREFIX`] were deleted, and the deletion compacted.
struct Robbed {
    server: Server,
    client: Client,
    scratch: tempfile::TempDir,
    /// The last revision at which they were there.
    before: i64,
}

fn key(at: usize) -> String {
    format!("{PREFIX}{at:05}")
}

/// As `etcdctl get` prints them.
fn all_keys() -> String {
    (0..KEYS).map(|at| format!("{}\nvalue {at}\n", key(at))).collect()
}

impl Robbed {
    async fn new() -> Self {
        let scratch = tempfile::tempdir().expect("a directory");
        let mut server = Start::on(&scratch.path().join("data")).spawn();
        server.wait_until_ready();
        let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
        for from in (0..KEYS).step_by(120) {
            let puts = (from..KEYS.min(from + 120)).map(|at| Put::new(key(at), format!("value {at}")));
            client.txn().then(puts).await.expect("a write");
        }
        let mut robbed = Self { server, client, scratch, before: 0 };
        assert_eq!(robbed.tell(&["del", "--prefix", PREFIX]), format!("{KEYS}\n"));
        let revision = robbed.client.get("a").await.expect("a read").header.expect("a header").revision;
        robbed.tell(&["compact", "--physical", &revision.to_string()]);
        robbed.before = revision - 1;
        robbed
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
        command.args(["ctl", "--endpoints", &self.server.client[0].address.to_string()]).args(words);
        command
    }

    /// The exit code, and what was printed.
    fn run(&self, words: &[&str]) -> (Option<i32>, String, String) {
        let output = self.command(words).output().expect("the tool starts");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    }

    fn tell(&self, words: &[&str]) -> String {
        let (code, out, errors) = self.run(words);
        assert_eq!(code, Some(0), "{words:?}: {out}{errors}");
        out
    }

    /// The words of an undo, and the hash of its plan.
    fn planned<'w>(&self, words: &[&'w str]) -> (Vec<&'w str>, String) {
        let plan = self.tell(words);
        let (_, hash) = plan.split_once("--plan-hash ").unwrap_or_else(|| panic!("no plan: {plan}"));
        let hash = hash.split(' ').next().unwrap_or_default().to_owned();
        ([words, &["--apply", "--plan-hash"]].concat(), hash)
    }

    fn carry_out(&self, words: &[&str]) -> String {
        let (words, hash) = self.planned(words);
        self.tell(&[&words[..], &[&hash]].concat())
    }

    async fn watch(&self) -> dolmen_client::Watcher {
        let mut watcher = self.client.watch([Watch::new(PREFIX).prefix()]);
        let created = watcher.next().await.expect("an answer").expect("a watch");
        assert!(created.created);
        watcher
    }

    /// Starts to undo, and returns as soon as a watcher sees of it.
    async fn undo_begins(&self) -> Child {
        let at = format!("rev:{}", self.before);
        let (words, hash) = self.planned(&["undo", "--prefix", PREFIX, "--at", &at]);
        let mut watcher = self.watch().await;
        let mut command = self.command(&[&words[..], &[&hash]].concat());
        let undo = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the tool starts");
        let first = watcher.next().await.expect("an answer").expect("events");
        assert!(!first.events.is_empty());
        undo
    }
}

#[tokio::test]
async fn a_deleted_prefix_comes_back_after_a_compaction_and_a_restart() {
    let mut robbed = Robbed::new().await;
    let changes = robbed.tell(&["history", &key(7)]);
    assert!(
        changes.contains("created, 7 bytes") && changes.lines().last().is_some_and(|last| last.contains("deleted"))
    );
    // The past outlives the process.
    robbed.server.kill();
    let data = robbed.scratch.path().join("data");
    let mut again = Start { ports: Some(robbed.server.ports()), ..Start::on(&data) }.spawn();
    again.wait_until_ready();
    robbed.server = again;

    let at = format!("rev:{}", robbed.before);
    let points = robbed.tell(&["restore", "points"]);
    let found = points.lines().find(|line| line.contains("mass delete")).unwrap_or_else(|| panic!("none: {points}"));
    assert!(found.contains(&format!(" {KEYS}  {PREFIX} ")) && found.ends_with(&format!("--at {at}")), "{found}");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX, "--at", &at]), all_keys());
    assert_eq!(robbed.tell(&["get", &key(7), "--at", &at, "--keys-only"]), format!("{}\n\n", key(7)));
    let counted = robbed.tell(&["get", "--prefix", PREFIX, "--at", &at, "--count-only", "-w", "fields"]);
    assert!(counted.contains(&format!("\"Count\" : {KEYS}\n")) && !counted.contains("\"Key\""), "{counted}");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), "");

    let undo = ["undo", "--prefix", PREFIX, "--at", &at];
    let (code, _, errors) = robbed.run(&[&undo[..], &["--apply", "--plan-hash", "000000000000"]].concat());
    assert!(code == Some(1) && errors.contains("the keys changed after this plan"), "{code:?}: {errors}");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), "");

    let mut watcher = robbed.watch().await;
    let said = robbed.carry_out(&undo);
    assert!(said.starts_with(&format!("Restored {KEYS} keys.")), "{said}");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), all_keys());
    let mut seen = 0;
    while seen < KEYS {
        seen += watcher.next().await.expect("an answer").expect("events").events.len();
    }

    // And away again, but for what has changed since.
    let runs = robbed.tell(&["undo", "list"]);
    let id = runs.split(' ').next().unwrap_or_default();
    assert!(runs.contains(&format!("{KEYS} of {KEYS} keys")) && runs.lines().count() == 1, "{runs}");
    robbed.tell(&["put", &key(3), "since"]);
    let (revert, hash) = robbed.planned(&["undo", "--revert", id]);
    let (code, out, errors) = robbed.run(&[&revert[..], &[&hash]].concat());
    let kept = format!("not reverted, because it has changed since the run: {}\n", key(3));
    assert!(code == Some(3) && out.starts_with(&format!("Deleted {} keys. Incomplete", KEYS - 1)), "{out}{errors}");
    assert!(errors.starts_with(&kept) && errors.contains("undo --exact KEY --at=rev:"), "{errors}");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), format!("{}\nsince\n", key(3)));
    robbed.server.is_well();
}

/// Whether any file below a folder holds these bytes.
fn is_on_disk(folder: &Path, word: &[u8]) -> bool {
    std::fs::read_dir(folder).expect("a folder").flatten().any(|entry| {
        let path = entry.path();
        if path.is_dir() {
            return is_on_disk(&path, word);
        }
        std::fs::read(&path).is_ok_and(|bytes| bytes.windows(word.len()).any(|at| at == word))
    })
}

#[tokio::test]
async fn what_is_purged_is_gone_for_good() {
    let mut robbed = Robbed::new().await;
    let data = robbed.scratch.path().join("data");
    let store = data.join("member/store");
    for words in [&["put", "secret", "correct horse"][..], &["put", "secret", "battery staple"], &["del", "secret"]] {
        robbed.tell(words);
    }
    robbed.tell(&["put", "secret/kept", "and changed"]);
    assert!(robbed.tell(&["history", "--values", "secret"]).contains("correct horse"));

    let said = robbed.tell(&["history", "purge", "secret"]);
    assert_eq!(said, "- secret  2 values, 27 B\nForgotten: 2 values of 1 key, 27 B, by 1 of 1 member.\n");
    let at = format!("rev:{}", robbed.before);
    for restart in [false, true] {
        if restart {
            robbed.server.kill();
            let mut again = Start { ports: Some(robbed.server.ports()), ..Start::on(&data) }.spawn();
            again.wait_until_ready();
            robbed.server = again;
        }
        for gone in ["correct horse", "battery staple"] {
            assert!(!is_on_disk(&store, gone.as_bytes()), "{gone}");
        }
        assert_eq!(robbed.tell(&["history", "secret"]), "");
        assert_eq!(robbed.tell(&["get", "secret/kept"]), "secret/kept\nand changed\n");
        // All else still has its past.
        assert_eq!(robbed.tell(&["get", "--prefix", PREFIX, "--at", &at]), all_keys());
    }
    assert!(robbed.tell(&["history", "purge", "secret"]).starts_with("Nothing to forget"));
    // That it is compacted already is nobody's concern.
    robbed.tell(&["put", "secret", "new"]);
    robbed.tell(&["del", "secret"]);
    let later: serde_json::Value = serde_json::from_str(&robbed.tell(&["put", "a", "", "-w", "json"])).expect("JSON");
    robbed.tell(&["compact", &later["header"]["revision"].to_string()]);
    let (code, _, errors) = robbed.run(&["history", "purge", "secret"]);
    assert_eq!((code, &*errors), (Some(0), ""));
    assert!(robbed.tell(&["get", "--prefix", "dolmen/purge/"]).contains(r#""key":"c2VjcmV0""#));
}

#[tokio::test]
async fn history_is_shown_although_an_endpoint_does_not_answer() {
    let robbed = Robbed::new().await;
    let status = robbed.tell(&["history", "status"]);
    assert!(status.starts_with("ENDPOINT ") && status.lines().count() == 2, "{status}");

    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let endpoints = format!("{},{}", silent.local_addr().expect("bound"), robbed.server.client[0].address);
    let (begin, at) = (Instant::now(), format!("rev:{}", robbed.before));
    let words = ["--endpoints", &endpoints, "--command-timeout", "1m", "get", &key(7), "--at", &at];
    assert_eq!(robbed.tell(&words), format!("{}\nvalue 7\n", key(7)));
    assert!(begin.elapsed() < Duration::from_secs(30), "{:?}", begin.elapsed());
    let (code, out, errors) = robbed.run(&["--endpoints", &endpoints, "--command-timeout", "2s", "history", "status"]);
    assert!(
        code != Some(0) && out.lines().count() == 2 && errors.contains("Failed to get the history"),
        "{out}{errors}"
    );
}

#[tokio::test]
async fn a_branch_shows_the_past_and_leaves_the_original_alone() {
    let robbed = Robbed::new().await;
    let [data, copy] = ["data", "copy"].map(|name| robbed.scratch.path().join(name));
    let mut branch = Command::new(env!("CARGO_BIN_EXE_dolmen"));
    branch.args(["utl", "branch", "--at", &format!("rev:{}", robbed.before), "--data-dir"]).arg(&data);
    branch.arg("--to").arg(&copy);
    let said = branch.output().expect("the tool starts");
    assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));

    let mut server = Start::on(&copy).spawn();
    server.wait_until_ready();
    let scratch = tempfile::tempdir().expect("a directory");
    let branched = Robbed { server, scratch, client: robbed.client.clone(), before: 0 };
    assert_eq!(branched.tell(&["get", "--prefix", PREFIX]), all_keys());
    branched.tell(&["put", &key(0), "what if"]);
    branched.tell(&["defrag"]);
    let members = |robbed: &Robbed| robbed.tell(&["member", "list"]);
    assert!(members(&branched).lines().count() == 1 && members(&branched) != members(&robbed));

    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), "");
    let at = format!("rev:{}", robbed.before);
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX, "--at", &at]), all_keys());
    let again = branch.output().expect("the tool starts");
    assert!(!again.status.success() && String::from_utf8_lossy(&again.stderr).contains("not empty"));
}

#[tokio::test]
async fn what_somebody_writes_during_an_undo_is_kept_and_named() {
    let robbed = Robbed::new().await;
    let undo = robbed.undo_begins().await;
    let last = key(KEYS - 1);
    robbed.client.put(last.clone(), "mine").await.expect("a write");
    let output = undo.wait_with_output().expect("our child");
    let errors = String::from_utf8_lossy(&output.stderr);
    let (errors, hint) = errors.split_once("hint: ").expect("a remedy");
    assert!(hint.contains(" undo --exact KEY --at=rev:"), "{hint}");
    assert_eq!(
        (output.status.code(), errors),
        (Some(3), &*format!("not restored, because another client wrote it first: {last}\n"))
    );
    let expected = all_keys().replace(&format!("value {}\n", KEYS - 1), "mine\n");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), expected);
}

#[tokio::test]
async fn an_undo_that_was_killed_goes_on() {
    let robbed = Robbed::new().await;
    let mut undo = robbed.undo_begins().await;
    undo.kill().expect("our child");
    undo.wait().expect("our child");
    let runs = robbed.tell(&["undo", "list"]);
    assert!(runs.contains("not ended"), "{runs}");
    let id = runs.split(' ').next().unwrap_or_default();
    assert!(robbed.tell(&["get", "--prefix", PREFIX]).len() < all_keys().len());
    let said = robbed.tell(&["undo", "--continue", id]);
    assert!(said.starts_with(&format!("Restored {KEYS} keys.")), "{said}");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), all_keys());
    let (code, _, errors) = robbed.run(&["undo", "--continue", id]);
    assert!(code == Some(1) && errors.contains("nothing is left to do"), "{code:?}: {errors}");
}

#[tokio::test]
async fn an_interrupted_undo_says_how_to_continue() {
    let robbed = Robbed::new().await;
    let undo = robbed.undo_begins().await;
    assert!(dolmen_harness::run::signal(undo.id(), rustix::process::Signal::INT));
    let output = undo.wait_with_output().expect("our child");
    let errors = String::from_utf8_lossy(&output.stderr);
    let resume = errors.split('`').nth(1).unwrap_or_else(|| panic!("no command: {errors}"));
    assert!(output.status.code() == Some(5) && resume.contains("undo --continue "), "{errors}");
    assert!(Command::new("bash").args(["-c", resume]).output().expect("bash starts").status.success(), "{resume}");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), all_keys());
}

#[test]
fn without_a_moment_the_last_deletion_is_undone_under_any_prefix() {
    for (root, flag) in [("/registry", ""), ("/kubernetes.io", ""), ("/mine", " --etcd-prefix /mine")] {
        let server = Server::start();
        let endpoint = server.client[0].address.to_string();
        let ctl = |line: &str| dolmen(&[vec!["ctl", "--endpoints", &endpoint], line.split(' ').collect()].concat());
        let undo = format!("undo --namespace shop --wait 0s{flag}");
        let (code, _, errors) = ctl(&undo);
        assert!(code == Some(1) && errors.contains("no deletion"), "{errors}");
        for (value, key) in [("other", "other/a"), ("one", "shop/a"), ("", "shop/a"), ("two", "shop/a"), ("", "shop/a")]
        {
            let key = format!("{root}/secrets/{key}");
            ctl(&if value.is_empty() { format!("del {key}") } else { format!("put {key} {value}") });
        }
        assert!(ctl(&format!("restore points{flag}")).1.contains(&format!("{root}/*/shop/  <- deletion")), "{root}");
        let (_, plan, _) = ctl(&undo);
        assert!(plan.contains("at revision 5") && !plan.contains("Earlier:"), "the key was created again: {plan}");
        let hash = plan.split("--plan-hash ").nth(1).and_then(|rest| rest.split(' ').next()).expect("a hash");
        assert_eq!(ctl(&format!("{undo} --apply --plan-hash {hash}")).0, Some(0));
        assert_eq!(ctl(&format!("get --print-value-only {root}/secrets/shop/a")).1, "two\n");
    }
}

#[test]
fn a_run_of_an_older_release_continues_once_its_remainder_is_approved() {
    let server = Server::start();
    let endpoint = server.client[0].address.to_string();
    let ctl = |words: &[&str]| dolmen(&[&["ctl", "--endpoints", &endpoint], words].concat());
    let (key, pod) = ("/registry/pods/shop/bare", r#"{"metadata":{"uid":"1"}}"#);
    let run = r#"{"command":["undo","--at=rev:2","--namespace=shop"],"plan_hash":"7c2e01d9aa34","time_unix_millis":1,
                  "keys":1,"done":0,"kept":0,"ended":false}"#;
    for words in [&["put", key, pod][..], &["del", key], &["put", "dolmen/undo/3", run]] {
        let (code, _, errors) = ctl(words);
        assert_eq!(code, Some(0), "{words:?}: {errors}");
    }
    let (code, plan, errors) = ctl(&["undo", "--continue=3"]);
    assert!(code == Some(1) && plan.contains(key) && ctl(&["get", key]).1.is_empty(), "{plan}{errors}");
    let hash = errors.split(' ').find(|word| word.starts_with("--plan-hash=")).expect("a hint");
    assert_eq!(ctl(&["undo", "--continue=3", "--watch=0s", "--apply", hash]).0, Some(0));
    assert_eq!(ctl(&["get", key]).1, format!("{key}\n{pod}\n"));
    ctl(&["put", "dolmen/undo/3", &run.replace(r#""keys":1"#, r#""keys":2"#)]);
    let errors = ctl(&["undo", "--continue=3"]).2;
    let hash = errors.split(' ').find(|word| word.starts_with("--plan-hash=")).expect("a hint");
    let (code, _, errors) = ctl(&["undo", "--continue=3", "--watch=0s", "--apply", hash]);
    assert!(code == Some(3) && errors.contains("lacks 1 key"), "{errors}");
}

/// Runs `dolmen ctl` with arguments that are separated by blanks.
fn ctl_at(server: &Server, line: &str) -> (Option<i32>, String, String) {
    let endpoint = server.client[0].address.to_string();
    dolmen(&[vec!["ctl", "--endpoints", &endpoint], line.split(' ').collect()].concat())
}

#[test]
fn deletions_are_listed_and_restored_by_id_and_a_doubtful_choice_is_refused() {
    let server = Server::start();
    let ctl = |line: &str| ctl_at(&server, line);
    ["a/1", "a/2", "a/3", "a/4", "a/5", "b/1"].iter().for_each(|key| _ = ctl(&format!("put /app/{key} v")));
    ["del --prefix /app/", "put /app/a/other v", "del /app/a/other"].iter().for_each(|line| _ = ctl(line));
    let (_, list, _) = ctl("undo");
    assert!(
        list.contains("\n8 ") && list.contains("\n10 ") && ctl("restore points").1.contains("(--deletion 8)"),
        "{list}"
    );
    let (code, _, errors) = ctl("undo --prefix /app/a/");
    assert!(code == Some(1) && errors.contains("--deletion=8 ") && errors.contains("--deletion=10 "), "{errors}");
    for part in ["--deletion 8", "--at rev:7"] {
        let (_, plan, _) = ctl(&format!("undo --prefix /app/a/ {part}"));
        assert!(plan.contains("/app/b/@8  (1 key; the same deletion, outside the scope): 1\n"), "{plan}");
    }
    assert!(start_undo(&server, "--deletion 8").wait_with_output().expect("our child").status.success());
    assert_eq!(ctl("get --prefix /app/ --print-value-only").1, "v\n".repeat(6));
    assert!(ctl("undo --prefix /app/a/").1.contains("+ /app/a/other\n"), "the larger one is back");
    assert_eq!(["undo --deletion 9", "undo --helm-release web"].map(|line| ctl(line).0), [Some(1); 2]);
}

#[test]
fn a_repository_shows_its_deletions_without_a_member() {
    let scratch = tempfile::tempdir().expect("a directory");
    let repo = scratch.path().join("backups").display().to_string();
    let flags = ["--backup-repo", &repo, "--backup-rpo", "1s"];
    let mut server = Start { flags: &flags, ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    ["put /app/a v", "backup now --command-timeout 60s", "del /app/a"]
        .iter()
        .for_each(|line| _ = ctl_at(&server, line));
    let (begin, points) = (Instant::now(), || dolmen(&["ctl", "restore", "points", "--from", &repo]));
    while !points().1.contains("/app/  <- deletion; before it: --at rev:2\n") {
        assert!(begin.elapsed() < PATIENCE, "{:?}", points());
    }
    let (code, _, errors) = ctl_at(&server, &format!("undo --prefix /app/ --from {repo}"));
    assert!(code == Some(1) && errors.contains("give --at"), "{errors}");
    server.kill();
    assert!(points().1.contains("--at rev:2"));
}

/// Plans an undo, and starts to apply it.
fn start_undo(server: &Server, line: &str) -> Child {
    let endpoint = server.client[0].address.to_string();
    let undo = [vec!["ctl", "--endpoints", &endpoint, "undo", "--wait=0s"], line.split(' ').collect()].concat();
    let plan = json(&[&undo[..], &["-w", "json"]].concat());
    let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
    command.args(undo).args(["--apply", "--plan-hash", plan["plan_hash"].as_str().expect("a hash")]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the tool starts")
}

fn finish_undo(server: &Server, line: &str) -> String {
    let output = start_undo(server, &format!("--watch=0s {line}")).wait_with_output().expect("our child");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs commands that are separated by semicolons.
fn script(server: &Server, lines: &str) {
    lines.split(';').for_each(|line| assert_eq!(ctl_at(server, line).0, Some(0), "{line}"));
}

#[test]
fn rows_are_added_and_dropped_and_several_ids_and_keys_can_be_given() {
    let server = Server::start();
    script(&server, "put /a/job 1;put /a/x/k 2;put /a/y/k 3;put /b/k 4;put /c/k 5;put /d/k 6");
    script(&server, "del /a/job;del --prefix /a/;del /b/k;del /c/k;del /d/k");
    let values = || ctl_at(&server, "get --prefix / --print-value-only").1.replace('\n', "");
    assert!(ctl_at(&server, "undo").1.contains(" /a/* in one request\n"));
    for typo in ["--deletion 9 --exclude /a/z/", "--deletion 9 --include /b/@9", "/b/k /b/l"] {
        assert_eq!(ctl_at(&server, &format!("undo {typo}")).0, Some(1), "{typo}");
    }
    for (line, expected) in [
        ("--deletion 9 --exclude /a/y/ --include /b/@10", "24"),
        ("/a/job /c/k", "1245"),
        ("--deletion 9 --deletion 12", "123456"),
    ] {
        finish_undo(&server, line);
        assert!(finish_undo(&server, line).contains("Nothing to do"), "{line}");
        assert_eq!(values(), expected);
    }
}

#[test]
fn a_plan_takes_several_namespaces_sums_up_the_others_and_shows_its_age() {
    let (server, scratch) = (Server::start(), tempfile::tempdir().expect("a directory"));
    let file = scratch.path().join("saved.db").display().to_string();
    let keys = ["a", "b", "c", "d"].map(|namespace| format!("/registry/secrets/{namespace}/s"));
    keys.iter().for_each(|key| script(&server, &format!("put {key} v")));
    script(&server, r#"put /registry/leases/x/l {"spec":{"renewTime":"2020-01-02T03:00:00.000000Z"}}"#);
    script(&server, &format!("snapshot save {file}"));
    keys.iter().for_each(|key| script(&server, &format!("del {key}")));
    for (source, expected) in [
        ("", "\n  2 keys of deletions in other namespaces (-w json lists their rows): c d\n"),
        (" --at rev:6", "s ago):\n"),
        (&format!(" --from {file}"), "at revision 6 (2020-01-02 08:30:00 +05:30 (IST), "),
    ] {
        let undo = format!("undo --wait 0s{source} --namespace a --namespace");
        let (_, plan, errors) = ctl_at(&server, &format!("{undo} b"));
        assert!(plan.contains(" 2 deleted since") && plan.contains(expected), "{plan}{errors}");
        assert_eq!(ctl_at(&server, &format!("{undo} typo")).0, Some(1), "{source}");
    }
    assert!(finish_undo(&server, "--namespace a --namespace b").starts_with("Restored 2 keys."));
    assert!(ctl_at(&server, "undo list").1.contains("--namespace=a --namespace=b"));
}

#[test]
fn only_the_chosen_edits_are_reverted() {
    let server = Server::start();
    script(&server, "put /a/1 good;put /a/password old;put /a/1 bad;put /a/password hunter2;put /a/new bad");
    let list = ctl_at(&server, "undo --prefix /a/ --since rev:4").1;
    assert!(list.contains("/a/1  by 127.0.0.1\n    -good\n    +bad\n"), "{list}");
    assert!(list.ends_with("only listed with --with-leased.\n"), "{list}");
    assert!(!list.contains("hunter2") && !list.contains("--apply"), "{list}");
    let line = "--since rev:4 --include /a/ --exclude /a/password";
    assert!(finish_undo(&server, line).starts_with("Restored 1 key and deleted 1."));
    assert!(finish_undo(&server, line).contains("Nothing to do"));
    assert_eq!(ctl_at(&server, "get --prefix /a/ --print-value-only").1, "good\nhunter2\n");
}

#[test]
fn repeating_an_undo_neither_reverts_it_nor_goes_on_to_an_earlier_deletion() {
    for (mistake, listed, flag) in [
        (r#"put KEY {"metadata":{"uid":"1","deletionTimestamp":"2026"}}"#, "(1 Terminating)", ""),
        (r#"del KEY;put KEY {"metadata":{"uid":"2"}}"#, "/secrets/a/s", " --exact"),
    ] {
        let server = Server::start();
        let before = r#"put /registry/roles/a/r 1;del /registry/roles/a/r;put KEY {"metadata":{"uid":"1"}}"#;
        script(&server, &format!("{before};{mistake}").replace("KEY", "/registry/secrets/a/s"));
        assert!(ctl_at(&server, "undo").1.contains(listed), "{mistake}");
        for expected in ["Restored 1 key.", "Nothing to do"] {
            let said = finish_undo(&server, &format!("--namespace a{flag}"));
            assert!(said.contains(expected), "{mistake}: {said}");
        }
    }
}

#[test]
fn a_claim_is_back_only_with_its_volume() {
    let (server, key) = (Server::start(), "/registry/persistentvolumeclaims/shop/data");
    let claim = r#"{"metadata":{"uid":"1"},"spec":{"volumeName":"v"},"status":{"phase":"Bound"}}"#;
    let volume = r#"{"metadata":{},"spec":{"claimRef":{"uid":"1"},"persistentVolumeReclaimPolicy":"Delete"}}"#;
    let named = format!("restored, but not usable: {key}\nhint: ");
    script(&server, &format!("put {key} {claim};del {key}"));
    let output = start_undo(&server, "--watch=0s --namespace shop").wait_with_output().expect("our child");
    assert!(output.status.code() == Some(3) && output.stderr.starts_with(named.as_bytes()), "{output:?}");

    script(&server, &format!("put {key} {}", claim.replace("Bound", "Lost")));
    let (code, _, errors) = ctl_at(&server, "undo --wait=0s --namespace shop");
    assert!(code == Some(3) && errors.starts_with(&named), "a repeated undo is no success either: {errors}");

    script(&server, &format!("put /registry/persistentvolumes/v {volume};put {key} {claim};del {key}"));
    let output = start_undo(&server, "--watch=0s --namespace shop").wait_with_output().expect("our child");
    assert!(output.status.success() && output.stderr.starts_with(b"bound to a volume that was due"), "{output:?}");
}

async fn wait_for_change(client: &Client, key: &str, from: i64) {
    let mut watcher = client.watch([Watch::new(key.to_owned()).start_revision(from)]);
    while watcher.answer().await.expect("a watch").events.is_empty() {}
}

#[tokio::test]
async fn what_kubernetes_reverses_is_reported_even_if_the_plan_predicted_it() {
    let server = Server::start();
    let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
    let [plain, orphan, new] = ["a", "b", "c"].map(|name| format!("/registry/secrets/shop/{name}"));
    let object = r#"{"metadata":{"uid":"1"}}"#;
    let owned = r#"{"metadata":{"uid":"2","ownerReferences":[{"kind":"Widget","name":"w","uid":"3"}]}}"#;
    client.put(plain.clone(), object).await.expect("a write");
    client.put(orphan.clone(), owned).await.expect("a write");
    client.delete("/registry/").prefix().await.expect("a deletion");
    client.put(new.clone(), object).await.expect("a write");
    let undos = [&plain, &orphan, &new].map(|key| format!("{key} --exact --at rev:3"));
    let mut running = Vec::new();
    for (key, line) in [&plain, &orphan, &new].into_iter().zip(undos) {
        running.push(start_undo(&server, &line));
        wait_for_change(&client, key, 6).await;
    }
    // The controllers' part.
    client.delete("/registry/").prefix().await.expect("a deletion");
    client.put(new.clone(), object).await.expect("a write");
    let expected = [
        format!(" undo --exact {plain} --at=rev:3 "),
        format!("deleted again: {orphan}\nhint: the owner Widget w is deleted"),
        format!("deleted, but created again: {new}\nhint: "),
    ];
    for (undo, expected) in running.into_iter().zip(expected) {
        let output = undo.wait_with_output().expect("our child");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(3) && errors.contains(&expected), "{errors}");
        assert!(output.stdout.starts_with(b"No key is restored. Incomplete"), "{output:?}");
    }
}

#[tokio::test]
async fn a_deletion_under_way_is_waited_for_and_a_run_that_cancels_it_can_be_continued() {
    let server = Server::start();
    let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
    let (namespace, job, set) = ("/registry/namespaces/shop", "/registry/jobs/shop/a", "/registry/statefulsets/shop/a");
    let (intact, failed) = (r#"{"metadata":{"uid":"1"}}"#, r#"{"metadata":{"uid":"1"},"status":{"failed":1}}"#);
    let marked = r#"{"metadata":{"uid":"1","deletionTimestamp":"2026-01-01T00:00:00Z"}}"#;
    let before = [namespace, job, set].map(|key| (key, intact));
    for (key, value) in [before, [(namespace, marked), (job, failed), (set, failed)]].concat() {
        client.put(key, value).await.expect("a write");
    }
    for apply in ["", " --apply --plan-hash 0"] {
        let (code, out, errors) = ctl_at(&server, &format!("undo --namespace shop --wait 1ms{apply}"));
        assert!(code == Some(1) && out.is_empty() && errors.contains("still deleting after 1ms"), "{out}{errors}");
    }

    let mut undo = start_undo(&server, "--namespace shop");
    wait_for_change(&client, namespace, 8).await;
    undo.kill().expect("our child");
    undo.wait().expect("our child");
    client.put(set, failed).await.expect("a write");
    let (code, out, errors) = ctl_at(&server, "undo --continue 7 --watch 0s");
    assert!(code == Some(0) && out.starts_with("Restored 3 keys. `"), "{out}{errors}");
    let overwritten = format!("restored although it was changed after the plan was made; `history` shows how: {set}\n");
    assert_eq!(errors, overwritten);
    let (code, out, errors) = ctl_at(&server, "undo --revert 7");
    assert!(code == Some(1) && out.is_empty() && errors.contains("`kubectl delete namespace shop`"), "{out}{errors}");
    for (key, is_new) in [(namespace, false), (job, true), (set, false)] {
        let kv = client.get(key).await.expect("a read").kvs.remove(0);
        assert_eq!((&kv.value[..], kv.create_revision > 7), (intact.as_bytes(), is_new), "{key}");
    }
}

#[tokio::test]
async fn on_a_terminal_a_deletion_is_cancelled_at_once_to_save_its_volumes() {
    let server = Server::start();
    let endpoint = server.client[0].address.to_string();
    let client = Client::connect(Config::new([endpoint.clone()])).await.expect("a client");
    let [namespace, pod, secret, volume, node] =
        ["namespaces/shop", "pods/shop/db", "secrets/shop/s", "persistentvolumes/disk", "minions/n"]
            .map(|key| format!("/registry/{key}"));
    let object = |spec: &str| format!(r#"{{"metadata":{{"uid":"1"}},"spec":{{{spec}}}}}"#);
    let intact = [
        (&namespace, object(r#""finalizers":["kubernetes"]"#)),
        (&pod, object(r#""nodeName":"n""#)),
        (&secret, object("")),
        (&node, object("")),
        (&volume, object(r#""claimRef":{"namespace":"shop","name":"data"},"persistentVolumeReclaimPolicy":"Delete""#)),
    ];
    let marked =
        intact[..2].iter().map(|(key, value)| (*key, value.replace(r#""1""#, r#""1","deletionTimestamp":"2026""#)));
    for (key, value) in intact.iter().cloned().chain(marked) {
        client.put(key.clone(), value).await.expect("a write");
    }
    let (code, _, errors) = ctl_at(&server, "undo --namespace shop --wait 1ms");
    assert!(code == Some(1) && errors.contains("`kubectl patch pv disk --patch="), "a script waits: {errors}");
    let plan = ctl_at(&server, "undo --namespace shop --wait 0s").1;
    assert!(plan.contains(&format!("~ {namespace}")) && !plan.contains(&format!("~ {pod}")), "{plan}");

    let mut ours = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).expect("a terminal"));
    grantpt(&ours).and_then(|()| unlockpt(&ours)).expect("a terminal");
    let name = ptsname(&ours, Vec::new()).expect("a terminal").into_string().expect("text");
    let theirs = || File::options().read(true).write(true).open(&name).expect("a terminal");
    let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
    command.args(["ctl", "--endpoints", &endpoint, "undo", "--namespace=shop", "--watch=0s"]);
    let undo = command.stdin(theirs()).stdout(theirs()).stderr(Stdio::piped()).spawn().expect("the tool starts");
    ours.write_all(b"y\ny\n").expect("a terminal");
    tokio::time::timeout(PATIENCE, wait_for_change(&client, &namespace, 9)).await.expect("the cancellation");
    // The controller's last pass, and the kubelet.
    client.delete(secret.clone()).await.expect("a deletion");
    client.put(namespace.clone(), object("")).await.expect("a write");
    client.delete(pod.clone()).await.expect("a deletion");
    let output = undo.wait_with_output().expect("our child");
    assert!(output.status.success(), "{output:?}");
    for (key, value) in intact {
        assert_eq!(ctl_at(&server, &format!("get --print-value-only {key}")).1.trim(), value);
    }
}

#[test]
fn a_scope_in_which_objects_keep_being_deleted_is_planned_with_a_warning() {
    let server = Server::start();
    let key = "/registry/secrets/shop/a";
    // The time of a deletion is known to the second, and a slow start of the tool may miss it.
    let is_warned = |_| {
        ctl_at(&server, &format!("put {key} 1"));
        ctl_at(&server, &format!("del {key}"));
        let (code, out, errors) = ctl_at(&server, "undo --namespace shop --wait 1ns");
        assert!(code == Some(0) && out.contains(&format!("+ {key}\n")), "{out}{errors}");
        errors.contains(&format!("keep being deleted, such as {key}; planning all the same"))
    };
    assert!((0..10).any(is_warned));
}

#[test]
fn a_scope_that_matches_no_key_is_an_error() {
    let server = Server::start();
    ctl_at(&server, "put /shop/a v");
    for (scope, expected) in
        [("--prefix /shpo/", 1), ("/shop/b", 1), ("--prefix /shop/", 0), ("--prefix /empty/ --exact", 0)]
    {
        let (code, out, errors) = ctl_at(&server, &format!("undo {scope} --at rev:2"));
        assert_eq!((code, errors.contains("check the")), (Some(expected), expected == 1), "{scope}: {out}{errors}");
    }
}

#[test]
fn an_encrypted_namespace_that_may_be_marked_is_not_taken_for_done() {
    let server = Server::start();
    for version in [1, 2] {
        ctl_at(&server, &format!("put /registry/namespaces/shop k8s:enc:aescbc:v1:key1:{version}"));
    }
    let (code, out, errors) = ctl_at(&server, "undo --namespace shop --at rev:2 --wait 0s");
    assert!(code == Some(0) && errors.contains("cannot tell") && !out.contains("Nothing to do"), "{out}{errors}");
    // The last deletion is of a key that is back.
    let (secret, label) = ("/registry/secrets/shop/a", "/registry/namespaces/shop k8s:enc:aescbc:v1:key1:3");
    for command in
        [format!("put {secret} 1"), format!("del {secret}"), format!("put {secret} 1"), format!("put {label}")]
    {
        ctl_at(&server, &command);
    }
    let (code, out, errors) = ctl_at(&server, "undo --namespace shop --wait 0s");
    assert!(code == Some(1) && errors.contains("cannot tell"), "{out}{errors}");
}

#[tokio::test]
async fn a_claim_that_was_created_while_a_run_was_interrupted_is_kept() {
    let server = Server::start();
    let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
    let (namespace, job, set) = ("/registry/namespaces/shop", "/registry/jobs/shop/a", "/registry/statefulsets/shop/a");
    let claim = "/registry/persistentvolumeclaims/shop/a";
    let object = |uid: &str, more: &str| format!(r#"{{"metadata":{{"uid":"{uid}"{more}}}}}"#);
    let owned = r#","ownerReferences":[{"kind":"StatefulSet","name":"a","uid":"s","controller":true}]"#;
    let marked = r#","deletionTimestamp":"2026-01-01T00:00:00Z""#;
    for (key, uid, more) in
        [(namespace, "n", ""), (job, "j", ""), (set, "s", ""), (claim, "old", owned), (namespace, "n", marked)]
    {
        client.put(key, object(uid, more)).await.expect("a write");
    }
    client.put(job, object("j", r#","labels":{"failed":"1"}"#)).await.expect("a write");
    client.delete(claim).await.expect("a deletion");

    let mut undo = start_undo(&server, "--namespace shop");
    wait_for_change(&client, namespace, 9).await;
    undo.kill().expect("our child");
    undo.wait().expect("our child");
    client.put(claim, object("new", owned)).await.expect("a write");
    let (code, out, errors) = ctl_at(&server, "undo --continue 8 --watch 0s");
    assert!(code == Some(3) && errors.contains(claim), "{out}{errors}");
    assert_eq!(client.get(claim).await.expect("a read").kvs[0].value, object("new", owned));
}

#[test]
fn without_a_deletion_the_other_names_and_the_last_edit_are_suggested() {
    let server = Server::start();
    let edited = "/registry/configmaps/blog/a";
    for line in ["put ~ 1", "put ~ 2", "put /registry/secrets/shop/a 1", "del /registry/secrets/shop/a"] {
        ctl_at(&server, &line.replace('~', edited));
    }
    for (scope, expected) in [
        ("--namespace shpo", "these namespaces have deletions: shop\n"),
        ("--namespace shpo --at rev:4", "these namespaces have deletions: shop\n"),
        ("--namespace blog", " undo --namespace=blog --since=-1h "),
        (edited, &format!(" undo {edited} --since=-1h ")),
    ] {
        let (code, _, errors) = ctl_at(&server, &format!("undo {scope}"));
        assert!(code == Some(1) && errors.contains(expected), "{scope}: {errors}");
    }
}

#[tokio::test]
async fn a_run_that_another_process_continues_is_left_to_that_process() {
    let robbed = Robbed::new().await;
    let undo = robbed.undo_begins().await;
    // The other's step: the run's own key is part of each.
    let runs = robbed.client.get("dolmen/undo/").prefix().await.expect("a read").kvs;
    robbed.client.put(runs[0].key.clone(), runs[0].value.clone()).await.expect("a write");
    let output = undo.wait_with_output().expect("our child");
    let errors = String::from_utf8_lossy(&output.stderr);
    let id = String::from_utf8_lossy(&runs[0].key["dolmen/undo/".len()..]);
    assert!(errors.starts_with(&format!("Error: another process is continuing run {id}\n")), "{errors}");
    assert_eq!((output.status.code(), errors.contains("not restored")), (Some(5), false));
    let said = robbed.tell(&["undo", "--continue", &id]);
    assert!(said.starts_with(&format!("Restored {KEYS} keys.")), "{said}");
    assert_eq!(robbed.tell(&["get", "--prefix", PREFIX]), all_keys());
}

#[tokio::test]
async fn an_undo_fits_into_the_limits_of_the_members() {
    let scratch = tempfile::tempdir().expect("a directory");
    let mut server = Start { flags: &["--max-txn-ops=64"], ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    let client = Client::connect(Config::new([server.client[0].address.to_string()])).await.expect("a client");
    let mut robbed = Robbed { server, client, scratch, before: 0 };
    for at in 0..120 {
        robbed.client.put(key(at), "value").await.expect("a write");
    }
    // The second one leaves no room for a comparison beside it.
    let (large, huge) = (format!("{PREFIX}large"), format!("{PREFIX}huge"));
    robbed.client.put(large.clone(), vec![b'x'; 1_572_700]).await.expect("a write");
    let put = robbed.client.put(huge.clone(), vec![b'x'; 1_572_820]).await.expect("a write");
    robbed.before = put.header.expect("a header").revision;
    robbed.tell(&["del", "--prefix", PREFIX]);

    let at = format!("rev:{}", robbed.before);
    let (words, hash) = robbed.planned(&["undo", "--prefix", PREFIX, "--at", &at]);
    let (code, out, errors) = robbed.run(&[&words[..], &[&hash]].concat());
    assert!(code == Some(3) && out.starts_with("Restored 121 keys."), "{code:?}: {out}{errors}");
    assert!(errors.starts_with(&format!("not restored: {huge} (etcdserver: request is too large)\n")), "{errors}");
    assert_eq!(robbed.client.get(large).await.expect("a read").kvs[0].value.len(), 1_572_700);
    assert_eq!(robbed.client.get(PREFIX).prefix().count_only(true).await.expect("a read").count, 121);

    let runs = robbed.tell(&["undo", "list"]);
    assert!(runs.contains("121 of 122 keys") && runs.contains("not ended"), "{runs}");
    robbed.carry_out(&["undo", "--revert", runs.split(' ').next().unwrap_or_default()]);
    assert_eq!(robbed.client.get(PREFIX).prefix().count_only(true).await.expect("a read").count, 0);
}

#[test]
fn usage_mistakes_get_a_hint() {
    let server = Server::start();
    let ctl = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
        command.args(["ctl", "--endpoints", &server.client[0].address.to_string()]).args(words);
        let output = command.output().expect("the tool starts");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    assert_eq!(ctl(&["put", "/app/3/a", "value"]), "OK\n");
    assert!(ctl(&["top"]).starts_with("PREFIX "), "nothing here is Kubernetes'");
    assert_eq!(ctl(&["history", "/app/3"]), "(no changes; --prefix includes all keys that begin with this one)\n");
    assert!(ctl(&["undo", "/app/3", "--at", "rev:2"]).contains("add --prefix"));
    let early = ctl(&["undo", "--prefix", "/app", "--at", "-1h"]);
    assert!(early.contains("\nError: dolmen: that moment is before the history of this member"), "{early}");
    assert!(early.contains("begins at revision 1 (20"), "it says since when: {early}");
    assert!(ctl(&["member", "remove", "n"]).contains("re-configuration failed"), "the name is found");
}

#[test]
fn keys_come_back_out_of_a_backup_repository() {
    let scratch = tempfile::tempdir().expect("a directory");
    let repo = scratch.path().join("backups").display().to_string();
    let flags = ["--backup-repo", &repo, "--history-keep", "0s"];
    let mut server = Start { flags: &flags, ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    let endpoint = server.client[0].address.to_string();
    let ctl = |words: &[&str]| json(&[&["ctl", "--endpoints", &endpoint, "-w", "json"], words].concat());
    ctl(&["put", "app/a", "one"]);
    ctl(&["put", "app/b", "two"]);
    let saved = ctl(&["backup", "now", "--command-timeout", "60s"]);
    ctl(&["del", "app/", "--prefix"]);

    let at = format!("rev:{}", saved["revision"]);
    let undo = ["undo", "app/", "--prefix", "--from", &repo, "--at", &at];
    let hash = ctl(&undo)["plan_hash"].as_str().expect("a hash").to_owned();
    assert_eq!(ctl(&[&undo[..], &["--apply", "--plan-hash", &hash]].concat())["done"], 2);
    assert_eq!(ctl(&["get", "app/", "--prefix"])["count"], 2);
    // The tool for a repository that etcdutl has, too.
    assert_eq!(ctl(&["backup", "prune", "--repo", &repo])["applied"], false);
    assert!(ctl(&["backup", "check-repo", &repo]).as_array().is_some_and(|abilities| !abilities.is_empty()));
}

#[test]
fn an_undo_says_who_ran_it() {
    let server = Server::start();
    let endpoint = server.client[0].address.to_string();
    let ctl = |words: &[&str]| json(&[&["ctl", "--endpoints", &endpoint, "-w", "json"], words].concat());
    let before = ctl(&["put", "app/a", "one"])["header"]["revision"].to_string();
    ctl(&["del", "app/a"]);
    ctl(&["user", "add", "root:secret"]);
    ctl(&["user", "grant-role", "root", "root"]);
    // It answers in words, whatever format is asked for, as etcdctl does.
    assert!(tool(&["ctl", "--endpoints", &endpoint, "auth", "enable"]).status.success());
    let ctl = |words: &[&str]| ctl(&[&["--user", "root:secret"], words].concat());
    let at = format!("rev:{before}");
    let hash = ctl(&["undo", "app/a", "--at", &at])["plan_hash"].as_str().expect("a hash").to_owned();
    ctl(&["undo", "app/a", "--at", &at, "--apply", "--plan-hash", &hash]);
    assert_eq!(ctl(&["undo", "list"])["user"], "root");
    let log = server.log();
    let line = log.lines().find(|line| line.contains("a part of the past is brought back")).unwrap_or_default();
    assert!(line.contains(r#""user":"root""#) && line.contains("undo --at=rev:"), "{log}");
}

/// Runs the binary in a zone five and a half hours east of UTC; returns its exit code, stdout and stderr.
fn dolmen(words: &[&str]) -> (Option<i32>, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_dolmen")).args(words).env("TZ", "IST-5:30").output();
    let output = output.expect("the tool starts");
    let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn history_refuses_a_period_that_ends_before_it_begins() {
    let server = Server::start();
    let endpoint = server.client[0].address.to_string();
    assert_eq!(dolmen(&["ctl", "--endpoints", &endpoint, "put", "k", "v"]).0, Some(0));
    let history =
        |since, until| dolmen(&["ctl", "--endpoints", &endpoint, "history", "k", "--since", since, "--until", until]);
    for (since, until) in [("-10m", "-1h"), ("rev:4", "rev:2")] {
        let (code, _, errors) = history(since, until);
        assert!(code == Some(128) && errors.contains("--since is later than --until"), "{since}: {errors}");
    }
    for (since, until, changes) in
        [("rev:2", "rev:2", 1), ("rev:2", "rev:1", 0), ("-1h", "rev:2", 1), ("rev:2", "2999-01-01", 1)]
    {
        let (code, shown, errors) = history(since, until);
        assert_eq!((code, shown.lines().count()), (Some(0), changes), "{since} to {until}: {errors}");
    }
}

#[test]
fn a_period_leaves_out_the_last_change_before_it() {
    let server = Server::start();
    let endpoint = server.client[0].address.to_string();
    let lines = |words: &[&str]| {
        let (code, shown, errors) = dolmen(&[&["ctl", "--endpoints", &endpoint, "-w", "json"], words].concat());
        assert_eq!(code, Some(0), "{words:?}: {errors}");
        shown.lines().count()
    };
    lines(&["put", "k", "old"]);
    lines(&["del", "k"]);
    // Changes have times to the second.
    std::thread::sleep(std::time::Duration::from_millis(1200));
    let start = jiff::Timestamp::now();
    let (since, around) = (start.to_string(), (start + jiff::SignedDuration::from_hours(1)).to_string());
    let changes = || lines(&["history", "k", "--since", &since]);
    let points = || lines(&["restore", "points", "--around", &around, "--within=1h"]);
    assert_eq!((changes(), points()), (0, 0));
    lines(&["put", "k", "new"]);
    assert_eq!((changes(), points()), (1, 1));
}

#[test]
fn every_command_says_which_time_it_understood_and_refuses_an_ambiguous_one() {
    let server = Server::start();
    let scratch = tempfile::tempdir().expect("a directory");
    let (endpoint, folder) = (server.client[0].address.to_string(), scratch.path().display().to_string());
    assert_eq!(dolmen(&["ctl", "--endpoints", &endpoint, "put", "k", "v"]).0, Some(0));
    let commands = [
        "ctl --endpoints ENDPOINT get k --at",
        "ctl --endpoints ENDPOINT undo k --at",
        "ctl --endpoints ENDPOINT undo k --from FOLDER --at",
        "ctl --endpoints ENDPOINT rewind --at",
        "ctl --endpoints ENDPOINT history k --since",
        "ctl --endpoints ENDPOINT history k --until",
        "ctl --endpoints ENDPOINT history k --diff",
        "ctl --endpoints ENDPOINT restore points --within 1d --around",
        "utl branch --repo FOLDER --to FOLDER --at",
        "utl backup restore --repo FOLDER --data-dir FOLDER --to-time",
        "utl backup export latest FOLDER --repo FOLDER --to-time",
        "utl backup drill --repo FOLDER --to-time",
    ];
    for command in commands {
        let filled = |word| match word {
            "ENDPOINT" => endpoint.as_str(),
            "FOLDER" => folder.as_str(),
            word => word,
        };
        let words: Vec<&str> = command.split(' ').map(filled).collect();
        let with = |time| dolmen(&[&words[..], &[time]].concat());
        let (code, _, errors) = with("2020-12-22 18:47:10");
        assert!(errors.contains(" is 2020-12-22 18:47:10 +05:30 (IST), "), "{command}: {errors}");
        assert!(code != Some(0) || command.ends_with("--since"), "{command}: nothing existed then");
        let (code, _, errors) = with("01/02/2026");
        assert!(code == Some(128) && errors.contains("2026-01-02 or 2026-02-01"), "{command}: {errors}");
    }
}

#[test]
fn a_member_that_reads_the_time_differently_does_not_get_the_state_of_another() {
    let scratch = tempfile::tempdir().expect("a directory");
    let at = |name: &str| scratch.path().join(name).display().to_string();
    let repo = at("backups");
    let flags = ["--backup-repo", &repo, "--backup-rpo", "1s"];
    let mut server = Start { flags: &flags, ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    let endpoint = server.client[0].address.to_string();
    let ctl = |words: &[&str]| json(&[&["ctl", "--endpoints", &endpoint, "-w", "json"], words].concat());
    ctl(&["backup", "now", "--command-timeout", "60s"]);
    let time = jiff::Timestamp::now().strftime("%F %T%.3f").to_string();
    let restore = |name: &str, zone: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dolmen"));
        command.env("TZ", zone).args(["utl", "restore", "--repo", &repo, "--to-time", &time, "--data-dir", &at(name)]);
        command.args(["--name", name, "--initial-cluster", "a=http://a:1,b=http://b:1,c=http://c:1"]);
        let done = command.arg(format!("--initial-advertise-peer-urls=http://{name}:1")).output().expect("it starts");
        (done.status.success(), String::from_utf8_lossy(&done.stderr).into_owned())
    };
    // The time can be restored once the archive has passed it.
    let begin = Instant::now();
    while let (false, errors) = restore("a", "UTC0") {
        assert!(begin.elapsed() < PATIENCE, "{errors}");
        ctl(&["put", "k", "v"]);
    }
    let (done, errors) = restore("b", "UTC0");
    assert!(done, "{errors}");
    let (done, errors) = restore("c", "IST-5:30");
    assert!(!done && errors.contains("the earliest restorable point is revision 1"), "{errors}");
}

#[test]
fn keys_and_labels_neither_control_the_terminal_nor_forge_lines() {
    const NASTY: &str = "\x1b[2K\r\u{9b}\u{7f}\u{202e}\nforged";
    let scratch = tempfile::tempdir().expect("a directory");
    let repo = scratch.path().join("backups").display().to_string();
    let mut server = Start { flags: &["--backup-repo", &repo], ..Start::on(&scratch.path().join("data")) }.spawn();
    server.wait_until_ready();
    let endpoint = server.client[0].address.to_string();
    let harmless = |words: &[&str]| {
        let (code, out, errors) = dolmen(words);
        let all = format!("{out}{errors}");
        assert_eq!(code, Some(0), "{words:?}: {all}");
        assert!(!all.contains(['\x1b', '\r', '\u{9b}', '\u{7f}', '\u{202e}']), "{words:?}: {all:?}");
        assert!(!all.contains("\nforged"), "{words:?}: {all:?}");
        out
    };
    let ctl = |words: &[&str]| harmless(&[&["ctl", "--endpoints", &endpoint], words].concat());
    let shows = |words: &[&str]| assert!(ctl(words).contains(r"\nforged"), "{words:?}");
    let key = format!("{NASTY}/a");
    ctl(&["put", &key, NASTY]);
    shows(&["top"]);
    shows(&["top", "-w", "table"]);
    let top: serde_json::Value = serde_json::from_str(&ctl(&["top", "-w", "json"])).expect("JSON");
    assert_eq!(top[0]["name"], format!("{NASTY}/"));
    shows(&["backup", "now", "--label", NASTY, "--command-timeout", "60s"]);
    shows(&["backup", "list"]);
    for format in ["simple", "table", "json"] {
        assert!(harmless(&["utl", "backup", "ls", "--repo", &repo, "-w", format]).contains(r"\nforged"));
    }
    ctl(&["del", &key]);
    shows(&["history", "--values", &key]);
    shows(&["restore", "points"]);
    let undo = ["undo", &key, "--at", "rev:2"];
    shows(&undo);
    let plan: serde_json::Value = serde_json::from_str(&ctl(&[&undo[..], &["-w", "json"]].concat())).expect("JSON");
    ctl(&[&undo[..], &["--apply", "--plan-hash", plan["plan_hash"].as_str().expect("a hash")]].concat());
    shows(&["undo", "list"]);
    shows(&["history", "purge", &key]);
    let log = server.log();
    assert!(log.contains(r"\nforged") && !log.contains(['\x1b', '\u{9b}', '\u{7f}', '\u{202e}']), "{log:?}");
    let (_, raw, _) = dolmen(&["ctl", "--endpoints", &endpoint, "get", &key]);
    assert_eq!(raw, format!("{key}\n{NASTY}\n"), "etcd's commands print the bytes");
}

#[test]
fn a_suggested_command_reaches_the_same_cluster_when_pasted() {
    let server = Server::start();
    let endpoint = server.client[0].address.to_string();
    let ctl = |words: &[&str]| dolmen(&[&["ctl", "--endpoints", &endpoint], words].concat()).1;
    ctl(&["put", "a", "one"]);
    ctl(&["del", "a"]);
    let plan = json(&["ctl", "--endpoints", &endpoint, "-w", "json", "undo", "a", "--at", "rev:2"]);
    let done =
        ctl(&["undo", "a", "--at", "rev:2", "--apply", "--plan-hash", plan["plan_hash"].as_str().expect("a hash")]);
    let revert = done.split('`').nth(1).unwrap_or_else(|| panic!("no command: {done}"));
    assert!(revert.contains(&endpoint), "{revert}");
    let pasted = Command::new("bash").args(["-c", revert]).output().expect("bash starts");
    assert!(String::from_utf8_lossy(&pasted.stdout).contains("\n- a\n"), "{pasted:?}");
}

#[test]
fn a_user_who_may_not_undo_is_told_the_grant_that_is_enough() {
    let server = Server::start();
    let endpoint = server.client[0].address.to_string();
    let ctl = |line: &str| dolmen(&[vec!["ctl", "--endpoints", &endpoint], line.split(' ').collect()].concat());
    let setup = "put a one;del a;role add r;role grant-permission r readwrite a;user add ann:secret;user grant-role ann r;\
                 user add root:secret;user grant-role root root;auth enable";
    setup.split(';').for_each(|line| assert_eq!(ctl(line).0, Some(0), "{line}"));
    let undo = "--user ann:secret undo a --at rev:2";
    let plan: serde_json::Value = serde_json::from_str(&ctl(&format!("{undo} -w json")).1).expect("JSON");
    let apply = format!("{undo} --apply --plan-hash {}", plan["plan_hash"].as_str().expect("a hash"));
    let (_, _, errors) = ctl(&apply);
    let grant = errors.split('`').nth(1).unwrap_or_else(|| panic!("no command: {errors}"));
    assert!(grant.contains(&endpoint) && !errors.contains("secret"), "{errors}");
    let grant = grant.replace("ROLE", "r") + " --password=secret";
    assert!(Command::new("bash").args(["-c", &grant]).output().expect("bash starts").status.success(), "{grant}");
    assert_eq!(ctl(&apply).0, Some(0));
    ["put payroll v", "del payroll"].iter().for_each(|line| _ = ctl(&format!("--user root:secret {line}")));
    finish_undo(&server, "--user root:secret payroll");
    let [own, all] = ["ann", "root"].map(|user| ctl(&format!("--user {user}:secret undo list")).1);
    assert!(own.ends_with(" -- a\n") && !own.contains("payroll") && all.contains("payroll"), "{own}{all}");
}
