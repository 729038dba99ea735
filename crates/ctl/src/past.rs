//! Access to the history of a cluster's keys: parses times and revisions as users write them, and reads
//! `dolmen.v1.History`.

use dolmen_admin::hints;
use dolmen_admin::history::{HistoryError, Thinned, sources};
use dolmen_cli::moment::Moment;
pub use dolmen_cli::moment::shown;
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Failure, escape, note};
use dolmen_client::{Client, Code, Error, history};
use jiff::ZonedDateTime;

use crate::connect::Link;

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

/// The member with the longest history: [`sources::history_source`].
pub async fn history_source(link: &Link) -> Result<(Client, history::CoverageResponse), Failure> {
    find_history(link).await.map_err(failure)
}

/// Like [`history_source`], but `None` on etcd.
pub async fn history_if_any(link: &Link) -> Result<Option<Client>, Failure> {
    let endpoint = link.client.with_timeout(Some(link.options.command_timeout));
    match find_history(link).await {
        // The error may be a refusal of the status, which some releases of etcd show only to root.
        Err(HistoryError::Request(_)) if matches!(sources::has_history(&endpoint).await, Ok(false)) => Ok(None),
        source => Ok(Some(source.map_err(failure)?.0)),
    }
}

async fn find_history(link: &Link) -> Result<(Client, history::CoverageResponse), HistoryError> {
    let is_first = !link.has_noted_history.replace(true);
    let not_asked = |name, why| {
        if is_first {
            note(format!("({name} may have more history, but was not asked: {why})"));
        }
    };
    sources::history_source(&mut *link.finder.lock().await, link.options.command_timeout, not_asked).await
}

/// The error for a failed request to the history.
pub fn refused(error: &Error) -> Failure {
    hints::failure_of_ours(error, "keeps no history")
}

/// The exit code and hints for an error of the history.
pub fn failure(error: HistoryError) -> Failure {
    match &error {
        HistoryError::Request(error) if error.code() == Code::Unimplemented => refused(error).hint(format!(
            "on etcd, `{}` lists the deletions since the last compaction, and restores them by scope and --at rev:N",
            Suggestion::here("dolmen undo")
        )),
        HistoryError::Request(error) => refused(error),
        HistoryError::Thinned(Thinned { first, .. }) if first.after == 0 => Failure::error(format!(
            "Events and controllers' pods that were deleted before revision {} were thinned out of the history",
            first.before
        ))
        .hint("choose a later time or other keys, or restore these keys from a backup"),
        HistoryError::Thinned(Thinned { first, .. }) => Failure::error(&error).hint(format!(
            "old versions of keys that change often are thinned out. The nearest ones of {} are at rev:{} and rev:{}; \
             `{}` shows from when the history is complete, and a backup may have the rest",
            escape::name(&first.key),
            first.after,
            first.before,
            Suggestion::here("dolmen history status")
        )),
        HistoryError::NoEndpoint | HistoryError::SeveralClusters(_) => Failure::error(&error),
    }
}
