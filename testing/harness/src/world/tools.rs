//! Runs the tools of a [`World`]: by the route of its setting, and as root or as the setting's caller.

use std::process::Command;
use std::sync::PoisonError;

use super::World;
use super::past::{PASSWORD, TENANT};
use crate::balancer::Balancer;
use crate::member::Cluster;
use crate::outcome::{Outcome, Running};
use crate::run::{self, Result};
use crate::setting::Value;

impl World {
    /// What a command gets in place of some members' `endpoints`: these themselves, a balancer in front of them, or a
    /// port that is forwarded to the first.
    pub fn route(&self, endpoints: &str) -> String {
        let backends = match self.setup.setting {
            setting if setting.has(Value::Direct) => return endpoints.to_owned(),
            setting if setting.has(Value::Forwarded) => endpoints.split(',').next().unwrap_or_default(),
            _ => endpoints,
        };
        let mut balancers = self.setup.balancers.lock().unwrap_or_else(PoisonError::into_inner);
        let start = || Balancer::start(backends).expect("loopback has a free port");
        balancers.entry(backends.to_owned()).or_insert_with(start).address().to_owned()
    }

    /// The one address by which a command reaches a whole cluster. Only a balancer leads to other members than the first.
    pub fn entry(&self, cluster: &Cluster) -> String {
        if self.setup.setting.has(Value::Balancer) {
            self.route(&cluster.endpoints())
        } else {
            self.route(cluster.client(0))
        }
    }

    /// Runs `etcdctl` as root on the members with these endpoints, and returns its output.
    pub fn ctl(&self, endpoints: &str, arguments: &[&str]) -> Result<String> {
        self.ctl_as("root", endpoints, arguments)
    }

    /// Like [`World::ctl`], as the setting's caller, who may use at least [`super::TENANT_KEYS`].
    pub fn ctl_as_caller(&self, endpoints: &str, arguments: &[&str]) -> Result<String> {
        self.ctl_as(self.caller(), endpoints, arguments)
    }

    fn ctl_as(&self, user: &str, endpoints: &str, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.etcdctl);
        command.arg(format!("--endpoints={}", self.route(endpoints))).args(self.connection_as(user)).args(arguments);
        Ok(run::text(&mut command)?.trim_end().to_owned())
    }

    /// Runs `dolmen ctl` as the setting's caller, at the [entry](World::entry) of a cluster.
    pub fn run(&self, cluster: &Cluster, arguments: &[&str]) -> Outcome {
        let mut command = self.command(&format!("ctl --endpoints {}", self.entry(cluster)));
        Running::start(command.args(self.connection_as(self.caller())).args(arguments)).finish()
    }

    /// The current revision, which depends on the past of the setting.
    pub fn revision(&self, endpoints: &str) -> Result<String> {
        let header = self.ctl(endpoints, &["get", "none", "--write-out=fields"])?;
        let revision = header.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
        revision.map(str::to_owned).ok_or_else(|| format!("no revision in {header}"))
    }

    /// `dolmen` in the world's folder, with the words of `line`, and without the route or the flags of the setting.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(self.dolmen());
        command.args(line.split_whitespace()).current_dir(self.dir());
        // A test that has this folder keeps the machine's files there.
        if self.dir().join("host").is_dir() {
            command.env("DOLMEN_HOST_ROOT", "host");
        }
        command
    }

    /// Runs a [command](World::command) that must succeed, and returns its output.
    pub fn text(&self, line: &str) -> Result<String> {
        run::text(&mut self.command(line))
    }

    /// The JSON that a [command](World::command) prints, whatever its exit code.
    pub fn json(&self, line: &str) -> Result<serde_json::Value> {
        let output = run::output(self.command(line).arg("-wjson"))?;
        serde_json::from_slice(&output.stdout).map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// The flags with which the tools connect as the user root; none without users.
    pub fn connection(&self) -> Vec<String> {
        self.connection_as("root")
    }

    /// Like [`World::connection`], but never with a password, since a login needs a quorum.
    pub fn connection_without_login(&self) -> Vec<String> {
        self.tls_flags("root")
    }

    fn caller(&self) -> &'static str {
        if self.setup.setting.has(Value::Tenant) { TENANT } else { "root" }
    }

    fn connection_as(&self, user: &str) -> Vec<String> {
        if self.setup.setting.has(Value::Tls) {
            return self.tls_flags(user);
        }
        let mut flags = self.tls_flags("server");
        flags.extend(self.setup.setting.has_users().then(|| format!("--user={user}:{PASSWORD}")));
        flags
    }

    /// None without TLS.
    fn tls_flags(&self, certificate: &str) -> Vec<String> {
        if !self.setup.setting.is_secured() {
            return Vec::new();
        }
        let dir = self.certificates().display().to_string();
        vec![
            format!("--cacert={dir}/ca.crt"),
            format!("--cert={dir}/{certificate}.crt"),
            format!("--key={dir}/{certificate}.key.insecure"),
        ]
    }
}
