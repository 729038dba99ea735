//! The machines of `testing/labs/systemd.sh`, and the keys that their cluster must have.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::secured;
use crate::pages::{Example, Section, Terminal};
use crate::run::{self, Result};
use crate::wait;

const SCRIPT: &str = "testing/labs/systemd.sh";
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub struct Lab {
    folder: PathBuf,
    machines: usize,
    keys: RefCell<BTreeMap<String, String>>,
    is_secured: Cell<bool>,
}

impl Lab {
    /// Boots fresh machines, which have the files of `packages` in `target/dist`.
    pub fn start(folder: PathBuf, machines: usize, packages: &Path) -> Result<Self> {
        let lab = Self { folder, machines, keys: RefCell::default(), is_secured: Cell::new(false) };
        lab.power("up", lab.numbers())?;
        for number in lab.numbers() {
            run::text(lab.script("copy", [number]).arg(packages.join(".")).arg("target/dist"))?;
        }
        Ok(lab)
    }

    /// From now on, a cluster of all machines gets mutual TLS and users, and each terminal logs in.
    pub fn secured(&self) -> &Self {
        self.is_secured.set(true);
        self
    }

    pub fn peer_scheme(&self) -> &'static str {
        if self.is_secured.get() { "https" } else { "http" }
    }

    /// Turns authentication on in a secured lab.
    pub fn add_users(&self) -> Result {
        if self.is_secured.get() { secured::add_users(self) } else { Ok(()) }
    }

    fn script(&self, action: &str, machines: impl IntoIterator<Item = usize>) -> Command {
        let mut script = Command::new(run::root().join(SCRIPT));
        script.arg(&self.folder).arg(action).args(machines.into_iter().map(|number| format!("m{number}")));
        script
    }

    /// `action` is `up`, `down`, `reboot` or `kill`.
    pub fn power(&self, action: &str, machines: impl IntoIterator<Item = usize>) -> Result {
        run::text(&mut self.script(action, machines)).map(drop)
    }

    pub fn numbers(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.machines
    }

    /// Opens a new terminal.
    pub fn on(&self, machine: usize) -> Terminal {
        let mut script = self.script("run", [machine]);
        if self.is_secured.get() {
            script.args(["env", secured::LOGIN]);
        }
        let mut terminal = Terminal::new([script.get_program()].into_iter().chain(script.get_args()));
        for (shown, real) in secured::SUBSTITUTIONS.into_iter().filter(|_| self.is_secured.get()) {
            terminal.substitute(shown, real);
        }
        if cfg!(target_arch = "aarch64") {
            terminal.substitute("x86_64", "aarch64");
            terminal.substitute("amd64", "arm64");
        }
        terminal
    }

    /// Acts on one machine after the other.
    pub fn on_each<T>(&self, act: impl Fn(&Terminal) -> Result<T>) -> Result {
        self.numbers().try_for_each(|number| act(&self.on(number)).map(drop).map_err(|why| format!("m{number}: {why}")))
    }

    /// Copies a file of the host into a folder of m1.
    pub fn copy(&self, file: &Path, folder: &str) -> Result {
        run::text(self.script("copy", [1]).arg(file).arg(folder)).map(drop)
    }

    /// Copies a small folder from m1 to all machines.
    pub fn share(&self, folder: &str) -> Result {
        let archive = self.on(1).run(&format!("tar -cz -C {folder} . | base64"))?;
        self.on_each(|machine| {
            machine.run(&format!("mkdir -p {folder}; base64 -d <<<'{archive}' | tar -xz -C {folder}"))
        })
    }

    /// Adds the variables of a cluster of all machines to `/etc/default/UNIT`, except for the members' names.
    pub fn configure(&self, unit: &str, client_scheme: &str) -> Result {
        let client_scheme = if self.is_secured.get() { "https" } else { client_scheme };
        if self.is_secured.get() {
            secured::add_tls(self, unit)?;
        }
        let members: Vec<_> = self.numbers().map(|number| format!("m{number}=http://10.0.0.{number}:2380")).collect();
        for number in self.numbers() {
            let variables = [
                format!("ETCD_LISTEN_CLIENT_URLS={client_scheme}://0.0.0.0:2379"),
                format!("ETCD_ADVERTISE_CLIENT_URLS={client_scheme}://10.0.0.{number}:2379"),
                format!("ETCD_LISTEN_PEER_URLS=http://10.0.0.{number}:2380"),
                format!("ETCD_INITIAL_ADVERTISE_PEER_URLS=http://10.0.0.{number}:2380"),
                format!("ETCD_INITIAL_CLUSTER={}", members.join(",")),
            ];
            self.on(number).run(&format!("echo '{}' >>/etc/default/{unit}", variables.join("\n")))?;
        }
        Ok(())
    }

    /// Installs the etcd of a Debian release, which starts as a cluster of its own on each machine.
    pub fn install_etcd(&self, debian: u32) -> Result {
        self.on_each(|machine| machine.run(&format!("dpkg -i /opt/debian-{debian}/*.deb")))
    }

    /// Replaces those clusters by one of all machines.
    pub fn join_etcd(&self, client_scheme: &str) -> Result {
        self.configure("etcd", client_scheme)?;
        self.on_each(|machine| machine.run("systemctl stop etcd && rm -r /var/lib/etcd/default"))?;
        self.on_each(|machine| machine.run("systemctl start --no-block etcd"))?;
        self.on_each(|machine| machine.run("systemctl start etcd"))
    }

    pub fn install_dolmen(&self) -> Result {
        let section = guide("install", "From a tarball or a Debian package")?;
        let [_build, package, _tarball] = section.blocks()?;
        self.on_each(|machine| machine.paste(package))
    }

    /// Writes a further Kubernetes object, which all later checks expect.
    pub fn write(&self) -> Result {
        let name = format!("c{}", self.keys.borrow().len());
        let key = format!("/registry/configmaps/shop/{name}");
        let value =
            format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}","namespace":"shop"}}}}"#);
        wait::until(TIMEOUT, || ctl(&self.on(1), &format!("put {key} '{value}'")))?;
        self.keys.borrow_mut().insert(key, value);
        Ok(())
    }

    /// Checks that the machine serves exactly the keys that were written.
    pub fn check_keys(&self, machine: &Terminal) -> Result {
        let expected: String = self.keys.borrow().iter().map(|(key, value)| format!("{key}\n{value}\n")).collect();
        let found = wait::until(TIMEOUT, || ctl(machine, "get --prefix /registry/ 2>/dev/null"))?;
        if found == expected { Ok(()) } else { Err(format!("the keys are\n{found}instead of\n{expected}")) }
    }

    /// Checks that a snapshot file has the values of all keys that were written.
    pub fn check_snapshot(&self, machine: &Terminal, file: &str) -> Result {
        let has = |value: &String| machine.run(&format!("grep -qaF '{value}' {file}")).map(drop);
        self.keys.borrow().values().try_for_each(has)
    }

    /// Checks that `unit` runs `program` everywhere, has the keys and takes a write; and again after a reboot.
    pub fn check(&self, unit: &str, program: &str) -> Result {
        let serves = |machine: &Terminal| self.check_keys(machine).and_then(|()| runs(machine, unit, program));
        self.on_each(serves)?;
        self.write()?;
        self.power("reboot", self.numbers())?;
        self.on_each(|machine| serves(machine).and_then(|()| machine.run("systemctl is-system-running --wait")))
    }

    pub fn print_logs(&self) {
        for number in self.numbers() {
            let logs = self.on(number).run("journalctl -o cat -n 20 -u etcd -u 'dolmen*'; tail background.log || true");
            println!("--- m{number}\n{}", logs.unwrap_or_else(|why| why));
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if let Err(why) = self.power("destroy", []) {
            eprintln!("{why}");
        }
    }
}

pub fn guide(page: &str, heading: &str) -> Result<Section> {
    Section::read(&format!("docs/guide/{page}.md"), heading)
}

/// Pastes the only block of a section.
pub fn paste(machine: &Terminal, page: &str, heading: &str) -> Result<String> {
    let section = guide(page, heading)?;
    let [block] = section.blocks()?;
    machine.paste(block)
}

/// Asks the machine's member. A scenario with TLS puts the flags for that into the file `ctl-flags`.
pub fn ctl(machine: &Terminal, arguments: &str) -> Result<String> {
    machine.run(&format!("dolmen ctl $(cat ~/ctl-flags 2>/dev/null) {arguments}"))
}

/// Starts a command that runs until the next reboot, and waits until it prints `ready`.
pub fn in_background(machine: &Terminal, example: &Example, ready: &str) -> Result {
    println!("$ {}", example.command);
    machine.run(&format!("rm -f ~/background.log; ({}\n) &>~/background.log &", example.command))?;
    wait::until(TIMEOUT, || prints(machine, "cat ~/background.log", ready))
}

pub fn runs(machine: &Terminal, unit: &str, program: &str) -> Result {
    let command = format!("readlink /proc/$(systemctl show -P MainPID {unit})/exe");
    prints(machine, &command, &format!("/usr/bin/{program}\n"))
}

/// Checks the output of a command, whatever its exit code.
pub fn prints(machine: &Terminal, command: &str, expected: &str) -> Result {
    let (_, output) = machine.attempt(command)?;
    if output.contains(expected) { Ok(()) } else { Err(format!("`{command}` does not print {expected:?}:\n{output}")) }
}
