//! Durations and sizes in Dolmen's own flags and configuration keys. etcd's flags keep Go's grammar: see [`golang`].

use std::fmt;
use std::time::Duration;

use crate::golang;

const SECOND: u64 = 1_000_000_000;

/// Names in lower case, and nanoseconds. Months and years are left out because their length varies.
const TIME_UNITS: [(&[&str], u64); 8] = [
    (&["ns", "nanosecond", "nanoseconds"], 1),
    (&["us", "\u{b5}s", "\u{3bc}s", "microsecond", "microseconds"], 1_000),
    (&["ms", "millisecond", "milliseconds"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND),
    (&["d", "day", "days"], 86_400 * SECOND),
    (&["w", "week", "weeks"], 7 * 86_400 * SECOND),
];

/// Why a text is not a duration. The message leaves it to the caller to name the text and the flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DurationError {
    /// Not a sequence of numbers with units.
    Syntax,
    /// This number has no unit.
    MissingUnit(String),
    /// This is not a unit of time.
    UnknownUnit(String),
    /// `M`, which means minutes in some tools and months in others.
    AmbiguousUnit,
    /// It has a minus sign.
    Negative,
    /// Longer than Go's longest duration.
    TooLong,
}

impl fmt::Display for DurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax => write!(f, "expected a duration such as 30s, 20m, 1h30m or 7d"),
            Self::MissingUnit(n) => write!(f, "{n} has no unit: write {n}s, {n}m, {n}h or {n}d"),
            Self::UnknownUnit(unit) => {
                write!(f, "unknown unit {}: use ms, s, m, h, d (24 hours) or w (7 days)", golang::quote(unit))
            }
            Self::AmbiguousUnit => write!(f, "M could mean minutes or months: write m for minutes, or days as in 30d"),
            Self::Negative => write!(f, "the duration must not be negative"),
            Self::TooLong => write!(f, "the duration must be at most 292 years"),
        }
    }
}

impl std::error::Error for DurationError {}

/// Parses `30s`, `1h30m`, `1.5d`, `2 weeks` or `0`: every duration of Go that is not negative, plus days, weeks, blanks
/// and units in words. The result's nanoseconds fit into an `i64`.
///
/// # Errors
/// Any other text, including a number without a unit.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let text = text.trim();
    // Go's parser goes first, so that its durations keep their value to the nanosecond.
    if let Ok(nanos) = golang::parse_duration(text) {
        return u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| DurationError::Negative);
    }
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    let mut total = 0u64;
    loop {
        let (number, after) = Decimal::take(rest).ok_or(DurationError::Syntax)?;
        let after = after.trim_start();
        let (unit, after) = after.split_at(after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len()));
        let scale = match unit {
            "" if after.is_empty() => return Err(DurationError::MissingUnit(rest.to_owned())),
            "" => return Err(DurationError::Syntax),
            "M" => return Err(DurationError::AmbiguousUnit),
            _ => time_unit(unit).ok_or_else(|| DurationError::UnknownUnit(unit.to_owned()))?,
        };
        let sum = number.times(scale).and_then(|nanos| total.checked_add(nanos));
        total = sum.filter(|sum| i64::try_from(*sum).is_ok()).ok_or(DurationError::TooLong)?;
        rest = after.trim_start();
        if rest.is_empty() {
            return if text.starts_with('-') { Err(DurationError::Negative) } else { Ok(Duration::from_nanos(total)) };
        }
    }
}

fn time_unit(unit: &str) -> Option<u64> {
    let unit = unit.to_ascii_lowercase();
    TIME_UNITS.iter().find(|(names, _)| names.contains(&unit.as_str())).map(|(_, nanos)| *nanos)
}

/// Why a text is not a size. The message leaves it to the caller to name the text and the flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SizeError {
    /// Not a number with an optional unit.
    Syntax,
    /// This is not a unit of size.
    UnknownUnit(String),
    /// A number of bytes with a fraction.
    FractionOfByte,
    /// More than a `u64` holds.
    TooLarge,
}

impl fmt::Display for SizeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax => write!(f, "expected a size such as 500MB, 4GiB, 1.5Gi or a number of bytes"),
            Self::UnknownUnit(unit) => write!(
                f,
                "unknown unit {}: use kB, MB, GB, TB (powers of 1000) or KiB, MiB, GiB, TiB (powers of 1024)",
                golang::quote(unit)
            ),
            Self::FractionOfByte => write!(f, "a number of bytes must be whole: add a unit, as in 1.5GiB"),
            Self::TooLarge => write!(f, "the size must be less than 16 EiB"),
        }
    }
}

impl std::error::Error for SizeError {}

/// Parses `4G`, `4 GB` (powers of 1000), `4Gi`, `1.5GiB` (powers of 1024), or a number of bytes as Go's flags read it.
/// Units may be in any case. The result is in bytes, rounded down.
///
/// # Errors
/// Any other text.
pub fn parse_size(text: &str) -> Result<u64, SizeError> {
    let text = text.trim();
    if let Ok(bytes) = golang::parse_uint(text, 0) {
        return Ok(bytes);
    }
    let (number, unit) = Decimal::take(text.strip_prefix('+').unwrap_or(text)).ok_or(SizeError::Syntax)?;
    let unit = unit.trim_start();
    if !unit.chars().all(char::is_alphabetic) {
        return Err(SizeError::Syntax);
    }
    let scale = size_unit(unit).ok_or_else(|| SizeError::UnknownUnit(unit.to_owned()))?;
    if scale == 1 && !number.fraction.is_empty() {
        return Err(SizeError::FractionOfByte);
    }
    number.times(scale).ok_or(SizeError::TooLarge)
}

fn size_unit(unit: &str) -> Option<u64> {
    let unit = unit.to_ascii_lowercase();
    let prefix = unit.strip_suffix('b').unwrap_or(&unit);
    if prefix.is_empty() {
        return Some(1);
    }
    let (letter, base) = prefix.strip_suffix('i').map_or((prefix, 1000u64), |letter| (letter, 1024));
    ["k", "m", "g", "t", "p", "e"].into_iter().zip(1..).find(|(name, _)| *name == letter).map(|(_, n)| base.pow(n))
}

/// The digits before and after a decimal point.
struct Decimal<'a> {
    whole: &'a str,
    fraction: &'a str,
}

impl<'a> Decimal<'a> {
    /// The number at the start of `text`, and what follows it.
    fn take(text: &'a str) -> Option<(Self, &'a str)> {
        let (whole, rest) = golang::leading_digits(text);
        let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), golang::leading_digits);
        (!whole.is_empty() || !fraction.is_empty()).then_some((Self { whole, fraction }, rest))
    }

    /// The exact product, rounded down; `None` on overflow.
    fn times(&self, scale: u64) -> Option<u64> {
        let whole: u64 = if self.whole.is_empty() { 0 } else { self.whole.parse().ok()? };
        let digits = self.fraction.bytes().rev().map(|digit| u128::from(digit - b'0'));
        let part = digits.fold(0, |carry, digit| (digit * u128::from(scale) + carry) / 10);
        u64::try_from(u128::from(whole) * u128::from(scale) + part).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_write_them() {
        let cases = [
            ("0", 0),
            ("30s", 30),
            ("+5m", 300),
            ("1h30m", 5_400),
            ("30m1h", 5_400),
            (" 1h 30m\r", 5_400),
            (".5h", 1_800),
            ("1d", 86_400),
            ("1.5d", 129_600),
            ("1D12H", 129_600),
            ("2 weeks", 1_209_600),
            ("20 min", 1_200),
        ];
        for (text, seconds) in cases {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(parse_duration("1d1ns"), Ok(Duration::new(86_400, 1)));
    }

    #[test]
    fn a_wrong_duration_names_its_fault() {
        let cases = [
            ("", DurationError::Syntax),
            ("h", DurationError::Syntax),
            ("1,5h", DurationError::Syntax),
            ("1:30", DurationError::Syntax),
            ("1h ago", DurationError::Syntax),
            ("3600", DurationError::MissingUnit("3600".into())),
            ("1h30", DurationError::MissingUnit("30".into())),
            ("1y", DurationError::UnknownUnit("y".into())),
            ("1M", DurationError::AmbiguousUnit),
            ("-1h", DurationError::Negative),
            ("-1d", DurationError::Negative),
            ("106752d", DurationError::TooLong),
            ("99999999999999999999s", DurationError::TooLong),
        ];
        for (text, error) in cases {
            assert_eq!(parse_duration(text), Err(error), "{text}");
        }
    }

    #[test]
    fn sizes_are_decimal_without_an_i_and_binary_with_it() {
        let cases = [
            ("0", 0),
            ("4096", 4096),
            ("0x10", 16),
            ("1_000", 1000),
            ("512B", 512),
            ("4G", 4_000_000_000),
            ("4 GB", 4_000_000_000),
            ("4gb", 4_000_000_000),
            ("4Gi", 4 << 30),
            ("4GiB", 4 << 30),
            ("1.5GiB", 3 << 29),
            ("2.01kB", 2010),
            ("0.1KiB", 102),
            ("15EiB", 15 << 60),
        ];
        for (text, bytes) in cases {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn a_wrong_size_names_its_fault() {
        for text in ["", "GB", "-1", "1,5GiB", "4G4", "4 G B", "1.2.3G"] {
            assert_eq!(parse_size(text), Err(SizeError::Syntax), "{text}");
        }
        assert_eq!(parse_size("4Gbit"), Err(SizeError::UnknownUnit("Gbit".into())));
        assert_eq!(parse_size("4iB"), Err(SizeError::UnknownUnit("iB".into())));
        assert_eq!(parse_size("1.5"), Err(SizeError::FractionOfByte));
        assert_eq!(parse_size("16EiB"), Err(SizeError::TooLarge));
    }
}
