//! Faults that need only one member: flags, space, clients and Kubernetes' objects.

use serde_json::json;

use super::{PATIENCE, Suite, base64, ensure};
use crate::run::Result;
use crate::wait;

const SMALL_QUOTA: &str = "--quota-backend-bytes=1000000";

pub fn flags(suite: &Suite) -> Result {
    for (flag, cause, words) in [
        ("--unsafe-no-fsync", "warn exposure.no_fsync", "loses acknowledged writes"),
        ("--enable-pprof", "warn exposure.pprof", "serves profiles"),
        ("--history-keep=0", "warn protection.undo", "keeps no history"),
        ("--scrub-interval=0", "warn data.scrub", "never scans"),
    ] {
        let member = suite.start(1, &[flag])?;
        suite.fault(flag, &suite.ctl(member.client(0)), cause, words);
    }
    let mut member = suite.start(1, &[])?;
    let ctl = suite.ctl(member.client(0));
    suite.fault("no backups", &ctl, "warn protection.backups", "make no backups");
    member.stop();
    member.set_flag(0, "--force-new-cluster", "true");
    member.set_flag(0, "--name", "a\x1b[2J\nFAIL $(b)");
    member.restart()?;
    suite.fault("--force-new-cluster", &ctl, "warn exposure.force_new_cluster", "next start");
    let shown = wait::until(PATIENCE, || ctl.run(&["doctor", "--all"]))?;
    let is_text = shown.contains(r"$'a\x1b[2J\nFAIL $(b)'") && !shown.contains('\x1b') && !shown.contains("\nFAIL");
    suite.check("a member's name stays text", ensure(is_text, shown));
    Ok(())
}

pub fn space(suite: &Suite) -> Result {
    let member = suite.start(1, &[SMALL_QUOTA])?;
    let (address, ctl) = (member.client(0), suite.ctl(member.client(0)));
    (0..17).try_for_each(|number| suite.put(address, &format!("/early/{number}"), 50_000))?;
    suite.fault_with_command("a nearly full quota", &ctl, "warn space.quota", "% of its quota");
    suite.fill_quota(address, |number| format!("/late/{number}"))?;
    suite.fault("a full quota", &ctl, "fail space.quota", "writes are refused");

    let member = suite.start(1, &[SMALL_QUOTA, "--auto-disarm=false"])?;
    let ctl = suite.ctl(member.client(0));
    suite.fill_quota(member.client(0), |_| "one".to_owned())?;
    suite.fault_with_command("a quota full of old revisions", &ctl, "fail space.compaction", "old revisions");
    suite.fault_with_command("an alarm that stays raised", &ctl, "fail data.alarms", "NOSPACE");
    suite.check("the suggested commands let it accept writes", suite.put(member.client(0), "one", 3));

    let member = suite.start(1, &["--max-request-bytes=100000"])?;
    suite.put(member.client(0), "large", 90_000)?;
    suite.fault("a large value", &suite.ctl(member.client(0)), "warn space.large_values", "request limit");

    let member = suite.start(1, &["--unsafe-no-fsync"])?;
    (0..510).try_for_each(|_| suite.put(member.client(0), "hot", 3))?;
    suite.fault("a key written in a loop", &suite.ctl(member.client(0)), "warn space.hot_keys", "The key hot");
    Ok(())
}

pub fn clients(suite: &Suite) -> Result {
    let member = suite.start(1, &["--unsafe-no-fsync"])?;
    let (address, ctl) = (member.client(0), suite.ctl(member.client(0)));
    let grant = |id: usize| suite.call(address, "lease/grant", &json!({"ID": id, "TTL": 600}));

    let now = suite.world.call(address, "maintenance/status", &json!({}))?["header"]["revision"].take();
    let watcher = suite.world.watch(address, &json!({"key": base64("watched"), "start_revision": now}))?;
    (0..300).try_for_each(|_| suite.put(address, "watched", 30_000))?;
    suite.fault("a watcher that reads nothing", &ctl, "warn clients.watchers", "1 slow watcher");
    drop(watcher);

    (1..=1000).try_for_each(grant)?;
    suite.fault("leases that nobody revokes", &ctl, "warn clients.leases", "hold no key");

    let member = suite.start(1, &["--warning-unary-request-duration=1ms"])?;
    let ctl = suite.ctl(member.client(0));
    put_many(suite, member.client(0), "/all", 3000)?;
    (0..4).try_for_each(|_| ctl.run(&["get", "/all", "--prefix"]).map(drop))?;
    suite.fault("clients that read everything", &ctl, "warn clients.ranges", "slow reads");
    Ok(())
}

/// Puts small values below a prefix, a hundred in each transaction.
fn put_many(suite: &Suite, address: &str, prefix: &str, count: usize) -> Result {
    (0..count / 100).try_for_each(|batch| {
        let put =
            |number| json!({"request_put": {"key": base64(format!("{prefix}/{batch}-{number}")), "value": "e30="}});
        suite.call(address, "kv/txn", &json!({"success": (0..100).map(put).collect::<Vec<_>>()}))
    })
}

pub fn kubernetes(suite: &Suite) -> Result {
    let member = suite.start(1, &["--quota-backend-bytes=8000000"])?;
    let (address, ctl) = (member.client(0), suite.ctl(member.client(0)));
    ctl.run(&["put", "/registry/namespaces/default", "{}"])?;
    ctl.run(&["put", "/registry/secrets/default/a", "k8s:enc:aescbc:v1:key1:x"])?;
    suite.finds("encrypted Secrets", &ctl, "pass kubernetes.secrets");
    ctl.run(&["put", "/registry/secrets/default/b", "{}"])?;
    suite.fault("an unencrypted Secret", &ctl, "warn kubernetes.secrets", "unencrypted");
    ctl.run(&["put", "/registry/secrets/default/b", "k8s:enc:aescbc:v1:key1:y"])?;
    suite.fault("a plain Secret in the history", &ctl, "warn kubernetes.old_secrets", "history");
    ctl.run(&["history", "purge", "/registry/secrets/", "--prefix"])?;
    suite.finds("purged Secrets", &ctl, "pass kubernetes.old_secrets");
    (0..45).try_for_each(|number| suite.put(address, &format!("/registry/configmaps/default/{number}"), 50_000))?;
    suite.fault_with_command("an oversized resource", &ctl, "warn kubernetes.resources", "configmaps");
    put_many(suite, address, "/registry/events/default", 10_000)?;
    suite.fault("a flood of Events", &ctl, "warn kubernetes.events", "Events");
    Ok(())
}
