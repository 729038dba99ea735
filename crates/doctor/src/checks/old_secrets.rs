//! Finds unencrypted Secrets that remain in the history after encryption was enabled.

use super::check_cluster;
use crate::observations::{Cluster, Missing};
use crate::report::Verdict;

pub fn in_history(cluster: &Cluster) -> Option<Verdict> {
    let found = &cluster.store.as_ref()?.old_secrets;
    if *found == Err(Missing::Unsupported) {
        return None;
    }
    check_cluster("whether the history has unencrypted Secrets", || {
        let Some(prefix) = found.as_ref()? else {
            return Ok(Some(Verdict::pass("The oldest Secrets in the history are encrypted.")));
        };
        let verdict = Verdict::warn("Secrets are encrypted now, but the history still has unencrypted versions.")
            .fix(
                "Once all Secrets are written again, purge their history. Earlier changes of Secrets then \
                 cannot be undone. Backups keep the unencrypted versions until they are pruned.",
            )
            .command(cluster.ctl("history purge").top_level().arg(prefix).switch("prefix"));
        Ok(Some(verdict))
    })
}
