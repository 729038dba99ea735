//! Visits the files of a tar archive.

use std::cell::Cell;
use std::io::Read;

use tar::{Archive, EntryType};

use crate::content::Layer;
use crate::error::Error;
use crate::search::{Place, Search};
use crate::sparse::Holes;
use crate::stream::{Exactly, Rationed, drain};

/// The headers of one entry, with its long name and attributes.
const HEADER_BYTES: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 512;
/// Where a header has the type of its entry.
const TYPE_OFFSET: usize = 156;

pub(crate) fn visit(search: &Search<'_>, stream: &mut dyn Read, place: &Place) -> Result<(), Error> {
    let broken = |error| search.broken(place, Some(Layer::Tar), &error);
    let mut first = Vec::new();
    (&mut *stream).take(BLOCK_BYTES).read_to_end(&mut first).map_err(broken)?;
    // The library refuses the label of `tar -V`, because its size is blank.
    let first = if first.get(TYPE_OFFSET) == Some(&b'V') { &[][..] } else { &first[..] };
    let mut unlabelled = first.chain(&mut *stream);
    let ration = Cell::new(HEADER_BYTES);
    let input = Rationed { reader: &mut unlabelled, ration: &ration, layer: Layer::Tar, depth: place.depth() };
    let mut archive = Archive::new(input);
    for entry in archive.entries().map_err(broken)? {
        let mut entry = entry.map_err(broken)?;
        ration.set(u64::MAX);
        search.count_entry()?;
        let kind = entry.header().entry_type();
        let is_file = matches!(kind, EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse);
        let attributes = if is_file { entry.pax_extensions().map_err(broken)? } else { None };
        let mut holes = attributes.map(Holes::of).transpose().map_err(broken)?.flatten();
        let name = holes.as_mut().and_then(|holes| holes.name.take()).unwrap_or_else(|| entry.path_bytes().into());
        // The library takes the end of the input for the end of the entry.
        let stored = Exactly { left: entry.size(), reader: entry };
        let mut content: Box<dyn Read> = match holes {
            Some(holes) => Box::new(holes.fill(stored).map_err(broken)?),
            None => Box::new(stored),
        };
        let mut content = search.output(&mut content, place, Layer::Tar);
        if is_file {
            search.visit_entry(&mut content, &place.entry(Layer::Tar, &name))?;
        }
        drain(&mut content).map_err(broken)?;
        ration.set(HEADER_BYTES);
    }
    drain(stream).map_err(broken)
}
