//! Warns of certificates before they expire.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dolmen_tls::{Live, date};

/// Time before the expiry at which warnings begin.
const WARNING_PERIOD: Duration = Duration::from_secs(21 * 86_400);
/// Interval between two warnings about the same file.
const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// A file that TLS depends on, and when it expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// `certificate` (including its chain), `authority` (the last trusted one to expire), or `revocation_list` (when
    /// the next one is due).
    pub kind: &'static str,
    pub file: PathBuf,
    /// Time of expiry, in seconds since 1970.
    pub not_after: i64,
}

impl Expiry {
    pub(crate) fn of<T>(kind: &'static str, from: &Live<T>, not_after: Option<i64>) -> Option<Self> {
        Some(Self { kind, file: from.path()?.into(), not_after: not_after? })
    }
}

/// Something loaded from a file that expires.
pub(crate) trait Expires: std::fmt::Debug + Send + Sync {
    /// The expiry of what is currently in use.
    fn expiry(&self) -> Option<Expiry>;
}

/// Logs files that expire within three weeks or have expired, each once a day.
#[derive(Debug, Default)]
pub struct ExpiryWarnings(HashMap<(&'static str, PathBuf), Instant>);

impl ExpiryWarnings {
    /// Logs the warnings that are due.
    pub fn log_due(&mut self, expiries: &[Expiry]) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        for expiry in self.due(expiries, now, Instant::now()) {
            let left = expiry.not_after.saturating_sub(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
            let not_after = date::rfc3339(u64::try_from(expiry.not_after).unwrap_or(0));
            let (kind, file, days_left) = (expiry.kind, expiry.file.display(), left / 86_400);
            if left <= 0 {
                tracing::error!(kind, %file, not_after, "a TLS file has expired; replace it (no restart is needed)");
            } else {
                tracing::warn!(
                    kind,
                    %file,
                    not_after,
                    days_left,
                    "a TLS file expires soon; replace it (no restart is needed)"
                );
            }
        }
    }

    fn due<'a>(&mut self, expiries: &'a [Expiry], now: Duration, instant: Instant) -> Vec<&'a Expiry> {
        let bound = i64::try_from((now + WARNING_PERIOD).as_secs()).unwrap_or(i64::MAX);
        let ending: Vec<&Expiry> = expiries.iter().filter(|expiry| expiry.not_after < bound).collect();
        let key = |expiry: &Expiry| (expiry.kind, expiry.file.clone());
        self.0.retain(|warned, _| ending.iter().any(|expiry| key(expiry) == *warned));
        let mut due = Vec::new();
        for expiry in ending {
            let warned = self.0.get(&key(expiry));
            if warned.is_none_or(|warned| instant.duration_since(*warned) >= WARNING_INTERVAL) {
                self.0.insert(key(expiry), instant);
                due.push(expiry);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_is_warned_of_once_a_day_from_three_weeks_ahead() {
        const DAY: i64 = 86_400;
        let of = |file: &str, days: i64| Expiry { kind: "certificate", file: file.into(), not_after: days * DAY };
        let files = [of("gone", 99), of("soon", 120), of("later", 122)];
        let (mut warnings, begin) = (ExpiryWarnings::default(), Instant::now());
        let mut warned = |files: &[Expiry], day: u64| -> Vec<String> {
            let day = Duration::from_secs(86_400 * day);
            let due = warnings.due(files, day, begin + day);
            due.iter().map(|expiry| expiry.file.display().to_string()).collect()
        };
        assert_eq!(warned(&files, 100), ["gone", "soon"]);
        assert!(warned(&files, 100).is_empty(), "told today");
        assert_eq!(warned(&files, 102), ["gone", "soon", "later"]);
        let renewed = [of("gone", 500), of("soon", 120)];
        assert_eq!(warned(&renewed, 103), ["soon"]);
    }
}
