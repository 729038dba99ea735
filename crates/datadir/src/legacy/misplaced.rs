//! Recognizes a member whose import by a release up to 0.4.0 has taken it off a disk that the operator had chosen.
//!
//! Those releases renamed `member` to `member.etcd`. A mount at `member/wal` moved with it, as did a link there or at
//! `member`, and the new files went to the disk of the data directory. After a reboot, the mount is back at `member/wal`,
//! where etcd's old log covers the member's own.
//!
//! An operator can give a copy the same shape after a sound migration, by emptying it or by moving it to another disk. So a
//! start that finds the copies in their plain shape records that in [`CHECKED`], and they are not examined again. Without
//! that record, a shape that both could have made is reported as a possibility, which the operator can dismiss.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use dolmen_env::{Attachment, Disk, OpenMode};
use dolmen_node::Layout;
use dolmen_wal::Wal;

use crate::conflict::{Quote, absolute};
use crate::copies::Program;
use crate::files::parent_of;
use crate::replace::has_separate_log;

/// An empty file in `member`: no import has taken this member off a disk.
pub(crate) const CHECKED: &str = "import-checked";

/// What such an import has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misplacement {
    /// The log's disk is mounted in the copy, until the next reboot.
    MountMoved,
    /// The log's disk covers the member's log, and no start has used the old log on it.
    Covered,
    /// The member has run on etcd's old log, so the covered one is out of date too.
    RanOnOldLog,
    /// The link `member/wal` is in the copy.
    LogLinkMoved,
    /// The link `member` has become the copy.
    MemberLinkMoved,
}

/// A member whose files are not on the disks that were chosen for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misplaced {
    pub kind: Misplacement,
    /// Whether the operator cannot have made this shape by tidying up etcd's files.
    is_certain: bool,
    /// Such as `member.etcd`.
    copy: String,
}

/// Whether renaming `member` would take a member off a disk in the same way.
pub fn has_attached_disk(disk: &dyn Disk, layout: &Layout) -> bool {
    let is_attached = |dir: &Path| disk.attachment(dir).is_ok_and(|attachment| attachment != Attachment::Plain);
    is_attached(&layout.member) || is_attached(&layout.member.join("wal"))
}

/// Examines a member of Dolmen, running or not. Changes and locks nothing; what cannot be read is no evidence.
pub fn misplaced(disk: &dyn Disk, layout: &Layout) -> Option<Misplaced> {
    unchecked_copies(disk, layout)?.iter().rev().find_map(|copy| {
        let kind = examine(disk, layout, copy)?;
        let is_certain = match kind {
            Misplacement::MountMoved => true,
            Misplacement::Covered | Misplacement::RanOnOldLog => {
                Wal::segments_of_etcd(disk, &layout.wal).is_ok_and(|segments| !segments.is_empty())
            }
            Misplacement::LogLinkMoved | Misplacement::MemberLinkMoved => false,
        };
        Some(Misplaced { kind, is_certain, copy: copy.file_name()?.to_str()?.to_owned() })
    })
}

/// The empty folder at which such an import has left the log's disk, if that disk is mounted neither there nor at
/// `member/wal`. The member then has two logs, and its files do not show which one the store has followed.
pub fn former_mount_point(disk: &dyn Disk, layout: &Layout) -> Option<PathBuf> {
    let is_plain = |dir: &Path| disk.attachment(dir).is_ok_and(|attachment| attachment == Attachment::Plain);
    if has_separate_log(layout) || !is_plain(&layout.wal) {
        return None;
    }
    let mut old_logs = unchecked_copies(disk, layout)?.into_iter().map(|copy| copy.join("wal"));
    old_logs.find(|dir| is_plain(dir) && disk.read_dir(dir).is_ok_and(|names| names.is_empty()))
}

/// Creates [`CHECKED`] if there are copies, and none has or had a mount or a link. After a failure, the next start tries
/// again.
pub(crate) fn record_sound_import(disk: &dyn Disk, layout: &Layout) {
    let is_sound = |copy: &PathBuf| {
        let old_log = copy.join("wal");
        match (disk.attachment(copy), disk.attachment(&old_log)) {
            (Ok(Attachment::Plain), Ok(Attachment::Plain)) => Wal::exists(disk, &old_log).unwrap_or(false),
            (Ok(Attachment::Plain), Err(error)) => error.kind() == ErrorKind::NotFound,
            _ => false,
        }
    };
    if unchecked_copies(disk, layout).is_some_and(|copies| !copies.is_empty() && copies.iter().all(is_sound)) {
        let created = disk.open(&layout.member.join(CHECKED), OpenMode::CreateNew);
        let _best_effort = created.and_then(|_| disk.sync_dir(&layout.member));
    }
}

/// The copies beside a member of Dolmen that lacks [`CHECKED`], oldest first.
fn unchecked_copies(disk: &dyn Disk, layout: &Layout) -> Option<Vec<PathBuf>> {
    if !disk.exists(&layout.store()).ok()? || disk.exists(&layout.member.join(CHECKED)).ok()? {
        return None;
    }
    Program::Etcd.copies_in(disk, parent_of(&layout.member)).ok()
}

fn examine(disk: &dyn Disk, layout: &Layout, copy: &Path) -> Option<Misplacement> {
    let attachment = |path: &Path| disk.attachment(path).ok();
    if attachment(copy)? == Attachment::Link && attachment(&layout.member)? == Attachment::Plain {
        return Some(Misplacement::MemberLinkMoved);
    }
    if has_separate_log(layout) {
        return None;
    }
    let old_log = copy.join("wal");
    let has_log = |dir: &Path| Wal::exists(disk, dir).ok();
    match (attachment(&old_log)?, attachment(&layout.wal)?) {
        (Attachment::Mount, Attachment::Plain) => Some(Misplacement::MountMoved),
        (Attachment::Link, Attachment::Plain) => Some(Misplacement::LogLinkMoved),
        // A copy has etcd's log, unless this is only the place where that was mounted.
        (Attachment::Plain, Attachment::Mount) if !has_log(&old_log)? => {
            // A start rewrites the slots for the log that it has opened.
            let is_unused = !has_log(&layout.wal)? || Wal::is_incomplete(disk, layout.log()).ok()?;
            Some(if is_unused { Misplacement::Covered } else { Misplacement::RanOnOldLog })
        }
        _ => None,
    }
}

impl Misplaced {
    /// The name of the copy of etcd's files in the data directory.
    pub fn copy_name(&self) -> &str {
        &self.copy
    }

    /// Whether the files prove that the member has run on etcd's old log.
    pub fn has_run_on_old_log(&self) -> bool {
        self.kind == Misplacement::RanOnOldLog && self.is_certain
    }

    /// What is wrong, or may be. Paths are relative to the data directory.
    pub fn problem(&self) -> String {
        if self.is_certain {
            return self.fault();
        }
        format!(
            "if you have moved or emptied {} after the migration, create the empty file member/{CHECKED}, and ignore the \
             rest of this message. Otherwise {}",
            self.copy,
            self.fault()
        )
    }

    fn fault(&self) -> String {
        let copy = &self.copy;
        match self.kind {
            Misplacement::MountMoved => format!(
                "the disk that was mounted at member/wal has moved to {copy}/wal during the migration; after a reboot, \
                 it will cover this member's log, and the member will not start"
            ),
            Misplacement::Covered => {
                "the disk at member/wal covers this member's log, which the migration has written \
                 to the disk of the data directory"
                    .to_owned()
            }
            Misplacement::RanOnOldLog => {
                "this member has started on the log that etcd left on the disk at member/wal, \
                 and may have lost votes and acknowledged writes; its own log, beneath that mount, is out of date too"
                    .to_owned()
            }
            Misplacement::LogLinkMoved => format!(
                "the link member/wal has moved to {copy}/wal during the migration, so the log is not on the disk that \
                 it leads to"
            ),
            Misplacement::MemberLinkMoved => format!(
                "the link member was renamed to {copy} during the migration, so the data is not on the disk that it \
                 leads to"
            ),
        }
    }

    /// What to do; [`Misplaced::repair`] follows it, if there is one.
    pub fn advice(&self) -> String {
        if self.kind != Misplacement::RanOnOldLog {
            return "Stop the member, run this command as root on its host, and start it again".to_owned();
        }
        format!(
            "Keep both logs, and replace this member with an empty one; without a quorum, run `dolmen rescue`. If it is \
             the only member, stop it first: `dolmen salvage` names the command for each log. Afterwards, \
             remove the empty folder {}/wal, which ends this warning",
            self.copy
        )
    }

    /// The advice with its command.
    pub fn way_out(&self, data_dir: &Path, quote: Quote<'_>) -> String {
        let repair = self.repair(&quote(&absolute(data_dir).to_string_lossy()));
        self.advice() + &repair.map(|command| format!(": {command}")).unwrap_or_default()
    }

    /// A shell command that puts the files on their disk. `quoted_data_dir` is inserted as it is. The command does nothing
    /// while the member runs, or in another state. Only its first copy takes space, and can be repeated.
    pub fn repair(&self, quoted_data_dir: &str) -> Option<String> {
        // `$c` is the copy, `$d` the directory on the chosen disk, and `$n` a folder there for the member's files.
        let stage =
            |files: &str| format!("n=$d/dolmen.repairing && rm -rf $n && mkdir $n && cp -a {files} $n && sync -f $n");
        let exchange = |old: &str| {
            format!(
                "mkdir -p $d/$c && chown --reference=$d $d/$c \
                 && find $d/ -mindepth 1 -maxdepth 1 {old} -exec mv --backup=numbered -t $d/$c {{}} + && mv $n/* $d && rmdir $n && sync -f $d"
            )
        };
        let move_log = format!(
            "{} && {} && rm -f member/wal/*.wal member/wal/*.tmp",
            stage("member/wal/*.wal"),
            exchange(r#"-name "*.wal""#)
        );
        let is_mounted_only = |at: &str, not_at: &str| format!("mountpoint -q {at} && ! mountpoint -q {not_at}");
        let move_mount = |from: &str, to: &str| format!("mount --bind {from} {to} && umount {from}");
        let mount_back = format!("{move_log} && {} && rmdir $d", move_mount("$d", "member/wal"));
        let steps = match self.kind {
            Misplacement::MountMoved => format!("d=$c/wal && {} && {mount_back}", is_mounted_only("$d", "member/wal")),
            Misplacement::Covered => format!(
                "d=$c/wal && {} && {} && {mount_back}",
                is_mounted_only("member/wal", "$d"),
                move_mount("member/wal", "$d")
            ),
            Misplacement::RanOnOldLog => return None,
            Misplacement::LogLinkMoved => format!(
                "d=$c/wal && test -L $d -a ! -L member/wal && {move_log} && rmdir member/wal && mv -T $d member/wal"
            ),
            Misplacement::MemberLinkMoved => format!(
                "d=$c && test -L $d -a ! -L member && {} && {} && mv -T member member.moved && mv -T $d member \
                 && rm -r member.moved",
                stage("member/*"),
                exchange(r"\( -name snap -o -name wal \)")
            ),
        };
        Some(format!(
            "cd {quoted_data_dir} && flock -n --verbose member/LOCK sh -c 'c={} && {steps} \
             || {{ echo not repaired: run dolmen doctor again >&2; exit 1; }}'",
            self.copy
        ))
    }
}
