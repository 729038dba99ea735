//! Finds every well-formed page of a bbolt file, whether a tree uses it or not.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use dolmen_bolt::raw::{RawLeaf, RawMeta, RawPage};
use dolmen_bolt::{Sha256, TRAILER_LEN};
use dolmen_proto::mvccpb::KeyValue;
use dolmen_revlog::Table;
use dolmen_types::Revision;
use prost::Message;

use super::tree::Tree;
use super::{Database, tables};
use crate::files::{Place, read_around_bad_blocks};
use crate::records::{Condition, Record, RecordId, Records};
use crate::{Error, Progress, Step};

/// The page sizes of the machines on which etcd runs.
const PAGE_SIZES: [usize; 4] = [4096, 8192, 16_384, 65_536];
/// Bytes of a page's header, and of an element.
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// Bytes that are read at a time; a multiple of every page size.
const CHUNK_BYTES: usize = 1 << 20;
/// A page with its overflow is not followed beyond this. It has at most a few values, which etcd limits to 10 MB.
const MAX_RUN_BYTES: usize = 128 << 20;
/// So many zeros in a value, where a page of zeros begins, are not taken for chance.
const TELLING_ZEROS: usize = 8;

/// A page of a tree, all of whose elements are valid.
pub(super) enum Page {
    /// The first key and the number of each child.
    Branch(Vec<(Bytes, u64)>),
    /// A leaf of bucket `key`.
    Records(Range<RecordId>),
    /// A leaf of any other bucket. That of the root bucket has all records while there are only a few.
    Rows { place: Place, first_key: Bytes, inline_records: Option<Range<RecordId>> },
}

#[derive(Default)]
pub(super) struct Pages {
    /// The size of a page in bytes.
    pub size: usize,
    /// The valid meta pages.
    pub metas: Vec<RawMeta>,
    pub by_number: HashMap<u64, Page>,
    /// For each record, whether its leaf or a branch leads to the one before it.
    pub has_predecessor: Vec<bool>,
    /// Whether any leaf has a user.
    pub has_users: bool,
    /// `None` if the file has no trailer.
    pub matches_trailer: Option<bool>,
    /// The pages that may be the root of a whole database, with their log index if it is in the page itself.
    roots: BTreeMap<u64, Option<u64>>,
    /// Whether a page below the last well-formed one belongs to none.
    has_unreadable: bool,
}

impl Pages {
    /// Reads the first `len` bytes, and adds all records to `records`.
    pub(super) fn scan(
        database: &Database,
        len: u64,
        records: &mut Records,
        progress: Progress<'_>,
    ) -> Result<Self, Error> {
        let Database { path, file, .. } = database;
        let number = records.files.add_open(path, file.try_clone().map_err(Error::reading(path))?);
        let has_trailer = file.metadata().map_err(Error::reading(path))?.len() > len;
        let mut hasher = has_trailer.then(Sha256::default);
        let (pages, run) = (Self::default(), BytesMut::new());
        let mut scan = Scan { pages, records, file: number, bad_blocks: Vec::new(), run, wanted: 0, start: 0 };
        let mut has_skipped = false;
        let mut chunk = vec![0; CHUNK_BYTES];
        for offset in (0..len).step_by(CHUNK_BYTES) {
            let chunk = &mut chunk[..(len - offset).min(CHUNK_BYTES as u64) as usize];
            scan.bad_blocks.extend(read_around_bad_blocks(file, chunk, offset));
            hasher.iter_mut().for_each(|hasher| hasher.update(chunk));
            if offset == 0 {
                scan.pages.size = page_size(chunk);
                scan.pages.metas = metas(chunk, scan.pages.size);
            }
            let size = scan.pages.size;
            for (bytes, number) in chunk.chunks(size).zip(offset / size as u64..).filter(|(_, number)| *number >= 2) {
                if let Some(overflow) = overflow_of(bytes, number) {
                    // If this page lies within the run, it has been reused.
                    scan.end_run();
                    scan.pages.has_unreadable |= has_skipped;
                    scan.start = number;
                    scan.wanted = (overflow + 1).saturating_mul(size).min(MAX_RUN_BYTES);
                }
                if scan.run.len() < scan.wanted {
                    scan.run.extend_from_slice(bytes);
                } else {
                    has_skipped = true;
                }
            }
            progress(Step::ReadData, offset + chunk.len() as u64, len)?;
        }
        scan.end_run();
        let mut pages = scan.pages;
        pages.link_neighbours(records);
        pages.matches_trailer = hasher.map(|hasher| {
            let mut trailer = [0; TRAILER_LEN as usize];
            read_around_bad_blocks(file, &mut trailer, len);
            hasher.finalize() == trailer
        });
        Ok(pages)
    }

    /// Any branch, however old, proves that no record lies between two of its leaves.
    fn link_neighbours(&mut self, records: &Records) {
        let first_record = |(key, child): &(Bytes, u64)| match self.by_number.get(child) {
            Some(Page::Records(ids)) => {
                let first = &records[ids.start];
                (Revision::from_bolt_key(key) == Some((first.revision(), first.is_tombstone))).then_some(ids.start)
            }
            _ => None,
        };
        for page in self.by_number.values() {
            let Page::Branch(children) = page else { continue };
            let leaves: Vec<Option<RecordId>> = children.iter().map(first_record).collect();
            for pair in leaves.windows(2) {
                if let [Some(_), Some(first)] = pair {
                    self.has_predecessor[*first as usize] = true;
                }
            }
        }
    }

    pub(super) fn newest_txid(&self) -> Option<u64> {
        self.metas.iter().map(|meta| meta.txid).max()
    }

    /// Whether the disk has lost a write to a meta page: they are written in turn.
    pub(super) fn has_old_meta(&self) -> bool {
        matches!(&self.metas[..], [one, other] if one.txid.abs_diff(other.txid) > 1)
    }

    /// The pages that may be the root of a whole database, the most promising first.
    pub(super) fn roots(&self) -> impl Iterator<Item = u64> {
        let mut roots: Vec<(Option<u64>, u64)> = self.roots.iter().map(|(number, index)| (*index, *number)).collect();
        roots.sort_by_key(|(index, _)| std::cmp::Reverse(index.unwrap_or(u64::MAX)));
        roots.into_iter().map(|(_, number)| number)
    }

    /// Whether the file has a newer root than that of `tree`, or an unreadable page that may have been one.
    pub(super) fn has_others_than(&self, tree: &Tree) -> bool {
        let is_newer = |(number, index): (&u64, &Option<u64>)| {
            *number != tree.root && index.is_none_or(|index| index > tree.position.index.get())
        };
        self.has_unreadable || self.roots.iter().any(is_newer)
    }
}

/// The size with which the most pages of the file's beginning have their own number.
fn page_size(beginning: &[u8]) -> usize {
    let matches = |size: usize| {
        let pages = beginning.chunks(size).zip(0..).skip(2);
        (metas(beginning, size).len(), pages.filter(|(bytes, number)| overflow_of(bytes, *number).is_some()).count())
    };
    PAGE_SIZES.into_iter().rev().max_by_key(|size| matches(*size)).unwrap_or(PAGE_SIZES[0])
}

fn metas(beginning: &[u8], size: usize) -> Vec<RawMeta> {
    let pages = beginning.chunks(size).take(2).filter_map(|bytes| RawPage::parse(Bytes::copy_from_slice(bytes)));
    pages.filter_map(|page| page.meta()).filter(|meta| meta.is_valid() && meta.page_size as usize == size).collect()
}

/// The number of following pages that belong to it, if `bytes` begin with the header of page `number`.
fn overflow_of(bytes: &[u8], number: u64) -> Option<usize> {
    if bytes.first_chunk() != Some(&number.to_le_bytes()) {
        return None;
    }
    let page = RawPage::parse(Bytes::copy_from_slice(bytes.get(..HEADER_BYTES)?))?;
    (page.is_branch() || page.is_leaf() || page.is_freelist()).then_some(page.overflow as usize)
}

/// The elements of a leaf, each `None` unless it lies where bbolt puts it: right after the previous one.
pub(super) fn elements(page: &RawPage) -> impl Iterator<Item = Option<RawLeaf<'_>>> {
    let mut end = HEADER_BYTES + usize::from(page.count) * ELEMENT_BYTES;
    let mut is_end_known = true;
    (0..usize::from(page.count)).map(move |index| {
        let element = page.leaf(index).filter(|element| {
            let start = start_of(index, element);
            !element.key.is_empty() && element.flags <= 1 && (start == end || start > end && !is_end_known)
        });
        is_end_known = element.is_some();
        end = element.map_or(end, |element| start_of(index, &element) + element.key.len() + element.value.len());
        element
    })
}

/// The offset of an element's key in its page.
fn start_of(index: usize, element: &RawLeaf<'_>) -> usize {
    HEADER_BYTES + index * ELEMENT_BYTES + element.position as usize
}

/// All elements of a leaf, if they are valid and ascend.
pub(super) fn rows(page: &RawPage) -> Option<Vec<RawLeaf<'_>>> {
    let rows: Vec<RawLeaf<'_>> = elements(page).collect::<Option<_>>()?;
    (page.is_leaf() && rows.is_sorted_by(|one, next| one.key < next.key)).then_some(rows)
}

struct Scan<'a> {
    pages: Pages,
    records: &'a mut Records,
    file: u32,
    /// What the disk could not read so far, in order.
    bad_blocks: Vec<Range<u64>>,
    /// The page with number `start`, and as much of its overflow as was read. Its header claims `wanted` bytes.
    run: BytesMut,
    wanted: usize,
    start: u64,
}

impl Scan<'_> {
    fn end_run(&mut self) {
        let bytes = self.run.split().freeze();
        let is_cut = bytes.len() < std::mem::take(&mut self.wanted);
        let Some(page) = RawPage::parse(bytes.clone()) else { return };
        let has_revisions = || elements(&page).flatten().any(|element| Revision::from_bolt_key(element.key).is_some());
        let found = if page.is_branch() {
            self.branch(&page)
        } else if !page.is_leaf() {
            None
        } else if has_revisions() {
            self.records_of(&page, &bytes, self.offset(), is_cut).map(Page::Records)
        } else {
            self.rows_of(&page, &bytes)
        };
        self.pages.by_number.extend(found.map(|found| (self.start, found)));
    }

    fn branch(&mut self, page: &RawPage) -> Option<Page> {
        let mut children: Vec<(Bytes, u64)> = Vec::new();
        let mut key_bytes = 0;
        for index in 0..usize::from(page.count) {
            let child = page.branch(index)?;
            key_bytes += child.key.len();
            if key_bytes > page.bytes().len() || children.last().is_some_and(|(last, _)| last >= child.key) {
                return None;
            }
            children.push((Bytes::copy_from_slice(child.key), child.child));
        }
        if Table::from_name(&children.first()?.0) == Some(Table::Alarm) {
            self.pages.roots.insert(self.start, None);
        }
        Some(Page::Branch(children))
    }

    fn rows_of(&mut self, page: &RawPage, bytes: &Bytes) -> Option<Page> {
        let rows = rows(page)?;
        let bucket = |table: Table| rows.iter().find(|row| row.is_bucket() && row.key == table.name().as_bytes());
        let inline = |table: Table| bucket(table).and_then(|row| super::tree::inline_page(row.value));
        let has_user =
            |rows: &[RawLeaf<'_>]| rows.iter().any(|row| tables::is_row(Table::AuthUsers, row.key, row.value));
        self.pages.has_users |= has_user(&rows);
        self.pages.has_users |= inline(Table::AuthUsers).is_some_and(|users| users.count > 0);
        if bucket(Table::Alarm).is_some() && bucket(Table::Meta).is_some() {
            let meta = inline(Table::Meta);
            let index = meta.as_ref().and_then(|meta| {
                let row = elements(meta).flatten().find(|row| row.key == b"consistent_index");
                row.map_or(Some(0), |row| row.value.try_into().ok().map(u64::from_be_bytes))
            });
            self.pages.roots.insert(self.start, index);
        }
        let place = Place { file: self.file, offset: self.offset(), len: page.bytes().len() as u32 };
        let first_key = Bytes::copy_from_slice(rows.first().map_or(&[], |row| row.key));
        let inline_records = rows.iter().position(|row| row.is_bucket() && row.key == b"key").and_then(|index| {
            let inline = super::tree::inline_page(rows[index].value).filter(RawPage::is_leaf)?;
            let end = start_of(index, &rows[index]) + rows[index].key.len() + rows[index].value.len();
            let start = end - inline.bytes().len();
            self.records_of(&inline, &bytes.slice(start..end), place.offset + start as u64, false)
        });
        (!place.overlaps(&self.bad_blocks)).then_some(Page::Rows { place, first_key, inline_records })
    }

    /// Keeps the valid records of the leaf at `offset`, and returns them if all are. `is_cut`: its overflow is
    /// incomplete.
    fn records_of(&mut self, page: &RawPage, bytes: &Bytes, offset: u64, is_cut: bool) -> Option<Range<RecordId>> {
        let first = self.records.next_id();
        let mut before: Option<Revision> = None;
        let mut has_predecessor = false;
        let mut is_whole = true;
        let mut is_overwritten = false;
        for (index, element) in elements(page).enumerate() {
            let record = element.and_then(|element| self.record(index, &element, bytes, offset));
            let record = record.filter(|record| before < Some(record.revision()));
            is_whole &= record.is_some();
            is_overwritten |= record.is_none() && (element.is_some() || !is_cut);
            if let Some(record) = record {
                before = Some(record.revision());
                self.records.all.push(record);
                self.pages.has_predecessor.push(has_predecessor);
            }
            has_predecessor = record.is_some();
        }
        if is_overwritten {
            // Damage that has hit one element may have hit the inside of its neighbours.
            self.records.all[first as usize..]
                .iter_mut()
                .for_each(|record| record.condition = record.condition.max(Condition::Suspect));
        }
        is_whole.then(|| first..self.records.next_id())
    }

    fn record(&mut self, index: usize, element: &RawLeaf<'_>, run: &Bytes, offset: u64) -> Option<Record> {
        let (revision, is_tombstone) = Revision::from_bolt_key(element.key)?;
        let start = start_of(index, element) + element.key.len();
        let range = start..start + element.value.len();
        let stored = KeyValue::decode(run.slice(range.clone())).ok()?;
        let is_put = stored.mod_revision == revision.main
            && (1..=revision.main).contains(&stored.create_revision)
            && stored.version > 0;
        let is_valid = range.is_empty() && !is_tombstone || !stored.key.is_empty() && (is_tombstone || is_put);
        let is_in_range = (1..=crate::base::MAX_REVISION).contains(&revision.main) && element.flags == 0;
        let mut record = (is_valid && is_in_range).then_some(Record {
            key: self.records.key_id(&stored.key),
            main: revision.main,
            sub: u32::try_from(revision.sub).ok().filter(|sub| *sub < 1 << 30)?,
            lease: stored.lease,
            payload: Place { file: self.file, offset: offset + start as u64, len: range.len() as u32 },
            is_tombstone,
            is_object: crate::objects::is_object(&stored),
            condition: if has_zeroed_page(run, range, self.pages.size) {
                Condition::Suspect
            } else {
                Condition::Intact
            },
        })?;
        if record.payload.overlaps(&self.bad_blocks) {
            let key_only = KeyValue { key: stored.key, ..KeyValue::default() };
            record.payload = self.records.files.keep(key_only.encode_to_vec().into());
            record.condition = Condition::Lost;
        }
        Some(record)
    }

    fn offset(&self) -> u64 {
        self.start * self.pages.size as u64
    }
}

/// Whether a value turns to zeros exactly where a page of zeros begins.
fn has_zeroed_page(run: &[u8], value: Range<usize>, page_size: usize) -> bool {
    let is_zero = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let first = (value.start + 1).next_multiple_of(page_size);
    (first..value.end.saturating_sub(TELLING_ZEROS - 1)).step_by(page_size).any(|start| {
        is_zero(&run[start..run.len().min(start + page_size)]) && !is_zero(&run[start - TELLING_ZEROS..start])
    })
}
