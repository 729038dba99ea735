//! Schedules: at regular intervals, or by a cron expression.

use std::time::Duration;

use croner::parser::{CronParser, Seconds, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

/// Followers wait longer by the interval divided by this number, so that the leader makes the backup first.
const FOLLOWER_DELAY_DIVISOR: u32 = 10;

/// When something is due.
#[derive(Clone, Debug)]
pub enum Schedule {
    Every(Duration),
    Cron(Box<Line>),
}

/// `CRON_TZ=Europe/Berlin 30 4 * * 0`
#[derive(Clone, Debug)]
pub struct Line {
    text: String,
    cron: croner::Cron,
    zone: TimeZone,
}

impl Schedule {
    /// Parses a cron expression: minute, hour, day of the month, month, day of the week; optionally preceded by
    /// `CRON_TZ=` and a time zone, instead of local time.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn cron(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (zone, fields) = match text.strip_prefix("CRON_TZ=") {
            None => (local_zone()?, text),
            Some(rest) => {
                let (name, fields) = rest.split_once(' ').unwrap_or((rest, ""));
                (TimeZone::get(name).map_err(|error| format!("{text:?}: {error}"))?, fields)
            }
        };
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
        let cron = parser.parse(fields).map_err(|error| format!("{text:?} is not a valid cron expression: {error}"))?;
        let line = Line { text: text.into(), cron, zone };
        // The 30th of February is valid syntax.
        line.next(0).ok_or_else(|| format!("{text:?} never matches any date"))?;
        Ok(Self::Cron(Box::new(line)))
    }

    /// The cron expression; empty for a regular interval.
    pub fn line(&self) -> &str {
        match self {
            Self::Every(_) => "",
            Self::Cron(line) => &line.text,
        }
    }

    /// When something is due that was last done at `last_ms`. All times are in milliseconds since 1970.
    pub fn next(&self, last_ms: u64) -> Option<u64> {
        match self {
            Self::Every(interval) => Some(last_ms + interval.as_millis() as u64),
            Self::Cron(line) => line.next(last_ms),
        }
    }

    /// The time between the next two due times after `last_ms`.
    pub fn interval(&self, last_ms: u64) -> Duration {
        match self {
            Self::Every(interval) => *interval,
            Self::Cron(line) => {
                let next = line.next(last_ms);
                let behind = next.and_then(|next| line.next(next));
                Duration::from_millis(behind.zip(next).map_or(0, |(behind, next)| behind - next))
            }
        }
    }

    /// Whether something is due that was last done at `last_ms`. All times are in milliseconds since 1970. A last time
    /// in the future comes from a wrong clock, and counts as equally far in the past.
    pub fn is_due(&self, last_ms: u64, now_ms: u64, leads: bool) -> bool {
        let last_ms = now_ms.saturating_sub(now_ms.abs_diff(last_ms));
        let later = if leads { Duration::ZERO } else { self.interval(last_ms) / FOLLOWER_DELAY_DIVISOR };
        self.next(last_ms).is_some_and(|next| next + later.as_millis() as u64 <= now_ms)
    }
}

/// A machine without a time zone runs on UTC, but a `TZ` that cannot be found is an error.
fn local_zone() -> Result<TimeZone, String> {
    let zone = TimeZone::system();
    match std::env::var_os("TZ") {
        Some(name) if !name.is_empty() && zone.is_unknown() => Err(format!(
            "unknown time zone {:?} in the variable TZ: correct it, or begin the schedule with a zone, such as CRON_TZ=UTC",
            name.to_string_lossy()
        )),
        _ => Ok(zone),
    }
}

impl Line {
    /// The first due time after `after_ms`.
    fn next(&self, after_ms: u64) -> Option<u64> {
        let after: ZonedDateTime =
            Timestamp::from_millisecond(after_ms as i64).ok()?.to_zoned_datetime(self.zone.clone());
        let next = self.cron.find_next_occurrence(&after, false).ok()?;
        u64::try_from(next.timestamp().as_millisecond()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const DAY: u64 = 24 * HOUR;

    #[test]
    fn an_interval_is_due_when_it_is_over_and_for_others_a_little_later() {
        let every = Schedule::Every(Duration::from_secs(3600));
        assert!(!every.is_due(DAY, DAY + HOUR - 1, true));
        assert!(every.is_due(DAY, DAY + HOUR, true));
        assert!(!every.is_due(DAY, DAY + HOUR, false));
        assert!(every.is_due(DAY, DAY + HOUR + HOUR / 10, false));
        assert!(!every.is_due(DAY + 1000, DAY, true), "a clock is a second ahead");
        assert!(every.is_due(DAY + 2 * HOUR, DAY, true), "a clock was wrong");
    }

    #[test]
    fn a_line_of_cron_is_due_at_its_times_in_its_zone() {
        // 1970 began on a Thursday; in Tokyo it is nine hours later.
        let daily = Schedule::cron("CRON_TZ=Asia/Tokyo 0 4 * * *").expect("a line");
        assert!(!daily.is_due(DAY, DAY + 19 * HOUR - 1, true));
        assert!(daily.is_due(DAY, DAY + 19 * HOUR, true));
        assert!(!daily.is_due(DAY, DAY + 19 * HOUR, false));
        assert!(daily.is_due(DAY, DAY + 22 * HOUR, false));
        assert_eq!(daily.interval(DAY).as_secs(), 86_400);
        let weekly = Schedule::cron("CRON_TZ=UTC 30 4 * * 0").expect("a line");
        assert!(!weekly.is_due(0, 3 * DAY, true) && weekly.is_due(0, 3 * DAY + 5 * HOUR, true));
    }

    #[test]
    fn invalid_cron_expressions_are_rejected() {
        for (text, expected) in [
            ("", "is not a valid cron expression"),
            ("0 4 * *", "is not a valid cron expression"),
            ("61 * * * *", "is not a valid cron expression"),
            ("0 0 4 * * *", "is not a valid cron expression"),
            ("CRON_TZ=Mars/Base 0 4 * * *", "Mars/Base"),
            ("0 4 30 2 *", "never matches any date"),
        ] {
            let error = Schedule::cron(text).map(drop).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
