//! The end of a member: the signals that stop it, and the exit code that reports the reason.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock};

use dolmen_node::{DiskFailure, StopReason};
use signal_hook::consts::{SIGALRM, SIGINT, SIGIO, SIGPROF, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::process::failure::EXIT_DATA;

/// Exit code for a disk that failed at run time.
pub const EXIT_DISK: u8 = 74;

/// `signal_hook` has no constant for it.
const SIGPWR: i32 = 30;
/// Real-time signals; C libraries use those below.
const REAL_TIME: std::ops::RangeInclusive<i32> = 35..=64;

/// Ignores signals that Go programs ignore too, but that would end this process silently: from logrotate hooks, timers
/// or resource limits. While SIGXFSZ is handled, a write beyond the file size limit fails with an error that can be
/// reported. Child processes do not inherit these handlers.
pub fn ignore_harmless_signals() {
    let ignored = Arc::new(AtomicBool::new(false));
    let named = [SIGUSR1, SIGUSR2, SIGALRM, SIGVTALRM, SIGPROF, SIGXCPU, SIGXFSZ, SIGIO, SIGPWR];
    for signal in named.into_iter().chain(REAL_TIME) {
        // This only fails for signals that do not exist.
        let _always = signal_hook::flag::register(signal, ignored.clone());
    }
}

/// Makes a panic in any thread end the process, as it does in a release build. The builds that the tests run unwind,
/// and would otherwise continue without the thread or task that panicked.
pub fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

/// The last signal that [`Signals::next`] has not returned, or 0. It outlasts the runtime of a member that starts again.
static PENDING: LazyLock<Arc<AtomicUsize>> = LazyLock::new(|| {
    let pending = Arc::<AtomicUsize>::default();
    for signal in [SIGINT, SIGTERM] {
        // This only fails for signals that do not exist.
        let _always = signal_hook::flag::register_usize(signal, pending.clone(), signal as usize);
    }
    pending
});

/// The signals that stop a member.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// One that came while the member was stopping in order to start again.
    missed: Option<SignalKind>,
}

impl Signals {
    /// Handles the signals from now on, so that they no longer end the process.
    ///
    /// # Errors
    /// The system refuses to install a handler.
    pub fn take() -> Result<Self, String> {
        let take = |kind| signal(kind).map_err(|error| error.to_string());
        let (interrupt, terminate) = (take(SignalKind::interrupt())?, take(SignalKind::terminate())?);
        let missed = Some(PENDING.load(SeqCst) as i32).filter(|signal| *signal != 0).map(SignalKind::from_raw);
        Ok(Self { interrupt, terminate, missed })
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) -> SignalKind {
        let kind = match self.missed.take() {
            Some(kind) => kind,
            None => tokio::select! {
                _ = self.interrupt.recv() => SignalKind::interrupt(),
                _ = self.terminate.recv() => SignalKind::terminate(),
            },
        };
        PENDING.store(0, SeqCst);
        kind
    }
}

/// The reason why the node ended; `None` if its thread did not report one.
pub type Outcome = Option<Result<StopReason, DiskFailure>>;

/// Logs why the member ended and returns the exit code. `stopped_by`: the signal that stopped it.
pub fn report(name: &str, outcome: Outcome, stopped_by: Option<SignalKind>) -> ExitCode {
    match outcome {
        Some(Ok(StopReason::Asked)) => {
            tracing::info!(name, "closed etcd server");
            stopped_by.map_or(ExitCode::SUCCESS, die_by)
        }
        Some(Ok(StopReason::Removed)) => {
            tracing::warn!(error = "the member has been permanently removed from the cluster", "server error");
            tracing::warn!("data-dir used by this member must be removed");
            ExitCode::SUCCESS
        }
        Some(Ok(StopReason::Fatal(error))) => {
            let remedy = "keep its data directory. If the other members have a quorum, run `etcdctl member remove` and \
                          `etcdctl member add` for it, and start it on a new directory; otherwise restore a backup";
            tracing::error!(
                error,
                remedy,
                "the state machine cannot continue; restore this member from its peers or a backup"
            );
            ExitCode::from(EXIT_DATA)
        }
        // It was logged when it happened.
        Some(Err(_)) => ExitCode::from(EXIT_DISK),
        None => ExitCode::FAILURE,
    }
}

/// The exit code of a member that was stopped before it had started.
pub fn not_started(kind: SignalKind) -> ExitCode {
    tracing::info!("received signal; nothing was started yet");
    die_by(kind)
}

/// Ends the process with the signal's default action, so that its parent sees the reason. The first process of a
/// container has no default action and exits with 0.
pub fn die_by(kind: SignalKind) -> ExitCode {
    if std::process::id() != 1 {
        crate::logging::flush();
        // Only returns if the signal does not end the process.
        let _ = signal_hook::low_level::emulate_default_handler(kind.as_raw_value());
    }
    ExitCode::SUCCESS
}
