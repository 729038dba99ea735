//! Access to the history of a cluster's keys: parses times and revisions as users write them, and reads
//! `dolmen.v1.History`.

use dolmen_admin::authors::{self, RevisionAuthors};
use dolmen_admin::undo::sources;
use dolmen_cli::Failure;
use dolmen_cli::json::Object;
use dolmen_cli::moment::Moment;
pub use dolmen_cli::moment::shown;
use dolmen_client::{Client, Error, history};
use jiff::ZonedDateTime;

use crate::connect::Link;
use crate::{hints, undo};

/// Reads the value of `flag` with [`Moment::read`].
///
/// # Errors
/// As for [`Moment::read`].
pub fn moment(flag: &str, word: &str, now: &ZonedDateTime) -> Result<history::Moment, Failure> {
    // A period of changes may end in the future, but the time of a state to read must be in the past.
    let read = if matches!(flag, "at" | "diff") { Moment::read_past } else { Moment::read };
    Ok(match read(flag, word, now)? {
        Moment::Revision(revision) => history::Moment { revision, time: 0 },
        Moment::Time(time) => history::Moment { revision: 0, time },
    })
}

/// `revision 7, 2026-12-20 14:10:03`; without the time if it is unknown.
pub fn revision_and_time(history::Moment { revision, time }: history::Moment) -> String {
    let time = shown(time);
    if time.is_empty() { format!("revision {revision}") } else { format!("revision {revision}, {time}") }
}

/// Asks all members how far back their histories reach: [`sources::history_sources`].
pub async fn history_sources(link: &Link) -> Result<Vec<sources::HistorySource>, Failure> {
    sources::history_sources(&link.client, link.options.command_timeout).await.map_err(undo::failure)
}

/// The member with the longest history: [`sources::history_source`].
pub async fn history_source(link: &Link) -> Result<(Client, history::CoverageResponse), Failure> {
    sources::history_source(&link.client, link.options.command_timeout).await.map_err(undo::failure)
}

/// Like [`history_source`], but `None` on etcd.
pub async fn history_if_any(link: &Link) -> Result<Option<Client>, Failure> {
    let endpoint = link.client.with_timeout(Some(link.options.command_timeout));
    match history_source(link).await {
        // The error may be that of another etcd member, which is down.
        Err(_) if matches!(sources::has_history(&endpoint).await, Ok(false)) => Ok(None),
        source => Ok(Some(source?.0)),
    }
}

/// Reads the authors of the rows that have a `revision`. Unless `wanted` is empty, keeps only the rows by that author.
pub async fn filter_by_author<T>(
    client: &Client,
    rows: &mut Vec<T>,
    revision: impl Fn(&T) -> Option<i64>,
    wanted: &str,
) -> Result<RevisionAuthors, Failure> {
    let revisions = rows.iter().filter_map(&revision).collect();
    let found = RevisionAuthors::read(client, revisions).await.map_err(|error| refused(&error))?;
    if !wanted.is_empty() {
        if found.is_hidden {
            return Err(authors_hidden());
        }
        rows.retain(|row| revision(row).is_some_and(|revision| authors::matches(found.get(revision), wanted)));
    }
    Ok(found)
}

/// Adds the field `author` to JSON output, if it is known.
pub fn with_author(object: Object, author: Option<&history::Author>) -> Object {
    let Some(author) = author else { return object };
    let fields = Object::new()
        .text_or_none("user", &author.user)
        .text_or_none("certificate", &author.certificate)
        .text_or_none("address", &author.address)
        .text_or_none("cause", &author.cause)
        .int_or_none("undo_run", author.undo_run);
    object.object("author", fields)
}

/// The error for `--author` if the user may not see authors.
pub fn authors_hidden() -> Failure {
    Failure::error("only users with the role root can see authors").hint("log in as such a user, or omit --author")
}

/// The error for a failed request to the history.
pub fn refused(error: &Error) -> Failure {
    hints::failure_of_ours(error, "keeps no history")
}
