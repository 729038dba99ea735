//! The commands on a member's machine, with mutual TLS and users. `DOLMEN_HOST_ROOT` makes a folder that machine.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use dolmen_harness::ports;
use dolmen_harness::process::{Process, READY};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::Value;

use crate::outputs::{Outcome, Running};
use crate::server::{PATIENCE, wait_for};

const PROGRAM: &str = env!("CARGO_BIN_EXE_dolmen");
const ROOT: &str = "--user root:secret";
const UNIT: &str = include_str!("../../../../deploy/systemd/dolmen.service");

/// A cluster whose first member is set up in the machine's `/etc/default/dolmen`.
struct Machine {
    members: Vec<Process>,
    client_urls: Vec<String>,
    folder: tempfile::TempDir,
}

impl Machine {
    fn without_member() -> Self {
        Self { members: Vec::new(), client_urls: Vec::new(), folder: tempfile::tempdir().expect("a folder") }
    }

    /// Starts the members with these further variables, and turns authentication on.
    fn start(size: usize, more: &[(&str, &str)]) -> Self {
        let mut machine = Self::without_member();
        machine.write_certificates();
        let ports = ports::free_ports(2 * size).expect("free ports");
        let urls: Vec<String> = ports.iter().map(|port| format!("https://127.0.0.1:{port}")).collect();
        let (client_urls, peer_urls) = urls.split_at(size);
        let peers: Vec<String> = peer_urls.iter().enumerate().map(|(at, url)| format!("m{at}={url}")).collect();
        let peers = peers.join(",");
        for at in 0..size {
            let name = format!("m{at}");
            let mut variables = vec![
                ("ETCD_NAME", name.as_str()),
                ("ETCD_DATA_DIR", &name),
                ("ETCD_INITIAL_CLUSTER", &peers),
                ("ETCD_LISTEN_CLIENT_URLS", &client_urls[at]),
                ("ETCD_ADVERTISE_CLIENT_URLS", &client_urls[at]),
                ("ETCD_LISTEN_PEER_URLS", &peer_urls[at]),
                ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer_urls[at]),
                ("ETCD_CERT_FILE", "member.crt"),
                ("ETCD_KEY_FILE", "member.key"),
                ("ETCD_TRUSTED_CA_FILE", "ca.crt"),
                ("ETCD_CLIENT_CERT_AUTH", "true"),
                ("ETCD_PEER_CERT_FILE", "member.crt"),
                ("ETCD_PEER_KEY_FILE", "member.key"),
                ("ETCD_PEER_TRUSTED_CA_FILE", "ca.crt"),
                ("ETCD_BCRYPT_COST", "4"),
            ];
            variables.extend(more);
            if at == 0 {
                let lines: Vec<String> = variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
                machine.write("etc/default/dolmen", &lines.concat());
                machine.write("etc/systemd/system/dolmen.service", UNIT);
            }
            let mut serve = Command::new(PROGRAM);
            serve.arg("serve").env_clear().envs(variables).current_dir(&machine.folder);
            let log = machine.folder.path().join(format!("{name}.log"));
            machine.members.push(Process::spawn(&mut serve, &log).expect("it starts"));
        }
        machine.client_urls = client_urls.to_vec();
        for member in &mut machine.members {
            member.wait_for_log(PATIENCE, READY).expect("it serves");
        }
        for line in ["user add root:secret", "user grant-role root root", "auth enable"] {
            machine.run(&format!("dolmen ctl --local {line}")).ok();
        }
        machine
    }

    /// The member's certificate has a common name that is no user, as nearly all have.
    fn write_certificates(&self) {
        let signer = KeyPair::generate().expect("a key");
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        self.write("ca.crt", &authority.self_signed(&signer).expect("a certificate").pem());
        let key = KeyPair::generate().expect("a key");
        let mut member = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
        member.distinguished_name.push(DnType::CommonName, "member");
        let signed = member.signed_by(&key, &Issuer::new(authority, signer));
        self.write("member.crt", &signed.expect("a certificate").pem());
        self.write("member.key", &key.serialize_pem());
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.folder.path().join(file);
        std::fs::create_dir_all(path.parent().expect("in a folder")).expect("a folder");
        std::fs::write(path, text).expect("a file");
    }

    /// Runs a line in bash.
    fn run(&self, line: &str) -> Outcome {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("dolmen() {{ \"$0\" \"$@\"; }}; {line}"), PROGRAM]).current_dir(&self.folder);
        bash.env("DOLMEN_HOST_ROOT", self.folder.path());
        bash.env("ETCDCTL_DIAL_TIMEOUT", "60s").env("ETCDCTL_COMMAND_TIMEOUT", "60s");
        Running::start(&mut bash).finish()
    }

    /// Waits until doctor, with these flags, gives `check` this status. Returns the report.
    fn wait_for_finding(&self, flags: &str, check: &str, status: &str) -> Value {
        wait_for(&format!("{status} {check}"), || {
            let report = self.run(&format!("dolmen doctor -w json {flags}")).json();
            let findings = report["findings"].as_array().expect("a list");
            findings.iter().any(|finding| finding["check"] == check && finding["status"] == status).then_some(report)
        })
    }
}

#[test]
fn doctor_is_the_user_of_the_password_and_says_when_checks_were_denied() {
    // No backup can be written below a file.
    let machine = Machine::start(1, &[("ETCD_BACKUP_REPO", "/dev/null/backups")]);
    let as_root = machine.wait_for_finding(ROOT, "protection.backups", "fail");
    assert_eq!(as_root["denied"], Value::Null, "{as_root}");
    for user in ["", "", "", "--user root:wrong"] {
        assert_eq!(machine.run(&format!("dolmen doctor -w json {user}")).json()["denied"], true, "{user}");
    }
    machine.wait_for_finding(ROOT, "clients.denied", "pass");
    // The prompt is not in the way of the JSON.
    machine.run("echo secret | dolmen doctor -w json --user root").json();
}

#[test]
fn members_that_the_clusters_ca_verifies_get_the_login_and_the_tls_files() {
    let machine = Machine::start(3, &[]);
    let all = format!("--endpoints {}", machine.client_urls.join(","));
    for endpoints in ["", &all] {
        machine.wait_for_finding(&format!("--migration {ROOT} {endpoints}"), "migration.members", "pass");
    }
    // Nothing would verify the other members.
    machine.run(&format!("dolmen space {ROOT} {all} --insecure-skip-tls-verify -w none")).omits("member.crt");
}

#[test]
fn local_stands_for_the_connection_flags_that_are_not_given() {
    let machine = Machine::start(2, &[]);
    let other = &machine.client_urls[1];
    machine.run(&format!("dolmen ctl --local {ROOT} endpoint health")).ok().names(&machine.client_urls[0]);
    machine.run(&format!("dolmen ctl --local {ROOT} --endpoints {other} endpoint health")).ok().names(other);
    machine
        .run(&format!("ETCDCTL_LOCAL=true ETCDCTL_ENDPOINTS={other} dolmen ctl {ROOT} endpoint health"))
        .ok()
        .names(other);
    machine.run(&format!("dolmen --local space {ROOT}")).ok();
    Machine::without_member().run("dolmen ctl --local get a").exits(2).names("--local");
}

/// Saves a snapshot of `source`, and returns the command that restores it with `--local`.
fn restore_command(source: &Machine) -> String {
    source.run(&format!("dolmen ctl --local {ROOT} snapshot save snapshot.db")).ok();
    format!("dolmen restore {} --local", source.folder.path().join("snapshot.db").display())
}

#[test]
fn a_restore_takes_the_settings_of_the_local_member() {
    let source = Machine::start(1, &[]);
    let restore = restore_command(&source);
    let machine = Machine::without_member();
    machine.run(&restore).exits(2).names("--local");

    machine.write("etc/systemd/system/dolmen.service", UNIT);
    let settings = "ETCD_NAME=m1\nETCD_DATA_DIR=/data\nETCD_INITIAL_ADVERTISE_PEER_URLS=https://127.0.0.1:1\n";
    machine.write("etc/default/dolmen", settings);
    machine.run(&restore).ok().names("members are m1=https://127.0.0.1:1\n");
    assert!(machine.folder.path().join("data/member/snap/db").exists());
    machine.run(&restore).exits(4);

    machine
        .write("etc/default/dolmen", &format!("{settings}ETCD_DISCOVERY_SRV=example.com\nETCD_BACKUP_REPO=absent\n"));
    machine.run(&restore).exits(2).names("add --initial-cluster");
    let members = "--initial-cluster m1=https://127.0.0.1:1,m2=https://127.0.0.1:2";
    machine.run(&format!("{restore} {members} --data-dir other")).ok().names("m2=");
    machine.run(&format!("dolmen restore latest --plan --local {members}")).names("absent");

    // The file with the public key was lost with the data.
    machine.write("etc/default/dolmen", &format!("{settings}ETCD_BACKUP_REPO=absent?encrypt-to=/lost/backup.pub\n"));
    machine.run("dolmen restore latest --plan --local").names("absent").omits("backup.pub");
}

#[test]
fn a_restore_does_not_take_the_settings_of_a_unit_that_another_has_replaced() {
    let source = Machine::start(1, &[]);
    let restore = restore_command(&source);
    let machine = Machine::without_member();
    machine.write("lib/systemd/system/etcd.service", "EnvironmentFile=-/etc/default/etcd\nExecStart=/usr/bin/etcd");
    machine.write("etc/default/etcd", "ETCD_DATA_DIR=/data");
    let container = "ExecStart=/usr/bin/podman run --name etcd -v /srv/etcd:/data image";
    machine.write("etc/systemd/system/multi-user.target.wants/etcd-member.service", "");
    for unit in [
        container,
        "ExecStart=/usr/bin/docker run --name=store registry:5000/etcd:v3.5",
        "ExecStart=/usr/bin/docker run --name=store image --listen-client-urls=http://0.0.0.0:2379",
        "ExecStart=/usr/bin/docker run --name=store tools/etcd@sha256:0123",
        "ExecStart=/usr/bin/docker run --name=etcd image",
        "ExecStart=/usr/bin/docker compose -f /opt/store.yml up",
        "ExecStart=/usr/bin/docker start -a store",
        "Environment=ETCD_NAME=m1\nExecStart=/opt/etcd-wrapper",
        "ExecStart=/opt/etcd-wrapper --name=m1",
    ] {
        machine.write("etc/systemd/system/etcd-member.service", unit);
        machine.run(&restore).exits(2).names("etcd-member.service");
        assert!(!machine.folder.path().join("data").exists());
    }

    // A job or an exporter is no member. A container that has the same settings leaves no choice.
    let container = container.replace("/srv/etcd:/data", "/data:/data");
    for unit in [
        &format!("Type=oneshot\n{container}"),
        &format!("EnvironmentFile=/etc/default/etcd\n{container}"),
        "ExecStart=/usr/bin/docker run --name etcd-exporter -v /srv/etcd:/etc/etcd:ro tools/etcd-exporter:1",
    ] {
        let data = machine.folder.path().join("data");
        machine.write("etc/systemd/system/etcd-member.service", unit);
        machine.run(&restore).ok().names(&format!("the data directory is {}\n", data.display()));
        assert!(data.join("member/snap/db").exists());
        std::fs::remove_dir_all(data).expect("a folder");
    }
}

const ENABLED_ETCD: &str = "etc/systemd/system/multi-user.target.wants/etcd.service";
const DEBIAN_SETTINGS: &str = "EnvironmentFile=-/etc/default/etcd";
const DOLMEN_UNIT: &str = include_str!("../../../../deploy/systemd/dolmen.service");

/// A machine with the packages of etcd and Dolmen, Flatcar's unit, and these `settings` for etcd.
fn with_packages(settings: &str) -> Machine {
    let machine = Machine::without_member();
    let etcd = format!("Environment=ETCD_DATA_DIR=/packaged\n{DEBIAN_SETTINGS}\nExecStart=/usr/bin/etcd");
    machine.write("lib/systemd/system/etcd.service", &etcd);
    machine.write("lib/systemd/system/dolmen.service", DOLMEN_UNIT);
    machine.write("lib/systemd/system/etcd-member.service", "Environment=ETCD_NAME=m\nExecStart=/lib/etcd-wrapper");
    machine.write("etc/default/etcd", settings);
    machine
}

/// Leaves an empty data directory, as the first step of a restore does.
fn has_used(machine: &Machine, dir: &str) {
    std::fs::create_dir_all(machine.folder.path().join(dir)).expect("a folder");
}

fn mask(machine: &Machine, unit: &str) {
    let units = machine.folder.path().join("etc/systemd/system");
    std::fs::create_dir_all(&units).expect("a folder");
    std::os::unix::fs::symlink("/dev/null", units.join(unit)).expect("a link");
}

/// Checks the data directory in the `plan` of a restore.
fn chooses(machine: &Machine, plan: &str, dir: &str) {
    let line = format!("the data directory is {}\n", machine.folder.path().join(dir).display());
    machine.run(plan).ok().names(&line);
}

#[test]
fn a_restore_does_not_take_a_leftover_unit_for_the_disabled_member() {
    let source = Machine::start(1, &[]);
    let restore = restore_command(&source);
    let refuses = |machine: &Machine| {
        machine.run(&restore).exits(2);
        for dir in ["packaged", "data", "var/lib/dolmen"] {
            assert!(!machine.folder.path().join(dir).join("member").exists(), "{dir}");
        }
    };
    for (name, unit) in [
        ("etcd3.service", "ExecStart=/usr/bin/dolmen serve --data-dir=/data"),
        ("etcd3.service", &format!("{DEBIAN_SETTINGS}\nExecStart=/usr/bin/etcd --data-dir=/data")),
        ("store.service", "Environment=ETCD_DATA_DIR=/data\nExecStart=/usr/bin/etcd"),
        ("store.service", "ExecStart=/usr/bin/etcd --data-dir=/data --listen-client-urls=http://127.0.0.1:12379"),
        ("etcd@.service", "EnvironmentFile=/etc/etcd/%i.env\nExecStart=/usr/bin/etcd"),
        ("etcd-docker.service", "ExecStart=/usr/bin/docker start -a store"),
    ] {
        for (settings, is_enabled) in [("", false), ("", true), ("ETCD_NAME=old", false), ("ETCD_NAME=old", true)] {
            // A mere guess does not count against a unit that is set up and enabled.
            if unit.contains("docker") && is_enabled && !settings.is_empty() {
                continue;
            }
            let machine = with_packages(settings);
            machine.write(&format!("etc/systemd/system/{name}"), unit);
            if is_enabled {
                machine.write(ENABLED_ETCD, "");
            }
            has_used(&machine, "packaged");
            has_used(&machine, "data");
            refuses(&machine);
        }
    }

    // The member is etcd, beside the unit from Dolmen's archive, or settings from a trial.
    for (settings, file, text) in [
        ("", "etc/systemd/system/dolmen.service", DOLMEN_UNIT),
        ("ETCD_NAME=m1", "etc/default/dolmen", "ETCD_NAME=trial"),
        ("", "etc/default/dolmen", "ETCD_NAME=trial"),
    ] {
        let machine = with_packages(settings);
        machine.write(file, text);
        has_used(&machine, "packaged");
        refuses(&machine);
    }

    // The member is etcd, and a trial has left a directory. etcd has settings of its own, or a directory too.
    for (settings, dirs) in [("ETCD_NAME=m1", &["var/lib/dolmen"][..]), ("", &["var/lib/dolmen", "packaged"])] {
        let machine = with_packages(settings);
        machine.write("etc/default/dolmen", "ETCD_NAME=trial");
        for dir in dirs {
            has_used(&machine, dir);
        }
        refuses(&machine);
    }

    // The member is etcd with its default settings, and has lost its directory. It is enabled, or has a drop-in.
    for (file, text) in [(ENABLED_ETCD, ""), ("etc/systemd/system/etcd.service.d/own.conf", "LimitNOFILE=4096")] {
        let machine = with_packages("");
        machine.write(file, text);
        machine.write("etc/default/dolmen", "ETCD_NAME=trial");
        refuses(&machine);
    }

    // The member is Dolmen, and the file with its settings is lost too.
    let machine = with_packages("");
    machine.write("lib/systemd/system/dolmen.service", &DOLMEN_UNIT.replace("EnvironmentFile=-", "EnvironmentFile="));
    has_used(&machine, "packaged");
    refuses(&machine);

    // The member is Dolmen with its default settings.
    let (machine, masked) = (with_packages(""), with_packages("ETCD_NAME=old"));
    mask(&masked, "etcd.service");
    for machine in [machine, masked] {
        has_used(&machine, "packaged");
        has_used(&machine, "var/lib/dolmen");
        refuses(&machine);
    }
}

#[test]
fn a_restore_passes_over_units_that_cannot_be_the_member() {
    let source = Machine::start(1, &[]);
    let plan = format!("{} --plan", restore_command(&source));

    // Dolmen is installed for its tools, and a timer makes backups.
    let machine = with_packages("");
    has_used(&machine, "packaged");
    machine.write(
        "etc/systemd/system/etcd-backup.service",
        "ExecStart=/usr/bin/docker run etcd:3 etcdctl snapshot save x",
    );
    machine.write("etc/systemd/system/etcd-backup.timer", "");
    chooses(&machine, &plan, "packaged");

    // A new machine has no data directory yet.
    chooses(&with_packages("ETCD_NAME=m1"), &plan, "packaged");

    // Only etcd is enabled.
    let machine = with_packages("");
    machine.write(ENABLED_ETCD, "");
    chooses(&machine, &plan, "packaged");

    // A migration has kept the data in place, or masked etcd.
    let [kept, masked] = ["\nETCD_DATA_DIR=/packaged", ""].map(|dir| {
        let machine = with_packages("ETCD_NAME=m1");
        machine.write("etc/default/dolmen", &format!("ETCD_NAME=m1{dir}"));
        machine
    });
    chooses(&kept, &plan, "packaged");
    mask(&masked, "etcd.service");
    chooses(&masked, &plan, "var/lib/dolmen");

    // An instance's own template is no second unit.
    let machine = Machine::without_member();
    machine.write("etc/systemd/system/etcd@.service", "ExecStart=/usr/bin/etcd --name=a --data-dir=/data");
    machine.write("etc/systemd/system/multi-user.target.wants/etcd@a.service", "");
    chooses(&machine, &plan, "data");
}

#[test]
fn a_restore_does_not_take_one_of_two_instances() {
    let source = Machine::start(1, &[]);
    let plan = format!("{} --plan", restore_command(&source));
    let enabled = |instance: &str| format!("etc/systemd/system/multi-user.target.wants/etcd@{instance}.service");
    for (template, file, settings) in [
        ("EnvironmentFile=/etc/etcd/%i.conf\nExecStart=/usr/bin/etcd", "etc/etcd/%i.conf", "ETCD_DATA_DIR=/%i"),
        ("EnvironmentFile=/etc/.%i.env\nExecStart=/usr/bin/etcd", "etc/.%i.env", "ETCD_DATA_DIR=/%i"),
        ("ExecStart=/usr/bin/etcd --config-file=/etc/etcd-%i.yml", "etc/etcd-%i.yml", "data-dir: /%i"),
        ("ExecStart=/usr/bin/etcd", "etc/systemd/system/etcd@%i.service.d/a.conf", "Environment=ETCD_DATA_DIR=/%i"),
    ] {
        // The second name also occurs in other parts of the paths.
        for instance in ["events", "c"] {
            let machine = Machine::without_member();
            let set_up = |name: &str| machine.write(&file.replace("%i", name), &settings.replace("%i", name));
            machine.write("etc/systemd/system/etcd@.service", template);
            set_up(instance);
            // Neither a hidden file nor one whose name is not UTF-8 belongs to an instance.
            machine.write("etc/etcd/.old.conf", "");
            std::fs::write(machine.folder.path().join(OsStr::from_bytes(b"etc/etcd/\xff")), "").expect("a file");
            machine.write(&enabled(instance), "");
            has_used(&machine, instance);
            chooses(&machine, &plan, instance);

            // The other instance has lost its directory, and is disabled or not yet.
            set_up("main");
            machine.run(&plan).exits(2).names("cannot tell which is the member");
            machine.write(&enabled("main"), "");
            machine.run(&plan).exits(2);
        }
    }
}

#[test]
fn a_restore_does_not_count_the_defaults_of_red_hat_as_settings() {
    let source = Machine::start(1, &[]);
    let plan = format!("{} --plan", restore_command(&source));
    let defaults = "ETCD_NAME=default\nETCD_DATA_DIR=\"/var/lib/etcd/default.etcd\"\n\
        ETCD_LISTEN_CLIENT_URLS=\"http://localhost:2379\"\nETCD_ADVERTISE_CLIENT_URLS=\"http://localhost:2379\"\n";
    for flags in ["", r#" --name=\"${ETCD_NAME}\" --data-dir=\"${ETCD_DATA_DIR}\""#] {
        let machine = Machine::without_member();
        let start = format!("ExecStart=/bin/bash -c \"GOMAXPROCS=$(nproc) /usr/bin/etcd{flags}\"");
        machine.write("usr/lib/systemd/system/etcd.service", &format!("EnvironmentFile=-/etc/etcd/etcd.conf\n{start}"));
        machine.write("etc/etcd/etcd.conf", defaults);
        chooses(&machine, &plan, "var/lib/etcd/default.etcd");

        machine.write("usr/lib/systemd/system/dolmen.service", DOLMEN_UNIT);
        machine.run(&plan).exits(2).names("cannot tell which is the member");

        machine.write("etc/etcd/etcd.conf", &defaults.replace("NAME=default", "NAME=m1"));
        chooses(&machine, &plan, "var/lib/etcd/default.etcd");

        machine.write("etc/etcd/etcd.conf", defaults);
        machine.write("etc/default/dolmen", "ETCD_NAME=m1");
        chooses(&machine, &plan, "var/lib/dolmen");
    }
}

#[test]
fn local_reads_values_of_several_lines_and_writes_nothing_on_uncertain_settings() {
    let source = Machine::start(1, &[]);
    let restore = restore_command(&source);
    let machine = Machine::without_member();
    machine.write("etc/systemd/system/dolmen.service", UNIT);
    let unclosed = "DAEMON_ARGS=\"\n  --name=m1\n  --data-dir=/data\n";
    machine.write("etc/default/dolmen", unclosed);
    machine.run(&restore).exits(2).names("line 1 of");
    // The unknown format would end the command before it connects.
    machine.run("dolmen ctl --local put a b -w none").exits(2).names("line 1 of");
    machine.write("etc/default/dolmen", "DAEMON_ARGS=--data-dir=/data\nETCD_NAME=%l");
    machine.run(&restore).exits(2).names("add --name");
    assert!(!machine.folder.path().join("data").exists() && !machine.folder.path().join("var").exists());

    machine.write("etc/default/dolmen", &format!("{unclosed}\"\n"));
    machine.run(&restore).ok().names("members are m1=");
    assert!(machine.folder.path().join("data/member/snap/db").exists());

    let of_etcd = Machine::without_member();
    of_etcd.write("etc/systemd/system/etcd.service", "EnvironmentFile=/etc/default/etcd\nExecStart=/wrapper");
    of_etcd.write("etc/default/etcd", "ETCD_NAME=m1\nETCD_DATA_DIR=/data");
    of_etcd.write("wrapper", "#!/bin/sh\nexport TZ=UTC\nexec /usr/bin/etcd\n");
    of_etcd.run(&restore).ok().names("`systemctl start --no-block etcd`").omits("`dolmen --name");
}

#[test]
fn a_plan_says_that_the_user_may_not_record_its_run() {
    let machine = Machine::start(1, &[]);
    let as_root = |line: &str| machine.run(&format!("dolmen ctl --local {ROOT} {line}")).ok();
    for line in ["role add blue", "user add blue:pw", "user grant-role blue blue", "put /blue/a 1", "del /blue/a"] {
        as_root(line);
    }
    let plan = || machine.run("dolmen undo /blue/a --user blue:pw").ok().names("--plan-hash");
    for permission in ["readwrite /blue/", "read dolmen/undo/"] {
        as_root(&format!("role grant-permission blue --prefix {permission}"));
        plan().names("cannot apply this plan").names("--prefix readwrite dolmen/undo/");
    }
    as_root("role grant-permission blue --prefix write dolmen/");
    plan().omits("cannot apply this plan");
    machine.run(&format!("dolmen undo /blue/a {ROOT}")).ok().omits("cannot apply this plan");
}

#[test]
fn doctor_finds_the_backups_of_a_member_that_has_lost_its_data() {
    let repository = tempfile::tempdir().expect("a folder");
    let url = repository.path().to_str().expect("UTF-8");
    let mut machine = Machine::start(1, &[("ETCD_BACKUP_REPO", url)]);
    machine.run(&format!("dolmen ctl --local {ROOT} put a b && dolmen backup now {ROOT}")).ok();
    machine.members.clear();
    // The repository gets the same path below the machine's root.
    machine.run(&format!("rm -r m0 && cp -r --parents {url} .")).ok();
    let report = machine.run("dolmen doctor -w json").exits(1).json();
    let [summary, command] = ["summary", "command"].map(|field| report["findings"][0][field].as_str().expect("a text"));
    assert!(summary.contains("empty") && summary.contains(url), "{report}");
    assert_eq!(machine.run(&format!("{command} -w json")).ok().json()["keys"], 1);
}

#[test]
fn doctor_passes_a_member_whose_certificate_is_not_from_the_ca_of_its_clients() {
    let machine = Machine::start(1, &[]);
    let other = Machine::without_member();
    other.write_certificates();
    let foreign = other.folder.path().display();
    // The peer certificate remains one from the clients' CA. The running member reloads the other.
    machine.run("cp member.crt peer.crt && cp member.key peer.key").ok();
    machine.run("sed -i '/^ETCD_PEER_/s/=member/=peer/' etc/default/dolmen").ok();
    machine.run(&format!("cp {foreign}/member.crt {foreign}/member.key .")).ok();
    let report = machine.wait_for_finding(ROOT, "host.certificate", "unknown");
    let findings = report["findings"].as_array().expect("a list");
    assert!(findings.iter().all(|finding| finding["area"] != "reach" || finding["status"] != "fail"), "{report}");

    machine.run(&format!("cp {foreign}/ca.crt servers.crt")).ok();
    let report = machine.wait_for_finding(ROOT, "reach.login", "pass");
    assert!(!report.to_string().contains("host.certificate"), "{report}");
}

#[test]
fn the_flags_of_a_unit_are_checked_before_a_migration() {
    let machine = Machine::start(1, &[]);
    let flags = format!("{ROOT} --migration --flags-from etc/default/dolmen");
    machine.wait_for_finding(&flags, "migration.flags", "pass");
    machine.run("echo ETCD_SNAPSHOT_COUNT=many >>etc/default/dolmen").ok();
    machine.wait_for_finding(&flags, "migration.flags", "fail");
}

#[test]
fn credentials_can_come_from_pipes() {
    let machine = Machine::start(1, &[]);
    let flags =
        format!("{ROOT} --endpoints {} --cert <(cat member.crt) --key <(cat member.key)", machine.client_urls[0]);
    for command in ["ctl get a", "space"] {
        machine.run(&format!("dolmen {command} {flags} --cacert <(cat ca.crt)")).ok();
    }
    machine.run(&format!("dolmen ctl get a {flags} --cacert <(true) -w none")).names("--cacert");
}

#[test]
fn no_error_shows_a_secret() {
    const AGE_KEY: &str = "AGE-SECRET-KEY-1HUSHHUSH";
    let machine = Machine::without_member();
    machine.write("key", "-----BEGIN PRIVATE KEY-----\nHUSHHUSH\n-----END PRIVATE KEY-----\n");
    let pem_key = "--endpoints unix://absent:0 --cert a --key \"$(cat key)\"";
    for line in [
        format!("dolmen ctl get a {pem_key}"),
        format!("dolmen ctl get a {}", pem_key.replace("cat", "base64 -w0")),
        format!("dolmen restore latest --plan --repo . --identity {AGE_KEY} --identity {AGE_KEY}"),
        format!("dolmen restore key --plan --identity {AGE_KEY}"),
        "ETCDCTL_PASSWD=HUSHHUSH dolmen ctl get a --debug --user root:HUSHHUSH -w none".to_owned(),
    ] {
        assert_ne!(machine.run(&line).omits("HUSHHUSH").omits("LS0tLS1").code, Some(0), "{line}");
    }
}

#[test]
fn input_that_is_not_used_as_it_seems_is_named_on_stderr() {
    let machine = Machine::start(1, &[]);
    let ctl = format!("dolmen ctl --local {ROOT}");
    machine.run(&format!("{ctl} role add app")).ok();
    let txn = |input: &str| format!("printf '{input}' | {ctl} txn");
    for (line, code, lines) in [
        (txn(r#"\nput a "b c"\n\n\n\n"#), 0, 0),
        (txn(r"\nput a b c\n\n\n"), 0, 1),
        (txn(r"\n\nput a b\n\nput a c\n\n"), 0, 1),
        (txn(r#"mod("a") > "0" && mod("b") > "0"\n\n\n\n"#), 0, 1),
        (txn(r"\nput a b\n"), 3, 2),
        (format!("{ctl} put a b c"), 0, 1),
        (format!("{ctl} get a b c"), 0, 1),
        (format!("{ctl} role grant-permission app read '/app/*'"), 0, 1),
    ] {
        let outcome = machine.run(&line).exits(code);
        assert_eq!(outcome.stderr.lines().count(), lines, "{outcome:#?}");
    }
}

#[test]
fn a_member_that_replaces_an_etcd_never_begins_empty() {
    let machine = Machine::without_member();
    let sockets =
        "--listen-peer-urls unix://peer:0 --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0";
    let serve = format!("DOLMEN_REQUIRE_DATA=true timeout 60 \"$0\" serve --data-dir elsewhere {sockets}");
    machine.run(&serve).exits(1).names("hides-data").names("--data-dir");
}

#[test]
fn one_word_of_the_version_tells_releases_apart() {
    let release = format!("{}-dolmen.{}\n", dolmen_types::etcd_version::RELEASE, env!("CARGO_PKG_VERSION"));
    Machine::without_member().run("dolmen serve --version").ok().names(&release);
}
