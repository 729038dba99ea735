//! Holds the client ports until the member serves clients, and meanwhile answers only requests for its conditions and,
//! without TLS, its liveness.
//!
//! Other connections are neither read nor answered, as if they were still in the kernel's queue: a gRPC client would take a
//! completed handshake for a usable member. They are passed to the edge with the listeners.

use std::io;
use std::sync::{Arc, OnceLock};

use dolmen_grpc::Peer;
use dolmen_grpc::body::Body;
use dolmen_grpc::listener::Listener;
use dolmen_grpc::page::error;
use dolmen_net::{Conditions, Stream};
use dolmen_types::conditions::{Condition, Kind, PATH, Report};
use http::request::Parts;
use http::{Response, StatusCode};

use crate::edge::Edge;
use crate::http::{conditions, router};
use crate::request::call::Transport;
use crate::startup_listeners::{Pages, StartupListeners};
use crate::state::server::Local;
use crate::telemetry::recent;

/// What is known about a member before it has a node.
pub struct Startup {
    /// What the start waits for.
    pub conditions: Arc<Conditions>,
    /// The member will enable authentication. Until it has, callers get conditions without their descriptive texts, and
    /// no member list.
    pub expects_users: bool,
    /// Whether requests are restricted to certain host names. Until the [`Edge`] exists to check them, callers get
    /// conditions without their descriptive texts, and no member list.
    pub checks_hosts: bool,
}

struct State {
    startup: Startup,
    since: i64,
    local: OnceLock<Arc<Local>>,
}

/// The client ports of a member that does not serve yet. Dropping it closes them.
pub struct StartupGate {
    state: Arc<State>,
    listeners: StartupListeners,
}

impl StartupGate {
    /// Starts to accept connections.
    ///
    /// # Errors
    /// A thread or an event queue cannot be created.
    pub fn hold(listeners: Vec<Listener>, startup: Startup) -> io::Result<Self> {
        let state = Arc::new(State { startup, since: recent::now(), local: OnceLock::new() });
        let listeners = StartupListeners::serve("startup-gate", listeners, state.clone())?;
        Ok(Self { state, listeners })
    }

    /// Reports the conditions of `edge` from now on.
    pub fn attach(&self, edge: &Edge) {
        self.state.local.get_or_init(|| edge.peer_http().local);
    }

    /// Passes the listeners and the waiting connections to `edge`.
    pub async fn open(self, edge: &Edge) {
        self.listeners.hand_over(edge).await;
    }
}

impl Pages for State {
    /// Returns true if the client asks for the conditions or liveness, or else false once it has disconnected.
    async fn should_answer(&self, stream: &Stream) -> bool {
        let asks = stream.first_bytes_contain(&[PATH, "GET /livez"]).await.unwrap_or(false);
        if !asks {
            stream.closed().await;
        }
        asks
    }

    async fn page(&self, head: Parts, client: Peer) -> Response<Body> {
        if head.uri.path() == "/livez" {
            return router::before_start(head, "");
        }
        if head.uri.path() != PATH {
            return error(StatusCode::SERVICE_UNAVAILABLE, "this member does not serve clients yet");
        }
        let Startup { conditions, expects_users, checks_hosts } = &self.startup;
        if let Some(local) = self.local.get().filter(|local| !expects_users || local.node().is_auth_enabled()) {
            let transport = Transport::new(client, &local.stats.callers);
            return router::conditions_page(local, &head, &transport, false).await;
        }
        let (time, mut conditions) = (recent::now(), conditions.list());
        if *expects_users || *checks_hosts {
            conditions.iter_mut().for_each(|condition| condition.evidence.clear());
        }
        if conditions.is_empty() {
            conditions.push(Condition { since: self.since, last: time, ..Condition::new(Kind::Starting, "") });
        }
        conditions::render(&Report { time, conditions, ..Report::default() })
    }
}
