//! Replaces what varies between the runs of a test by placeholders.

/// Returns what follows its kind of value, if the text begins with one.
type Matcher = fn(&str) -> Option<&str>;

/// The first that matches at the beginning of a word applies.
const PLACEHOLDERS: &[(Matcher, &str)] = &[
    (temporary_folder, "TMP"),
    (address, "127.0.0.1:PORT"),
    (time, "TIME"),
    (age, "AGE ago"),
    (token, "token:TOKEN"),
    (id, "ID"),
    (seconds, "N.N"),
    (size, "SIZE"),
];

/// A revision has fewer digits, also after several restores. A random id has more, unless it begins with six zeros.
const MIN_ID_DIGITS: usize = 11;

/// Replaces temporary folders, ports, times, ages, durations, restore tokens, ids and sizes. The gaps between columns
/// depend on those, and become two spaces.
pub fn mask(text: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some(next) = rest.chars().next() {
        let is_in_word = masked.ends_with(char::is_alphanumeric);
        let mut matches = PLACEHOLDERS.iter().filter_map(|(matcher, name)| Some((matcher(rest)?, name)));
        if let Some((after, name)) = matches.next().filter(|_| !is_in_word) {
            masked.push_str(name);
            rest = after;
            continue;
        }
        let line = masked.rsplit('\n').next().unwrap_or_default();
        if next != ' ' || !line.ends_with("  ") || line.trim().is_empty() {
            masked.push(next);
        }
        rest = &rest[next.len_utf8()..];
    }
    masked
}

/// What follows at least `min` characters of a kind.
fn skip(text: &str, min: usize, is_of_kind: fn(char) -> bool) -> Option<&str> {
    let rest = text.trim_start_matches(is_of_kind);
    (text.len() - rest.len() >= min).then_some(rest)
}

fn digits(text: &str) -> Option<&str> {
    skip(text, 1, |it| it.is_ascii_digit())
}

/// What follows numbers with these separators between them.
fn numbers<'t>(text: &'t str, separators: &str) -> Option<&'t str> {
    separators.chars().try_fold(digits(text)?, |rest, separator| digits(rest.strip_prefix(separator)?))
}

fn end_of_word(rest: &str) -> Option<&str> {
    (!rest.starts_with(char::is_alphanumeric)).then_some(rest)
}

/// As the crate `tempfile` names them.
fn temporary_folder(text: &str) -> Option<&str> {
    let prefix = std::env::temp_dir().join(".tmp");
    skip(text.strip_prefix(prefix.to_str()?)?, 1, |it| it.is_ascii_alphanumeric())
}

fn address(text: &str) -> Option<&str> {
    digits(text.strip_prefix("127.0.0.1:")?)
}

/// `2026-12-20 14:10:03`, `2026-12-20 14:10:03 +05:30 (IST)` or `2026-12-20T14:10:03.250Z`
fn time(text: &str) -> Option<&str> {
    let rest = numbers(text, "-- ::").or_else(|| numbers(text, "--T::"))?;
    let rest = rest.strip_prefix('.').and_then(digits).unwrap_or(rest);
    Some(rest.strip_prefix('Z').or_else(|| zone(rest)).unwrap_or(rest))
}

fn zone(text: &str) -> Option<&str> {
    let offset = text.strip_prefix(' ')?.strip_prefix(['+', '-'])?;
    Some(numbers(offset, ":")?.strip_prefix(" (")?.split_once(')')?.1)
}

/// `1h0m3s ago` or `3 days ago`. A time that is known to the second can also lie just `in the future`.
fn age(text: &str) -> Option<&str> {
    let rest = digits(text)?;
    let rest = rest.strip_prefix(" days").or_else(|| skip(rest, 1, |it| it.is_ascii_digit() || "hms".contains(it)))?;
    rest.strip_prefix(" ago").or_else(|| rest.strip_prefix(" in the future"))
}

fn token(text: &str) -> Option<&str> {
    skip(hex_id(text.strip_prefix("token:")?)?, 0, |it| it.is_ascii_alphanumeric() || it == ':')
}

/// An id, or the name of a file or backup that begins with one and has further numbers after dashes.
fn id(text: &str) -> Option<&str> {
    let mut rest = hex_id(text)?;
    let part = |rest| end_of_word(skip(str::strip_prefix(rest, '-')?, 1, |it| it.is_ascii_hexdigit())?);
    while let Some(after) = part(rest) {
        rest = after;
    }
    Some(rest)
}

/// The number of a measured duration, such as `1.3 seconds`.
fn seconds(text: &str) -> Option<&str> {
    numbers(text, ".").filter(|unit| unit.starts_with('s') || unit.starts_with(" seconds"))
}

fn hex_id(text: &str) -> Option<&str> {
    end_of_word(skip(text, MIN_ID_DIGITS, |it| matches!(it, '0'..='9' | 'a'..='f'))?)
}

fn size(text: &str) -> Option<&str> {
    let unit = numbers(text, ".").or_else(|| digits(text))?.strip_prefix(' ')?;
    end_of_word(["B", "kB", "MB", "GB"].iter().find_map(|name| unit.strip_prefix(name))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_varies_is_replaced() {
        let folder = std::env::temp_dir().join(".tmpAb12Cd/data").display().to_string();
        for (text, expected) in [
            (folder.as_str(), "TMP/data"),
            ("--endpoints=127.0.0.1:20417,http://127.0.0.1:9", "--endpoints=127.0.0.1:PORT,http://127.0.0.1:PORT"),
            ("(2026-12-20 14:10:03 +05:30 (IST), 1m3s ago):", "(TIME, AGE ago):"),
            ("at 2026-12-20T14:10:03.250Z, 2026-12-20 14:10:03.", "at TIME, TIME."),
            ("2555 days ago, 0s in the future", "AGE ago, AGE ago"),
            ("restore token:1b066ef7a45655ea:5:11:5:1001000000:real`", "restore token:TOKEN`"),
            ("base/000000000005-2-0c095a631ede62a5 of 522bc5689336334.0", "base/ID of ID.0"),
            ("log/000000000004-0c095a631ede62a5-2-7.seg: in 1.3 seconds", "log/ID.seg: in N.N seconds"),
            ("516 B, 2.4 kB", "SIZE, SIZE"),
            ("    a     b\n   c", "    a  b\n   c"),
        ] {
            assert_eq!(mask(text), expected);
        }
    }

    #[test]
    fn what_a_test_determines_stays() {
        for text in
            ["revision 3003000000", "by 127.0.0.1: ok", "2026-01-02", "1 Base", "--wait 1ms", "x0123456789abcdef"]
        {
            assert_eq!(mask(text), text);
        }
    }
}
