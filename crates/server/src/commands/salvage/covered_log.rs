//! Refuses the wrong log of a member that has two: see [`dolmen_datadir::misplaced`].
//!
//! Both logs continue etcd's with the same terms, so their content does not show which one belongs to the data.

use std::path::Path;

use dolmen_cli::{Call, Failure, escape, note};
use dolmen_datadir::{Misplacement, former_mount_point, misplaced};
use dolmen_env::{FileId, RealDisk};
use dolmen_node::Layout;
use dolmen_salvage::Source;

use super::{REFUSED, suggestion};

/// Fails if the log of `source` covers another one, or may have been covered. `--wal-dir` settles what the files cannot.
pub fn check(call: &Call, source: &Source) -> Result<(), Failure> {
    let Some(layout) = owner_of_log(source) else { return Ok(()) };
    let is_store = source.member().and_then(|member| member.canonicalize().ok()).as_ref() == Some(&layout.member);
    let is_log_given = source.is_log_given();
    let with_log = |data: &Path| suggestion(call, data).flag("wal-dir", &layout.wal.to_string_lossy());
    let refusal = |problem: String| Failure::new(REFUSED, escape::line(problem));

    if let Some(empty) = former_mount_point(&RealDisk, &layout).filter(|_| is_store && !is_log_given) {
        let problem = format!(
            "{} is empty: if a disk was mounted at member/wal during the migration, this member has two logs",
            empty.display()
        );
        return Err(refusal(problem).hint(format!(
            "mount that disk at member/wal, and repeat this command; or if the member has last run on the log that is \
             there now, run `{}`",
            with_log(&layout.member)
        )));
    }
    let Some(found) = misplaced(&RealDisk, &layout) else { return Ok(()) };
    match found.kind {
        Misplacement::Covered => {
            Err(refusal(found.problem()).hint("start the member, which prints the command that repairs this"))
        }
        Misplacement::RanOnOldLog if is_store && is_log_given => {
            note(escape::line(format!("warning: {}", found.problem())));
            note("warning: the snapshot lacks the writes that only the covered log has");
            Ok(())
        }
        // The store now belongs to the log on the disk, and the covered log continues only etcd's database.
        Misplacement::RanOnOldLog => Err(refusal(found.problem()).hint(format!(
            "choose one: `{}` for its present state, or unmount that disk and run `{}` for its state before that start",
            with_log(&layout.member),
            with_log(&layout.member.with_file_name(found.copy_name())),
        ))),
        _ => Ok(()),
    }
}

/// The member that has the log of `source` in its folder `wal`. The user may have named a bind mount's other path.
fn owner_of_log(source: &Source) -> Option<Layout> {
    let identity = |dir: &Path| dir.metadata().ok().map(|found| FileId::of(&found));
    let named = source.wal_dir()?.canonicalize().ok()?;
    let data = source.member().and_then(|member| member.canonicalize().ok());
    let beside = data.map(|data| data.with_file_name("member").join("wal"));
    let wal = beside.filter(|beside| identity(beside) == identity(&named)).unwrap_or(named);
    Some(Layout { member: wal.parent()?.to_owned(), wal })
}
