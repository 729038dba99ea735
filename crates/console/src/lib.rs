//! The web console's server: static files, and calls with JSON in both directions.
//!
//! The pages are ES modules in `crates/console/web`. They post to `/api/NAME`, where `api` calls `admin`, `undo` and
//! `doctor` with the session's client, so permissions are the cluster's own. Everything runs on the command's thread,
//! which knows the flags that suggested commands repeat. `docs/internals/adr/0015-console.md` has the reasons.

#![forbid(unsafe_code)]
// This crate is outside the deterministic core, so it may read the clock.
#![allow(clippy::disallowed_methods)]

mod api;
mod assets;
mod guard;
mod http;
mod session;
mod sessions;
mod values;
mod wire;

use std::rc::Rc;

use dolmen_cli::shell::Suggestion;
use dolmen_kubernetes::Layout;
use tokio::sync::{RwLock, watch};

pub use self::guard::Hosts;
pub use self::http::serve;
pub use self::sessions::{Entry, Sessions};

/// The settings from the command-line flags.
pub struct Settings {
    /// What the pages call the cluster.
    pub name: String,
    /// Whether users of the console may change the cluster (`--write`).
    pub write: bool,
    pub layout: Layout,
    /// The value of `--etcd-prefix`; if empty, any well-known prefix is recognized.
    pub etcd_prefix: String,
    /// The member on this machine, whose files doctor may read.
    pub local: Option<dolmen_host::Local>,
    /// The cluster that doctor examines, if the console uses a local shadow of it.
    pub etcd: Option<dolmen_client::Config>,
    /// The flags with which etcdctl reaches that shadow; empty without one.
    pub shadow_flags: Vec<(&'static str, String)>,
}

impl Settings {
    /// A suggested command that reaches the shadow in use, although etcdctl does not discover shadows.
    fn suggest(&self, command: &str) -> Suggestion {
        let flags = self.shadow_flags.iter().filter(|(_, value)| !value.is_empty());
        flags.fold(Suggestion::here(command), |command, (name, value)| command.instead(name, value))
    }
}

/// The state of a running console.
pub struct Console {
    settings: Settings,
    hosts: Hosts,
    sessions: Sessions,
    /// Every running change holds a read lock, so taking the write lock waits for all of them.
    changes: RwLock<()>,
}

impl Console {
    /// A console without sessions.
    pub fn new(settings: Settings, hosts: Hosts, sessions: Sessions) -> Rc<Self> {
        Rc::new(Self { settings, hosts, sessions, changes: RwLock::new(()) })
    }

    /// The code that opens a session, which changes when it is used; `None` if visitors need a password.
    pub fn codes(&self) -> watch::Receiver<Option<String>> {
        self.sessions.codes()
    }

    /// Whether a change is under way.
    pub fn is_writing(&self) -> bool {
        self.changes.try_write().is_err()
    }

    /// Waits for the changes that are under way.
    pub async fn until_written(&self) {
        drop(self.changes.write().await);
    }
}
