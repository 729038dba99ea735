//! How long `snapshot save` waits for a connection. etcd's tool waits for ever, so scripts may count on it to outlast the
//! restart of a member.

use std::time::{Duration, Instant};

use dolmen_admin::hints;
use dolmen_cli::note;
use dolmen_client::{Client, ConnectionReason, Error, Streaming};
use dolmen_proto::etcdserverpb::SnapshotResponse;

use crate::connect::Options;

/// The wait, in multiples of `--dial-timeout`.
const DIAL_ATTEMPTS: u32 = 15;
/// The wait for a member that does not listen, unless a timeout was given.
const RESTART_WAIT: Duration = Duration::from_secs(300);
/// How often the cause of a wait is examined.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The limit on the wait for a connection.
#[derive(Clone, Copy)]
pub(super) enum Wait {
    /// Only `--command-timeout` applies, if it was given.
    Unlimited,
    /// The user has chosen this limit with `--dial-timeout`.
    Given(Duration),
    /// This limit applies unless the member is found not to listen.
    Default(Duration),
}

impl Wait {
    pub(super) fn new(options: &Options) -> Self {
        let limit = options.dial_timeout.saturating_mul(DIAL_ATTEMPTS);
        if options.command_timeout_given || limit.is_zero() {
            Self::Unlimited
        } else if options.dial_timeout_given {
            Self::Given(limit)
        } else {
            Self::Default(limit)
        }
    }

    /// Waits for a connection, and requests the snapshot.
    pub(super) async fn open_snapshot(self, client: &Client) -> Result<Streaming<SnapshotResponse>, Error> {
        match self {
            Self::Unlimited => client.snapshot().await,
            Self::Given(limit) => client.with_patience(limit).snapshot().await,
            Self::Default(limit) => open_and_report(client, limit).await,
        }
    }
}

/// Says on stderr why there is no connection, whenever the cause changes.
async fn open_and_report(client: &Client, mut limit: Duration) -> Result<Streaming<SnapshotResponse>, Error> {
    let client = client.with_patience(CHECK_INTERVAL);
    let start = Instant::now();
    let mut reported = None;
    loop {
        let error = match client.snapshot().await {
            Err(error) if error.is_timeout() => error,
            result => return result,
        };
        let reason = error.connection().map(|failure| failure.reason);
        // The longer limit stays, because a member that starts listens for a while before it serves.
        if reason == Some(ConnectionReason::Refused) {
            limit = RESTART_WAIT;
        }
        if start.elapsed() >= limit {
            return Err(error);
        }
        if reason != reported {
            reported = reason;
            for cause in hints::hints(&error) {
                note(format!("warning: waiting up to {} seconds for the member: {cause}", limit.as_secs()));
            }
        }
    }
}
