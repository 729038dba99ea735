//! Recognizes a file by its first bytes.

use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The bytes that [`recognize`] needs: up to the second meta page, at the largest page size.
pub(crate) const HEAD_BYTES: usize = (64 << 10) + 32;

const PAGE_SIZES: [usize; 5] = [4 << 10, 8 << 10, 16 << 10, 32 << 10, 64 << 10];
/// It follows the 16 bytes of a meta page's header.
const BOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();

/// A format around a snapshot that this crate removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer {
    Gzip,
    Zlib,
    Zstd,
    Zip,
    Tar,
    Age,
}

impl fmt::Display for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gzip => "gzip",
            Self::Zlib => "zlib",
            Self::Zstd => "zstd",
            Self::Zip => "zip",
            Self::Tar => "tar",
            Self::Age => "age",
        })
    }
}

/// What a file is, if it is neither a database nor a [`Layer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Xz,
    Bzip2,
    Lz4,
    /// A database in Go's LZW, which has no header. Gardener's backups can have it.
    Lzw,
    SevenZip,
    Rar,
    /// lzip, lzop, lzma, snappy or compress.
    RareCompression,
    /// A database, gzip or zstd in base64.
    Base64,
    /// An entry of a zip archive with a password, or with a rare method of compression.
    ZipEntry,
    OpenSsl,
    Gpg,
    AgePassphrase,
    Empty,
    Text,
    Html,
    Json,
    Directory,
    Device,
    WalSegment,
    /// A `.snap` file, which has the members but no keys.
    RaftSnapshot,
    /// An encrypted object of a backup repository.
    BackupObject,
}

impl Content {
    /// Whether another program may find a snapshot in it.
    pub fn is_packed(self) -> bool {
        use Content::*;
        matches!(
            self,
            Xz | Bzip2
                | Lz4
                | Lzw
                | SevenZip
                | Rar
                | RareCompression
                | Base64
                | ZipEntry
                | OpenSsl
                | Gpg
                | AgePassphrase
        )
    }
}

pub(crate) enum Kind {
    Database,
    Layer(Layer),
    Other(Content),
    Unknown,
}

/// `head`: the first [`HEAD_BYTES`] of a file, or all of a shorter one.
pub(crate) fn recognize(head: &[u8]) -> Kind {
    if has_at(head, 16, &BOLT_MAGIC) && head.starts_with(&[0; 8]) {
        return Kind::Database;
    }
    if PAGE_SIZES.into_iter().any(|size| is_second_meta(head, size)) {
        return Kind::Database;
    }
    // A tar archive begins with a file name, which may look like any other format.
    if is_tar(head) {
        return Kind::Layer(Layer::Tar);
    }
    let starts = |prefix: &str| head.starts_with(prefix.as_bytes());
    match head {
        [] => Kind::Other(Content::Empty),
        [0x1f, 0x8b, 8, ..] => Kind::Layer(Layer::Gzip),
        [0x51, 0x2a, 0x4d, 0x18, 32, 0, 0, 0, ..] => Kind::Other(Content::BackupObject),
        // pzstd begins with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Kind::Layer(Layer::Zstd),
        [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => Kind::Layer(Layer::Zip),
        // `zip -s` marks an archive that it might have split.
        [b'P', b'K', 7, 8, b'P', b'K', ..] | [b'P', b'K', b'0', b'0', b'P', b'K', ..] => Kind::Layer(Layer::Zip),
        _ if starts("age-encryption.org/") || starts("-----BEGIN AGE ENCRYPTED FILE-----") => Kind::Layer(Layer::Age),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Kind::Other(Content::Xz),
        [b'B', b'Z', b'h', b'1'..=b'9', 0x31, 0x41, 0x59, ..] => Kind::Other(Content::Bzip2),
        [0x04, 0x22, 0x4d, 0x18, ..] | [0x02, 0x21, 0x4c, 0x18, ..] => Kind::Other(Content::Lz4),
        // The codes for a database's first bytes, with and without one that clears the table.
        [0x00, 0x01, 0x08, 0x1c, 0x28, 0x90, ..] | [0x00, 0x04, 0x0e, 0x14, 0x48, ..] => Kind::Other(Content::Lzw),
        [b'7', b'z', 0xbc, 0xaf, 0x27, 0x1c, ..] => Kind::Other(Content::SevenZip),
        _ if starts("Rar!\x1a\x07") => Kind::Other(Content::Rar),
        [b'L', b'Z', b'I', b'P', 1, ..]
        | [0x89, b'L', b'Z', b'O', ..]
        | [0x5d, 0, 0, _, _, 0xff, 0xff, ..]
        | [0xff, 6, 0, 0, b's', b'N', ..]
        | [0x1f, 0x9d, 0x90, ..] => Kind::Other(Content::RareCompression),
        _ if ["AAAAAAAAAAAEAAAAAAAAAO3aDO0", "H4sI", "KLUv/"].into_iter().any(starts) => Kind::Other(Content::Base64),
        // The second is the first in base64.
        _ if starts("Salted__") || starts("U2FsdGVkX1") => Kind::Other(Content::OpenSsl),
        _ if starts("-----BEGIN PGP MESSAGE-----") || is_pgp_session_key(head) => Kind::Other(Content::Gpg),
        // A frame with a record of the type "CRC".
        [4..=16, 0, 0, 0, 0, 0, 0, _, 0x08, 0x04, 0x10, ..] => Kind::Other(Content::WalSegment),
        [0x08, ..] if (0..32).any(|at| has_at(head, at, b"{\"Root\":")) => Kind::Other(Content::RaftSnapshot),
        _ if has_at(head, 16, &BOLT_MAGIC) => Kind::Database,
        [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] if text(head).is_none() => Kind::Layer(Layer::Zlib),
        _ => text(head).map_or(Kind::Unknown, Kind::Other),
    }
}

fn has_at(bytes: &[u8], offset: usize, wanted: &[u8]) -> bool {
    bytes.get(offset..).is_some_and(|rest| rest.starts_with(wanted))
}

/// The oldest format has no magic number, only the checksum of its header.
fn is_tar(head: &[u8]) -> bool {
    let Some(block) = head.get(..512) else { return false };
    let header = tar::Header::from_byte_slice(block);
    let mut summed = header.clone();
    summed.set_cksum();
    let has_checksum = header.cksum().is_ok_and(|stored| summed.cksum().is_ok_and(|sum| sum == stored));
    has_checksum || header.as_ustar().is_some() || header.as_gnu().is_some()
}

/// The page's number and size are checked too, because an archive may have a database at any offset.
fn is_second_meta(head: &[u8], page_size: usize) -> bool {
    has_at(head, page_size, &1_u64.to_le_bytes())
        && has_at(head, page_size + 16, &BOLT_MAGIC)
        && has_at(head, page_size + 24, &(page_size as u32).to_le_bytes())
}

/// An encrypted OpenPGP message begins with a session key: a tag, a length of one or two bytes, and a version.
fn is_pgp_session_key(head: &[u8]) -> bool {
    let for_public_key = matches!(
        head,
        [0x84, _, 3, ..] | [0x85, _, _, 3, ..] | [0xc1, 0..=191, 3 | 6, ..] | [0xc1, 192..=223, _, 3 | 6, ..]
    );
    for_public_key || matches!(head, [0x8c | 0xc3, 4..=127, 4..=6, ..])
}

fn text(head: &[u8]) -> Option<Content> {
    // The head may end inside a character.
    let is_utf8 = std::str::from_utf8(head).err().is_none_or(|error| error.error_len().is_none());
    let is_printable = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace() || *byte == 0x1b;
    if !is_utf8 || !head.iter().all(is_printable) {
        return None;
    }
    Some(match head.trim_ascii_start() {
        [b'<', ..] => Content::Html,
        [b'{', ..] | [b'[', b'{' | b'"' | b'\n', ..] => Content::Json,
        _ => Content::Text,
    })
}

/// Whether the file has branch or leaf pages at the offsets that their own numbers give.
pub(crate) fn has_pages(file: &File) -> bool {
    /// A database inside an archive can put one page at such an offset by chance.
    const ENOUGH: usize = 2;
    let len = file.metadata().map_or(0, |metadata| metadata.len());
    PAGE_SIZES.into_iter().map(|size| size as u64).any(|size| {
        let is_page = |id: &u64| {
            let mut header = [0; 10];
            file.read_exact_at(&mut header, id * size).is_ok()
                && header.starts_with(&id.to_le_bytes())
                && matches!(header, [.., 1 | 2, 0])
        };
        (2..len / size).filter(is_page).take(ENOUGH).count() == ENOUGH
    })
}
