//! Chooses the requests that read all keys, so that each costs etcd little.
//!
//! etcd builds a response in memory, and only the number of keys can limit it. It also counts all keys of the range,
//! whatever the limit. So pages are short, and a range ends with a prefix of the last key: a longer one while etcd counts
//! too many keys, and a shorter one once it has none left.

use bytes::Bytes;
use dolmen_client::{next_page_key, pb, prefix_end};
use prost::Message;

use super::ZERO;

/// With etcd's default limit of 1.5 MiB for a write, a page has at most 30 MiB.
pub const PAGE_KEYS: usize = 20;
/// Target size of a response in bytes. After a larger response, the next request asks for fewer keys.
const PAGE_BYTES: usize = 4 << 20;
/// If etcd counts more keys than this in the requested range, the next request uses a narrower range.
const RANGE_KEYS: i64 = 2000;

/// The next request.
pub struct Pages {
    pub start: Bytes,
    pub limit: usize,
    prefix: Bytes,
    max_limit: usize,
}

impl Pages {
    pub fn new(max_limit: usize) -> Self {
        Self { start: ZERO, limit: 1, prefix: Bytes::new(), max_limit }
    }

    pub fn end(&self) -> Bytes {
        prefix_end(&self.prefix).into()
    }

    /// Moves past the response to the current request. After the last one, `start` is [`ZERO`] again.
    pub fn advance(&mut self, page: &pb::RangeResponse) {
        if !page.kvs.is_empty() {
            self.limit = (page.kvs.len() * PAGE_BYTES / page.encoded_len()).clamp(1, self.max_limit);
        }
        let Some((last, next)) = page.kvs.last().map(|kv| &kv.key).zip(next_page_key(&page.kvs, page.more)) else {
            self.start = self.end();
            self.prefix.truncate(self.start.len() - 1);
            return;
        };
        if page.count > RANGE_KEYS {
            let shared = self.start.iter().zip(last).take_while(|(a, b)| a == b).count();
            let len = self.prefix.len().midpoint(shared).max(self.prefix.len() + 1);
            self.prefix = Bytes::copy_from_slice(&last[..len.min(last.len())]);
        }
        self.start = next;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use dolmen_client::mvccpb::KeyValue;

    use super::*;

    /// Reads the keys as from etcd, checks that each comes once, and returns the count and size of each response.
    fn read(keys: impl Iterator<Item = Vec<u8>>, value: impl Fn(usize) -> Bytes) -> Vec<(usize, usize)> {
        let keys: Vec<Bytes> = keys.map(Bytes::from).collect::<BTreeSet<_>>().into_iter().collect();
        let position = |bound: &Bytes| keys.partition_point(|key| key < bound);
        let (mut pages, mut next, mut costs) = (Pages::new(PAGE_KEYS), 0, Vec::new());
        while costs.is_empty() || pages.start != ZERO {
            assert_eq!(position(&pages.start), next);
            let range = next..if pages.end() == ZERO { keys.len() } else { position(&pages.end()) };
            let kv = |at: usize| KeyValue { key: keys[at].clone(), value: value(at), ..KeyValue::default() };
            let (count, kvs) = (range.len(), range.take(pages.limit).map(kv).collect());
            let page = pb::RangeResponse { header: None, kvs, more: count > pages.limit, count: count as i64 };
            next += page.kvs.len();
            costs.push((count, page.encoded_len()));
            pages.advance(&page);
        }
        assert_eq!(next, keys.len());
        costs
    }

    #[test]
    fn large_values_after_small_ones_make_no_large_page() {
        let large = Bytes::from(vec![0; 1536 << 10]);
        let keys = (0..5000u32).map(|n| n.to_be_bytes().to_vec());
        let costs = read(keys, |at| if at > 3000 { large.clone() } else { Bytes::new() });
        assert!(costs.iter().all(|(_, bytes)| *bytes < 31 << 20));
        assert!(costs.iter().filter(|(_, bytes)| *bytes > PAGE_BYTES).count() <= 2);
    }

    #[test]
    fn the_work_grows_with_the_keys_and_not_with_their_square() {
        const KEYS: usize = 200_000;
        let layouts: [fn(usize) -> Vec<u8>; _] = [
            |n| format!("/registry/kind{}/namespace-{}/name-{n}", n % 7, n % 300).into(),
            |n| format!("/{}/{n:020}", "long".repeat(50)).into(),
            |n| (n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().into(),
            |n| format!("{n:b}").bytes().map(|digit| if digit == b'1' { 0xff } else { 0 }).collect(),
        ];
        for (at, layout) in layouts.into_iter().enumerate() {
            let costs = read((0..KEYS).map(layout), |_| Bytes::new());
            let counted: usize = costs.iter().map(|(count, _)| count).sum();
            // Open ranges would count each key 5,000 times.
            assert!(counted < 200 * KEYS, "layout {at}: {counted} keys were counted");
            assert!(costs.len() < 3 * KEYS / PAGE_KEYS / 2, "layout {at}: {} requests", costs.len());
        }
        assert_eq!(read(std::iter::empty(), |_| Bytes::new()).len(), 1);
    }
}
