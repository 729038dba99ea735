//! Dates, times of day and zones. The words of a text are sorted into these three parts, and jiff parses each part in
//! full. jiff's `FromStr` is never given the whole text, because it accepts and drops the parts that its type lacks.

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use super::{Ambiguity, MomentError};

/// Dates as ISO 8601, Go's log, RFC 2822, `date`, systemd and people write them, without commas.
const DATES: [&str; 10] = [
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%a %Y-%m-%d",
    "%d %b %Y",
    "%d %B %Y",
    "%b %d %Y",
    "%B %d %Y",
    "%a %d %b %Y",
    "%a %b %d %Y",
    "%d.%m.%Y",
];
/// Dates whose order depends on the country.
const LOCAL_DATES: [&str; 4] = ["%m/%d/%Y", "%d/%m/%Y", "%m-%d-%Y", "%d-%m-%Y"];

/// Parses a date, a time of day or both, with or without a zone.
pub(super) fn parse(text: &str, now: &ZonedDateTime) -> Result<Timestamp, MomentError> {
    if let Ok(pieces) = Pieces::parse(text) {
        let zone = match pieces.to_numeric_offset() {
            Some(offset) => TimeZone::fixed(offset),
            None => {
                let unknown = |_| MomentError::UnknownZone(text.split(['[', ']']).nth(1).unwrap_or(text).to_owned());
                pieces.to_time_zone().map_err(unknown)?.map_or_else(|| local_zone(now), Ok)?
            }
        };
        return on_date(pieces.date(), pieces.time(), &zone);
    }
    let parts = Parts::of(text)?;
    let zones = if parts.zones.is_empty() { vec![local_zone(now)?] } else { parts.zones.clone() };
    let mut times = zones.iter().map(|zone| parts.in_zone(zone, now)).collect::<Result<Vec<_>, _>>()?;
    times.dedup();
    match times[..] {
        [time] => Ok(time),
        _ => {
            let choices = times.iter().map(Timestamp::to_string).collect();
            Err(MomentError::Ambiguous { why: Ambiguity::Zones, choices })
        }
    }
}

/// The words of the input, sorted into date, time of day and zone.
#[derive(Default)]
struct Parts<'a> {
    date: Vec<&'a str>,
    time: Option<Time>,
    /// A list, because Go prints two zones: `+0000 UTC`.
    zones: Vec<TimeZone>,
    /// `CET`. Abbreviations are not unique, so one is either the label of an offset, or must be the local zone's.
    abbreviation: Option<&'a str>,
}

impl<'a> Parts<'a> {
    fn of(text: &'a str) -> Result<Self, MomentError> {
        // Go appends the reading of its monotonic clock.
        let monotonic = text.rsplit_once(" m=").filter(|(_, seconds)| seconds.parse::<f64>().is_ok());
        let mut parts = Self::default();
        for word in monotonic.map_or(text, |(text, _)| text).split_whitespace() {
            parts.add(word)?;
        }
        Ok(parts)
    }

    fn add(&mut self, word: &'a str) -> Result<(), MomentError> {
        if let Some((date, clock, rest)) = split_clock(word) {
            // jiff requires two digits for the hour.
            let padding = if clock.find(':') == Some(1) { "0" } else { "" };
            let time = format!("T{padding}{clock}").parse().map_err(|_| MomentError::Syntax)?;
            if self.time.replace(time).is_some() {
                return Err(MomentError::Syntax);
            }
            self.date.extend(Some(date).filter(|date| !date.is_empty()));
            let (suffix, name) = rest.split_at(rest.find('[').unwrap_or(rest.len()));
            for word in [suffix, name].into_iter().filter(|word| !word.is_empty()) {
                if !self.add_suffix(word)? {
                    return Err(MomentError::Syntax);
                }
            }
        } else if !self.add_suffix(word)? {
            self.date.push(word.trim_end_matches(','));
        }
        Ok(())
    }

    /// Takes `am`, `pm` or a zone; returns whether the word is one of those.
    fn add_suffix(&mut self, word: &'a str) -> Result<bool, MomentError> {
        let inside = |open, close| word.strip_prefix(open)?.strip_suffix(close);
        let word = inside('[', ']').or_else(|| inside('(', ')')).unwrap_or(word);
        let is = |name: &str| word.eq_ignore_ascii_case(name);
        if is("am") || is("pm") {
            let time = self.time.filter(|time| (1..=12).contains(&time.hour())).ok_or(MomentError::Syntax)?;
            let hour = time.hour() % 12 + if is("pm") { 12 } else { 0 };
            self.time = time.with().hour(hour).build().ok();
        } else if ["Z", "UT", "UTC", "GMT"].into_iter().any(is) {
            self.zones.push(TimeZone::UTC);
        } else if word.starts_with(['+', '-']) {
            let offset = ["%z", "%:z", "%:::z"].iter().find_map(|format| strtime::parse(format, word).ok()?.offset());
            self.zones.push(TimeZone::fixed(offset.ok_or(MomentError::Syntax)?));
        } else if word.contains('/') && word.starts_with(|c: char| c.is_ascii_alphabetic()) {
            self.zones.push(TimeZone::get(word).map_err(|_| MomentError::UnknownZone(word.to_owned()))?);
        } else if self.time.is_some() && self.abbreviation.is_none() && is_abbreviation(word) {
            self.abbreviation = Some(word);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn in_zone(&self, zone: &TimeZone, now: &ZonedDateTime) -> Result<Timestamp, MomentError> {
        let now = now.timestamp();
        let today = zone.to_datetime(now).date();
        let yesterday = today.yesterday().map_err(|_| MomentError::Syntax)?;
        let date = match (self.date.join(" ").to_ascii_lowercase().as_str(), self.time) {
            ("", Some(time)) if has_occurred(today.to_datetime(time), zone, now) => today,
            ("today", Some(_)) => today,
            ("" | "yesterday", Some(_)) => yesterday,
            (text, _) => date(text, today)?,
        };
        match (self.abbreviation, self.time) {
            (Some(abbreviation), Some(time)) if self.zones.is_empty() => {
                abbreviated(date.to_datetime(time), zone, abbreviation)
            }
            _ => on_date(date, self.time, zone),
        }
    }
}

fn is_abbreviation(word: &str) -> bool {
    let is_name = ["%a", "%b"].iter().any(|format| strtime::parse(format, word).is_ok());
    (3..=5).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_uppercase()) && !is_name && word != "TODAY"
}

/// Splits `2026-12-22T9:05Z` into the date, the time of day, and the rest; `None` if the word has no time of day.
fn split_clock(word: &str) -> Option<(&str, &str, &str)> {
    let is_digit = |c: char| c.is_ascii_digit();
    let designated = word
        .split_once(['T', 't'])
        .filter(|(date, clock)| (date.is_empty() || date.ends_with(is_digit)) && clock.starts_with(is_digit));
    let (date, clock) = designated.unwrap_or(("", word));
    let (clock, rest) = clock.split_at(clock.find(|c| !is_digit(c) && !":.,".contains(c)).unwrap_or(clock.len()));
    (designated.is_some() || clock.contains(':')).then_some((date, clock, rest))
}

/// Parses a date. Without a year, as in syslog, it is the most recent such day.
fn date(text: &str, today: Date) -> Result<Date, MomentError> {
    // `%Y` would read the 26 of `01/02/26` as the year 26.
    let read = |format: &&str| Date::strptime(format, text).ok().filter(|date| date.year() >= 1000);
    let mut dates: Vec<Date> = DATES.iter().chain(&LOCAL_DATES).filter_map(read).collect();
    dates.dedup();
    match dates[..] {
        [date] => Ok(date),
        [] => {
            let parts = strtime::parse("%b %d", text).map_err(|_| MomentError::Syntax)?;
            let in_year = |year| Date::new(year, parts.month()?, parts.day()?).ok().filter(|date| *date <= today);
            in_year(today.year()).or_else(|| in_year(today.year() - 1)).ok_or(MomentError::Syntax)
        }
        _ => {
            let choices = dates.iter().map(Date::to_string).collect();
            Err(MomentError::Ambiguous { why: Ambiguity::DayAndMonth, choices })
        }
    }
}

/// The zone of a time that names none. A machine without a zone runs on UTC, but a `TZ` that cannot be found is an error.
fn local_zone(now: &ZonedDateTime) -> Result<TimeZone, MomentError> {
    match std::env::var("TZ") {
        Ok(name) if !name.is_empty() && now.time_zone().is_unknown() => Err(MomentError::UnknownZone(name)),
        _ => Ok(now.time_zone().clone()),
    }
}

/// Whether the clocks of `zone` have shown or skipped this time by `now`.
fn has_occurred(time: DateTime, zone: &TimeZone, now: Timestamp) -> bool {
    match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Fold { before, .. } => before.to_timestamp(time).is_ok_and(|first| first <= now),
        _ => time <= zone.to_datetime(now),
    }
}

/// The instant of a time of day, or of the start of the day.
fn on_date(date: Date, time: Option<Time>, zone: &TimeZone) -> Result<Timestamp, MomentError> {
    let Some(time) = time else {
        return zone.to_timestamp(date.to_datetime(Time::midnight())).map_err(|_| MomentError::Syntax);
    };
    let time = date.to_datetime(time);
    let (why, offsets) = match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Unambiguous { offset } => return offset.to_timestamp(time).map_err(|_| MomentError::Syntax),
        AmbiguousOffset::Gap { before, after } => (Ambiguity::Gap, [after, before]),
        AmbiguousOffset::Fold { before, after } => (Ambiguity::Fold, [before, after]),
    };
    let choice = |offset: Offset| Some(offset.to_timestamp(time).ok()?.display_with_offset(offset).to_string());
    Err(MomentError::Ambiguous { why, choices: offsets.into_iter().filter_map(choice).collect() })
}

/// The instant of a local time in `zone` with this abbreviation. The abbreviation also disambiguates a time that occurs
/// twice.
fn abbreviated(time: DateTime, zone: &TimeZone, abbreviation: &str) -> Result<Timestamp, MomentError> {
    let ambiguous = zone.to_ambiguous_timestamp(time);
    let fits =
        |at: &Timestamp| zone.to_datetime(*at) == time && zone.to_offset_info(*at).abbreviation() == abbreviation;
    let mut instants: Vec<_> = [ambiguous.earlier(), ambiguous.later()].into_iter().flatten().filter(fits).collect();
    instants.dedup();
    match instants[..] {
        [instant] => Ok(instant),
        [] => Err(MomentError::UnknownZone(abbreviation.to_owned())),
        _ => on_date(time.date(), Some(time.time()), zone),
    }
}
