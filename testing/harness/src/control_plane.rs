//! A Kubernetes control plane on loopback: a store, the API server and all controllers, without nodes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::member::Cluster;
use crate::ports;
use crate::process::Process;
use crate::run::{self, Result};

/// The programs that it needs on `PATH`, each with arguments that only print its version.
const PROGRAMS: [(&str, &[&str]); 4] = [
    ("kube-apiserver", &["--version"]),
    ("kube-controller-manager", &["--version"]),
    ("kubectl", &["version", "--client"]),
    ("openssl", &["version"]),
];

/// How long anything may take on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(180);

const TOKEN: &str = "test";
const MANAGER_TOKEN: &str = "manager";
/// For a controller manager that has only its own permissions, and not an administrator's.
pub const MANAGER_KUBECONFIG: &str = "manager.kubeconfig";
/// Base64 of 32 bytes.
const ENCRYPTION_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

/// Why no control plane can run on this machine.
pub fn missing_program() -> Option<String> {
    let (missing, _) = PROGRAMS.iter().find(|(name, version)| run::text(Command::new(name).args(*version)).is_err())?;
    Some(format!("{missing} is missing: conda-forge has kubernetes-server, kubernetes-client and openssl"))
}

/// Whether `helm` is missing, in which case the scenario is reported as skipped.
pub fn skips_without_helm() -> bool {
    let version = run::text(Command::new("helm").arg("version"));
    version.inspect_err(|_| run::skip_test("helm is missing: conda-forge has kubernetes-helm")).is_err()
}

/// Its processes end when it is dropped.
pub struct ControlPlane {
    dir: PathBuf,
    processes: Vec<Process>,
    store: Cluster,
}

impl ControlPlane {
    /// Starts it in `dir`. `encrypted`: the resources to encrypt at rest, as the API server's configuration names them.
    /// `flags`: for the member.
    pub fn start(server: &Path, dir: &Path, encrypted: &[&str], flags: &[&str]) -> Result<Self> {
        run::make_dir(dir)?;
        run::place(server, &dir.join("etcd"))?;
        Self::start_on(Cluster::start(&dir.join("etcd"), 1, &dir.join("store"), flags)?, server, dir, encrypted)
    }

    /// The same on a running `store`. `server` only acts as `etcdctl`.
    pub fn start_on(store: Cluster, server: &Path, dir: &Path, encrypted: &[&str]) -> Result<Self> {
        Self::start_with(store, server, dir, encrypted, &[])
    }

    /// The same with further `flags` for the API server.
    pub fn start_with(store: Cluster, server: &Path, dir: &Path, encrypted: &[&str], flags: &[&str]) -> Result<Self> {
        run::make_dir(dir)?;
        run::place(server, &dir.join("etcdctl"))?;
        let mut plane = Self { dir: dir.to_owned(), processes: Vec::new(), store };
        let [address] = ports::free();
        plane.write_credentials(&format!("https://{address}"))?;

        let mut api = plane.command("kube-apiserver");
        api.arg(format!("--etcd-servers={}", plane.store.endpoints())).arg(format!("--secure-port={}", address.port()));
        api.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none"]);
        api.args(["--tls-cert-file=crt", "--tls-private-key-file=key", "--token-auth-file=tokens"]);
        api.args(["--service-account-key-file=key", "--service-account-signing-key-file=key"]);
        api.args([
            "--service-account-issuer=test",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/16",
        ]);
        if !encrypted.is_empty() {
            let providers = json!([{"aescbc": {"keys": [{"name": "key1", "secret": ENCRYPTION_KEY}]}}]);
            let configuration = json!({
                "apiVersion": "apiserver.config.k8s.io/v1",
                "kind": "EncryptionConfiguration",
                "resources": [{"resources": encrypted, "providers": providers}],
            });
            run::write(&dir.join("encryption"), &configuration.to_string())?;
            api.arg("--encryption-provider-config=encryption");
        }
        plane.spawn(api.args(flags), "api.log", "get --raw /readyz")?;
        Ok(plane)
    }

    pub fn store(&self) -> &Cluster {
        &self.store
    }

    /// Starts the controllers. The garbage collector knows the CRDs that exist by now, and others 30 seconds later.
    pub fn start_controllers(&mut self, flags: &[&str]) -> Result {
        let mut controllers = self.command("kube-controller-manager");
        controllers.args(["--kubeconfig=kubeconfig", "--secure-port=0", "--root-ca-file=crt"]);
        controllers.args(["--service-account-private-key-file=key", "--flex-volume-plugin-dir=flex"]).args(flags);
        self.spawn(&mut controllers, "controllers.log", "get serviceaccount default")
    }

    /// Kills the controller manager. It can then be started again.
    pub fn stop_controllers(&mut self) {
        self.processes.truncate(1);
    }

    /// Waits until the controller manager has its leader lease.
    pub fn wait_for_leader_lease(&mut self) -> Result {
        let controllers = self.processes.get_mut(1).ok_or("the controllers were not started")?;
        controllers.wait_for_log(PATIENCE, "uccessfully acquired lease")
    }

    /// If the controller manager has exited, returns its log. It can then be started again.
    pub fn take_exited_controllers(&mut self) -> Option<String> {
        self.processes.get_mut(1)?.exit_status()?;
        Some(self.processes.remove(1).log())
    }

    fn write_credentials(&self, url: &str) -> Result {
        let request =
            "req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=test -addext subjectAltName=IP:127.0.0.1";
        run::text(self.command("openssl").args(request.split(' ')))?;
        let tokens = format!("{TOKEN},admin,1,system:masters\n{MANAGER_TOKEN},system:kube-controller-manager,2\n");
        run::write(&self.dir.join("tokens"), &tokens)?;
        for (file, token) in [("kubeconfig", TOKEN), (MANAGER_KUBECONFIG, MANAGER_TOKEN)] {
            let kubeconfig = json!({
                "apiVersion": "v1",
                "kind": "Config",
                "current-context": "test",
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
                "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": "crt"}}],
                "users": [{"name": "test", "user": {"token": token}}],
            });
            run::write(&self.dir.join(file), &kubeconfig.to_string())?;
        }
        Ok(())
    }

    /// Starts a process, and waits until `kubectl` succeeds with the arguments `ready`.
    fn spawn(&mut self, command: &mut Command, log: &str, ready: &str) -> Result {
        let mut process = Process::spawn(command, &self.dir.join(log))?;
        process.wait_until(PATIENCE, || self.kubectl(ready).is_ok())?;
        self.processes.push(process);
        Ok(())
    }

    /// A program that sees nothing of the user's own clusters and proxies.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("HOME", &self.dir).env("KUBECONFIG", self.dir.join("kubeconfig"));
        command
    }

    /// Runs `kubectl` with arguments that are separated by blanks, and returns its output.
    pub fn kubectl(&self, arguments: &str) -> Result<String> {
        run::text(self.command("kubectl").args(arguments.split(' ')))
    }

    /// The same for a whole command, such as one of `helm`.
    pub fn run(&self, line: &str) -> Result<String> {
        let (program, arguments) = line.split_once(' ').ok_or("a command needs arguments")?;
        run::text(self.command(program).args(arguments.split(' ')))
    }

    /// Creates the objects of a manifest in a namespace.
    pub fn create(&self, namespace: &str, manifest: &str) -> Result {
        self.submit("create", namespace, manifest)
    }

    /// The logs of all processes.
    pub fn logs(&self) -> String {
        self.processes.iter().map(Process::log).chain([self.store.said(0)]).collect()
    }

    /// Passes a manifest to a command of `kubectl`, such as `replace`.
    pub fn submit(&self, verb: &str, namespace: &str, manifest: &str) -> Result {
        run::write(&self.dir.join("manifest.yaml"), manifest)?;
        self.kubectl(&format!("{verb} -n {namespace} -f manifest.yaml")).map(drop)
    }

    /// Runs `etcdctl`, which must succeed, and returns its JSON output.
    pub fn etcdctl(&self, arguments: &str) -> Result<Value> {
        serde_json::from_str(&self.etcdctl_text(arguments)?).map_err(|error| format!("etcdctl {arguments}: {error}"))
    }

    /// The same for output that is not one JSON value.
    pub fn etcdctl_text(&self, arguments: &str) -> Result<String> {
        run::text(&mut self.etcdctl_command(arguments))
    }

    /// The command that [`ControlPlane::etcdctl`] runs.
    pub fn etcdctl_command(&self, arguments: &str) -> Command {
        let mut command = self.command(self.dir.join("etcdctl"));
        command.args(["--endpoints", &self.store.endpoints(), "-w", "json"]).args(arguments.split(' '));
        command
    }
}
