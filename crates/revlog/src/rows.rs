//! The rows of one table: a sorted map of any size that is cheap to clone, and to change after a clone.

use std::sync::Arc;

use bytes::Bytes;

use crate::frame::row_bytes;

/// Maximum number of rows in a chunk.
const CHUNK_ROWS: usize = 256;

type Row = (Bytes, Bytes);

/// A sorted map. Clones share everything. A change after a clone copies one chunk and the list of chunks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rows {
    /// In key order; none is empty.
    chunks: Arc<Vec<Arc<Vec<Row>>>>,
    len: usize,
    bytes: u64,
}

impl PartialEq for Rows {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Rows {}

impl Rows {
    /// Number of rows.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The size of the rows in a checkpoint.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether one of the two is a clone of the other, and neither has been changed since.
    pub fn is_shared_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.chunks, &other.chunks)
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.find(key).ok().map(|(chunk, at)| &self.chunks[chunk][at].1)
    }

    /// All rows, in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Row> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// The rows whose keys do not begin with `prefix`. The others are not visited.
    pub fn without_prefix(&self, prefix: &[u8]) -> Self {
        let before = self.iter().take_while(|(key, _)| key[..] < *prefix);
        let (chunk, at) = self.partition_point(|key| key < prefix || key.starts_with(prefix));
        let after = self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter()).skip(at);
        let mut rows = Self::default();
        before.chain(after).for_each(|(key, value)| rows.insert(key.clone(), value.clone()));
        rows
    }

    /// Adds a row, or replaces its value.
    pub fn insert(&mut self, key: Bytes, value: Bytes) {
        self.bytes += row_bytes(&key, &value);
        match self.find(&key) {
            Ok((chunk, at)) => {
                let old = std::mem::replace(&mut self.chunk_mut(chunk)[at].1, value);
                self.bytes -= row_bytes(&key, &old);
            }
            Err((chunk, at)) => {
                if self.chunks.is_empty() {
                    self.chunks = Arc::new(vec![Arc::default()]);
                }
                self.chunk_mut(chunk).insert(at, (key, value));
                self.len += 1;
                self.split_if_full(chunk);
            }
        }
    }

    /// Removes a row, and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<Bytes> {
        let (chunk, at) = self.find(key).ok()?;
        let (_, value) = self.chunk_mut(chunk).remove(at);
        self.len -= 1;
        self.bytes -= row_bytes(key, &value);
        if self.chunks[chunk].is_empty() {
            Arc::make_mut(&mut self.chunks).remove(chunk);
        } else {
            self.merge_if_small(chunk);
        }
        if let Some(previous) = chunk.checked_sub(1) {
            self.merge_if_small(previous);
        }
        Some(value)
    }

    /// The chunk of a key and its position there; as an error, where it would be inserted.
    fn find(&self, key: &[u8]) -> Result<(usize, usize), (usize, usize)> {
        let (chunk, at) = self.partition_point(|other| other < key);
        let row = self.chunks.get(chunk).and_then(|rows| rows.get(at));
        if row.is_some_and(|(found, _)| found == key) { Ok((chunk, at)) } else { Err((chunk, at)) }
    }

    /// The chunk and position of the first key for which `is_before` is false; the end of the last chunk if there is none.
    fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> (usize, usize) {
        let Some((_, others)) = self.chunks.split_last() else { return (0, 0) };
        let chunk = others.partition_point(|rows| rows.last().is_some_and(|(key, _)| is_before(key)));
        (chunk, self.chunks[chunk].partition_point(|(key, _)| is_before(key)))
    }

    fn chunk_mut(&mut self, chunk: usize) -> &mut Vec<Row> {
        Arc::make_mut(&mut Arc::make_mut(&mut self.chunks)[chunk])
    }

    fn split_if_full(&mut self, chunk: usize) {
        if self.chunks[chunk].len() == CHUNK_ROWS {
            let lower = self.chunk_mut(chunk);
            let upper = lower.split_off(CHUNK_ROWS / 2);
            // Most keys ascend, so the lower half rarely grows again.
            lower.shrink_to_fit();
            Arc::make_mut(&mut self.chunks).insert(chunk + 1, Arc::new(upper));
        }
    }

    /// Merges a chunk with the next one, if together they fill at most half a chunk.
    fn merge_if_small(&mut self, chunk: usize) {
        if self.chunks.get(chunk..chunk + 2).is_some_and(|pair| pair[0].len() + pair[1].len() <= CHUNK_ROWS / 2) {
            let next = Arc::make_mut(&mut self.chunks).remove(chunk + 1);
            self.chunk_mut(chunk).extend(Arc::unwrap_or_clone(next));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dolmen_env::Rng;

    use super::*;

    fn key(number: u64) -> Bytes {
        Bytes::copy_from_slice(&(number as u16).to_be_bytes())
    }

    fn ascending(count: u64) -> Rows {
        let mut rows = Rows::default();
        (0..count).for_each(|number| rows.insert(key(number), Bytes::new()));
        rows
    }

    fn check(rows: &Rows, model: &BTreeMap<Bytes, Bytes>) {
        assert!(rows.iter().map(|(key, value)| (key, value)).eq(model));
        assert_eq!(rows.len(), model.len());
        assert_eq!(rows.bytes(), model.iter().map(|(key, value)| row_bytes(key, value)).sum());
        assert!(rows.chunks.iter().all(|chunk| (1..CHUNK_ROWS).contains(&chunk.len())));
    }

    #[test]
    fn rows_and_their_clones_behave_like_maps() {
        let mut rng = Rng::new(1);
        let mut rows = Rows::default();
        let mut model = BTreeMap::new();
        for inserts_of_ten in [9, 5, 1, 0, 0, 7] {
            let earlier = (rows.clone(), model.clone());
            for _ in 0..10_000 {
                let key = key(rng.below(2000));
                assert_eq!(rows.get(&key), model.get(&key));
                if rng.below(10) < inserts_of_ten {
                    let value = Bytes::from(vec![7; rng.below(200) as usize]);
                    rows.insert(key.clone(), value.clone());
                    model.insert(key, value);
                } else {
                    assert_eq!(rows.remove(&key), model.remove(&key));
                }
            }
            check(&rows, &model);
            check(&earlier.0, &earlier.1);
            for prefix in [&[][..], &[0], &[3], &[3, 9], &[7], &[8]] {
                let mut others = model.clone();
                others.retain(|key, _| !key.starts_with(prefix));
                check(&rows.without_prefix(prefix), &others);
            }
        }
    }

    #[test]
    fn a_change_after_a_clone_copies_one_chunk() {
        let mut rows = ascending(50_000);
        let earlier = rows.clone();
        assert!(rows.is_shared_with(&earlier));
        rows.insert(key(25_000), Bytes::from_static(b"changed"));
        assert!(!rows.is_shared_with(&earlier));
        let copied = rows.chunks.iter().filter(|chunk| Arc::strong_count(chunk) == 1);
        assert!(copied.map(|chunk| chunk.len()).sum::<usize>() < CHUNK_ROWS);
    }

    #[test]
    fn chunks_that_have_lost_most_rows_are_merged() {
        let mut rows = ascending(10_000);
        for number in (0..10_000).filter(|number| number % 100 != 0) {
            rows.remove(&key(number));
        }
        assert_eq!((rows.len(), rows.chunks.len()), (100, 1));
    }
}
