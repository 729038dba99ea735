//! Selects some of a suite's tests by a seed: the options `--draw`, `--sample` and `--seed`.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroUsize;

use crate::options;

#[derive(Clone, Copy, Debug, Default)]
pub struct Draw {
    /// `None` selects all.
    pub count: Option<NonZeroUsize>,
    pub seed: u64,
}

impl Draw {
    /// The draw within one test that the options of this run ask for.
    pub fn of_sample() -> Self {
        Self { count: options::SAMPLE.get(), seed: options::seed() }
    }

    /// The drawn tests, in their given order. Their names must differ.
    pub fn pick<T>(self, mut tests: Vec<T>, name: impl Fn(&T) -> &str) -> Vec<T> {
        let mut ranks: Vec<u64> = tests.iter().map(|test| rank(self.seed, name(test))).collect();
        ranks.sort_unstable();
        if let Some(first_left_out) = self.count.and_then(|count| ranks.get(count.get())) {
            tests.retain(|test| rank(self.seed, name(test)) < *first_left_out);
        }
        tests
    }
}

/// A test's place in the order of a seed. It does not depend on the other tests, but may on the release of Rust.
pub fn rank(seed: u64, name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, name).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn pick(count: usize, seed: u64) -> Vec<String> {
        let tests = ('a'..='z').map(String::from).collect();
        Draw { count: NonZeroUsize::new(count), seed }.pick(tests, String::as_str)
    }

    #[test]
    fn the_seed_decides_and_the_order_stays() {
        assert_eq!(pick(8, 1), pick(8, 1));
        assert_ne!(pick(8, 1), pick(8, 2));
        assert!(pick(8, 1).is_sorted());
        assert_eq!([0, 1, 8, 26, 27].map(|count| pick(count, 1).len()), [26, 1, 8, 26, 26]);
    }

    #[test]
    fn every_test_is_drawn_by_some_seed() {
        assert_eq!((0..200).flat_map(|seed| pick(4, seed)).collect::<BTreeSet<_>>().len(), 26);
    }
}
