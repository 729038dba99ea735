//! The operations that are killed, and the ways in which an operator recovers from that.

use std::process::Command;
use std::time::Duration;

use dolmen_harness::setting::Value;

use super::site::Site;
use crate::member;
use crate::run::{self, Result};
use crate::settings::{Limit, Limits, ONLY_ETCD, SECURED};
use crate::wait;

pub struct Operation {
    pub name: &'static str,
    /// Whether CI runs it.
    pub quick: bool,
    pub cannot: Limits,
    pub others: Others,
    /// Whether etcd runs the cluster until the operation.
    pub begins_on_etcd: bool,
    /// Whether it refuses directories with other files, so that the operator's can only be beside them.
    pub needs_empty_dirs: bool,
    /// Takes a running cluster to the state before the operation.
    pub prepare: fn(&mut Site) -> Result,
    pub victim: Victim,
    /// The first must also work if the operation was not killed.
    pub recoveries: &'static [Recovery],
}

/// The rest of the member's cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Others {
    None,
    /// A voter that never returns.
    Lost,
    /// A leader that keeps running.
    Leader,
}

/// The process that is killed.
pub enum Victim {
    /// The member, until it serves.
    Start,
    /// `dolmen` with these arguments, as the test's user.
    Tool(fn(&Site) -> Vec<String>),
}

pub struct Recovery {
    pub name: &'static str,
    pub run: fn(&mut Site) -> Result,
}

const PATIENCE: Duration = Duration::from_secs(60);
/// A restore and a rescue continue above this revision.
const JUMP: i64 = 1_000_000_000;

const STARTS_INSIDE: Limit =
    (&[Value::Mount, Value::Link], "such a member begins with its log inside, which the operator moves afterwards");

const RETRY: Recovery = Recovery { name: "a retry", run: |site| site.retry(&site.world.server).map(drop) };
const RETRY_WITH_JUMP: Recovery = Recovery { name: "a retry", run: retry_with_jump };

const IMPORT: Operation = Operation {
    name: "import",
    quick: true,
    cannot: Limits(&[ONLY_ETCD]),
    others: Others::None,
    begins_on_etcd: true,
    needs_empty_dirs: false,
    prepare: |_| Ok(()),
    victim: Victim::Start,
    recoveries: &[
        RETRY,
        Recovery {
            name: "etcd and a retry",
            run: |site| site.try_start(&site.world.go_etcd()).and_then(|()| (RETRY.run)(site)),
        },
    ],
};

const EXPORT: Operation = Operation {
    name: "export",
    cannot: Limits::NONE,
    begins_on_etcd: false,
    victim: Victim::Tool(|site| {
        let data = format!("--data-dir={}", site.cluster.data(site.member).display());
        words(&["utl", "export", "--in-place", &data], site.cluster.log_flags(site.member))
    }),
    recoveries: &[
        Recovery { name: "a retry", run: |site| site.retry(&site.world.go_etcd()).map(drop) },
        Recovery {
            name: "Dolmen and a retry",
            run: |site| site.try_start(&site.world.server).and_then(|()| site.retry(&site.world.go_etcd())).map(drop),
        },
    ],
    ..IMPORT
};

const RESTORE_SNAPSHOT: Operation = Operation {
    name: "restore-snapshot",
    cannot: Limits(&[STARTS_INSIDE]),
    needs_empty_dirs: true,
    prepare: save_snapshot,
    victim: Victim::Tool(|site| words(&["restore", &snapshot(site)], site.cluster.restore_flags(site.member))),
    recoveries: &[RETRY_WITH_JUMP, Recovery { name: "a start and a retry", run: start_on_partial_restore }],
    ..EXPORT
};

const RESTORE_BACKUP: Operation = Operation {
    name: "restore-backup",
    quick: false,
    prepare: back_up,
    victim: Victim::Tool(|site| {
        words(&["restore", "latest", "--repo", &repository(site)], site.cluster.restore_flags(site.member))
    }),
    ..RESTORE_SNAPSHOT
};

const RESTORE_AT_START: Operation = Operation {
    name: "restore-at-start",
    prepare: |site| {
        back_up(site)?;
        site.cluster.set_flag(site.member, "--restore-from", &repository(site));
        Ok(())
    },
    victim: Victim::Start,
    recoveries: &[RETRY_WITH_JUMP],
    ..RESTORE_BACKUP
};

const RESCUE: Operation = Operation {
    name: "rescue",
    quick: false,
    others: Others::Lost,
    victim: Victim::Tool(rescue),
    recoveries: &[RETRY_WITH_JUMP],
    ..EXPORT
};

const RESCUED_START: Operation = Operation {
    name: "rescued-start",
    quick: true,
    prepare: |site| {
        site.cluster.stop();
        run::text(Command::new(site.world.dolmen()).args(rescue(site))).map(drop)
    },
    victim: Victim::Start,
    ..RESCUE
};

const JOIN: Operation = Operation {
    name: "join",
    cannot: Limits(&[(SECURED, "nobody can log in at a learner"), STARTS_INSIDE]),
    others: Others::Leader,
    prepare: add_learner,
    victim: Victim::Start,
    recoveries: &[RETRY],
    ..EXPORT
};

pub const OPERATIONS: &[Operation] =
    &[IMPORT, EXPORT, RESTORE_SNAPSHOT, RESTORE_BACKUP, RESTORE_AT_START, RESCUE, RESCUED_START, JOIN];

fn words(first: &[&str], rest: Vec<String>) -> Vec<String> {
    first.iter().map(ToString::to_string).chain(rest).collect()
}

fn ctl(site: &Site, arguments: &[&str]) -> Result {
    wait::until(PATIENCE, || site.world.ctl(site.cluster.client(0), arguments)).map(drop)
}

fn retry_with_jump(site: &mut Site) -> Result {
    match site.retry(&site.world.server)? {
        JUMP.. => Ok(()),
        revision => Err(format!("the member continues at revision {revision}, without a jump")),
    }
}

/// Before the restore has put anything in place, a start founds a new cluster, as on any empty directory.
fn start_on_partial_restore(site: &mut Site) -> Result {
    let has_log = site.cluster.log_dir(site.member).read_dir().is_ok_and(|mut entries| entries.next().is_some());
    if has_log || site.cluster.data(site.member).join("member").exists() {
        site.try_start(&site.world.server)?;
    }
    retry_with_jump(site)
}

fn snapshot(site: &Site) -> String {
    site.world.scratch.dir.join("snapshot.db").display().to_string()
}

fn repository(site: &Site) -> String {
    site.world.scratch.dir.join("repository").display().to_string()
}

fn save_snapshot(site: &mut Site) -> Result {
    ctl(site, &["snapshot", "save", &snapshot(site)])?;
    site.cluster.kill();
    site.cluster.wipe(site.member)
}

fn back_up(site: &mut Site) -> Result {
    site.world.private_dir("repository")?;
    site.cluster.stop();
    site.cluster.set_flag(site.member, "--backup-repo", &repository(site));
    site.cluster.restart()?;
    ctl(site, &["backup", "now"])?;
    site.cluster.stop();
    site.cluster.remove_flag(site.member, "--backup-repo");
    site.cluster.wipe(site.member)
}

fn rescue(site: &Site) -> Vec<String> {
    let data = site.cluster.data(site.member).to_string_lossy();
    words(&["rescue", &data, "--apply"], site.cluster.log_flags(site.member))
}

/// The leader keeps so little of its log that the learner needs a snapshot.
fn add_learner(site: &mut Site) -> Result {
    ctl(site, &["member", "add", "m1", "--learner", "--peer-urls", site.cluster.peer(site.member)])?;
    site.cluster.set_flag(0, "--snapshot-count", "1");
    site.cluster.set_flag(0, "--snapshot-catchup-entries", "1");
    site.cluster.set_flag(site.member, "--initial-cluster-state", "existing");
    // It then gets files of the operator.
    member::make_private_dir(site.world.setup.setting, site.cluster.data(site.member))
}
