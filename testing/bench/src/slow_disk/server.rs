//! The process that serves a disk's image through FUSE.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};

use fuser::{
    FileAttr, FileHandle, FileType, Filesystem, INodeNo, InitFlags, KernelConfig, LockOwner, OpenFlags, ReplyAttr,
    ReplyData, ReplyWrite, Request, WriteFlags,
};

use super::delay::{Delay, Schedule};

/// The size of a disk. Only what is written takes memory.
const BYTES: u64 = 16 << 30;
/// More than a loop device sends at a time.
const QUEUE_DEPTH: u16 = 1024;

enum Answer {
    Read(ReplyData, Vec<u8>),
    Written(ReplyWrite, u32),
}

/// A file system that consists of one file. It does not implement `fsync`, so the kernel completes flushes at once.
struct Image {
    memory: File,
    schedule: Arc<Mutex<Schedule>>,
    answers: Sender<(Instant, Answer)>,
}

/// Mounts the image over the file `path`. Takes a [`Delay`] from each line of stdin, and confirms it with an empty
/// line. Returns at the end of stdin.
///
/// # Errors
/// The mount fails, or a line is invalid.
pub fn serve(path: &Path) -> io::Result<()> {
    let memory = File::from(rustix::fs::memfd_create("disk", rustix::fs::MemfdFlags::CLOEXEC)?);
    memory.set_len(BYTES)?;
    let schedule = Arc::new(Mutex::new(Schedule::new(Delay::NONE, Instant::now())));
    let (answers, queue) = channel();
    // Threads inherit this; by default, timers may be 50 us late.
    rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
    std::thread::spawn(move || answer_on_time(&queue));
    let image = Image { memory, schedule: schedule.clone(), answers };
    let session = fuser::Session::new(image, path, &fuser::Config::default())?;
    std::thread::spawn(move || session.run());
    for line in io::stdin().lines() {
        *schedule.lock().expect("no thread panics") = Schedule::new(serde_json::from_str(&line?)?, Instant::now());
        println!();
    }
    Ok(())
}

fn answer_on_time(queue: &Receiver<(Instant, Answer)>) {
    for (due, answer) in queue {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        match answer {
            Answer::Read(reply, bytes) => reply.data(&bytes),
            Answer::Written(reply, len) => reply.written(len),
        }
    }
}

impl Image {
    fn answer_later(&self, answer: Answer) {
        let bytes = match &answer {
            Answer::Read(_, bytes) => bytes.len(),
            Answer::Written(_, len) => *len as usize,
        };
        let due = self.schedule.lock().expect("no thread panics").answer_at(Instant::now(), bytes);
        self.answers.send((due, answer)).expect("the thread runs as long as the process");
    }
}

impl Filesystem for Image {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let refused = || io::Error::other("this kernel's FUSE cannot take writes side by side");
        config.add_capabilities(InitFlags::FUSE_ASYNC_DIO).map_err(|_| refused())?;
        config.set_max_background(QUEUE_DEPTH).map(drop).map_err(|_| refused())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: BYTES,
            blocks: BYTES / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            flags: 0,
            blksize: 4096,
        };
        reply.attr(&Duration::from_secs(3600), &attributes);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut bytes = vec![0; size as usize];
        match self.memory.read_exact_at(&mut bytes, offset) {
            Ok(()) => self.answer_later(Answer::Read(reply, bytes)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.memory.write_all_at(bytes, offset) {
            Ok(()) => self.answer_later(Answer::Written(reply, bytes.len() as u32)),
            Err(error) => reply.error(error.into()),
        }
    }
}
