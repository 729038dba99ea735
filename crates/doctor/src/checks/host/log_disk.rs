//! A member whose log is not on the disk that was chosen for it, or is not the one that it has written.

use dolmen_cli::shell;
use dolmen_datadir::{Misplaced, Misplacement, RefusalReason};
use dolmen_host::start_failure;
use dolmen_types::conditions::{Kind, Reason};

use super::member::Host;
use crate::observations::{Cluster, Member};
use crate::report::{Status, Verdict};

const SUMMARY: &str = "was migrated by an earlier release, which may have left one of its disks unused";

/// The cause of a member that is down: a mount covers its log.
pub fn covered(host: &Host) -> Option<Verdict> {
    let found = host.local.data.misplaced.as_ref().filter(|found| found.kind == Misplacement::Covered)?;
    Some(with_repair(host, found, host.fail("cannot start, because a disk covers its write-ahead log")))
}

/// The cause of a member that is down: it has refused an intact log, or would.
pub fn refused(host: &Host) -> Option<Verdict> {
    if !host.local.data.is_refused_for(RefusalReason::WrongWal)
        && !host.failed_for(start_failure::Reason::WrongWal, &[])
    {
        return None;
    }
    let wal = host.wal_dir();
    let verdict = host.fail(format!("cannot start, because the write-ahead log in {wal} is older, or not its own"));
    let first = format!("Check that the right disk is mounted or linked at {wal}, and start the member.");
    Some(host.or_replace_data(verdict, &first))
}

/// The check `host.log_disk`. The files on this machine also show the fault while an earlier release runs.
pub fn placement(cluster: &Cluster) -> Option<Verdict> {
    let host = Host::of(cluster);
    let local = host.as_ref().and_then(|host| {
        let found = host.local.data.misplaced.as_ref().filter(|found| found.kind != Misplacement::Covered)?;
        let status = if found.has_run_on_old_log() { Status::Fail } else { Status::Warn };
        Some(with_repair(host, found, Verdict::new(status, host.sentence(SUMMARY))))
    });
    let examined = host.and_then(|host| host.member).filter(|_| local.is_some()).map(|member| member.id);
    let others = cluster.members.iter().filter(|member| Some(member.id) != examined).filter_map(reported);
    local.into_iter().chain(others).min_by_key(|verdict| verdict.status)
}

fn reported(member: &Member) -> Option<Verdict> {
    let condition = member.reported(Kind::FilesMisplaced).next()?;
    let status = if condition.reason == Reason::Log { Status::Fail } else { Status::Warn };
    let verdict = Verdict::new(status, format!("{} {SUMMARY}.", member.name));
    Some(verdict.fix("Follow the steps that it has logged at its start, before its machine reboots."))
}

fn with_repair(host: &Host, found: &Misplaced, verdict: Verdict) -> Verdict {
    let repair = found.repair(&shell::quote(host.data_dir()));
    verdict.evidence([found.problem()]).fix(format!("{}.", found.advice())).command(repair.unwrap_or_default())
}
