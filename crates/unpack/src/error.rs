//! Why a snapshot cannot be opened, and what to do next.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use crate::content::{Content, Layer};
use crate::input::is_stdin;
use crate::search::{MAX_DEPTH, MAX_ENTRIES};

/// A [`Problem`] and its place. The text is one line that names the file and has the cause, but none of its content.
#[derive(Debug)]
pub struct Error {
    pub path: PathBuf,
    /// The layers around the problem, outermost first.
    pub layers: Vec<Layer>,
    /// The entry of an archive that has the problem, escaped for printing.
    pub entry: Option<String>,
    pub problem: Problem,
}

/// Each text continues a sentence that begins with the file.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("cannot be opened: {0}")]
    Open(io::Error),
    #[error("cannot be read: {0}")]
    Read(io::Error),
    #[error("is {}", describe(*.0))]
    Content(Content),
    #[error("is encrypted with age")]
    NoIdentity,
    #[error("is encrypted with age, for none of the given keys")]
    WrongIdentity,
    #[error("is encrypted with age, and the key file {} {why}", path.display())]
    IdentityFile { path: PathBuf, why: String },
    #[error("is cut off: its {0} data ends too early")]
    Cut(Layer),
    #[error("is damaged: its {layer} data cannot be unpacked ({why})")]
    Corrupt { layer: Layer, why: String },
    #[error("is an archive without a snapshot; it has {}", list(names, *count))]
    NoSnapshot { names: Vec<String>, count: usize },
    #[error("is an archive with {count} snapshots: {}", list(names, *count))]
    SeveralSnapshots { names: Vec<String>, count: usize },
    #[error("{0}")]
    Limit(Limit),
    #[error("needs more space in {}: its temporary copy was stopped at {} MiB", dir.display(), written_bytes >> 20)]
    NoSpace { dir: PathBuf, written_bytes: u64 },
    #[error("needs a temporary copy, which cannot be written in {}: {cause}", dir.display())]
    TempFile { dir: PathBuf, cause: io::Error },
}

/// A bound on the work that a file can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    #[error("is packed in more than {MAX_DEPTH} layers")]
    Depth,
    #[error("is an archive with more than {MAX_ENTRIES} entries")]
    Entries,
    #[error("unpacks to more than {} MiB", .0 >> 20)]
    Bytes(u64),
    #[error("has an oversized header or line in its {0} data")]
    Header(Layer),
    #[error("is compressed with zstd, with a window of more than 128 MiB")]
    Window,
    #[error("is compressed with zstd, and unpacking it needs more memory than this process gets")]
    Memory,
}

impl Error {
    pub(crate) fn new(path: &Path, problem: Problem) -> Self {
        Self { path: path.to_owned(), layers: Vec::new(), entry: None, problem }
    }

    /// Whether the right secret key is missing, or cannot be read.
    pub fn needs_identity(&self) -> bool {
        matches!(self.problem, Problem::NoIdentity | Problem::WrongIdentity | Problem::IdentityFile { .. })
    }

    /// Whether the temporary folder is at fault. [`Error::hint`] then assumes that it is `TMPDIR`.
    pub fn needs_space(&self) -> bool {
        matches!(self.problem, Problem::NoSpace { .. } | Problem::TempFile { .. })
    }

    /// Whether a layer is cut, corrupt or unreadable.
    pub fn is_damage(&self) -> bool {
        matches!(self.problem, Problem::Cut(_) | Problem::Corrupt { .. } | Problem::Read(_))
    }

    /// The next step, for a command that takes `-` and `--identity`.
    pub fn hint(&self) -> String {
        match &self.problem {
            Problem::Open(_) => "check the path, and that this user may read the file",
            Problem::Read(_) => "check the disk or the program that it comes from, or use another copy",
            Problem::Content(content) => return self.hint_for(*content),
            Problem::NoIdentity => "add --identity with the file that has the secret key",
            Problem::WrongIdentity => {
                "give the right key with --identity; for an SSH key or a plugin, use `age -d` first"
            }
            Problem::IdentityFile { .. } => "give --identity a file as `age-keygen` writes it, or use `age -d` first",
            Problem::Cut(_) | Problem::Corrupt { .. } => "copy it again, or use another backup",
            Problem::NoSnapshot { .. } => "use another backup; `etcdctl snapshot save` writes a snapshot",
            Problem::SeveralSnapshots { .. } => "extract the one that you want, and give that file",
            Problem::Limit(Limit::Window) => "unpack it with `zstd -d --long=31`, and give the result",
            Problem::Limit(Limit::Memory) => "allow 128 MiB more memory, or unpack it elsewhere with `zstd -d`",
            Problem::Limit(_) => "if you trust the file, unpack it yourself, and give the snapshot in it",
            Problem::NoSpace { .. } | Problem::TempFile { .. } => {
                "set TMPDIR to a writable directory with room for the unpacked snapshot"
            }
        }
        .to_owned()
    }

    fn hint_for(&self, content: Content) -> String {
        let program = match content {
            Content::Xz => "xz -dc",
            Content::Bzip2 => "bzip2 -dc",
            Content::Lz4 => "lz4 -dc",
            Content::Base64 => "base64 -d",
            Content::Gpg => "gpg -d",
            Content::AgePassphrase => "age -d",
            Content::OpenSsl => return "decrypt it with `openssl enc -d` and its cipher, and give the result".into(),
            Content::SevenZip | Content::Rar | Content::ZipEntry => {
                return "extract the snapshot, for example with `7z x`, and give that file".into();
            }
            Content::Lzw => return "if Gardener has written it, restore it with `etcdbrctl restore`".into(),
            Content::RareCompression => return "unpack it, and give the result; `file` names the format".into(),
            Content::Empty => return "the command that wrote it has probably failed; use another backup".into(),
            Content::Text | Content::Html | Content::Json => {
                return "read it: a failed download or backup may have left its error message there".into();
            }
            Content::Directory => return "give a snapshot file; in etcd's data directory, member/snap/db".into(),
            Content::Device => return "give a snapshot file, or send one through a pipe".into(),
            Content::WalSegment | Content::RaftSnapshot => {
                return "give a snapshot file; in etcd's data directory, the keys are in member/snap/db".into();
            }
            Content::BackupObject => return "restore from its repository with `dolmen restore --repo`".into(),
        };
        match self.layers[..] {
            [] => format!("pipe `{program} FILE` into this command, with - in place of the file"),
            _ => format!("unpack it yourself, with `{program}` for this layer, and give the result"),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.entry {
            Some(entry) => write!(f, "{entry} in ")?,
            None if !self.layers.is_empty() => f.write_str("the content of ")?,
            None => {}
        }
        if is_stdin(&self.path) {
            f.write_str("standard input")?;
        } else {
            write!(f, "{}", self.path.display())?;
        }
        if !self.layers.is_empty() {
            let layers: Vec<String> = self.layers.iter().map(Layer::to_string).collect();
            write!(f, " ({})", layers.join(", "))?;
        }
        write!(f, " {}", self.problem)
    }
}

impl std::error::Error for Error {}

fn describe(content: Content) -> &'static str {
    match content {
        Content::Xz => "compressed with xz, which Dolmen does not unpack",
        Content::Bzip2 => "compressed with bzip2, which Dolmen does not unpack",
        Content::Lz4 => "compressed with lz4, which Dolmen does not unpack",
        Content::Lzw => "compressed with LZW, which Dolmen does not unpack",
        Content::SevenZip => "a 7z archive, which Dolmen does not unpack",
        Content::Rar => "a RAR archive, which Dolmen does not unpack",
        Content::RareCompression => "compressed in a format that Dolmen does not unpack",
        Content::Base64 => "encoded in base64",
        Content::ZipEntry => "encrypted, or compressed with a method that Dolmen does not unpack",
        Content::OpenSsl => "encrypted with openssl",
        Content::Gpg => "encrypted with gpg",
        Content::AgePassphrase => "encrypted with age and a passphrase",
        Content::Empty => "empty",
        Content::Text => "text, not a snapshot",
        Content::Html => "HTML or XML, not a snapshot",
        Content::Json => "JSON, not a snapshot",
        Content::Directory => "a directory, not a snapshot",
        Content::Device => "a terminal or another device, not a snapshot",
        Content::WalSegment => "a segment of the write-ahead log (WAL), not a snapshot",
        Content::RaftSnapshot => "one of raft's .snap files, which has no keys",
        Content::BackupObject => "an encrypted part of a backup repository, not a snapshot",
    }
}

fn list(names: &[String], count: usize) -> String {
    match count.saturating_sub(names.len()) {
        _ if names.is_empty() => "no files".to_owned(),
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

/// Quotes a name from an archive, with escapes for all that is not visible. A long name keeps its end.
pub(crate) fn quote(name: &[u8]) -> String {
    const MAX_BYTES: usize = 200;
    let skipped = name.len().saturating_sub(MAX_BYTES);
    let dots = if skipped > 0 { "..." } else { "" };
    format!("{:?}", format!("{dots}{}", String::from_utf8_lossy(&name[skipped..])))
}
