//! Points in a cluster's history as people type them: a revision, an age, or a date and time.
//!
//! No part of the input is ignored: it is parsed completely or refused. For ambiguous input, the error lists the
//! choices. `docs/reference/times-and-sizes.md` lists the forms.

mod calendar;
#[cfg(test)]
mod tests;

use std::fmt;

use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

use crate::units::{self, DurationError};
use crate::{Failure, golang, note};

/// A point in the history of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A main revision.
    Revision(i64),
    /// Milliseconds since 1970; at least 1, because 0 means "now" in requests.
    Time(i64),
}

/// Why a text is not a valid time or revision. The message leaves it to the caller to name the text and the flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MomentError {
    /// None of the known forms, or no such date.
    Syntax,
    /// A relative time with an invalid duration.
    Age(DurationError),
    /// Neither a zone in the system's database nor the local zone's abbreviation at that time.
    UnknownZone(String),
    /// The text is ambiguous. `choices` has an unambiguous spelling of each meaning.
    Ambiguous { why: Ambiguity, choices: Vec<String> },
}

/// Why a text has several meanings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ambiguity {
    /// `184717`
    BareNumber,
    /// `01/02/2026`
    DayAndMonth,
    /// Clocks were set forward over this time.
    Gap,
    /// Clocks were set back over this time.
    Fold,
    /// `14:03 +0100 UTC`
    Zones,
}

impl fmt::Display for MomentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax => write!(f, "expected rev:N, 14:03, 20m ago, 2026-12-25 14:03 or 2026-12-25T14:03:11+01:00"),
            Self::Age(error) => error.fmt(f),
            Self::UnknownZone(zone) => write!(
                f,
                "cannot determine the offset of time zone {} at that time: write UTC, an offset such as +01:00, or a name in this \
                 machine's time zone database such as Europe/Berlin",
                golang::quote(zone)
            ),
            Self::Ambiguous { why, choices } => {
                let why = match why {
                    Ambiguity::BareNumber => "a number alone is ambiguous",
                    Ambiguity::DayAndMonth => "the order of day and month is ambiguous",
                    Ambiguity::Gap => "the clocks skipped this time when they were set forward",
                    Ambiguity::Fold => "this time occurred twice because the clocks were set back",
                    Ambiguity::Zones => "the given time zones disagree",
                };
                write!(f, "{why}: write {}", choices.join(" or "))
            }
        }
    }
}

impl std::error::Error for MomentError {}

impl Moment {
    /// Parses the value of `flag` for a command, and says on stderr which date, time and zone it understood.
    ///
    /// # Errors
    /// As [`Moment::parse`] (exit code 128).
    pub fn read(flag: &str, text: &str, now: &ZonedDateTime) -> Result<Self, Failure> {
        let typed = golang::quote(text);
        let moment = Self::parse(text, now)
            .map_err(|error| Failure::bad_args(format!("invalid time {typed} for --{flag}: {error}")).escaped())?;
        if let Self::Time(millis) = moment {
            check_quoted(flag, text, now)?;
            note(format!("--{flag} {typed} is {}", describe(millis, now)));
        }
        Ok(moment)
    }

    /// As [`Moment::read`], for a state to read or restore.
    ///
    /// # Errors
    /// Also a time in the future, which would silently mean the current state.
    pub fn read_past(flag: &str, text: &str, now: &ZonedDateTime) -> Result<Self, Failure> {
        /// The time may come from a machine whose clock is ahead.
        const CLOCK_SKEW_MILLIS: i64 = 5_000;
        match Self::read(flag, text, now)? {
            Self::Time(millis) if millis > now.timestamp().as_millisecond() + CLOCK_SKEW_MILLIS => {
                let failure = Failure::bad_args(format!("--{flag} {} is in the future", golang::quote(text)));
                Err(failure.hint("check the date, the time zone and this machine's clock, or give rev:N"))
            }
            moment => Ok(moment),
        }
    }

    /// Parses a moment. Times without a zone are in the zone of `now`. Commands use [`Moment::read`]; other callers
    /// must report the result themselves, with [`describe`].
    ///
    /// # Errors
    /// The text has no meaning, or more than one.
    pub fn parse(text: &str, now: &ZonedDateTime) -> Result<Self, MomentError> {
        let text = text.trim();
        if let Some(revision) = text.strip_prefix("rev:") {
            let revision = revision.parse().ok().filter(|revision| *revision > 0);
            return revision.map(Self::Revision).ok_or(MomentError::Syntax);
        }
        Ok(Self::Time(time(text, now)?.as_millisecond().max(1)))
    }
}

/// Refuses a time that the shell has split, so that its zone or its time of day would be taken for a key.
fn check_quoted(flag: &str, text: &str, now: &ZonedDateTime) -> Result<(), Failure> {
    // The argument after `--diff` is a second time or revision, not a key.
    let Some(call) = crate::running::call().filter(|_| flag != "diff") else { return Ok(()) };
    let words = &call.args()[..call.args_before_dash().unwrap_or(call.args().len())];
    // Skip single letters: `z` is a common range end, but would parse as the zone UTC.
    let mut joined = words.iter().filter(|word| word.len() > 1).map(|word| format!("{text} {word}"));
    let Some(whole) = joined.find(|whole| time(whole, now).is_ok()) else { return Ok(()) };
    let failure = Failure::bad_args(format!("put the whole time in quotes: --{flag} {}", golang::quote(&whole)));
    Err(failure.hint("if the last word in those quotes is a key and not part of the time, put the keys after --"))
}

fn time(text: &str, now: &ZonedDateTime) -> Result<Timestamp, MomentError> {
    if is_number(text) {
        return Err(bare_number(text));
    }
    if text.eq_ignore_ascii_case("now") {
        return Ok(now.timestamp());
    }
    if let Some(seconds) = text.strip_prefix('@') {
        return seconds
            .parse()
            .ok()
            .and_then(|seconds| Timestamp::from_second(seconds).ok())
            .ok_or(MomentError::Syntax);
    }
    let marked = text.strip_prefix('-').or_else(|| text.strip_suffix(" ago"));
    let age = marked.unwrap_or(text);
    match units::parse_duration(age) {
        // `+1h` is not an hour ago.
        Ok(_) if age.starts_with('+') => Err(MomentError::Syntax),
        Ok(age) => now.timestamp().checked_sub(age).map_err(|_| MomentError::Syntax),
        Err(error) if marked.is_some() => Err(MomentError::Age(error)),
        Err(_) => calendar::parse(text, now),
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The error for a number alone, with everything that it could mean.
fn bare_number(digits: &str) -> MomentError {
    if digits.bytes().all(|digit| digit == b'0') {
        return MomentError::Syntax;
    }
    let mut choices = vec![format!("rev:{digits}")];
    choices.extend(digits.parse::<Time>().map(|time| time.to_string()));
    choices.extend(digits.parse::<Date>().map(|date| date.to_string()));
    match digits.len() {
        ..=3 => choices.push(format!("-{digits}m")),
        10 => choices.push(format!("@{digits}")),
        _ => {}
    }
    MomentError::Ambiguous { why: Ambiguity::BareNumber, choices }
}

/// Formats milliseconds since 1970 in the zone of `now`: `2026-12-20 14:10:00 +01:00 (CET), 20m0s ago`.
pub fn describe(millis: i64, now: &ZonedDateTime) -> String {
    let time = Timestamp::from_millisecond(millis).unwrap_or(Timestamp::MAX);
    let local = time.to_zoned_datetime(now.time_zone().clone());
    let age = now.timestamp().duration_since(time);
    let distance = match age.abs().as_secs() {
        seconds @ ..172_800 => golang::format_duration(seconds * 1_000_000_000),
        seconds => format!("{} days", seconds / 86_400),
    };
    let direction = if age < SignedDuration::ZERO { "in the future" } else { "ago" };
    format!("{}, {distance} {direction}", local.strftime("%F %T %:z (%Z)"))
}

/// Formats milliseconds since 1970 in local time; empty when the time is unknown.
pub fn shown(millis: i64) -> String {
    let time = Timestamp::from_millisecond(millis).ok().filter(|_| millis > 0);
    time.map_or_else(String::new, |time| time.to_zoned_datetime(TimeZone::system()).strftime("%F %T").to_string())
}
