//! Reads a range of keys with one request for each page.

use bytes::Bytes;
use dolmen_proto::etcdserverpb as pb;
use dolmen_proto::mvccpb::KeyValue;

use crate::client::Client;
use crate::error::Error;
use crate::request::Get;

/// The pages of a range, from [`Get::pages`].
///
/// ```no_run
/// # async fn example(client: dolmen_client::Client) -> Result<(), dolmen_client::Error> {
/// let mut pages = client.get("jobs/").prefix().limit(500).pages().pinned();
/// while let Some(page) = pages.next().await? {
///     println!("{} keys", page.kvs.len());
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "pages are read by calling `next`"]
pub struct Pager<'c> {
    client: &'c Client,
    /// The request for the next page.
    request: pb::RangeRequest,
    is_pinned: bool,
    is_done: bool,
}

impl<'c> Pager<'c> {
    pub(crate) fn new(client: &'c Client, request: pb::RangeRequest) -> Self {
        Self { client, request, is_pinned: false, is_done: false }
    }

    /// Reads all pages at the revision of the first, if the request names none. Otherwise each page has the keys of its
    /// own moment, and a compaction cannot interrupt the reading.
    pub fn pinned(self) -> Self {
        Self { is_pinned: true, ..self }
    }

    /// The revision at which the next page is read; 0: the current one.
    pub fn revision(&self) -> i64 {
        self.request.revision
    }

    /// Sets the maximum number of keys in the following pages; 0: all.
    pub fn set_limit(&mut self, limit: i64) {
        self.request.limit = limit;
    }

    /// Reads the next page; `None` after the last. An empty range has one empty page.
    ///
    /// # Errors
    /// As for any [`Get`]. Another call asks for the same page again.
    pub async fn next(&mut self) -> Result<Option<pb::RangeResponse>, Error> {
        if self.is_done {
            return Ok(None);
        }
        let page = Get::of(self.request.clone()).on(self.client).await?;
        if self.is_pinned && self.request.revision == 0 {
            self.request.revision = page.header.as_ref().map_or(0, |header| header.revision);
        }
        match next_page_key(&page.kvs, page.more) {
            Some(key) => self.request.key = key,
            None => self.is_done = true,
        }
        Ok(Some(page))
    }
}

/// The key at which the next page begins, given the `kvs` and `more` of a page; `None` after the last page.
pub fn next_page_key(kvs: &[KeyValue], more: bool) -> Option<Bytes> {
    kvs.last().filter(|_| more).map(|last| [&last.key[..], &[0]].concat().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_page_begins_right_after_the_last_key() {
        let kvs = ["a", "b"].map(|key| KeyValue { key: key.into(), ..KeyValue::default() });
        assert_eq!(next_page_key(&kvs, true), Some("b\0".into()));
        assert_eq!(next_page_key(&kvs, false), None);
        assert_eq!(next_page_key(&[], true), None);
    }
}
