//! The commands for an unchanged etcd: doctor, undo and the shadow.

use super::lab::{self, Lab, TIMEOUT, ctl, in_background, paste, prints, runs};
use crate::pages::{Example, Section, Terminal};
use crate::run::Result;
use crate::wait;

const READY: &str = "ready to serve client requests";

/// One certificate for servers and clients, under the names of the guide.
const CERTIFICATES: &str = "set -e
    mkdir /etc/etcd && cd /etc/etcd
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=etcd -keyout client.key -out client.crt -CA ca.crt -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3";

/// etcd runs as root, and nobody else can read its key and its settings, as on a kubeadm node.
const USE_TLS: &str = r"set -e
    cp /etc/etcd/* ~
    echo --endpoints https://127.0.0.1:2379 --cacert ca.crt --cert client.crt --key client.key >~/ctl-flags
    printf 'ETCD_%s\n' CLIENT_CERT_AUTH=true TRUSTED_CA_FILE=/etc/etcd/ca.crt \
        CERT_FILE=/etc/etcd/client.crt KEY_FILE=/etc/etcd/client.key >>/etc/default/etcd
    chmod 600 /etc/default/etcd
    mkdir /etc/systemd/system/etcd.service.d
    printf '[Service]\nUser=root\n' >/etc/systemd/system/etcd.service.d/root.conf
    systemctl daemon-reload";

pub fn readme(lab: &Lab) -> Result {
    let (machine, section) = (lab.on(1), Section::read("README.md", "Use it on your etcd")?);
    let [_install, doctor, undo] = Section::read("README.md", "Install it")?.blocks::<1>()?[0].steps()?;
    let [_sample_undo, _sample_doctor, shadow] = section.blocks()?;
    let [shadow] = shadow.steps()?;
    lab.install_etcd(12)?;
    lab.install_dolmen()?;
    lab.write()?;
    machine.follow(&doctor)?;
    delete_and_undo(lab, &undo)?;
    machine.run("etcdctl snapshot save snapshot.db")?;
    delete_and_undo(lab, &undo.with_flags(section.span("--from")?))?;
    in_background(&machine, &shadow, READY)?;
    use_it(lab)?;
    lab.check("etcd", "etcd")?;

    // The unit needs no settings.
    machine.run("systemctl start dolmen-shadow && systemctl stop dolmen-shadow")?;
    let section = lab::guide("shadow", "Run it with systemd")?;
    let [_credentials, enable] = section.blocks()?;
    machine.paste(enable)?;
    boot_without_etcd(lab, &machine)?;
    check_unit(lab)
}

pub fn guide(lab: &Lab) -> Result {
    lab.install_etcd(13)?;
    lab.on(1).run(CERTIFICATES)?;
    lab.share("/etc/etcd")?;
    lab.on_each(|machine| machine.run(USE_TLS))?;
    lab.join_etcd("https")?;
    lab.install_dolmen()?;
    lab.write()?;
    let (mut machine, section) = (lab.on(1), lab::guide("shadow", "Start it")?);
    let [start] = section.blocks()?;
    let [variables, shadow] = start.steps()?;
    machine.follow(&variables)?;
    in_background(&machine, &shadow, READY)?;
    use_it(lab)?;
    lab.check("etcd", "etcd")?;
    machine.substitute("/etc/kubernetes/pki/etcd", "/etc/etcd");
    machine.substitute("healthcheck-client", "client");
    for block in lab::guide("shadow", "Run it with systemd")?.blocks::<2>()? {
        machine.paste(block)?;
    }
    check_unit(lab)
}

fn boot_without_etcd(lab: &Lab, machine: &Terminal) -> Result {
    machine.run("systemctl disable etcd")?;
    lab.power("reboot", [1])?;
    machine.run("timeout 60 systemctl is-system-running --wait")?;
    machine.run("systemctl enable --now etcd")?;
    wait::until(TIMEOUT, || machine.run("systemctl is-active dolmen-shadow")).map(drop)
}

pub fn check_unit(lab: &Lab) -> Result {
    let machine = lab.on(1);
    lab.check("etcd", "etcd")?;
    wait::until(TIMEOUT, || machine.run("systemctl is-active dolmen-shadow"))?;
    runs(&machine, "dolmen-shadow", "dolmen")?;
    use_it(lab)?;
    prints(&machine, "dolmen restore latest --repo /var/backups/dolmen-shadow --plan", "token:")
}

fn use_it(lab: &Lab) -> Result {
    let (machine, section) = (lab.on(1), lab::guide("shadow", "Use it")?);
    let [block] = section.blocks()?;
    let [undo, status, console] = block.steps()?;
    // Both fail until the shadow has caught up, and has made a backup.
    wait::until(TIMEOUT, || machine.run(&status.command))?;
    wait::until(TIMEOUT, || paste(&machine, "shadow", "Read the report"))?;
    delete_and_undo(lab, &undo)?;
    in_background(&machine, &console, "http://")
}

/// Applies the plan as its last line says.
fn delete_and_undo(lab: &Lab, undo: &Example) -> Result {
    let machine = lab.on(1);
    ctl(&machine, "del --prefix /registry/configmaps/shop/")?;
    let plan = machine.follow(undo)?;
    let hash =
        plan.split_whitespace().skip_while(|word| *word != "--plan-hash").nth(1).ok_or("the plan has no hash")?;
    let command = undo.command.split('#').next().unwrap_or_default();
    machine.run(&format!("{command} --apply --plan-hash {hash}"))?;
    lab.check_keys(&machine)
}
