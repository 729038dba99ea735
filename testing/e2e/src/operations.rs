//! Runs the commands of the pages in `docs/guide` one block after the other, and checks the claims of the text after
//! each block. [`first_cluster`] runs its own page.
//!
//! The guide is the script. The code in `sh` fences is split into commands; [`STEPS`] defines for each block what to
//! prepare before it, and what must hold after it. A block without a step fails the run, so that every new block gets a
//! check. `STAND_INS` in [`world`] replaces what depends on the machine. Apart from that, there are only these differences:
//!
//! * a server's command runs in the background until the next server is started, and the run continues when it is
//!   healthy; one that joins a cluster runs in addition, and the run continues when it is a member;
//! * a proxy's command runs in the background until the next proxy is started;
//! * `systemctl stop NAME` stops it, and `start` or `enable --now` repeats the last command with that name;
//! * if a server's command has no client address, which would mean port 2379, the environment sets one
//!   (`ETCD_LISTEN_CLIENT_URLS`), and also for other commands without endpoints (`ETCDCTL_ENDPOINTS`);
//! * values that a command takes from the output of a previous one are replaced by the real ones (`PRINTED`).

mod backups;
mod scaling;
mod world;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use self::world::World;
use crate::go::{self, GoBinary};
use crate::import::{self, Release, State};
use crate::run::{self, Result, Scratch};
use crate::runner::Test;
use crate::{first_cluster, wait};

const GUIDE: &str = "docs/guide";

/// Time limit for a server to become ready, or to end.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The code that runs before or after a block.
type Act = fn(&mut World, &Block) -> Result;

/// The etcd release that is called `etcd` in a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Etcd {
    /// The release whose data is imported.
    Source,
    Newest,
    /// 3.6.18.
    Last,
}

/// The definition of a block.
struct Step {
    /// The file in [`GUIDE`].
    page: &'static str,
    section: &'static str,
    /// The beginnings of its commands.
    commands: &'static [&'static str],
    etcd: Etcd,
    before: Act,
    after: Act,
}

/// In the order in which they run: each continues with what the earlier ones left.
const STEPS: &[Step] = &[
    Step {
        page: "undo.md",
        section: "Bring keys back",
        commands: &["dolmen restore points", "dolmen undo --namespace", "dolmen undo --namespace"],
        etcd: Etcd::Newest,
        before: delete_a_namespace,
        after: the_namespace_is_back,
    },
    Step {
        page: "branch.md",
        section: "",
        commands: &["dolmen branch"],
        etcd: Etcd::Newest,
        before: serve_a_secret,
        after: the_copy_has_what_was_there,
    },
    Step {
        page: "purge.md",
        section: "",
        commands: &["dolmen history purge"],
        etcd: Etcd::Newest,
        before: |_, _| Ok(()),
        after: the_secret_is_forgotten,
    },
    Step {
        page: "backup.md",
        section: "Save a snapshot",
        commands: &["dolmen ctl --endpoints https://", "dolmen utl snapshot status"],
        etcd: Etcd::Newest,
        before: serve_with_certificates,
        after: backup_is_verified,
    },
    Step {
        page: "backup.md",
        section: "Automatic backups",
        commands: &[
            "dolmen --name",
            "dolmen backup now",
            "dolmen backup status",
            "dolmen backup list",
            "dolmen backup verify",
        ],
        etcd: Etcd::Newest,
        before: |_, _| Ok(()),
        after: the_repository_is_good,
    },
    Step {
        page: "restore.md",
        section: "Restore from a repository",
        commands: &["dolmen backup", "dolmen backup", "dolmen restore", "dolmen restore", "dolmen backup"],
        etcd: Etcd::Newest,
        before: |_, _| Ok(()),
        after: etcd_takes_what_was_exported,
    },
    Step {
        page: "backup.md",
        section: "Copy to a second site",
        commands: &["dolmen backup"],
        etcd: Etcd::Newest,
        before: |_, _| Ok(()),
        after: |world, _| world.exists("mnt/elsewhere/repo.json"),
    },
    Step {
        page: "backup.md",
        section: "Copy to a second site",
        commands: &["dolmen backup --repo /mnt/elsewhere prune", "dolmen backup --repo /mnt/elsewhere verify"],
        etcd: Etcd::Newest,
        before: |_, _| Ok(()),
        after: the_second_place_is_good,
    },
    Step {
        page: "restore.md",
        section: "Restore a snapshot",
        commands: &["dolmen utl snapshot status", "dolmen utl snapshot restore", "dolmen --name"],
        etcd: Etcd::Newest,
        before: |world, _| world.copy("backup.db", "snapshot.db"),
        after: restored_is_the_same,
    },
    Step {
        page: "restore.md",
        section: "Restore a snapshot",
        commands: &["dolmen restore snapshot.db"],
        etcd: Etcd::Newest,
        before: |world, _| world.rename("m1.etcd", "m1.first"),
        after: revisions_are_raised,
    },
    Step {
        page: "migrate-from-etcd.md",
        section: "Replace one member",
        commands: &["systemctl stop etcd", "env DOLMEN_REQUIRE_DATA=true dolmen --name"],
        etcd: Etcd::Source,
        before: serve_with_etcd,
        after: imported_is_the_same,
    },
    Step {
        page: "return-to-etcd.md",
        section: "Export a member",
        commands: &["dolmen utl export", "etcd --name"],
        etcd: Etcd::Newest,
        before: |world, _| world.stop(None),
        after: exported_is_the_same,
    },
    Step {
        page: "return-to-etcd.md",
        section: "Export for an older etcd",
        commands: &["dolmen utl export", "etcd --name"],
        etcd: Etcd::Last,
        before: |world, _| world.stop(None),
        after: exported_is_the_same,
    },
    Step {
        page: "return-to-etcd.md",
        section: "Use etcd's old files",
        commands: &["dolmen utl revert-import"],
        etcd: Etcd::Source,
        before: serve_what_was_imported,
        after: what_was_before_is_back,
    },
    Step {
        page: "return-to-etcd.md",
        section: "Export a member",
        commands: &["runuser -u etcd -- dolmen utl export"],
        etcd: Etcd::Newest,
        before: serve_again,
        after: what_is_now_is_back,
    },
    Step {
        page: "members.md",
        section: "Replace a member",
        commands: &[
            "etcdctl --endpoints http://127.0.0.1:2379 member list",
            "dolmen ctl --endpoints http://127.0.0.1:2379 member remove",
            "etcdctl --endpoints http://127.0.0.1:2379 member add",
            "dolmen --name",
            "dolmen ctl --endpoints http://127.0.0.1:2379 member promote",
        ],
        etcd: Etcd::Newest,
        before: lose_a_member,
        after: member_is_replaced,
    },
    Step {
        page: "lost-quorum.md",
        section: "Continue with one member",
        commands: &["dolmen rescue", "dolmen rescue", "dolmen --name"],
        etcd: Etcd::Newest,
        before: |world, _| world.lose_joined().and_then(|()| world.stop(Some("dolmen"))),
        after: one_goes_on,
    },
    Step {
        page: "tls-and-auth.md",
        section: "Renew certificates",
        commands: &["cp new.key"],
        etcd: Etcd::Newest,
        before: serve_what_expires_soon,
        after: the_new_certificate_is_shown,
    },
];

fn steps() -> impl Iterator<Item = &'static Step> {
    STEPS.iter().chain(backups::STEPS).chain(scaling::STEPS)
}

/// A code block of the document.
#[derive(Debug, PartialEq, Eq)]
pub struct Block {
    section: String,
    pub commands: Vec<String>,
}

impl Block {
    /// The first command with this beginning.
    pub fn line(&self, begins: &str) -> Result<&str> {
        let found = self.commands.iter().find(|line| line.starts_with(begins));
        found.map(String::as_str).ok_or_else(|| format!("{}: no command begins with {begins:?}", self.section))
    }
}

/// The guide runs once for each release of etcd that a cluster can come from.
pub fn tests() -> Vec<Test> {
    let mut tests = vec![Test::new("operations::first-cluster", first_cluster::run).in_ci()];
    for (index, (version, ..)) in import::RELEASES.iter().enumerate() {
        let test = Test::measuring(format!("operations::from-{version}"), move |server| {
            let blocks = in_step_order(&pages()?)?;
            go::build(&[GoBinary::Etcdctl, GoBinary::Etcdutl, GoBinary::Etcd37, GoBinary::Etcd36])?;
            let commands = pass(server, &import::release(index)?, &blocks)?;
            Ok(format!("{} blocks, {commands} commands, all as the text says", blocks.len()))
        });
        tests.push(test.in_ci_if(!version.starts_with("3.5.")));
    }
    tests
}

fn pass(server: &Path, release: &Release, blocks: &[Block]) -> Result<usize> {
    let scratch = Scratch::new("operations")?;
    let mut world = World::new(server, release, &scratch.dir)?;
    for (block, step) in blocks.iter().zip(steps()) {
        let told = |why| format!("{}, {:?}, {}: {why}", step.page, block.section, block.commands.join("; "));
        world.call_etcd(step.etcd)?;
        world.said.clear();
        (step.before)(&mut world, block).map_err(|why| format!("before {}", told(why)))?;
        for line in &block.commands {
            world.command(line).map_err(told)?;
        }
        (step.after)(&mut world, block).map_err(|why| format!("after {}", told(why)))?;
    }
    Ok(blocks.iter().map(|block| block.commands.len()).sum())
}

/// Extracts the code between `sh` fences, and joins lines that end in a backslash.
pub fn blocks(text: &str) -> Vec<Block> {
    let mut found: Vec<Block> = Vec::new();
    let (mut section, mut inside, mut joined) = (String::new(), false, String::new());
    for line in text.lines() {
        if line.starts_with("```") {
            inside = line == "```sh";
            if inside {
                found.push(Block { section: section.clone(), commands: Vec::new() });
            }
        } else if let (true, Some(block)) = (inside, found.last_mut()) {
            let whole = line.trim_end();
            joined.push_str(whole.trim_end_matches('\\').trim());
            if whole.ends_with('\\') {
                joined.push(' ');
            } else if !joined.is_empty() {
                block.commands.push(std::mem::take(&mut joined));
            }
        } else if let Some(title) = line.strip_prefix("## ") {
            title.clone_into(&mut section);
        }
    }
    found
}

/// The file name and text of each page of the guide, except the one that [`first_cluster`] runs.
fn pages() -> Result<BTreeMap<String, String>> {
    let entries = std::fs::read_dir(run::root().join(GUIDE)).map_err(|error| format!("{GUIDE}: {error}"))?;
    let paths = entries.flatten().map(|entry| entry.path()).filter(|path| !path.ends_with(first_cluster::DOCUMENT));
    paths
        .map(|path| Ok((path.file_name().unwrap_or_default().to_string_lossy().into_owned(), run::read(&path)?)))
        .collect()
}

/// The block of each step. Fails unless every step has a block, and every block a step.
fn in_step_order(pages: &BTreeMap<String, String>) -> Result<Vec<Block>> {
    let mut left: Vec<(&str, Block)> = Vec::new();
    for (page, text) in pages {
        left.extend(blocks(text).into_iter().map(|block| (page.as_str(), block)));
    }
    let mut ordered = Vec::new();
    for step in steps() {
        let found = left.iter().position(|(page, block)| {
            (*page, block.section.as_str(), block.commands.len()) == (step.page, step.section, step.commands.len())
                && block.commands.iter().zip(step.commands).all(|(line, begins)| line.starts_with(begins))
        });
        let missing = || format!("{GUIDE}/{}, {:?}: no block has {:?}", step.page, step.section, step.commands);
        ordered.push(left.remove(found.ok_or_else(missing)?).1);
    }
    match left.first() {
        Some((page, block)) => Err(format!("{GUIDE}/{page}: no step checks {block:?}")),
        None => Ok(ordered),
    }
}

/// The objects of a namespace, as printed by `etcdctl get`.
fn namespace() -> Vec<(String, String)> {
    let object = |at| (format!("/registry/configmaps/shop/{at:02}"), format!("{{\"data\":{{\"at\":\"{at}\"}}}}"));
    (0..25).map(object).collect()
}

/// Starts a Dolmen server on which these objects are deleted and the deletion is compacted.
fn delete_a_namespace(world: &mut World, _: &Block) -> Result {
    world.start(
        "dolmen --name robbed --data-dir robbed.etcd --listen-peer-urls http://127.0.0.1:2380 \
         --initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster robbed=http://127.0.0.1:2380",
    )?;
    for (key, value) in namespace() {
        world.ask(&["put", &key, &value])?;
    }
    world.ask(&["del", "--prefix", "/registry/configmaps/shop/"])?;
    let revision = (namespace().len() + 2).to_string();
    world.ask(&["compact", "--physical", &revision]).map(|_| ())
}

fn the_namespace_is_back(world: &mut World, _: &Block) -> Result {
    let found = world.ask(&["get", "--prefix", "/registry/"])?;
    let expected: Vec<String> = namespace().into_iter().map(|(key, value)| format!("{key}\n{value}")).collect();
    if found.trim_end() == expected.join("\n") {
        world.stop(Some("dolmen"))
    } else {
        Err(format!("not all is back: {found}"))
    }
}

const SECRET: &str = "/registry/secrets/shop/token";

/// Starts a Dolmen server with a Secret that was put twice and deleted, and other keys.
fn serve_a_secret(world: &mut World, _: &Block) -> Result {
    world.start(
        "dolmen --name m1 --data-dir /var/lib/etcd --listen-peer-urls http://127.0.0.1:2380 \
         --initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster m1=http://127.0.0.1:2380",
    )?;
    for value in ["first", "second"] {
        world.ask(&["put", SECRET, value])?;
    }
    world.ask(&["put", "other", "value"])?;
    world.ask(&["del", SECRET])?;
    // The member writes its store within a second, and the copy starts from that.
    std::thread::sleep(Duration::from_secs(2));
    // The revision at which both existed.
    world.said.push_str("--at rev:4");
    Ok(())
}

fn the_copy_has_what_was_there(world: &mut World, _: &Block) -> Result {
    let said = world.tell("dolmen utl export --data-dir /var/lib/etcd-what-if --to what-if.exported")?;
    world.exists("what-if.exported/member/snap/db").map_err(|why| format!("{why}: {said}"))?;
    let keys = world.tell("dolmen utl hashkv what-if.exported/member/snap/db")?;
    if keys.contains(", 4") { Ok(()) } else { Err(format!("the copy ends elsewhere than at revision 4: {keys}")) }
}

fn the_secret_is_forgotten(world: &mut World, _: &Block) -> Result {
    if !world.said.contains("Forgotten: 2 values of 1 key,") {
        return Err(world.said.clone());
    }
    let left = world.tell(&format!("dolmen history {SECRET} -w json"))?;
    if left.contains("c2Vjb25k") || left.contains("second") {
        return Err(format!("it can still be read: {left}"));
    }
    world.stop(Some("dolmen"))?;
    // The following blocks need an empty directory.
    run::remove(&world.work.join("var/lib"))?;
    run::make_dir(&world.work.join("var/lib"))
}

fn the_repository_is_good(world: &mut World, _: &Block) -> Result {
    if !world.said.contains("before-upgrade") {
        return Err(format!("the backup is not listed: {}", world.said));
    }
    world.fill(&world.client(), "kept")?;
    // Longer than the maximum delay of the archive.
    std::thread::sleep(Duration::from_secs(11));
    world.remember("kept")?;
    world.stop(Some("dolmen"))?;
    run::remove(&world.work.join("m1.etcd"))
}

fn etcd_takes_what_was_exported(world: &mut World, _: &Block) -> Result {
    let server = "--name m1 --data-dir m1.restored --listen-peer-urls http://127.0.0.1:2380 \
                  --initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster m1=http://127.0.0.1:2380";
    world.start(&format!("dolmen {server}"))?;
    // The restored revisions are far above the old ones.
    let keys = world.ask(&["get", "kept/", "--prefix"])?;
    if !keys.contains("kept/00\nvalue 13\n") || keys.lines().count() != 26 {
        return Err(format!("restored from the repository: {keys}"));
    }
    world.stop(Some("dolmen"))?;
    run::remove(&world.work.join("m1.restored"))?;
    world.tell(
        "dolmen utl snapshot restore exported.db --data-dir m1.restored --name m1 \
         --initial-cluster m1=http://127.0.0.1:2380 --initial-advertise-peer-urls http://127.0.0.1:2380",
    )?;
    world.start(&format!("etcd {server}"))?;
    world.remembered("kept")?.expect_keys("exported from the repository", &State::of(&world.client())?)?;
    world.stop(Some("etcd"))
}

fn the_second_place_is_good(world: &mut World, _: &Block) -> Result {
    // All backups are younger than the rules' two days.
    let said = &world.said;
    let (kept, good) =
        (said.lines().filter(|line| line.starts_with("keep ")).count(), said.matches(" is good").count());
    if kept > 0 && kept == good && !said.contains("removed ") { Ok(()) } else { Err(said.clone()) }
}

/// Certificates for a server and its clients, from etcd's tests.
fn certificates(world: &World) -> Result {
    let (pair, key) = ("server.crt", "server.key.insecure");
    let of_clients = [(pair, "client.crt"), (key, "client.key")];
    fixtures(world, &[("ca.crt", "ca.crt"), (pair, "server.crt"), (key, "server.key")])?;
    fixtures(world, &of_clients)
}

fn fixtures(world: &World, files: &[(&str, &str)]) -> Result {
    let fixtures = go::module_dir("go.etcd.io/etcd/tests/v3")?.join("fixtures");
    for (from, to) in files {
        let bytes = std::fs::read(fixtures.join(from)).map_err(|error| format!("cannot read {from}: {error}"))?;
        std::fs::write(world.work.join(to), bytes).map_err(|error| format!("cannot write {to}: {error}"))?;
    }
    Ok(())
}

/// Starts a Dolmen server that requires client certificates, with data to back up.
fn serve_with_certificates(world: &mut World, _: &Block) -> Result {
    certificates(world)?;
    let plain = format!("127.0.0.1:{}", world.ports[3]);
    world.start(&format!(
        "dolmen --name backed --data-dir backed.etcd --listen-client-urls https://127.0.0.1:2379,http://{plain} \
         --advertise-client-urls https://127.0.0.1:2379 --cert-file server.crt --key-file server.key \
         --trusted-ca-file ca.crt --client-cert-auth --listen-peer-urls http://127.0.0.1:2380 \
         --initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster backed=http://127.0.0.1:2380"
    ))?;
    world.fill(&plain, "backed")?;
    world.found.insert("backed", State::of(&plain)?);
    Ok(())
}

fn backup_is_verified(world: &mut World, block: &Block) -> Result {
    let theirs = run::text(
        Command::new(GoBinary::Etcdutl.path())
            .args(["snapshot", "status", "-w", "json"])
            .arg(world.work.join("backup.db")),
    )?;
    let number = |json: &str, name: &str| {
        let json = json.lines().last().unwrap_or_default();
        let value: serde_json::Value = serde_json::from_str(json).unwrap_or_default();
        value[name].as_i64().ok_or_else(|| format!("no {name} in {json:?}"))
    };
    for name in ["revision", "totalKey"] {
        let (ours, theirs) = (number(&world.said, name)?, number(&theirs, name)?);
        if ours != theirs || ours == 0 {
            return Err(format!("{name} is {ours}; etcdutl says {theirs}"));
        }
    }
    let revision = format!(" at {},", number(&world.said, "revision")?);
    if !world.remembered("backed")?.hash().contains(&revision) {
        return Err(format!("the backup is not{revision} but the server is: {:?}", world.remembered("backed")));
    }
    world.stop(Some("dolmen"))?;

    // Damage must be detected.
    let path = world.work.join("damaged.db");
    world.copy("backup.db", "damaged.db")?;
    let mut bytes = std::fs::read(&path).map_err(|error| error.to_string())?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    std::fs::write(&path, bytes).map_err(|error| error.to_string())?;
    let line = block.line("dolmen utl snapshot status")?;
    let said = world.fails(&line.replace("backup.db", "damaged.db"))?;
    if said.contains("exit status: 1") { Ok(()) } else { Err(said) }
}

fn restored_is_the_same(world: &mut World, block: &Block) -> Result {
    let same = |world: &World, what: &str| world.remembered("backed")?.expect_keys(what, &State::of(&world.client())?);
    same(world, "restored")?;
    world.stop(Some("dolmen"))?;
    // An existing directory must be refused and left unchanged.
    let line = block.line("dolmen utl snapshot restore")?;
    let before = world.digest("m1.etcd")?;
    let said = world.fails(line)?;
    if !said.contains("not empty") || world.digest("m1.etcd")? != before {
        return Err(format!("restored over what was there, or touched it: {said}"));
    }
    // Both servers can start from the restored data.
    world.rename("m1.etcd", "m1.dolmen")?;
    world.tell(line)?;
    let server = block.line("dolmen --name")?.replacen("dolmen", "etcd", 1);
    world.start(&server)?;
    same(world, "restored, and started by etcd")?;
    world.stop(Some("etcd"))?;
    let server = block.line("dolmen --name")?.to_owned();
    world.lines.insert("restored".into(), server);
    Ok(())
}

fn revisions_are_raised(world: &mut World, _: &Block) -> Result {
    let server = world.lines.get("restored").cloned().ok_or("no server was started")?;
    world.start(&server)?;
    let header = world.ask(&["get", "backed/", "--prefix", "-w", "json"])?;
    let header: serde_json::Value = serde_json::from_str(&header).map_err(|error| error.to_string())?;
    if header["header"]["revision"].as_i64().is_none_or(|revision| revision <= 1_000_000_000) {
        return Err(format!("revisions are not raised: {}", header["header"]));
    }
    if header["count"].as_i64() != Some(13) {
        return Err(format!("{} keys of 13", header["count"]));
    }
    let said = world.ask(&["get", "backed/00", "--rev", "20"]).err().unwrap_or_default();
    if !said.contains("required revision has been compacted") {
        return Err(format!("a revision of before can be read: {said:?}"));
    }
    world.remember("raised")
}

/// Starts the etcd to migrate from, with the same flags.
fn serve_with_etcd(world: &mut World, block: &Block) -> Result {
    let (_, flags) = block.line("env ")?.split_once(" dolmen ").ok_or("the block does not start Dolmen")?;
    world.start(&format!("etcd {flags}"))?;
    world.fill(&world.client(), "imported")?;
    world.remember("imported")
}

fn imported_is_the_same(world: &mut World, _: &Block) -> Result {
    world.expect("imported", "imported")?;
    // Unchanged byte for byte.
    if world.digest("var/lib/etcd/default/member.etcd")? == world.left {
        Ok(())
    } else {
        Err("member.etcd differs".into())
    }
}

fn exported_is_the_same(world: &mut World, _: &Block) -> Result {
    world.expect("raised", "exported")?;
    world.stop(Some("etcd"))?;
    // The member itself is unchanged.
    let server = world.lines.get("restored").cloned().ok_or("no server was started")?;
    world.start(&server)?;
    world.expect("raised", "started after an export")
}

fn serve_what_was_imported(world: &mut World, _: &Block) -> Result {
    world.command("systemctl start dolmen")?;
    world.expect("imported", "started again")?;
    world.ask(&["put", "since", "value"])?;
    world.remember("since")?;
    world.stop(Some("dolmen"))
}

fn what_was_before_is_back(world: &mut World, _: &Block) -> Result {
    world.expect("imported", "back")?;
    world.exists("var/lib/etcd/default/member.dolmen/store")?;
    let since = world.ask(&["get", "since"])?;
    if since.is_empty() { Ok(()) } else { Err("what was written since is there".into()) }
}

/// The second way back starts from the same state as the first.
fn serve_again(world: &mut World, _: &Block) -> Result {
    world.stop(Some("etcd"))?;
    world.rename("var/lib/etcd/default/member", "var/lib/etcd/reverted")?;
    world.rename("var/lib/etcd/default/member.dolmen", "var/lib/etcd/default/member")?;
    world.command("systemctl start dolmen")?;
    world.expect("since", "started again")?;
    world.stop(Some("dolmen"))
}

fn what_is_now_is_back(world: &mut World, _: &Block) -> Result {
    world.expect("since", "exported")?;
    world.exists("var/lib/etcd/default/member.dolmen/store")?;
    let since = world.ask(&["get", "since", "--print-value-only"])?;
    world.stop(Some("etcd"))?;
    if since.trim() == "value" { Ok(()) } else { Err("what was written since is gone".into()) }
}

/// Creates the member to be replaced, with the same commands.
fn lose_a_member(world: &mut World, block: &Block) -> Result {
    let server = world.lines.get("restored").cloned().ok_or("no server was started")?;
    world.start(&server)?;
    world.command(block.line("etcdctl --endpoints http://127.0.0.1:2379 member add")?)?;
    world.command(block.line("dolmen --name")?)?;
    world.lose_joined()
}

fn member_is_replaced(world: &mut World, _: &Block) -> Result {
    let list = world.ask(&["member", "list"])?;
    let voters = list.lines().filter(|line| line.contains(", started, ") && line.ends_with(", false")).count();
    if voters != 2 || list.lines().count() != 2 {
        return Err(format!("there are not two voters: {list}"));
    }
    world.ask(&["put", "replaced", "value"]).map(|_| ())
}

fn one_goes_on(world: &mut World, _: &Block) -> Result {
    let (list, value) = (world.ask(&["member", "list"])?, world.ask(&["get", "replaced", "--print-value-only"])?);
    if list.lines().count() == 1 && value.trim() == "value" { Ok(()) } else { Err(format!("{list}, {value:?}")) }
}

fn serve_what_expires_soon(world: &mut World, _: &Block) -> Result {
    certificates(world)?;
    fixtures(world, &[("server2.crt", "new.crt"), ("server2.key.insecure", "new.key")])?;
    world.start(
        "dolmen --name renewed --data-dir renewed.etcd --listen-client-urls https://127.0.0.1:2379 \
         --advertise-client-urls https://127.0.0.1:2379 --cert-file server.crt --key-file server.key \
         --trusted-ca-file ca.crt --client-cert-auth --listen-peer-urls http://127.0.0.1:2380 \
         --initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster renewed=http://127.0.0.1:2380",
    )
}

/// A client that only trusts the new certificate can connect, and one that only trusts the old one cannot.
fn the_new_certificate_is_shown(world: &mut World, _: &Block) -> Result {
    let line = "dolmen ctl --endpoints https://127.0.0.1:2379 --cacert ca.crt --cert client.crt --key client.key endpoint health";
    let pinned = line.replace("--cacert ca.crt", "--cacert server.crt");
    wait::until(TIMEOUT, || world.tell(&pinned))?;
    // The client's certificate is the one that the server had before.
    world.fails(&line.replace("--cacert ca.crt", "--cacert client.crt"))?;
    world.stop(Some("dolmen"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_block_of_the_guide_has_its_step() {
        let mut pages = pages().expect("the guide is there");
        assert_eq!(in_step_order(&pages).map(|blocks| blocks.len()), Ok(steps().count()));
        pages.insert("new.md".into(), "```sh\ntrue\n```\n".into());
        assert!(in_step_order(&pages).is_err_and(|why| why.contains("new.md: no step checks")));
        pages.remove("new.md");
        pages.remove("members.md");
        assert!(in_step_order(&pages).is_err_and(|why| why.contains("members.md") && why.contains("no block has")));
    }

    #[test]
    fn commands_are_joined_and_belong_to_their_section() {
        let text = "## One\n\ntext\n\n```sh\na --b \\\n  c\nd\n```\n\n```text\nno\n```\n## Two\n```sh\ne\n```\n";
        let block = |section: &str, commands: &[&str]| Block {
            section: section.into(),
            commands: commands.iter().map(ToString::to_string).collect(),
        };
        assert_eq!(blocks(text), [block("One", &["a --b c", "d"]), block("Two", &["e"])]);
    }
}
