//! How a running member stops serving clients, and begins again (`docs/internals/adr/0023-serve-until-space-runs-out.md`).

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use dolmen_grpc::Admission;
use dolmen_types::conditions::{Condition, DATA_REMOVED, DISK_FULL, Kind, NOT_EXECUTED, Reason};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::status::{Code, Status};

/// Why a member serves no clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SuspensionCause {
    DiskFull,
    DataRemoved {
        /// Whether a quorum of other members is known to have the data.
        is_replicated: bool,
    },
}

impl SuspensionCause {
    pub(crate) fn condition(self) -> Condition {
        match self {
            Self::DiskFull => Condition::new(Kind::DiskFull, self).because(Reason::Space),
            Self::DataRemoved { .. } => Condition::new(Kind::DataRemoved, self),
        }
    }

    /// The error for a refused call. etcd's Go client retries reads and streams on its next endpoint after any
    /// `Unavailable`, but other calls only if the text is `NOT_EXECUTED`.
    pub(crate) fn refusal(self, names_cause: bool) -> Status {
        let text = if names_cause { self.to_string() } else { NOT_EXECUTED.to_owned() };
        Status::owned(Code::Unavailable, text)
    }
}

impl std::fmt::Display for SuspensionCause {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::DiskFull => write!(
                f,
                "{DISK_FULL}, and it serves no clients: free some space on it; the member then catches up and returns by itself"
            ),
            Self::DataRemoved { .. } => write!(
                f,
                "{DATA_REMOVED}, and it serves no clients: unless the other members have a quorum, run `dolmen ctl snapshot save \
                 FILE` on this endpoint before you stop it"
            ),
        }
    }
}

/// Whether the client ports are suspended.
#[derive(Default)]
pub struct Suspension {
    /// An atomic, because every call reads it, and even a read lock would move a cache line between cores.
    is_suspended: AtomicBool,
    cause: Mutex<Option<SuspensionCause>>,
    admission: watch::Sender<Admission>,
}

impl Suspension {
    /// Suspends the client ports, or resumes them with `None`. Any change closes their connections.
    pub fn set(&self, cause: Option<SuspensionCause>) {
        let mut current = self.cause.lock();
        if std::mem::replace(&mut *current, cause) != cause {
            self.is_suspended.store(cause.is_some(), Relaxed);
            // Keep gRPC only if the data is not replicated, for `etcdctl snapshot save`. Otherwise clients that could
            // use other members would keep reconnecting to this one.
            let accepts_grpc = matches!(cause, None | Some(SuspensionCause::DataRemoved { is_replicated: false }));
            self.admission.send_replace(if accepts_grpc { Admission::All } else { Admission::Http1 });
        }
    }

    /// `None` while the member serves.
    pub fn cause(&self) -> Option<SuspensionCause> {
        if self.is_suspended.load(Relaxed) { *self.cause.lock() } else { None }
    }

    pub(crate) fn admission(&self) -> watch::Receiver<Admission> {
        self.admission.subscribe()
    }
}
