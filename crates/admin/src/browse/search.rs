//! Searches the names and values of keys: on the member if it can, and otherwise by reading them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_client::history::{SearchMatch, SearchRequest, SearchResponse};
use dolmen_client::mvccpb::KeyValue;
use dolmen_client::{Error, pb, text};

use super::pages::Pages;
use super::{is_unimplemented, prefix_range, tree};

/// A search ends at this many matches.
const MAX_MATCHES: usize = 100;
/// A client-side search also ends with the first page after this time.
const TIME_LIMIT: Duration = Duration::from_secs(20);
/// The number of keys between two reports when values are read.
const PAGE_WITH_VALUES: i64 = 100;
/// The same when only key names are.
const PAGE_OF_NAMES: i64 = 2_000;

/// Runs a search, and passes on its responses until `report` returns false. The last has `next` unless every key was
/// examined.
///
/// # Errors
/// As for [`Pages::read`].
pub async fn search(
    pages: &mut Pages<'_>,
    request: SearchRequest,
    mut report: impl AsyncFnMut(SearchResponse) -> bool,
) -> Result<(), Error> {
    let request = SearchRequest { revision: pages.revision, limit: MAX_MATCHES as i64, ..request };
    let mut stream = match pages.client.inspect_search(request.clone()).await {
        Err(error) if is_unimplemented(&error) || error.is(text::COMPACTED) => {
            return read_all(pages, &request, report).await;
        }
        stream => stream?,
    };
    while let Some(response) = stream.next().await {
        if !report(response?).await {
            break;
        }
    }
    Ok(())
}

async fn read_all(
    pages: &mut Pages<'_>,
    request: &SearchRequest,
    mut report: impl AsyncFnMut(SearchResponse) -> bool,
) -> Result<(), Error> {
    let ((start, end), begun) = (prefix_range(&request.prefix), Instant::now());
    let (mut next, mut examined, mut found) = (Some(start.max(request.from.clone())), 0, 0);
    while let Some(from) = next {
        let asked = Instant::now();
        let page = pages
            .read(&(from, end.clone()), if request.values { PAGE_WITH_VALUES } else { PAGE_OF_NAMES }, request.values)
            .await?;
        let (mut matches, mut rest) = (Vec::new(), page.next);
        for kv in &page.kvs {
            if found == MAX_MATCHES {
                rest = Some(Bytes::copy_from_slice(&kv.key));
                break;
            }
            examined += 1;
            found += usize::from(find(kv, request).map(|one| matches.push(one)).is_some());
        }
        let is_last = found == MAX_MATCHES || begun.elapsed() > TIME_LIMIT;
        let header = Some(pb::ResponseHeader { revision: pages.revision, ..Default::default() });
        let later = rest.clone().filter(|_| is_last).unwrap_or_default();
        let goes_on = report(SearchResponse { header, matches, examined, next: later }).await;
        next = rest.filter(|_| goes_on && !is_last);
        if next.is_some() {
            // Throttle: sleep for as long as the page took, which leaves half of the member's time to other clients.
            tokio::time::sleep(asked.elapsed()).await;
        }
    }
    Ok(())
}

fn find(kv: &KeyValue, request: &SearchRequest) -> Option<SearchMatch> {
    let text = request.text.to_ascii_lowercase();
    let has = |bytes: &[u8]| memchr::memmem::find(&bytes.to_ascii_lowercase(), &text).is_some();
    let in_name = has(&kv.key);
    (in_name || request.values && has(&kv.value))
        .then(|| SearchMatch { key: Some(tree::child(kv)), in_value: !in_name })
}
