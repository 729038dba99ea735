//! Undo on a busy etcd, where the revisions that it needs are older than those that it watches.

use super::{Etcd, Scenario};
use crate::run::Result;

/// Each gets a new cluster.
pub const SCENARIOS: &[Scenario] = &[("older-than-the-watch", older_than_the_watch)];

/// An interrupted run can be continued, and `--at` names what was written before the watched revisions.
fn older_than_the_watch(etcd: &Etcd) -> Result {
    let large = format!("put /run/b {}", "v".repeat(9000));
    etcd.all(&["put /run/a 1", &large, "del --prefix /run/"])?;
    let run = etcd.undo("--prefix /run/ --max-request-bytes 4000", &[], 3)?;
    etcd.all(&["put /app/same 1", "put /app/changed 1"])?;
    let before = etcd.revision()?;
    etcd.all(&["put /app/changed 2", "put /app/later 1"])?;
    etcd.churn("/busy", 0, 10_100)?;
    etcd.all(&["del --prefix /app/"])?;

    let resume = format!("--continue {run}");
    etcd.apply(&resume, &etcd.expect(&format!("undo {resume}"), 1, &["+ /run/b"])?, 0)?;
    etcd.expect("get --prefix /run/ --keys-only", 0, &["/run/a", "/run/b"])?;

    let named = [": /app/later", ": /app/changed", "!: /app/same", "not searched"];
    etcd.undo(&format!("--prefix /app/ --at rev:{before}"), &named, 3).map(drop)
}
