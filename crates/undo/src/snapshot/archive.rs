//! Unpacks a snapshot that is compressed with gzip, or with zip as by k3s and RKE.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};

use flate2::read::{DeflateDecoder, MultiGzDecoder};
use rawzip::{CompressionMethod, RECOMMENDED_BUFFER_SIZE, ZipArchive};

use crate::error::SnapshotError;

/// The first 20 bytes of a bbolt file end with this.
const BOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();

/// Returns the file itself, or the archive's only snapshot as a temporary file. The temporary file is unnamed, so no
/// Secrets are left on disk.
pub(super) fn unpack(mut file: File) -> Result<File, SnapshotError> {
    let start = start_of(&mut file)?;
    file.rewind()?;
    let found = match start[..] {
        [0x1f, 0x8b, ..] => extract(MultiGzDecoder::new(file)).map(Vec::from_iter),
        [b'P', b'K', ..] => unzip(file),
        _ => return Ok(file),
    };
    let found = found.map_err(|error| SnapshotError::Unpack(std::env::temp_dir(), error))?;
    <[File; 1]>::try_from(found).map(|[file]| file).map_err(|found| SnapshotError::Archive(found.len()))
}

/// The first two snapshots of an archive.
fn unzip(file: File) -> io::Result<Vec<File>> {
    let (mut buffer, mut found) = (vec![0; RECOMMENDED_BUFFER_SIZE], Vec::new());
    let archive = ZipArchive::from_file(file, &mut buffer).map_err(io::Error::other)?;
    let mut entries = archive.entries(&mut buffer);
    while found.len() < 2
        && let Some(header) = entries.next_entry().map_err(io::Error::other)?
    {
        let entry = archive.get_entry(header.wayfinder()).map_err(io::Error::other)?;
        found.extend(match header.compression_method() {
            CompressionMethod::STORE => extract(entry.verifying_reader(entry.reader()))?,
            CompressionMethod::DEFLATE => extract(entry.verifying_reader(DeflateDecoder::new(entry.reader())))?,
            _ => None,
        });
    }
    Ok(found)
}

/// Copies the content to a temporary file; `None` if it is not a snapshot.
fn extract(mut content: impl Read) -> io::Result<Option<File>> {
    let start = start_of(&mut content)?;
    if !start.ends_with(&BOLT_MAGIC) {
        return Ok(None);
    }
    let mut copy = BufWriter::with_capacity(1 << 20, tempfile::tempfile()?);
    copy.write_all(&start)?;
    io::copy(&mut content, &mut copy)?;
    Ok(Some(copy.into_inner()?))
}

fn start_of(content: impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    content.take(20).read_to_end(&mut start).map(|_| start)
}
