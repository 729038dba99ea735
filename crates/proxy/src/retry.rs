//! Decides whether a long stream that was lost upstream is opened again, and when.

use std::time::Duration;

use dolmen_client::text;
use dolmen_grpc::{Code, Status};
use tokio::time::Instant;

/// The pause before another attempt doubles with each failure in a row, this many times.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const DOUBLINGS: u32 = 7;
/// How long to retry before failing a client that has asked to see failures: enough for an election and a health check.
const RETRY_PERIOD: Duration = Duration::from_secs(5);

/// The error for an endless stream that the member has closed without an error.
pub const CLOSED: Status = Status::new(Code::Unavailable, "dolmen: the member has closed the stream");

/// Whether the error is that of one member or connection, so that another may serve the stream.
pub fn is_transient(error: &Status) -> bool {
    // Load balancers reset streams, which gives `Internal` or `Canceled`. `DataLoss` comes from a member that has diverged.
    matches!(error.code, Code::Unavailable | Code::Internal | Code::Canceled | Code::DataLoss)
        || error.message == text::NOT_SUPPORTED_FOR_LEARNER
}

/// Counts consecutive failures.
#[derive(Clone, Copy, Default)]
pub struct Backoff {
    failures: u32,
    since: Option<Instant>,
}

impl Backoff {
    pub fn fail(&mut self, now: Instant) {
        self.failures = (self.failures + 1).min(DOUBLINGS);
        self.since.get_or_insert(now);
    }

    /// The time to wait before the next attempt.
    pub fn pause(&self) -> Duration {
        if self.failures == 0 { Duration::ZERO } else { FIRST_PAUSE * (1 << self.failures) }
    }

    /// Whether there have been several failures, over at least this time.
    pub fn has_lasted(&self, time: Duration, now: Instant) -> bool {
        self.failures == DOUBLINGS && self.since.is_some_and(|since| now >= since + time)
    }

    pub fn is_exhausted(&self, now: Instant) -> bool {
        self.has_lasted(RETRY_PERIOD, now)
    }

    /// Waits before the attempt that follows one which started at `began`.
    ///
    /// # Errors
    /// `error`, if the client has to see it.
    pub async fn wait(&mut self, began: Instant, error: Status) -> Result<(), Status> {
        let now = Instant::now();
        // A stream that stayed open this long counts as a success, even if it had no responses.
        if now >= began + 2 * RETRY_PERIOD {
            *self = Self::default();
        }
        self.fail(now);
        if !is_transient(&error) || self.is_exhausted(now) {
            return Err(error);
        }
        tracing::debug!(%error, "lost an upstream stream");
        tokio::time::sleep(self.pause()).await;
        Ok(())
    }
}
