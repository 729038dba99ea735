//! Reads files of any size with bounded memory, and tells whose they are.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// How much of the end of a file is read.
const TAIL_BYTES: u64 = 1 << 20;

/// The whole lines at the end of a file.
pub fn tail(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let start = file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.split_once('\n').filter(|_| start > 0).map_or(&*text, |(_, whole)| whole).to_owned())
}

/// Whether a file belongs to root or to the caller.
pub(crate) fn is_trusted(path: impl AsRef<Path>) -> bool {
    std::fs::metadata(path).is_ok_and(|file| [0, rustix::process::geteuid().as_raw()].contains(&file.uid()))
}
