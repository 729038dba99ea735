//! Debian's etcd with its log on a disk of its own: the migration and the way back, and the repair after one by 0.4.0.

use serde_json::Value;

use super::lab::{Lab, ctl, guide, prints};
use super::migration::{Unit, is_refused};
use crate::pages::Terminal;
use crate::run::Result;
use crate::upgrade::earlier_server;

/// The last release that moved a mount with `member`.
const RELEASE_0_4_0: &str = "d22d094d";

const DATA: &str = "/var/lib/etcd/default";
const WAL: &str = "/var/lib/etcd/default/member/wal";
const DISK: &str = "/srv/ssd";

/// Moves the log of a new etcd to the disk; `attach` makes etcd find it there.
fn etcd_with_log_disk(lab: &Lab, attach: &str) -> Result<Terminal> {
    let machine = lab.on(1);
    lab.install_etcd(13)?;
    lab.install_dolmen()?;
    lab.write()?;
    machine.run(&format!(
        "systemctl stop etcd && install -d -o etcd -g etcd -m 700 {DISK} && mv {WAL}/* {DISK} && {attach} \
         && systemctl start etcd"
    ))?;
    lab.check("etcd", "etcd")?;
    Ok(machine)
}

fn mount() -> String {
    format!("echo '{DISK} {WAL} none bind' >>/etc/fstab && systemctl daemon-reload && mount {WAL}")
}

/// Checks the keys, also after a reboot, and that the open log is on the disk.
fn check_on_disk(lab: &Lab, program: &str) -> Result {
    let is_on_disk = format!(
        "stat -Lc %d:%i /proc/$(systemctl show -P MainPID etcd)/fd/* 2>/dev/null | grep -x $(stat -c %d:%i {DISK}/0*.wal)"
    );
    lab.on(1).run(&is_on_disk)?;
    lab.check("etcd", program)?;
    lab.on(1).run(&is_on_disk).map(drop)
}

fn there_and_back(lab: &Lab, machine: &Terminal, flags: &str) -> Result {
    Unit::Etcd.migrate(machine)?;
    check_on_disk(lab, "dolmen")?;
    Unit::Etcd.stop(machine)?;
    let section = guide("return-to-etcd", "Export for an older etcd")?;
    let [export, _without_systemd] = section.blocks()?;
    let mut with_flags = lab.on(1);
    with_flags.substitute("--in-place", &format!("--in-place {flags}"));
    with_flags.paste(export)?;
    lab.check_keys(machine)?;
    check_on_disk(lab, "etcd")
}

pub fn by_flag(lab: &Lab) -> Result {
    let machine = etcd_with_log_disk(lab, &format!("rmdir {WAL} && echo ETCD_WAL_DIR={DISK} >>/etc/default/etcd"))?;
    there_and_back(lab, &machine, &format!("--wal-dir {DISK}"))
}

pub fn by_mount(lab: &Lab) -> Result {
    let machine = etcd_with_log_disk(lab, &mount())?;
    // That method renames the data directory.
    is_refused(Unit::Dolmen.migrate(&machine), WAL)?;
    there_and_back(lab, &machine, "")
}

pub fn by_link(lab: &Lab) -> Result {
    let machine = etcd_with_log_disk(lab, &format!("rmdir {WAL} && ln -s {DISK} {WAL}"))?;
    there_and_back(lab, &machine, "")
}

/// Leaves 0.4.0 running on a directory that it has imported. This release is at `/usr/bin/dolmen.new`.
fn migrate_with_0_4_0(lab: &Lab) -> Result<Terminal> {
    let machine = etcd_with_log_disk(lab, &mount())?;
    machine.run("mv /usr/bin/dolmen /usr/bin/dolmen.new")?;
    lab.copy(&earlier_server(RELEASE_0_4_0)?, "/opt/earlier")?;
    machine.run("install /opt/earlier/* /usr/bin/dolmen")?;
    let mut with_0_4_0 = lab.on(1);
    with_0_4_0.substitute("ctl --local", "ctl");
    Unit::Etcd.migrate(&with_0_4_0)?;
    lab.write()?;
    Ok(machine)
}

fn upgrade(machine: &Terminal) -> Result<String> {
    machine.run("mv /usr/bin/dolmen.new /usr/bin/dolmen")
}

/// The finding of a check of doctor, which must have this status.
fn finding(machine: &Terminal, check: &str, status: &str) -> Result<Value> {
    let (_, report) = machine.attempt("dolmen doctor -w json 2>/dev/null")?;
    let parsed: Value = serde_json::from_str(&report).map_err(|error| format!("{error}: {report}"))?;
    let mut findings = parsed["findings"].as_array().into_iter().flatten();
    let found = findings.find(|finding| finding["check"] == check && finding["status"] == status);
    found.cloned().ok_or_else(|| format!("{check} is not {status}: {report}"))
}

fn repair(lab: &Lab, machine: &Terminal, check: &str, status: &str) -> Result {
    let found = finding(machine, check, status)?;
    let command = found["command"].as_str().ok_or_else(|| format!("no command in {found}"))?;
    machine.run(&format!("systemctl stop etcd && ({command}) && systemctl start etcd"))?;
    check_on_disk(lab, "dolmen")
}

pub fn moved_by_0_4_0(lab: &Lab) -> Result {
    let machine = migrate_with_0_4_0(lab)?;
    upgrade(&machine)?;
    finding(&machine, "host.log_disk", "warn")?;
    machine.run("systemctl restart etcd")?;
    lab.write()?;
    prints(&machine, "curl -s http://127.0.0.1:2379/dolmen/v1/conditions", "FilesMisplaced")?;
    repair(lab, &machine, "host.log_disk", "warn")
}

pub fn covered_after_0_4_0(lab: &Lab) -> Result {
    let machine = migrate_with_0_4_0(lab)?;
    upgrade(&machine)?;
    lab.power("reboot", [1])?;
    machine.attempt("systemctl is-system-running --wait")?;
    prints(&machine, "systemctl show -P ExecMainStatus etcd", "65")?;
    repair(lab, &machine, "reach.local", "fail")
}

pub fn stale_after_0_4_0(lab: &Lab) -> Result {
    let machine = migrate_with_0_4_0(lab)?;
    // 0.4.0 takes the old log if that has more segments than the member's own, or as here, if the slots are gone.
    machine.run(&format!("systemctl stop etcd && rm {DATA}/member/acked-?"))?;
    lab.power("reboot", [1])?;
    lab.check_keys(&machine)?;
    upgrade(&machine)?;
    machine.run("systemctl restart etcd")?;
    if let Some(command) =
        finding(&machine, "host.log_disk", "fail")?["command"].as_str().filter(|it| it.contains("mount"))
    {
        return Err(format!("both logs are stale, but doctor advises {command}"));
    }
    machine.run("systemctl stop etcd")?;
    salvage_each_log(lab, &machine)?;
    machine.run(&format!("dolmen rescue {DATA} --apply && rmdir {DATA}/member.etcd/wal && systemctl start etcd"))?;
    ctl(&machine, "endpoint health")?;
    check_on_disk(lab, "dolmen")?;
    // The covered log is still there.
    machine.run(&format!("systemctl stop etcd && umount {WAL} && ls {WAL}/*.wal")).map(drop)
}

/// Salvage refuses to choose a log, or to pair etcd's database with the disk's. Both suggested commands keep all keys.
fn salvage_each_log(lab: &Lab, machine: &Terminal) -> Result {
    let refusal = |source: &str| match machine.attempt(&format!("dolmen salvage {source} --to ~/salvaged.db"))? {
        (4, said) => Ok(said),
        (code, said) => Err(format!("salvage {source}: exit code {code}: {said}")),
    };
    let said = refusal(DATA)?;
    let [_, present, _, before, _] = said.split('`').collect::<Vec<_>>()[..] else {
        return Err(format!("expected two commands in: {said}"));
    };
    let keeps_keys = |command: &str| {
        // Nothing shows whether the last entries of a log were committed.
        machine.run(&format!("{command} || test $? = 3"))?;
        lab.check_snapshot(machine, "~/salvaged.db")?;
        machine.run("rm ~/salvaged.db")
    };
    let (_, warned) = machine.attempt(&format!("{present} --plan"))?;
    if !warned.contains("only the covered log has") {
        return Err(format!("{present}: no warning of the covered log: {warned}"));
    }
    keeps_keys(present)?;
    for log in [WAL, DISK] {
        refusal(&format!("{DATA}/member.etcd --wal-dir {log}"))?;
    }
    machine.run(&format!("umount {WAL}"))?;
    refusal(DATA)?;
    keeps_keys(before)?;
    machine.run(&format!("mount {WAL}")).map(drop)
}
