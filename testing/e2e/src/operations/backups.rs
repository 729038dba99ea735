//! The steps of the pages on encrypted backups and drills.

use super::{Block, Etcd, Step, World};
use crate::run::Result;

const ENCRYPT: Step = Step {
    page: "encrypt-backups.md",
    section: "",
    commands: &["age-keygen -o", "age-keygen -y", "dolmen --name", "dolmen backup now"],
    etcd: Etcd::Newest,
    before: |world, _| world.stop(None).and_then(|()| world.tell("rm -rf m1.etcd m1.restored").map(drop)),
    after: a_backup_needs_the_key,
};

const DRILL: Step = Step {
    page: "backup.md",
    section: "Test backups",
    commands: &["dolmen backup"],
    etcd: Etcd::Newest,
    before: |world, _| world.tell("mkdir -p /mnt/large").map(drop),
    after: |world, block| world.fails(&block.commands[0].replace("--identity backup.key", "")).map(drop),
};

pub(super) const STEPS: &[Step] = &[
    ENCRYPT,
    Step {
        commands: &["dolmen backup", "dolmen restore"],
        before: |_, _| Ok(()),
        after: |world, _| has_the_secret(world, "m1.restored"),
        ..ENCRYPT
    },
    DRILL,
    Step { commands: &["dolmen restore"; 2], before: |_, _| Ok(()), after: the_cluster_is_for_practice, ..DRILL },
];

const SECRET: &str = "a-value-to-keep";

fn a_backup_needs_the_key(world: &mut World, block: &Block) -> Result {
    world.ask(&["put", "secret", SECRET])?;
    world.tell(block.line("dolmen backup now")?)?;
    world.stop(None)?;
    let said = world.fails("dolmen backup --repo /backups export latest plain.db")?;
    if said.contains("identity") { Ok(()) } else { Err(said) }
}

fn has_the_secret(world: &mut World, data_dir: &str) -> Result {
    world.start(&format!("dolmen --name m1 --data-dir {data_dir} --listen-peer-urls http://127.0.0.1:2380"))?;
    let found = world.ask(&["get", "secret", "--print-value-only"])?;
    if found.trim() == SECRET { Ok(()) } else { Err(format!("the restored value is {found:?}")) }
}

fn the_cluster_is_for_practice(world: &mut World, _: &Block) -> Result {
    has_the_secret(world, "m1.test")?;
    world.start(
        "dolmen --name m1 --data-dir m1.test --listen-peer-urls http://127.0.0.1:2380 \
         --backup-repo /backups --backup-encrypt-to /etc/etcd/backup.pub",
    )?;
    world.tell("dolmen backup now")?;
    let said = world.tell("dolmen backup --repo /backups timeline list")?;
    if said.contains("practice") { Ok(()) } else { Err(said) }
}
