//! Reads and writes bbolt files in bulk.
//!
//! etcd keeps its state in one bbolt file (`member/snap/db`), and that file is also what a snapshot is: the bytes that
//! `etcdctl snapshot save` stores and that a leader sends to a member far behind. Dolmen keeps its state in another form,
//! so this crate converts: [`BoltReader`] parses such a file, [`PagePlan`] and [`BoltWriter`] build one.
//!
//! # The file format
//!
//! A file is an array of pages, 4096 bytes each, numbered from 0. All numbers are little-endian.
//!
//! ```text
//! page 0, page 1   meta: magic, page size, root page of the root bucket, high water (pages in use), txid, checksum
//! other pages      leaf (sorted keys with values), branch (sorted keys with child pages), or free list
//! ```
//!
//! A page starts with 16 bytes: its own number, a kind, a count of elements, and `overflow`, the number of following
//! pages that belong to it (a value larger than a page makes its leaf a run of pages). A table of 16-byte elements
//! follows, then the bytes of keys and values. Leaves and branches form a B+ tree. Each bucket is such a tree; its name
//! is a key in the root bucket. The value holds the number of the tree's root page, or 0 followed by a whole leaf page
//! (an inline bucket). Of the two metas, the valid one with the larger txid is current.
//!
//! # Reading
//!
//! No content of a file is trusted: every offset, count, length and page number is checked against its page and the
//! file. A child page must hold keys within the bounds that its parent sets, so no page can be visited twice and cycles
//! are impossible. Any input results in a value or an [`Error`] that names the page, never a panic.
//! [`BoltReader::verify`] checks a whole file and passes on its content in the same pass; [`raw`] shows single pages
//! unchecked.
//!
//! # Writing
//!
//! [`PagePlan::new`] goes over the lengths of keys and values once and lays out every page, so the length of the file is
//! known before its first byte. [`BoltWriter::write`] then goes over the pairs and emits pages strictly in file order.
//! For a seekable file, [`BoltWriter::write_once`] writes the same bytes in a single pass, with the metas last. Each of
//! them holds one page per level of the tree and the current pair, whatever the size of the store. The file has no free
//! list (the form etcd itself keeps on disk), so a reader rebuilds it by walking the tree: every page is in use.
//!
//! # The trailer
//!
//! A saved snapshot is the file followed by its SHA-256: [`HashingWriter`] appends it, [`verify_trailer`] checks it.

#![forbid(unsafe_code)]

mod edit;
mod error;
mod layout;
mod page;
mod pieces;
pub mod raw;
mod read_at;
mod reader;
mod sha256;
mod source;
mod trailer;
mod verify;
mod writer;

pub use edit::{Edit, Patch};
pub use error::{Error, Fault, WriteError};
pub use pieces::Pieces;
pub use read_at::ReadAt;
pub use reader::{BoltReader, Bucket, BucketReport, Pairs, ReaderSource, Report};
pub use sha256::Sha256;
pub use source::{MemorySource, Source};
pub use trailer::{HashingWriter, TRAILER_LEN, has_trailer, trailer_of, verify_trailer};
pub use verify::{Finding, FindingError, Visitor};
pub use writer::{BoltWriter, PagePlan};

/// Page size of the files written here, in bytes. Files that are read may use another.
pub const PAGE_SIZE: usize = 4096;
/// Maximum length of a key in bbolt, in bytes. Bucket names are keys too.
pub const MAX_KEY_LEN: usize = 32_768;
/// Maximum length of a value in bbolt, in bytes.
pub const MAX_VALUE_LEN: usize = (1 << 31) - 2;
