//! Words the warnings about Jobs, pods and Helm releases.

use super::Context;

pub(super) fn already_ran(Context { exact_key, .. }: &Context) -> String {
    format!(
        "these Jobs, CronJobs or pods have run since. So that they do not run again, they come back with their last \
         status, or are skipped. `{exact_key}` restores one as it was."
    )
}

pub(super) fn may_run_again() -> String {
    "these Jobs, CronJobs or pods have run or may have run since, and Kubernetes would repeat that work. If it must \
     not, restore the other objects by key or prefix."
        .to_owned()
}

pub(super) fn expires() -> String {
    "these Jobs have finished, and Kubernetes deletes them again when their ttlSecondsAfterFinished has passed."
        .to_owned()
}

pub(super) fn job_pods_hidden() -> String {
    "these encrypted pods of Jobs are skipped. Those that had finished are not recreated; --with-volatile includes them."
                .to_owned()
}

pub(super) fn node_gone(Context { manifest, .. }: &Context) -> String {
    format!(
        "the nodes of these pods no longer exist, so Kubernetes deletes the pods again within about a minute. \
         `{manifest}` prints one without its node, for `kubectl create`."
    )
}

pub(super) fn release_hidden() -> String {
    "these records of Helm are encrypted. Check `helm history NAME` afterwards: if the last revision is not deployed, \
     run `helm rollback NAME REVISION` with its number."
        .to_owned()
}

pub(super) fn newer_records() -> String {
    "these records of a later installation remain, so Helm may show two revisions as deployed, and uses the newer \
     one. Afterwards, find the restored revision with `helm history NAME`, and run `helm rollback NAME REVISION`."
        .to_owned()
}
