//! Lists the keys and folders directly under a prefix. A folder is a longer key prefix that ends with a slash.

use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_client::history::{Child, ChildrenRequest};
use dolmen_client::mvccpb::KeyValue;
use dolmen_client::{Error, prefix_end, text};

use super::pages::Pages;
use super::{is_unimplemented, prefix_range};

/// Maximum number of children in a listing.
const LIMIT: usize = 200;
/// A listing that falls back to range requests stops at the end of the first page after this time.
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// Children in the order of their keys.
#[derive(Debug, Default, PartialEq)]
pub struct Listing {
    pub children: Vec<Child>,
    /// Where the next listing begins; `None` after the last.
    pub next: Option<Bytes>,
}

/// The children of `prefix`. `from`: the `next` of an earlier listing, or empty.
///
/// # Errors
/// As for [`Pages::read`].
pub async fn children(pages: &mut Pages<'_>, prefix: &Bytes, from: &Bytes) -> Result<Listing, Error> {
    let (limit, revision) = (LIMIT as i64, pages.revision);
    let request = ChildrenRequest { prefix: prefix.clone(), from: from.clone(), limit, revision, ..Default::default() };
    match pages.client.inspect_children(request).await {
        Ok(found) => Ok(Listing { children: found.children, next: Some(found.next).filter(|next| !next.is_empty()) }),
        Err(error) if is_unimplemented(&error) || error.is(text::COMPACTED) => of_ranges(pages, prefix, from).await,
        Err(error) => Err(error),
    }
}

async fn of_ranges(pages: &mut Pages<'_>, prefix: &Bytes, from: &Bytes) -> Result<Listing, Error> {
    let ((start, end), begun) = (prefix_range(prefix), Instant::now());
    let mut listing = Listing { children: Vec::new(), next: Some(start.max(from.clone())) };
    while let Some(next) =
        listing.next.clone().filter(|_| listing.children.len() < LIMIT && begun.elapsed() < TIME_LIMIT)
    {
        let page = pages.read(&(next, end.clone()), LIMIT as i64, false).await?;
        listing.add(prefix.len(), &page.kvs, page.next);
    }
    Ok(listing)
}

impl Listing {
    /// Adds a page of keys, after which reading would go on at `next`. The rest of the last folder is skipped.
    fn add(&mut self, prefix_len: usize, kvs: &[KeyValue], next: Option<Bytes>) {
        for kv in kvs {
            let slash = kv.key[prefix_len..].iter().position(|byte| *byte == b'/');
            let folder = slash.map(|at| &kv.key[..=prefix_len + at]);
            if let Some(last) = self.children.last_mut().filter(|last| last.folder && folder == Some(&last.key)) {
                last.keys += 1;
            } else if self.children.len() == LIMIT {
                self.next = Some(Bytes::copy_from_slice(&kv.key));
                return;
            } else {
                self.children.push(match folder {
                    Some(key) => Child { key: Bytes::copy_from_slice(key), folder: true, keys: 1, ..Child::default() },
                    None => child(kv),
                });
            }
        }
        self.next = next;
        if let (Some(last), Some(next)) = (self.children.last_mut(), &mut self.next)
            && last.folder
            && next.starts_with(&last.key)
        {
            (last.more_keys, *next) = (true, prefix_end(&last.key).into());
        }
    }
}

/// A key without its value.
pub(super) fn child(kv: &KeyValue) -> Child {
    let KeyValue { mod_revision, version, lease, .. } = *kv;
    let (key, value_size) = (Bytes::copy_from_slice(&kv.key), kv.value.len() as i64);
    Child { key, mod_revision, version, lease, value_size, ..Child::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kvs(keys: impl IntoIterator<Item = impl Into<String>>) -> Vec<KeyValue> {
        keys.into_iter().map(|key| KeyValue { key: key.into().into(), ..KeyValue::default() }).collect()
    }

    #[test]
    fn a_page_that_ends_inside_a_folder_skips_its_rest() {
        let mut listing = Listing::default();
        listing.add(2, &kvs(["p/", "p/a", "p/a/", "p/a/1", "p/b/1"]), Some("p/b/1\0".into()));
        let found: Vec<_> = listing.children.iter().map(|it| (&it.key[..], it.folder, it.keys, it.more_keys)).collect();
        let wanted: [(&[u8], _, _, _); 4] =
            [(b"p/", false, 0, false), (b"p/a", false, 0, false), (b"p/a/", true, 2, false), (b"p/b/", true, 1, true)];
        assert_eq!((found, listing.next.clone()), (wanted.into(), Some("p/b0".into())));
    }

    #[test]
    fn a_full_listing_continues_at_the_first_omitted_key() {
        let mut listing = Listing::default();
        listing.add(0, &kvs((0..LIMIT + 5).map(|at| format!("{at:03}"))), None);
        assert_eq!((listing.children.len(), listing.next), (LIMIT, Some(format!("{LIMIT}").into())));
    }
}
