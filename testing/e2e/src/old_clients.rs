//! Runs old releases of etcd's Go client, whose requests break the rules of HTTP/2, against a member and the proxy.

use std::path::Path;
use std::process::Command;

use dolmen_harness::member::Cluster;
use dolmen_harness::ports;
use dolmen_harness::process::Process;

use crate::go::{self, GoBinary};
use crate::namespaces;
use crate::run::{self, Result, Scratch};

const CLIENTS: [GoBinary; 2] = [GoBinary::Client34, GoBinary::Client350];

pub fn run(server: &Path) -> Result {
    go::build(&CLIENTS)?;
    let scratch = Scratch::new("old-clients")?;
    let dir = scratch.tmp();
    let mut cluster = Cluster::prepare(server, &ports::free_ports(3)?, &dir, &[], None)?;
    // The scratch folder's path may be too long for a socket.
    let socket = std::env::temp_dir().join(format!("dolmen-old-clients-{}.sock", namespaces::unique_id()));
    let (tcp, unix) = (format!("http://{}", cluster.client(0)), format!("unix://{}", socket.display()));
    cluster.set_flag(0, "--listen-client-urls", &format!("{tcp},{unix}"));
    cluster.restart()?;

    let [proxy] = ports::free().map(|address| address.to_string());
    let mut command = Command::new(server);
    command.args(["grpc-proxy", "start", "--endpoints", &tcp, "--listen-addr", &proxy]).current_dir(&dir);
    // The clients retry until it listens.
    let _proxy = Process::spawn(command.args(["--advertise-client-url", &proxy]), &dir.join("proxy.log"))?;

    let outcome =
        CLIENTS.iter().try_for_each(|client| run::run(Command::new(client.path()).args([&tcp, &unix, &proxy])));
    let _already_gone = std::fs::remove_file(socket);
    outcome
}
