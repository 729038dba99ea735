//! Lists the keys and folders directly under a prefix.
//!
//! A folder is the common prefix of keys up to a delimiter. It takes one lookup to find, and another to skip, however many
//! keys it has. Counting them adds up the index's totals, and only visits leaves that have changed since the revision.

use bytes::Bytes;

use crate::budget::Budget;
use crate::cursor::{Cursor, KeyInfo};
use crate::key_set::{KeySet, prefix_end};
use crate::range::RangeError;
use crate::reader::{Reader, after};

/// A page ends after this many bytes of names, or of values, which are read for their size.
const NAME_BYTES: usize = 1 << 20;
const VALUE_BYTES: usize = 16 << 20;
/// The cost of counting one range with nothing changed in it, in visited keys.
const COUNT_COST: usize = 32;
/// The keys visited to count one child prefix are limited to [`ChildrenOptions::count_keys`] divided by this number.
const FOLDER_SHARE: usize = 32;

/// What to list, and how much work a page may take.
#[derive(Clone, Debug)]
pub struct ChildrenOptions {
    pub prefix: Bytes,
    /// Must not be empty.
    pub delimiter: Bytes,
    /// The first key to consider.
    pub from: Bytes,
    /// Maximum number of children; at least 1.
    pub limit: usize,
    /// The revision to list; 0 for the current one.
    pub revision: i64,
    /// The page ends after this many calls of [`Children::turn`].
    pub turns: usize,
    /// Approximate number of keys that may be visited to count the keys under all child prefixes of a page.
    pub count_keys: usize,
}

/// A key, or a folder: the common prefix of some keys, up to the next delimiter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Child {
    Key(KeyInfo),
    Folder {
        /// Ends with the delimiter.
        prefix: Bytes,
        keys: u64,
        /// Counting stopped early, so there may be more keys.
        more_keys: bool,
    },
}

/// One page of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChildrenPage {
    /// In key order.
    pub children: Vec<Child>,
    /// Where the next page begins; `None` if this is the last.
    pub next: Option<Bytes>,
    /// The current revision when the listing began.
    pub revision: i64,
}

/// A listing in progress; see [`Reader::children`]. Superseded revisions are kept while this value exists.
pub struct Children {
    cursor: Cursor,
    options: ChildrenOptions,
    children: Vec<Child>,
    name_bytes: usize,
    value_bytes: usize,
    /// Number of keys that have been visited for counts.
    counted: usize,
}

impl Reader {
    /// Begins to list children as if the store had only `keys`: call [`Children::turn`] until it returns the page.
    ///
    /// # Errors
    /// `Compacted` and `FutureRevision`.
    pub fn children(&self, keys: &KeySet, options: ChildrenOptions) -> Result<Children, RangeError> {
        let cursor = Cursor::new(self, keys.under(&options.prefix), options.from.clone(), options.revision)?;
        Ok(Children { cursor, options, children: Vec::new(), name_bytes: 0, value_bytes: 0, counted: 0 })
    }
}

/// The prefix of `key` that ends with the first delimiter after `prefix_len` bytes; `None` if the key itself is a
/// child. `delimiter` must not be empty.
pub fn folder_of<'k>(key: &'k [u8], prefix_len: usize, delimiter: &[u8]) -> Option<&'k [u8]> {
    let is_delimiter = |bytes: &[u8]| bytes[0] == delimiter[0] && bytes == delimiter;
    let at = key.get(prefix_len..)?.windows(delimiter.len()).position(is_delimiter)?;
    Some(&key[..prefix_len + at + delimiter.len()])
}

impl Children {
    /// Continues until the budget is spent, and may wait for a disk. Returns the page once it is complete, and must not be
    /// called again after that.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn turn(&mut self, budget: &mut Budget) -> Result<Option<ChildrenPage>, RangeError> {
        while let Some((key, found)) = self.cursor.seek(budget, |_| true)? {
            if self.is_full() {
                return Ok(Some(self.page()));
            }
            let child = match folder_of(&key, self.options.prefix.len(), &self.options.delimiter) {
                Some(folder) => {
                    self.name_bytes += folder.len();
                    self.cursor.skip_to(prefix_end(folder));
                    self.folder(Bytes::copy_from_slice(folder), budget)?
                }
                None => {
                    self.name_bytes += key.len();
                    self.cursor.skip_to(Some(after(&key)));
                    let (info, _) = self.cursor.read(key, found, budget)?;
                    self.value_bytes += info.value_size;
                    Child::Key(info)
                }
            };
            self.children.push(child);
        }
        self.options.turns = self.options.turns.saturating_sub(1);
        Ok((self.cursor.is_at_end() || self.options.turns == 0).then(|| self.page()))
    }

    fn is_full(&self) -> bool {
        self.children.len() >= self.options.limit || self.name_bytes >= NAME_BYTES || self.value_bytes >= VALUE_BYTES
    }

    fn page(&mut self) -> ChildrenPage {
        let children = std::mem::take(&mut self.children);
        ChildrenPage { children, next: self.cursor.position(), revision: self.cursor.read.revision() }
    }

    /// Counts the keys under a child prefix, which is known to have at least one.
    fn folder(&mut self, prefix: Bytes, budget: &mut Budget) -> Result<Child, RangeError> {
        let for_page = self.options.count_keys;
        let allowed = (for_page / FOLDER_SHARE).min(for_page.saturating_sub(self.counted)).max(1);
        let (mut left, mut keys, mut more_keys) = (allowed, 0, false);
        let held = self.cursor.read.held()?;
        for (low, high) in self.cursor.keys.with_prefix(&prefix) {
            if left == 0 {
                more_keys = true;
                break;
            }
            let (count, rest) = held.index().count_within(&low, high.as_deref(), self.cursor.at, &mut left);
            (keys, more_keys) = (keys + count, rest.is_some());
            left = left.saturating_sub(COUNT_COST);
        }
        self.counted += allowed - left;
        budget.spend_keys((allowed - left).max(COUNT_COST));
        Ok(Child::Folder { prefix, keys: keys.max(1), more_keys })
    }
}
