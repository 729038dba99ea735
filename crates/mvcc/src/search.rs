//! Finds the keys whose name or value contains a text.

use bytes::Bytes;

use crate::budget::Budget;
use crate::cursor::{Cursor, KeyInfo};
use crate::key_set::KeySet;
use crate::range::RangeError;
use crate::reader::{Reader, after};

/// A page ends after this many bytes of names.
const NAME_BYTES: usize = 1 << 20;

/// What to search for.
#[derive(Clone, Debug)]
pub struct SearchOptions {
    /// ASCII letters match in either case. Every key contains the empty text.
    pub text: Bytes,
    /// Search values as well as names.
    pub values: bool,
    /// The first key to consider.
    pub from: Bytes,
    /// Maximum number of matches; at least 1.
    pub limit: usize,
    /// The revision to search; 0 for the current one.
    pub revision: i64,
}

/// A key that contains the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Match {
    pub key: KeyInfo,
    /// The text is in the value, and not in the name.
    pub in_value: bool,
}

/// What a search has found so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchPage {
    /// In key order.
    pub matches: Vec<Match>,
    /// Number of existing keys that were examined.
    pub examined: u64,
    /// Where to continue; `None` if every key was examined.
    pub next: Option<Bytes>,
    /// The revision that was searched.
    pub revision: i64,
}

/// A search in progress; see [`Reader::search`]. Superseded revisions are kept while this value exists.
pub struct Search {
    cursor: Cursor,
    text: Pattern,
    values: bool,
    limit: usize,
    page: SearchPage,
    name_bytes: usize,
}

impl Reader {
    /// Begins to search `keys`: call [`Search::turn`] at least once, and then [`Search::finish`].
    ///
    /// # Errors
    /// `Compacted` and `FutureRevision`.
    pub fn search(&self, keys: KeySet, options: &SearchOptions) -> Result<Search, RangeError> {
        let cursor = Cursor::new(self, keys, options.from.clone(), options.revision)?;
        let page = SearchPage { revision: cursor.at.main, ..SearchPage::default() };
        let (text, values, limit) = (Pattern::new(&options.text), options.values, options.limit);
        Ok(Search { cursor, text, values, limit, page, name_bytes: 0 })
    }
}

impl Search {
    /// Continues until the budget is spent, and may wait for a disk. Returns true when the page is full, or no key is left.
    ///
    /// # Errors
    /// The store is damaged.
    pub fn turn(&mut self, budget: &mut Budget) -> Result<bool, RangeError> {
        while self.page.matches.len() < self.limit && self.name_bytes < NAME_BYTES {
            let mut in_name = false;
            let candidate = self.cursor.seek(budget, |key| {
                self.page.examined += 1;
                in_name = self.text.is_in(key);
                in_name || self.values
            })?;
            let Some((key, found)) = candidate else { return Ok(self.cursor.is_at_end()) };
            self.cursor.skip_to(Some(after(&key)));
            let (key, value) = self.cursor.read(key, found, budget)?;
            if in_name || self.text.is_in(&value) {
                self.name_bytes += key.key.len();
                self.page.matches.push(Match { key, in_value: !in_name });
            }
        }
        Ok(true)
    }

    /// Ends the search where it is.
    pub fn finish(self) -> SearchPage {
        SearchPage { next: self.cursor.position(), ..self.page }
    }
}

/// A text prepared for the algorithm of Knuth, Morris and Pratt, whose time is linear whatever a client asks for.
struct Pattern {
    /// In lower case.
    text: Vec<u8>,
    /// For each prefix of the text, the length of its longest proper suffix that is a prefix, too.
    borders: Vec<usize>,
}

impl Pattern {
    fn new(text: &[u8]) -> Self {
        let mut pattern = Self { text: text.to_ascii_lowercase(), borders: vec![0; text.len()] };
        for (at, byte) in text.iter().enumerate().skip(1) {
            pattern.borders[at] = pattern.step(pattern.borders[at - 1], *byte);
        }
        pattern
    }

    /// The length of the match after one more byte.
    #[inline]
    fn step(&self, mut matched: usize, byte: u8) -> usize {
        let byte = byte.to_ascii_lowercase();
        while self.text[matched] != byte {
            if matched == 0 {
                return 0;
            }
            matched = self.borders[matched - 1];
        }
        matched + 1
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        let mut matched = 0;
        self.text.is_empty()
            || bytes.iter().any(|byte| {
                matched = self.step(matched, *byte);
                matched == self.text.len()
            })
    }
}
