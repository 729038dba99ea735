//! The keys of a lease: a sorted set of any size that is cheap to clone.

use std::sync::Arc;

use bytes::Bytes;

/// Maximum number of keys in one sorted chunk ("run") of the set. A change after a clone copies only one chunk.
const MAX_RUN_KEYS: usize = 256;

/// A sorted set of keys. Clones share the keys; cloning takes one step per chunk of up to 256 keys.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// Chunks of ascending keys, in ascending order; none is empty.
    runs: Vec<Arc<Vec<Bytes>>>,
    len: usize,
}

impl Keys {
    /// Number of keys.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All keys, ascending.
    pub fn iter(&self) -> impl Iterator<Item = &Bytes> {
        self.runs.iter().flat_map(|run| run.iter())
    }

    /// The first key at or after `from`.
    pub(crate) fn first_from(&self, from: &[u8]) -> Option<&Bytes> {
        let run = self.runs.get(self.run_of(from))?;
        run.get(run.partition_point(|key| key[..] < *from))
    }

    pub(crate) fn insert(&mut self, key: Bytes) {
        // A key after all others is added to the last chunk.
        let at = self.run_of(&key).min(self.runs.len().saturating_sub(1));
        let Some(run) = self.runs.get_mut(at) else {
            self.runs.push(Arc::new(vec![key]));
            self.len = 1;
            return;
        };
        let Err(place) = run.binary_search(&key) else { return };
        let run = Arc::make_mut(run);
        run.insert(place, key);
        self.len += 1;
        if run.len() > MAX_RUN_KEYS {
            let upper = run.split_off(MAX_RUN_KEYS / 2);
            self.runs.insert(at + 1, Arc::new(upper));
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        let at = self.run_of(key);
        let Some(run) = self.runs.get_mut(at) else { return };
        let Ok(place) = run.binary_search_by(|known| known[..].cmp(key)) else { return };
        let run = Arc::make_mut(run);
        run.remove(place);
        self.len -= 1;
        let left = run.len();
        if left == 0 {
            self.runs.remove(at);
        } else if self.runs.get(at + 1).is_some_and(|next| left + next.len() <= MAX_RUN_KEYS / 2) {
            let next = self.runs.remove(at + 1);
            Arc::make_mut(&mut self.runs[at]).extend(next.iter().cloned());
        }
    }

    /// Removes and returns the first keys, at most `max`.
    pub(crate) fn take(&mut self, max: usize) -> Vec<Bytes> {
        let mut taken = Vec::new();
        while taken.len() < max
            && let Some(first) = self.runs.first_mut()
        {
            let run = Arc::make_mut(first);
            taken.extend(run.drain(..run.len().min(max - taken.len())));
            if run.is_empty() {
                self.runs.remove(0);
            }
        }
        self.len -= taken.len();
        taken
    }

    /// Index of the chunk in `runs` that would contain `key`; `runs.len()` if all of them end before it.
    fn run_of(&self, key: &[u8]) -> usize {
        self.runs.partition_point(|run| run.last().is_some_and(|last| last[..] < *key))
    }
}

impl PartialEq for Keys {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Keys {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Cloning a set of a million keys must not take a million steps.
    #[test]
    fn a_clone_shares_all_keys_and_keeps_them() {
        let key = |at: u32| Bytes::from(format!("{:08}", at.wrapping_mul(0x9e37_79b1) % 100_000_000));
        let (mut keys, mut model) = (Keys::default(), BTreeSet::new());
        for at in 0..20_000 {
            keys.insert(key(at));
            model.insert(key(at));
        }
        assert!(keys.iter().eq(&model) && keys.len() == model.len());
        assert!(keys.runs.len() <= 2 * keys.len() / (MAX_RUN_KEYS / 2));
        let (clone, before) = (keys.clone(), model.clone());
        assert!(clone.runs.iter().zip(&keys.runs).all(|(one, other)| Arc::ptr_eq(one, other)));
        for at in (0..20_000).filter(|at| at % 50 != 0) {
            keys.remove(&key(at));
            model.remove(&key(at));
        }
        assert!(keys.iter().eq(&model) && keys.len() == model.len());
        assert!(keys.runs.len() < 20, "{} runs of {} keys", keys.runs.len(), keys.len());
        for from in ["", "1", "12345678", "5", "99999999"].map(str::as_bytes) {
            assert_eq!(keys.first_from(from), model.iter().find(|key| key[..] >= *from));
        }
        assert_eq!(keys.take(150), model.iter().take(150).cloned().collect::<Vec<_>>());
        assert!(keys.iter().eq(model.iter().skip(150)) && keys.len() == model.len() - 150);
        assert!(clone.iter().eq(&before) && clone.len() == before.len());
    }
}
