//! The flag `--author`, which several commands have.

use dolmen_admin::authors::{self, RevisionAuthors};
use dolmen_cli::Failure;
use dolmen_client::Client;
use dolmen_ctl::past::refused;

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

/// The error for `--author` if the user may not see authors.
pub fn authors_hidden() -> Failure {
    Failure::error("only users with the role root can see authors").hint("log in as such a user, or omit --author")
}
