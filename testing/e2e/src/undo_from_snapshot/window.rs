//! Undo on a busy etcd, where the revisions that it needs are older than those that it watches.

use serde_json::json;

use super::{Etcd, Scenario};
use crate::run::Result;

/// Each gets a new cluster.
pub const SCENARIOS: &[Scenario] = &[("older-than-the-watch", older_than_the_watch), ("large-past", large_past)];

/// Listed deletions can be applied, an interrupted run can be continued, and
/// `--at` names what was written before the watched revisions.
fn older_than_the_watch(etcd: &Etcd) -> Result {
    let large = format!("put /run/b {}", "v".repeat(9000));
    etcd.all(&["put /run/a 1", &large, "del --prefix /run/"])?;
    let run = etcd.undo("--prefix /run/ --max-request-bytes 4000", &[], 3)?;
    let shop = ["roles/shop/a", "roles/shop/b", "namespaces/shop"];
    shop.iter().try_for_each(|key| etcd.put(key, json!({})))?;
    etcd.mark("namespaces/shop")?;
    let namespace = format!("--deletion {}", etcd.revision()?);
    etcd.remove(&shop)?;
    etcd.all(&["put /plain/a 1", "put /plain/b 1", "put /plain/c 1", "del /plain/a"])?;
    let plain = format!("--deletion {}", etcd.revision()?);
    etcd.all(&["del /plain/b"])?;
    let mut listed = Vec::new();
    for (arguments, count) in [(namespace, "3 deleted since"), (plain, "2 deleted since")] {
        listed.push((etcd.expect(&format!("undo {arguments}"), 0, &[count])?, arguments));
    }
    etcd.all(&["put /app/same 1", "put /app/changed 1"])?;
    let before = etcd.revision()?;
    etcd.all(&["put /app/changed 2", "put /app/later 1"])?;
    etcd.churn("/busy", 0, 100)?;
    etcd.all(&["del /plain/c"])?;
    etcd.churn("/busy", 0, 10_100)?;
    etcd.all(&["del --prefix /app/"])?;

    listed.iter().try_for_each(|(plan, arguments)| etcd.apply(arguments, plan, 0).map(drop))?;
    etcd.expect("get --prefix / --keys-only", 0, &["roles/shop/b", "/plain/b", "!/plain/c"])?;

    let resume = format!("--continue {run}");
    etcd.apply(&resume, &etcd.expect(&format!("undo {resume}"), 1, &["+ /run/b"])?, 0)?;
    etcd.expect("get --prefix /run/ --keys-only", 0, &["/run/a", "/run/b"])?;

    let named = [": /app/later", ": /app/changed", "!: /app/same", "not searched"];
    etcd.undo(&format!("--prefix /app/ --at rev:{before}"), &named, 3).map(drop)
}

/// The watch enters large revisions by a small step, however small the later ones are.
fn large_past(etcd: &Etcd) -> Result {
    etcd.all(&["put /old/a 1", "put /new/a 1", "del /old/a"])?;
    etcd.churn("/large", 256 << 10, 520)?;
    etcd.churn("/small", 0, 900)?;
    etcd.all(&["del /new/a"])?;
    etcd.expect("undo --prefix /old/", 1, &["not searched"])?;
    etcd.expect("undo /new/a", 0, &["+ /new/a"]).map(drop)
}
