//! Requests that members refuse or do not answer, and that doctor itself causes no refusal.

use serde_json::json;

use super::access::enable_users;
use super::conditions::PAGE;
use super::{Ctl, Suite, ensure};
use crate::run::{self, Result};
use crate::settings::PASSWORD;

pub fn run(suite: &Suite) -> Result {
    failures(suite)?;

    let mut etcd = suite.prepare_empty(1, &["--max-request-bytes=1000"])?;
    etcd.set_program(&suite.etcd()?);
    etcd.restart()?;
    refused(3, || suite.put(etcd.client(0), "large", 3000))?;
    suite.fault("large requests on etcd", &suite.ctl(etcd.client(0)), "warn clients.failures", "--max-request-bytes");
    Ok(())
}

fn refused<T>(times: usize, request: impl Fn() -> Result<T>) -> Result {
    ensure((0..times).all(|_| request().is_err()), "a request was accepted")
}

/// Each fault is more frequent than those before, so it comes first.
fn failures(suite: &Suite) -> Result {
    const FAILURES: &str = "warn clients.failures";
    let mut cluster = suite.start(2, &["--election-timeout=3000"])?;
    cluster.leave_unhealthy("it loses its quorum");
    let (address, ctl) = (&cluster.client(0).to_owned(), suite.ctl(cluster.client(0)));
    (0..3).try_for_each(|_| suite.put(address, "/app/key", 3))?;
    ctl.run(&["compaction", &suite.world.revision(address)?])?;
    refused(3, || ctl.run(&["watch", "/app/key", "--rev=2"]))?;
    suite.fault("a loop on a compacted watch", &ctl, FAILURES, "compacted");
    (0..10).for_each(|_| drop(suite.world.get(address, "/v2/keys/app")));
    suite.fault("a client of the v2 API", &ctl, FAILURES, "v2");
    let grant = || suite.call(address, "lease/grant", &json!({"ID": 1, "TTL": 600}));
    grant().and_then(|()| refused(20, grant))?;
    suite.fault("any other error", &ctl, FAILURES, "lease already exists");

    cluster.kill_one(1);
    let ctl = suite.ctl_with(address, suite.world.connection_without_login());
    suite.eventually("a request that its client gives up is counted", || {
        refused(1, || ctl.run(&["put", "/slow/key", "v", "--command-timeout=1500ms"]))?;
        let page = suite.world.get(address, PAGE).unwrap_or_default();
        ensure(page.split('{').any(|it| it.contains("\"Timeout\"") && it.contains("/slow/")), page)
    });
    Ok(())
}

pub fn tenants(suite: &Suite) -> Result {
    let audit = suite.world.private_dir("audit")?.join("audit.log");
    let mut member = suite.start(1, &["--bcrypt-cost=4", &format!("--audit-log={}", audit.display())])?;
    let anonymous = suite.ctl(member.client(0));
    suite.put(member.client(0), "/blue/a", 3000)?;
    anonymous.run(&["quota", "set", "/blue/", "--bytes=1000"])?;
    enable_users(&anonymous)?;
    let [root, ann] = ["root", "ann"].map(|user| anonymous.with(&[&format!("--user={user}:{PASSWORD}")]));
    suite.fault("a full prefix", &root, "warn space.prefixes", "/blue/");
    refused(1, || root.run(&["put", "/blue/b", "v"]))?;
    suite
        .fault("a quota that refuses writes", &root, "warn clients.limits", "space")
        .and("the writer is named", |report| ensure(report.to_string().contains("user root, prefix /blue/"), report));
    for other in [&ann, &anonymous] {
        let report = other.report()?;
        suite.check("only root sees prefixes", ensure(!report.0.to_string().contains("blue"), report));
    }
    reader(suite, &root, &ann)?;
    member.stop();
    let log = run::read(&audit)?;
    suite.check("doctor is denied nothing", ensure(log.contains("login") && !log.contains("denied"), log));
    Ok(())
}

/// A user without the role root gets the checks of those keys that it may read.
fn reader(suite: &Suite, root: &Ctl, ann: &Ctl) -> Result {
    root.run(&["put", "/registry/namespaces/default", "{}"])?;
    root.run(&["put", "/registry/secrets/default/plain", "{}"])?;
    root.run(&["role", "add", "reader"])?;
    root.run(&["user", "grant-role", "ann", "reader"])?;
    for (prefix, findings) in [
        ("/registry/namespaces/", ["unknown kubernetes.secrets", "unknown kubernetes.events"]),
        ("/registry/secrets/", ["warn kubernetes.secrets", "unknown kubernetes.events"]),
        ("/registry/", ["pass kubernetes.events", "unknown space.hot_keys"]),
        ("", ["pass space.hot_keys", "pass clients.leases"]),
    ] {
        root.run(&["role", "grant-permission", "reader", "read", prefix, "--prefix"])?;
        for finding in findings {
            suite.finds(&format!("a reader of {prefix:?} -> {finding}"), ann, finding);
        }
    }
    Ok(())
}
