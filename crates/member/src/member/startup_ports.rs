//! The ports of a member whose node does not run yet.

use dolmen_api::{Startup, StartupProbeServer};
use dolmen_transport::StartupPort;

use crate::config::Config;
use crate::ports::{self, ClientPort, ConnectionLimits, HeldPorts, Ports, TlsConfigs};
use crate::process::failure::Failure;
use crate::process::memory::MEMORY;
use crate::startup::poll;

/// Ports that answer probes and other starting members, until the running member takes them over.
pub struct StartupPorts {
    pub peer: StartupPort,
    pub clients: HeldPorts,
    pub probes: StartupProbeServer,
    pub secrets: TlsConfigs,
    pub connection_limits: ConnectionLimits,
}

impl StartupPorts {
    pub fn new(config: &Config, ports: Ports) -> Result<Self, Failure> {
        let Ports { peer, client: clients, secrets, connection_limits } = ports;
        // Probes must see a live member while it waits for the others, or an orchestrator may kill it.
        let (metrics, clients) = clients.into_iter().partition(ClientPort::is_for_metrics);
        let probes = ports::serve_early(metrics).map_err(Failure::of_system)?;
        let startup = Startup {
            conditions: poll::WAITING.clone(),
            expects_users: !config.initial_users.is_empty(),
            checks_hosts: !config.host_whitelist.is_empty() && !config.host_whitelist.contains("*"),
        };
        let clients = HeldPorts::new(clients, startup).map_err(Failure::of_system)?;
        let peer = StartupPort::listen(peer, MEMORY)
            .map_err(|error| Failure::of_system(format!("cannot start the peer port: {error}")))?;
        Ok(Self { peer, clients, probes, secrets, connection_limits })
    }
}
