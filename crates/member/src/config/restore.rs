//! The flag `--restore-from`.

use dolmen_backup::{LATEST, Token, Wanted, take_option};
use dolmen_cli::moment::{Moment, MomentError};
use dolmen_flags::SettingsError;
use jiff::ZonedDateTime;

/// The prefix of a base backup's id or label in the option `to`.
const BASE: &str = "base:";

/// The value of `--restore-from`: `URL?to=latest|rev:N|base:ID|<time>|<token>`. The URL may have further options, among
/// them `timeline=ID` and `practice=true`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreFrom {
    pub url: String,
    pub timeline: Option<String>,
    pub is_practice: bool,
    /// The requested state as written.
    pub words: String,
    /// The parsed state to restore. An error is only reported when there is something to restore: the flag may stay
    /// set, and a time of day must not keep a member with data from starting on the day on which a clock change makes
    /// that time occur twice.
    pub wanted: Result<Wanted, String>,
}

impl RestoreFrom {
    /// Parses the flag; `None` if it is empty.
    ///
    /// # Errors
    /// A description of the problem.
    pub fn parse(text: &str) -> Result<Option<Self>, SettingsError> {
        if text.is_empty() {
            return Ok(None);
        }
        let (url, to) = take_option(text, "to");
        let (url, timeline) = take_option(&url, "timeline");
        let (url, practice) = take_option(&url, "practice");
        super::backup::check_repository(&url).map_err(|error| error.within("--restore-from"))?;
        let is_practice = practice.map_or(Ok(false), |text| text.parse());
        let is_practice = is_practice.map_err(|_| "--restore-from: practice must be true or false".to_owned())?;
        let words = to.unwrap_or_else(|| LATEST.to_owned());
        let wanted = match words.as_str() {
            LATEST => Ok(Wanted::Latest),
            word if word.starts_with(BASE) => Ok(Wanted::Base(word[BASE.len()..].to_owned())),
            word if Token::is_meant(word) => {
                let token: Token = word.parse().map_err(|error| format!("--restore-from: {error}"))?;
                if timeline.is_some() || is_practice && !token.is_practice {
                    return Err("--restore-from: remove timeline= and practice=; the restore token sets both".into());
                }
                Ok(Wanted::Token(token))
            }
            word => {
                let invalid = |error| format!("--restore-from: invalid time {word:?}: {error}");
                match Moment::parse(word, &ZonedDateTime::now()) {
                    Ok(moment) => Ok(Wanted::from(Some(moment))),
                    Err(error @ (MomentError::Syntax | MomentError::Age(_))) => return Err(invalid(error).into()),
                    Err(error) => Err(invalid(error)),
                }
            }
        };
        Ok(Some(Self { url, timeline, is_practice, words, wanted }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_repository_and_the_target_state_are_parsed() {
        let parse =
            |text: &str| RestoreFrom::parse(text)?.map(|from| from.wanted.map(|wanted| (from.url, wanted))).transpose();
        assert_eq!(parse(""), Ok(None));
        assert_eq!(parse("/backups"), Ok(Some(("/backups".into(), Wanted::Latest))));
        let url = "s3://bucket/path?region=eu&path-style=true";
        let with_to = "s3://bucket/path?region=eu&to=rev:77&path-style=true";
        assert_eq!(parse(with_to), Ok(Some((url.into(), Wanted::Revision(77)))));
        assert_eq!(parse("/backups?to=base:7-2-ff"), Ok(Some(("/backups".into(), Wanted::Base("7-2-ff".into())))));
        let time = Wanted::Time(1_797_000_000_000);
        assert_eq!(parse("/backups?to=2026-12-11T14:40:00Z"), Ok(Some(("/backups".into(), time))));
        assert!(parse("/backups?to=soon").expect_err("no moment").contains("invalid time"));
        assert!(RestoreFrom::parse("/backups?to=184717").is_ok(), "a member with data still starts");
        assert!(parse("/backups?to=184717").expect_err("ambiguous").contains("rev:184717 or 18:47:17"));
        assert!(parse("backups").expect_err("no URL").contains("a repository is a folder"));
    }
}
