//! Exports a point as an etcd database: the rows of a base, followed by those of the archive.

use std::cell::{Cell, RefCell};
use std::io::{self, Seek, Write};

use bytes::Bytes;
use dolmen_bolt::{BoltWriter, MemorySource, Source, WriteError};
use dolmen_types::Revision;

use crate::error::Error;
use crate::format::manifest::List;
use crate::repository::catalog::Point;
use crate::repository::chunk_reader::VisitRow;
use crate::repository::{Progress, Repository};

const KEY_BUCKET: &[u8] = b"key";

/// What is known of a database after it was written.
#[derive(Clone, Debug)]
pub struct Exported {
    /// A hash over its leases, users, roles and alarms.
    pub tables_hash: String,
    pub(crate) warnings: Vec<String>,
    /// The main revision of its last record; 0 if it has none.
    pub last_record: i64,
}

impl Repository {
    /// Writes a point as a bbolt file and flushes it. The SHA-256 at the end of an etcd snapshot file is not included. The
    /// base is read once, and the archive twice, because its tables come before its records. `progress` gets a total of
    /// [`Point::bytes`].
    ///
    /// # Errors
    /// `Missing`, `Damaged`, `Export`, and errors of the object store. The file is then not a valid database.
    pub fn export_point<W: Write + Seek>(&self, point: &Point, into: W, progress: &Progress<'_>) -> Result<W, Error> {
        Ok(self.export_with(point, &[], into, progress)?.0)
    }

    /// As [`Repository::export_point`], with further rows for table `meta`.
    pub(crate) fn export_with<W: Write + Seek>(
        &self,
        point: &Point,
        meta: &[(&str, String)],
        into: W,
        progress: &Progress<'_>,
    ) -> Result<(W, Exported), Error> {
        self.read_point(point, meta, progress, |rows, _| {
            BoltWriter::new(into).write_once(rows).map_err(|error| match error {
                WriteError::Io(error) => Error::Export(error),
                error => Error::Export(io::Error::other(error)),
            })
        })
    }

    /// Passes the buckets of a point to `consume`, with [`Exported::tables_hash`]. An error of the repository
    /// replaces the result.
    pub(crate) fn read_point<T>(
        &self,
        point: &Point,
        meta: &[(&str, String)],
        progress: &Progress<'_>,
        consume: impl FnOnce(&dyn Source, &str) -> Result<T, Error>,
    ) -> Result<(T, Exported), Error> {
        let list = self.list_of(&point.base)?;
        let mut tables = self.tables_at(point, &list, progress)?;
        for (key, value) in meta {
            tables.table("meta").insert(Bytes::copy_from_slice(key.as_bytes()), value.clone().into());
        }
        let (tables_hash, warnings) = (tables.hash(), tables.warnings(point.revision));
        let (failure, last_record) = (RefCell::new(None), Cell::new(0));
        let rows = Rows { repository: self, point, list, tables: tables.rows, progress, failure, last_record };
        let consumed = consume(&rows, &tables_hash);
        match rows.failure.into_inner() {
            Some(failure) => Err(failure),
            None => Ok((consumed?, Exported { tables_hash, warnings, last_record: rows.last_record.get() })),
        }
    }
}

/// Provides the rows of a point from the repository.
struct Rows<'r> {
    repository: &'r Repository,
    point: &'r Point,
    list: List,
    /// All buckets except the one with the records.
    tables: MemorySource,
    progress: &'r Progress<'r>,
    /// The error of the repository that ended an iteration, if any.
    failure: RefCell<Option<Error>>,
    last_record: Cell<i64>,
}

impl Rows<'_> {
    fn records(&self, visit: &mut VisitRow<'_>) -> Result<(), Error> {
        for bucket in self.list.buckets.iter().filter(|bucket| bucket.name.as_bytes() == KEY_BUCKET) {
            self.repository.each_row(&bucket.chunks, self.progress, visit)?;
        }
        let mut at = Revision::new(self.point.base.revision + 1, 0);
        self.repository.each_segment(&self.point.segments, &mut |segment, content| {
            (self.progress)(segment.bytes);
            for (revision, key, value) in content?.revisions() {
                // Segments of different writers may overlap.
                if revision >= at && revision.main <= self.point.revision {
                    visit(key, value)?;
                }
            }
            at = segment.end;
            Ok(())
        })
    }
}

impl Source for Rows<'_> {
    fn buckets(&self) -> Vec<Bytes> {
        let records = self.list.buckets.iter().filter(|bucket| bucket.name.as_bytes() == KEY_BUCKET);
        self.tables.buckets().into_iter().chain(records.map(|_| Bytes::from_static(KEY_BUCKET))).collect()
    }

    fn for_each(&self, bucket: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
        if bucket != KEY_BUCKET {
            return self.tables.for_each(bucket, visit);
        }
        let mut refused = None;
        let walked = self.records(&mut |key, value| {
            self.last_record.set(Revision::from_bolt_key(key).map_or(0, |(revision, _)| revision.main));
            visit(key, value).map_err(|error| {
                refused = Some(error);
                Error::Export(io::Error::other("the export stopped because a row could not be written"))
            })
        });
        match (refused, walked) {
            (Some(error), _) => Err(error),
            (None, Ok(())) => Ok(()),
            (None, Err(error)) => {
                let text = error.to_string();
                self.failure.replace(Some(error));
                Err(io::Error::other(text))
            }
        }
    }
}
