//! Listing and searching keys.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use dolmen_mvcc::{Budget, ChildrenOptions, KeyInfo, KeySet, Match, Search, SearchOptions, SearchPage};
use dolmen_proto::dolmen::v1::{Child, ChildrenRequest, ChildrenResponse, SearchMatch, SearchRequest, SearchResponse};
use tokio::time::Instant;

use super::{check_length, count, delimiter};
use crate::codec::answer::{Answer, Answers};
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::state::server::Local;
use crate::status::Status;

/// Maximum number of children in a page, and of matches in a search.
const MAX_LIMIT: usize = 1000;
/// Limits of the work for one page of children, which keep it within tens of milliseconds: the number of scan steps,
/// and the number of keys visited for counting.
const PAGE_TURNS: usize = 128;
const COUNT_KEYS: usize = 1 << 18;
/// Approximate memory for the names in a page, in bytes.
const PAGE_BYTES: usize = 1 << 20;
/// Maximum length of the text to search for, in bytes.
const MAX_TEXT: usize = 4096;
/// The work budget for one step of a search: about 200 keys. A write may have to wait for one step.
const SEARCH_TURN: usize = 16 << 10;
/// Interval between the messages of a search, and the time after which it ends.
const PROGRESS: Duration = Duration::from_millis(200);
const MAX_SEARCH: Duration = Duration::from_secs(10);

/// Returns a page of the keys and folders (longer prefixes that end with the delimiter) directly under a prefix.
///
/// # Errors
/// An invalid request; a revision out of bounds; a damaged store; too much memory in flight.
pub async fn children(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let request: ChildrenRequest = decode(message)?;
    let local = &*call.local;
    let options = ChildrenOptions {
        prefix: request.prefix,
        delimiter: delimiter(request.delimiter)?,
        from: request.from,
        limit: count("limit", request.limit, 200, MAX_LIMIT)?,
        revision: request.revision,
        turns: PAGE_TURNS,
        count_keys: COUNT_KEYS,
    };
    let readable = call.readable_keys().await?;
    let mut hold = local.server.budget.hold();
    hold.set(PAGE_BYTES)?;
    let mut listing = local.node().reader().children(&readable, options).map_err(|error| local.read_failed(error))?;
    let turn =
        move || listing.turn(&mut Budget::turn()).transpose().map_or(ControlFlow::Continue(()), ControlFlow::Break);
    let page = local.server.helpers.on_disk(turn).await?.map_err(|error| local.read_failed(error))?;
    let children = page.children.into_iter().map(|child| match child {
        dolmen_mvcc::Child::Key(info) => key(info),
        dolmen_mvcc::Child::Folder { prefix, keys, more_keys } => {
            Child { key: prefix, folder: true, keys: keys as i64, more_keys, ..Child::default() }
        }
    });
    let (header, next) = (Some(local.header(page.revision)), page.next.unwrap_or_default());
    Ok(Answer::new(&ChildrenResponse { header, children: children.collect(), next }))
}

fn key(KeyInfo { key, mod_revision, version, lease, value_size }: KeyInfo) -> Child {
    Child { key, mod_revision, version, lease, value_size: value_size as i64, ..Child::default() }
}

/// Streams the keys whose name or value contains a text.
///
/// Each message is a read of its own at the same revision, so a client that stops reading keeps nothing pinned, and one that
/// loses a permission finds no more of those keys.
///
/// # Errors
/// As for [`children`]; too many scans; a compaction of the revision before the end.
pub async fn search(call: &Call, message: Bytes, answers: &Answers) -> Result<(), Status> {
    let SearchRequest { prefix, text, values, from, limit, revision } = decode(message)?;
    let local = &*call.local;
    check_length("text", &text, MAX_TEXT)?;
    let mut options = SearchOptions { text, values, from, limit: count("limit", limit, 100, MAX_LIMIT)?, revision };
    let (end, mut examined, mut is_first) = (Instant::now() + MAX_SEARCH, 0, true);
    loop {
        let page = search_page(local, call.readable_keys().await?.under(&prefix), &options).await?;
        let header = std::mem::take(&mut is_first).then(|| local.header(page.revision));
        examined += page.examined as i64;
        options.limit -= page.matches.len();
        options.revision = page.revision;
        let is_last = page.next.is_none() || options.limit == 0 || Instant::now() >= end;
        options.from = page.next.unwrap_or_default();
        let found = |found: Match| SearchMatch { key: Some(key(found.key)), in_value: found.in_value };
        let matches = page.matches.into_iter().map(found).collect();
        let next = if is_last { options.from.clone() } else { Bytes::new() };
        answers.send(Answer::new(&SearchResponse { header, matches, examined, next })).await?;
        if is_last {
            return Ok(());
        }
    }
}

/// Searches until the next message is due.
async fn search_page(local: &Local, keys: KeySet, options: &SearchOptions) -> Result<SearchPage, Status> {
    let server = &local.server;
    let _admitted = server.pace.admit()?;
    let search = local.node().reader().search(keys, options).map_err(|error| local.read_failed(error))?;
    let turn = |search: &mut Search| search.turn(&mut Budget::new(SEARCH_TURN));
    let search = server.pace.run(&server.helpers, search, turn, Some(Instant::now() + PROGRESS)).await?;
    search.map(Search::finish).map_err(|error| local.read_failed(error))
}
