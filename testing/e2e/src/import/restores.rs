//! Dolmen serves what etcd's tools restore, from the snapshots of every release and from its own.

use std::path::Path;
use std::process::Command;

use super::ledger::Ledger;
use super::{etcdctl, past};
use crate::go::GoBinary;
use crate::member::{Cluster, Restored};
use crate::run::{self, Result};

/// The tools by release. `None` is etcdctl 3.4.
pub const TOOLS: [(&str, Option<GoBinary>); 4] = [
    ("3.4", None),
    ("3.5", Some(GoBinary::Etcdutl3516)),
    ("3.6", Some(GoBinary::Etcdutl36)),
    ("3.7", Some(GoBinary::Etcdutl)),
];

/// Restores each snapshot as the member that it is from, as another one, and without the flags that say so.
pub fn run(tool: Option<GoBinary>, dolmen: &Path, dir: &Path) -> Result<String> {
    let oldest = past::etcd34()?;
    let tool = tool.map_or_else(|| Ok(oldest.program.with_file_name("etcdctl")), GoBinary::build)?;
    let programs = [
        ("dolmen", dolmen.to_owned()),
        ("3.4", oldest.program),
        ("3.5", GoBinary::Etcd3516.build()?),
        ("3.6", GoBinary::Etcd36.path()),
        ("3.7", GoBinary::Etcd37.path()),
    ];
    for (name, program) in &programs {
        let dir = dir.join(name);
        let mut origin = Cluster::start(program, 1, &dir, &[])?;
        let (mut ledger, snapshot) = (Ledger::default(), dir.join("saved.db"));
        ledger.write(&origin.endpoints(), 3)?;
        run::text(etcdctl(&origin.endpoints()).args(["snapshot", "save"]).arg(&snapshot))?;
        origin.stop();
        let same = Restored { name: "m0".into(), peer: origin.peer(0).to_owned() };
        for (identity, member, has_flags) in
            [("same", same, true), ("other", Restored::new()?, true), ("default", Restored::new()?, false)]
        {
            let data = dir.join(identity);
            let mut restore = Command::new(&tool);
            restore.args(["snapshot", "restore"]).arg(&snapshot).arg("--data-dir").arg(&data);
            if has_flags {
                restore.args(["--name", &member.name, "--initial-advertise-peer-urls", &member.peer]);
                restore.arg(format!("--initial-cluster={}={}", member.name, member.peer));
            }
            run::text(&mut restore)?;
            let peer = if has_flags { &member.peer } else { "http://localhost:2380" };
            serves(dolmen, &data, &member, peer, &ledger).map_err(|why| format!("{}: {why}", run::shown(&restore)))?;
            run::remove(&data)?;
        }
    }
    three_members(&tool, dolmen, &dir.join("three"))?;
    Ok(format!("served the restores of {} snapshots with three identities each, and of a cluster", programs.len()))
}

/// Restores a cluster under another token, so that its members have other ids than those in the snapshot.
fn three_members(tool: &Path, dolmen: &Path, dir: &Path) -> Result {
    let mut cluster = Cluster::start(dolmen, 3, dir, &[])?;
    let (mut ledger, snapshot) = (Ledger::default(), dir.join("saved.db"));
    ledger.write(cluster.client(0), 3)?;
    run::text(etcdctl(cluster.client(0)).args(["snapshot", "save"]).arg(&snapshot))?;
    cluster.stop();
    for member in 0..3 {
        run::remove(cluster.data(member))?;
        let mut restore = Command::new(tool);
        restore.args(["snapshot", "restore"]).arg(&snapshot).arg("--data-dir").arg(cluster.data(member));
        restore.args(["--name", &format!("m{member}"), "--initial-advertise-peer-urls", cluster.peer(member)]);
        restore.args(["--initial-cluster", &cluster.initial_cluster(0..3), "--initial-cluster-token=restored"]);
        run::text(&mut restore)?;
    }
    cluster.restart()?;
    (0..3).try_for_each(|member| ledger.check(cluster.client(member)))
}

/// Checks the keys, and that the only member has the URL `peer`.
fn serves(dolmen: &Path, data: &Path, member: &Restored, peer: &str, ledger: &Ledger) -> Result {
    let mut cluster = Cluster::start_on(dolmen, data, member)?;
    ledger.check(&cluster.endpoints())?;
    let members = run::text(etcdctl(&cluster.endpoints()).args(["member", "list"]))?;
    cluster.stop();
    if members.lines().count() != 1 || !members.contains(&format!(" {peer},")) {
        return Err(format!("the member should be at {peer}: {members}"));
    }
    Ok(())
}
