//! Restore tokens: one string that determines everything about a restore, so that all members get the same state and
//! ids however the repository changes in the meantime.

use std::fmt;
use std::str::FromStr;

const PREFIX: &str = "token:";
const REAL: &str = "real";
const PRACTICE: &str = "practice";

/// Its text form is `token:<timeline>:<revision>:<index>:<reached>:<first revision>:<real or practice>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The timeline that is restored, which becomes the parent of the new one.
    pub timeline: String,
    pub revision: i64,
    /// See [`crate::Point::index`].
    pub index: u64,
    /// The last revision of the timeline when the state was selected.
    pub reached: i64,
    /// The revision at which the new cluster begins.
    pub first_revision: i64,
    /// The new cluster is not meant to replace the old one.
    pub is_practice: bool,
}

/// A text that is not a [`Token`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid restore token: copy the complete token that `restore --plan` prints")]
pub struct InvalidToken;

impl Token {
    /// Whether an argument has the prefix of a restore token. The rest may be invalid.
    pub fn is_meant(word: &str) -> bool {
        word.starts_with(PREFIX)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { timeline, revision, index, reached, first_revision, is_practice } = self;
        let purpose = if *is_practice { PRACTICE } else { REAL };
        write!(f, "{PREFIX}{timeline}:{revision}:{index}:{reached}:{first_revision}:{purpose}")
    }
}

impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let parts: Vec<&str> = text.strip_prefix(PREFIX).ok_or(InvalidToken)?.split(':').collect();
        let [timeline, revision, index, reached, first, purpose @ (REAL | PRACTICE)] = parts[..] else {
            return Err(InvalidToken);
        };
        let number = |text: &str| text.parse::<i64>().map_err(|_| InvalidToken);
        let token = Self {
            timeline: timeline.to_owned(),
            revision: number(revision)?,
            index: index.parse().map_err(|_| InvalidToken)?,
            reached: number(reached)?,
            first_revision: number(first)?,
            is_practice: purpose == PRACTICE,
        };
        let is_id = !timeline.is_empty() && timeline.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'.');
        let is_ordered = 0 < token.revision && token.revision <= token.reached && token.revision < token.first_revision;
        if is_id && is_ordered { Ok(token) } else { Err(InvalidToken) }
    }
}

/// The key in table `meta` for what `--restore-from` asked for.
pub(crate) const RESTORE_REQUEST: &str = "dolmenRestoreRequest";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_whole_or_not_at_all() {
        for text in ["token:00000000000000b2:45:60:47:1001000000:real", "token:cdf8.1:45:0:45:46:practice"] {
            assert_eq!(text.parse::<Token>().expect("valid").to_string(), text);
            (0..text.len()).for_each(|len| assert_eq!(text[..len].parse::<Token>(), Err(InvalidToken)));
        }
        for text in ["token:b2:45:60:44:99:real", "token:b2:45:60:47:45:real", "token:../x:45:60:47:99:real"] {
            assert_eq!(text.parse::<Token>(), Err(InvalidToken), "{text}");
        }
    }
}
