//! A Bloom filter of the beginnings of keys. It lets a lookup skip most of the growing segment, which has no key directory.

use dolmen_types::{KeyRange, common_prefix_len};

/// The lengths of the prefixes that are recorded. A key range is tested with those prefixes that all its keys share.
const LENGTHS: [usize; 8] = [1, 2, 4, 8, 12, 16, 24, 32];
/// Bits for each length: four for each record of a chunk, so that long prefixes, which may all differ, crowd out no others.
const BITS: usize = 4096;

/// A Bloom filter of key prefixes: it may give false positives, but no false negatives.
pub(crate) struct PrefixFilter(Box<[[u64; BITS / 64]; LENGTHS.len()]>);

impl PrefixFilter {
    pub fn new() -> Self {
        Self(Box::new([[0; BITS / 64]; LENGTHS.len()]))
    }

    pub fn insert(&mut self, key: &[u8]) {
        for (words, bit) in self.0.iter_mut().zip(bits(key)) {
            words[bit / 64] |= 1 << (bit % 64);
        }
    }

    /// Makes the filter match every key, for a record whose key is unknown.
    pub fn insert_all(&mut self) {
        self.0.as_flattened_mut().fill(u64::MAX);
    }

    /// Whether a key in this range may have been inserted.
    pub fn may_overlap(&self, keys: &KeyRange) -> bool {
        self.0.iter().zip(bits(prefix_of(keys))).all(|(words, bit)| words[bit / 64] & 1 << (bit % 64) != 0)
    }
}

/// The bit for each of the [`LENGTHS`] that a key reaches.
fn bits(key: &[u8]) -> impl Iterator<Item = usize> {
    let (mut hash, mut hashed) = (0_u64, 0);
    LENGTHS.into_iter().map_while(move |len| {
        let word = key.get(hashed..len)?.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        hashed = len;
        Some((hash >> (64 - BITS.ilog2())) as usize)
    })
}

/// A prefix of every key in a range.
fn prefix_of(keys: &KeyRange) -> &[u8] {
    let (start, end) = (keys.start(), keys.end().unwrap_or_default());
    let shared = common_prefix_len(start, &end);
    match (start.get(shared), &end[shared..]) {
        // The end is exclusive, so no key has its last byte.
        (Some(first), [last]) if first.checked_add(1) == Some(*last) => &start[..=shared],
        _ => &start[..shared],
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dolmen_env::Rng;

    use super::*;

    #[test]
    fn no_range_that_has_an_inserted_key_is_denied() {
        let mut rng = Rng::new(1);
        for _ in 0..50_000 {
            let stem = vec![b'k'; rng.below(34) as usize];
            let [key, start, end] = [(); 3].map(|()| {
                let rest = (0..rng.below(3)).map(|_| [0, 1, 2, 0xff][rng.below(4) as usize]);
                stem.iter().copied().chain(rest).collect::<Bytes>()
            });
            let mut filter = PrefixFilter::new();
            filter.insert(&key);
            for keys in [KeyRange::parse(start.clone(), end), KeyRange::Single(start)] {
                assert!(filter.may_overlap(&keys) || !keys.contains(&key), "{key:?} in {keys:?}");
            }
        }
    }
}
