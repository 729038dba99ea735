//! Reads and replaces the small buckets of a database.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use dolmen_bolt::Source;

/// A source in which some small buckets are replaced.
pub struct Overlay<'a> {
    pub under: &'a dyn Source,
    pub replaced: BTreeMap<Bytes, BTreeMap<Bytes, Bytes>>,
}

impl Source for Overlay<'_> {
    fn buckets(&self) -> Vec<Bytes> {
        let mut names = self.under.buckets();
        names.extend(self.replaced.keys().cloned());
        names.sort_unstable();
        names.dedup();
        names
    }

    fn for_each(&self, bucket: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
        match self.replaced.get(bucket) {
            Some(pairs) => pairs.iter().try_for_each(|(key, value)| visit(key, value)),
            None => self.under.for_each(bucket, visit),
        }
    }

    fn sizes(&self, bucket: &[u8], visit: &mut dyn FnMut(usize, usize) -> io::Result<()>) -> io::Result<()> {
        match self.replaced.get(bucket) {
            Some(pairs) => pairs.iter().try_for_each(|(key, value)| visit(key.len(), value.len())),
            None => self.under.sizes(bucket, visit),
        }
    }
}

/// All pairs of a small bucket; empty when it does not exist.
///
/// # Errors
/// The database cannot be read.
pub fn bucket(source: &dyn Source, name: &[u8]) -> io::Result<BTreeMap<Bytes, Bytes>> {
    let mut pairs = BTreeMap::new();
    if source.buckets().iter().any(|found| found == name) {
        source.for_each(name, &mut |key, value| {
            pairs.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            Ok(())
        })?;
    }
    Ok(pairs)
}
