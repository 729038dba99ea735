//! The shadow as a client of etcd: absences, restores of etcd, and users.

pub mod cost;
pub mod discovery;
pub mod kubernetes;
pub mod repositories;

use dolmen_harness::ports::{free, free_ports};
use serde_json::{Value, json};

use super::features::{moment, plan_and_apply};
use super::{Shadow, TIMEOUT, World, access, contains, ensure, has_members, refused, run_ctl};
use crate::member::{self, Cluster, Restored};
use crate::run::{self, Result};
use crate::wait;

const TLS: &str = "--cacert=ca.crt --cert=server.crt --key=server.key.insecure";

/// A client shadow that is not started. `endpoints` may be followed by flags.
fn shadow<'w>(world: &'w World, endpoints: &str, server_flags: &str) -> Shadow<'w> {
    let (scheme, tls) = if endpoints.contains(TLS) { ("https", TLS) } else { ("http", "") };
    let [url] = free().map(|address| format!("{scheme}://{address}"));
    let line = format!(
        "shadow --compare-interval=200ms --dial-timeout=30s --endpoints={endpoints} -- --listen-client-urls={url} {server_flags}"
    );
    Shadow { world, line, client: format!("{url} {tls}"), peer: String::new() }
}

/// The flag that names the repository, and the server's flags that write it.
fn backups(world: &World) -> Result<(String, String)> {
    let dir = world.dir().join("backups");
    run::make_dir(&dir)?;
    Ok((format!("--repo={}", dir.display()), format!("--backup-repo={} --backup-rpo=1s", dir.display())))
}

fn etcd_with_tls(world: &World, ports: &[u16], flags: &[&str]) -> Result<Cluster> {
    access::certificates(world)?;
    Cluster::start_at(&world.go_etcd(), ports, world.dir(), flags, Some(world.dir()))
}

fn keys(world: &World, endpoints: &str, revision: &Value) -> Result<Value> {
    let read = run_ctl(world, endpoints, &format!("get --from-key ! --rev={revision} -wjson"))?;
    Ok(serde_json::from_str::<Value>(&read).map_err(|error| error.to_string())?["kvs"].take())
}

fn revision(world: &World, endpoints: &str) -> Result<Value> {
    let read = wait::until(TIMEOUT, || world.json(&format!("ctl --endpoints={endpoints} get none")))?;
    Ok(read["header"]["revision"].clone())
}

fn compact(world: &World, endpoints: &str) -> Result {
    run_ctl(world, endpoints, &format!("compaction {}", revision(world, endpoints)?)).map(drop)
}

/// Compares all keys with etcd's, and returns a report without problems that has come as far.
fn equals(shadow: &Shadow, endpoints: &str) -> Result<Value> {
    let (world, at) = (shadow.world, revision(shadow.world, endpoints)?);
    let (theirs, own) = (keys(world, endpoints, &at)?, wait::until(TIMEOUT, || keys(world, &shadow.client, &at))?);
    ensure(theirs.is_array() && theirs == own, format!("the keys differ at revision {at}"))?;
    compared_to(shadow, &at)
}

fn compared_to(shadow: &Shadow, at: &Value) -> Result<Value> {
    let compared = |report: &Value| report["revision"].as_str().and_then(|revision| revision.parse().ok());
    shadow.report_when(|report| report["problems"] == json!([]) && compared(report) >= at.as_i64())
}

fn count(report: &Value, list: &str, expected: usize) -> Result {
    ensure(report[list].as_array().map(Vec::len) == Some(expected), format!("expected {expected} {list}: {report}"))
}

/// Starts etcd from the backups, once they have `revision`. Also returns the warnings of the restore.
fn restore(world: &World, repository: &str, revision: &Value) -> Result<(Cluster, String)> {
    wait::until(TIMEOUT, || world.text(&format!("restore {repository} --to-rev={revision} --plan")))?;
    let (restored, dir) = (Restored::new()?, format!("restored-{revision}"));
    let Restored { name, peer } = &restored;
    let output = run::output(&mut world.command(&format!(
        "restore {repository} latest --data-dir={dir} --name={name} --initial-cluster={name}={peer} \
         --initial-advertise-peer-urls={peer}"
    )))?;
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure(output.status.success(), &warnings)?;
    Ok((Cluster::start_on(&world.go_etcd(), &world.dir().join(dir), &restored)?, warnings))
}

/// History, undo, leases and backups, across an absence in which etcd compacts.
pub fn absence(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &[])?;
    let (endpoint, (repository, flags)) = (etcd.endpoints(), backups(world)?);
    let ctl = |lines: &[&str]| lines.iter().try_for_each(|line| run_ctl(world, &endpoint, line).map(drop));
    let post = |path, body: &str| contains(&member::post(&endpoint, path, body).unwrap_or_default(), "200 OK");
    // Several pages, whose order is not that of their revisions.
    (0..60).try_for_each(|n| post("/v3/kv/put", &format!(r#"{{"key":"b{:03}"}}"#, n * 7 % 50)))?;
    post("/v3/lease/grant", r#"{"ID":1,"TTL":900}"#)?;
    ctl(&["put /leased 1 --lease=1", "put /vanishes precious", "put /again 1", "put /deleted early"])?;
    let (shadow, before) = (shadow(world, &endpoint, &flags), revision(world, &endpoint)?);
    let mut process = shadow.start()?;
    count(&equals(&shadow, &endpoint)?, "gaps", 0)?;
    ensure(revision(world, &endpoint)? == before, "the shadow has written to etcd")?;
    has_members(world, &etcd, 1)?;
    for line in ["compaction 2", "user add a:b", "lease keep-alive --once 1"] {
        refused(shadow.ctl(line), "not supported")?;
    }

    ctl(&["put /changed old"])?;
    let time = shadow.ctl("get /changed").map(|_| moment())?;
    ctl(&["del /deleted", "put /changed new"])?;
    compact(world, &endpoint)?;
    wait::until(TIMEOUT, || refused(shadow.ctl(&format!("get /deleted --rev={before}")), "compacted"))?;
    let seen = revision(world, &shadow.client)?.as_i64().ok_or("no revision")?;
    wait::until(TIMEOUT, || world.text(&format!("restore {repository} --to-rev={seen} --plan")))?;
    process.kill();
    ctl(&["put /vanishes unseen", "del /vanishes", "del /again", "put /again 2", "put /brief 1", "del /brief"])?;
    compact(world, &endpoint)?;
    let in_gap = moment();
    // A start without etcd must not give the old keys a new time in the archive.
    etcd.kill();
    self::shadow(world, &endpoint, &flags).start()?.stop(TIMEOUT)?;
    etcd.restart()?;
    refused(world.text(&Shadow::learner(world, &etcd, "").line), "without --peer-url")?;
    process = shadow.start()?;
    let (report, gap) =
        (equals(&shadow, &endpoint)?, json!({"after": seen.to_string(), "before": (seen + 6).to_string()}));
    ensure(report["gaps"] == json!([gap]), &report)?;
    refused(shadow.ctl(&format!("get /again --at=rev:{}", seen + 2)), "has missed")?;
    contains(&shadow.ctl("undo")?, "missed by the shadow")?;
    for (key, is_missed) in [("/vanishes", true), ("/deleted", false)] {
        let plan = run::output(&mut world.command(&format!("undo {key} --endpoints={}", shadow.client)))?;
        let warnings = String::from_utf8_lossy(&plan.stderr);
        ensure(warnings.contains("the shadow missed deletion") == is_missed, format!("undo {key}: {warnings}"))?;
    }
    for (key, at, value) in
        [("/vanishes", "", "precious"), ("/deleted", "", "early"), ("/changed", &format!("--exact --at={time}"), "old")]
    {
        plan_and_apply(&shadow, &format!("undo {key} {at}"))?;
        contains(&run_ctl(world, &endpoint, &format!("get {key}"))?, value)?;
    }

    let last = revision(world, &endpoint)?;
    let (copy, _) = restore(world, &repository, &last)?;
    ensure(keys(world, &copy.endpoints(), &json!(0))? == keys(world, &endpoint, &last)?, "the backup differs")?;
    let lease = run_ctl(world, &copy.endpoints(), "lease timetolive 1 --keys")?;
    contains(&lease, "TTL(900s)").and(contains(&lease, "/leased"))?;
    refused(world.text(&format!("restore {repository} --at={in_gap} --plan")), &format!("revision {seen}"))?;
    world.text(&format!("backup verify {repository} --all"))?;

    etcd.kill();
    process.kill();
    let _process = shadow.start()?;
    refused(shadow.ctl("get /again"), "not up to date")?;
    contains(&shadow.ctl(&format!("get /vanishes --at=rev:{seen}"))?, "precious")?;
    refused(world.text(&format!("shadow report --endpoints={}", shadow.client)), "does not follow etcd")
}

/// Kills the shadow while it stores a copy, of a store that is too large to be compared whole.
pub fn interrupted_copy(world: &World) -> Result {
    let etcd = world.start_etcd(1, "", &[])?;
    let (endpoint, [metrics]) = (etcd.endpoints(), free());
    let shadow = shadow(world, &endpoint, &format!("--listen-metrics-urls=http://{metrics}"));
    let fill = format!("put --endpoints {endpoint} --total 800 --clients 8 --value-size 100000");
    for gaps in 0..2 {
        run_ctl(world, &endpoint, "put vanishes 1")?;
        let before = revision(world, &endpoint)?.as_f64().ok_or("no revision")?;
        cost::load(&crate::runner::load_program(), &fill)?;
        compact(world, &endpoint)?;
        let (mut process, mut reached) = (shadow.spawn()?, 0.0);
        process.wait_until(TIMEOUT, || {
            let page = member::get(&metrics.to_string(), "/metrics").unwrap_or_default();
            let line = page.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_current_revision "));
            reached = line.and_then(|revision| revision.parse().ok()).unwrap_or(0.0);
            reached > before
        })?;
        process.kill();
        println!("killed after {} of 800 keys", reached - before);
        run_ctl(world, &endpoint, "del vanishes")?;
        for _ in 0..2 {
            let _process = shadow.start()?;
            let report = compared_to(&shadow, &revision(world, &endpoint)?)?;
            let read = |at: &str| {
                run::output(&mut world.command(&format!("ctl --endpoints={at} --command-timeout=60s get --from-key !")))
            };
            let (theirs, own) = (read(&endpoint)?.stdout, read(&shadow.client)?.stdout);
            ensure(theirs.len() > 80_000_000 && theirs == own, "the keys differ")?;
            count(&report, "gaps", gaps).and(count(&report, "earlier_timelines", 0))?;
        }
    }
    Ok(())
}

/// etcd returns to an earlier state with the same ID, and stays behind the shadow, overtakes it, or also compacts.
pub fn restored_etcd(world: &World) -> Result {
    let mut etcd = world.start_etcd(1, "", &[])?;
    let (endpoint, saved, (repository, flags)) = (etcd.endpoints(), world.dir().join("saved"), backups(world)?);
    run_ctl(world, &endpoint, "put key saved")?;
    etcd.stop();
    run::copy_tree(etcd.data(0), &saved)?;
    etcd.restart()?;
    let shadow = shadow(world, &endpoint, &flags);
    let mut process = shadow.start()?;
    for (round, writes) in [0, 3, 9].into_iter().enumerate() {
        run_ctl(world, &endpoint, "put key lost")?;
        count(&equals(&shadow, &endpoint)?, "earlier_timelines", round)?;
        wait::until(TIMEOUT, || shadow.ctl("backup now"))?;
        if writes > 0 {
            process.kill();
        }
        etcd.kill();
        run::remove(etcd.data(0)).and_then(|()| run::copy_tree(&saved, etcd.data(0)))?;
        etcd.restart()?;
        (0..writes).try_for_each(|_| run_ctl(world, &endpoint, "put other 1").map(drop))?;
        if round == 2 {
            compact(world, &endpoint)?;
        }
        if writes > 0 {
            process = shadow.start()?;
        }
        contains(&wait::until(TIMEOUT, || shadow.ctl("get key"))?, "saved")?;
        wait::until(TIMEOUT, || shadow.ctl("backup now"))?;
        // Only the operator knows which timeline is wanted.
        refused(world.text(&format!("restore {repository} latest --plan")), "timeline")?;
        let report = shadow.report_when(|report| report["problems"].to_string().contains("timeline conflict"))?;
        let problems = report["problems"].to_string();
        let own = problems.split(' ').skip_while(|word| *word != "choose").nth(1).ok_or(problems.as_str())?;
        world.text(&format!("utl backup timeline choose {own} {repository}"))?;
        wait::until(TIMEOUT, || shadow.ctl("backup now"))?;
    }
    let report = equals(&shadow, &endpoint)?;
    count(&report, "earlier_timelines", 3)?;
    let first = world.dir().join(report["earlier_timelines"][0].as_str().unwrap_or_default());
    let earlier = Cluster::start_on(&world.server, &first, &Restored::new()?)?;
    contains(&run_ctl(world, &earlier.endpoints(), "get key")?, "lost")
}

/// Mutual TLS and users: the shadow admits whom etcd admits, and a restored etcd is closed to everybody else.
pub fn users(world: &World) -> Result {
    let ports = free_ports(3)?;
    let etcd = etcd_with_tls(world, &ports, &["--bcrypt-cost=4"])?;
    let (anonymous, (repository, flags)) = (format!("https://{} {TLS}", etcd.client(0)), backups(world)?);
    let setup =
        "user add root:pw,user add guest:pw,role add r,role grant-permission r read open,user grant-role guest r";
    for line in setup.split(',').chain(["put open visible", "auth enable"]) {
        run_ctl(world, &anonymous, line)?;
    }
    refused(world.text(&shadow(world, &format!("{anonymous} --user=guest:pw"), "").line), "the role root")?;
    let root = format!("{anonymous} --user=root:pw");
    for flag in ["", "--passwords-from-blocking-snapshot"] {
        let mut shadow = shadow(world, &format!("{root} {flag}"), &flags);
        let (_process, port) = (shadow.start()?, shadow.client.clone());
        shadow.client += " --user=root:pw";
        equals(&shadow, &root)?;
        shadow.ctl("put closed secret")?;
        let report = equals(&shadow, &root)?;
        ensure(report["lacks_passwords"] == flag.is_empty(), &report)?;
        contains(&run_ctl(world, &port, "--user=guest:pw get open")?, "visible")?;
        for line in ["get open", "--user=guest:pw get closed", "--user=guest:pw put open 1"] {
            refused(run_ctl(world, &port, line), "permission denied")?;
        }
        refused(run_ctl(world, &port, "--user=guest:wrong get open"), "authentication failed")?;
        let metrics = member::get(&format!("127.0.0.1:{}", ports[2]), "/metrics").ok_or("no metrics")?;
        let snapshots =
            metrics.lines().find(|line| line.starts_with("grpc_server_started_total{grpc_method=\"Snapshot"));
        ensure(snapshots.is_none_or(|line| line.ends_with(" 0")) == flag.is_empty(), format!("{snapshots:?}"))?;

        let (copy, warnings) = restore(world, &repository, &revision(world, &root)?)?;
        let ctl = |line| run_ctl(world, &copy.endpoints(), line);
        ensure(warnings.contains("lacks the passwords") == flag.is_empty(), &warnings)?;
        refused(ctl("get closed"), "user name is empty")?;
        contains(&ctl("--user=root:pw get closed")?, "secret")?;
        if flag.is_empty() {
            refused(ctl("--user=guest:pw get open"), "authentication failed")?;
        } else {
            contains(&ctl("--user=guest:pw get open")?, "visible")?;
            run_ctl(world, &root, "user revoke-role guest r")?;
            wait::until(TIMEOUT, || refused(run_ctl(world, &port, "--user=guest:pw get open"), "permission denied"))?;
        }
    }
    Ok(())
}

/// Authentication is turned on beside a shadow that cannot log in.
pub fn locked_out(world: &World) -> Result {
    let etcd = world.start_etcd(1, "", &["--bcrypt-cost=4"])?;
    let (endpoint, (repository, flags)) = (etcd.endpoints(), backups(world)?);
    let (root, mut shadow) = (format!("{endpoint} --user=root:pw"), shadow(world, &endpoint, &flags));
    let mut process = shadow.start()?;
    wait::until(TIMEOUT, || shadow.ctl("backup now"))?;
    for line in ["user add root:pw", "auth enable", "--user=root:pw put secret 1"] {
        run_ctl(world, &endpoint, line)?;
    }
    wait::until(TIMEOUT, || refused(shadow.ctl("get secret --consistency=s"), "user name is empty"))?;
    process.stop(TIMEOUT)?;
    let plan = run::output(&mut world.command(&format!("restore {repository} latest --plan")))?;
    contains(&String::from_utf8_lossy(&plan.stderr), "lacks the passwords")?;
    shadow.line = shadow.line.replace(&endpoint, &root);
    shadow.client += " --user=root:pw";
    let _process = shadow.start()?;
    equals(&shadow, &root).map(drop)
}

/// How many calls of a method a member has received.
fn calls(endpoint: &str, method: &str) -> Result<u64> {
    let page = member::get(endpoint, "/metrics").ok_or("no metrics")?;
    let series = format!("grpc_server_started_total{{grpc_method=\"{method}\"");
    let line = page.lines().find(|line| line.starts_with(&series));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).ok_or(series)
}

/// etcd hashes and logs each wrong password.
pub fn changed_password(world: &World) -> Result {
    let etcd = world.start_etcd(1, "", &["--bcrypt-cost=4"])?;
    let endpoint = etcd.endpoints();
    ["user add root:pw", "auth enable"].iter().try_for_each(|line| run_ctl(world, &endpoint, line).map(drop))?;
    let mut process = shadow(world, &format!("{endpoint} --user=root:pw"), "").start()?;
    let change = |old: &str, new: &str| {
        let file = world.dir().join("password");
        run::write(&file, &format!("{new}\n"))?;
        let line = format!("ctl --endpoints={endpoint} --user=root:{old} user passwd root --interactive=false");
        let status = world.command(&line).stdin(std::fs::File::open(file).map_err(|it| it.to_string())?).status();
        ensure(status.is_ok_and(|status| status.success()), line)
    };
    change("pw", "new")?;
    process.wait_for_log(TIMEOUT, "start the shadow with the current password")?;
    let before = calls(&endpoint, "Authenticate")?;
    std::thread::sleep(std::time::Duration::from_secs(10));
    let logins = calls(&endpoint, "Authenticate")? - before;
    ensure(logins < 8, format!("{logins} logins in ten seconds"))?;
    change("new", "pw")?;
    wait::until(TIMEOUT, || ensure(process.log().matches("the shadow follows etcd").count() > 1, "it has not resumed"))
}

/// A write through the shadow does not ask etcd for its revision, and so does not wait for the copy of the one before.
pub fn relayed_writes(world: &World) -> Result {
    let etcd = world.start_etcd(1, "", &[])?;
    let endpoint = etcd.endpoints();
    let shadow = shadow(world, &format!("{endpoint} --compare-interval=1h"), "");
    let (_process, before) = (shadow.start()?, calls(&endpoint, "Range")?);
    let address = shadow.client.trim().trim_start_matches("http://");
    for _ in 0..300 {
        contains(&member::post(address, "/v3/kv/put", r#"{"key":"a2V5"}"#).unwrap_or_default(), "200 OK")?;
    }
    let reads = calls(&endpoint, "Range")? - before;
    ensure(reads < 200, format!("300 writes took {reads} reads"))
}

/// A member of 3.5 puts requests into the log that crash those of 3.4.
pub fn during_upgrade(world: &World) -> Result {
    let mut etcd = world.start_etcd(3, "", &[])?;
    let (old, upgraded) = (etcd.client(1).to_owned(), etcd.client(0).to_owned());
    wait::until(TIMEOUT, || contains(&member::get(&upgraded, "/version").unwrap_or_default(), "\"3.4.0"))?;
    etcd.stop_one(0);
    etcd.set_program_of(0, &crate::go::GoBinary::Etcd3516.build()?);
    etcd.restart()?;
    run_ctl(world, &old, "user add root:pw")?;
    let shadow = shadow(world, &upgraded, "");
    let _process = shadow.start()?;
    run_ctl(world, &old, "put key 1")?;
    equals(&shadow, &old)?;
    ensure((0..3).all(|member| etcd.runs(member)), "a member has crashed")
}

/// An endpoint of another cluster is refused. If it only answers later, it gets no writes.
pub fn wrong_endpoints(world: &World) -> Result {
    let (etcd, mut other) = (world.start_etcd(1, "", &[])?, world.start_etcd(1, "other", &[])?);
    let (right, wrong) = (etcd.endpoints(), other.endpoints());
    let start = |endpoints: &str| world.text(&shadow(world, endpoints, "").line);
    refused(start(&format!("{right},{wrong}")), "correct --endpoints")?;
    refused(start(&format!("{right} --data-dir=m0/member")), "a member that is no shadow")?;
    other.kill();
    let both = shadow(world, &format!("{right},{wrong}"), "");
    let mut process = both.start()?;
    other.restart()?;
    refused(start(&format!("{} --data-dir=second", both.client)), "is a shadow")?;
    (0..6).try_for_each(|_| both.ctl("put key 1").map(drop))?;
    ensure(revision(world, &right)? == 7, "writes have gone to the other cluster")?;
    process.kill();
    refused(start(&wrong), "correct --endpoints")
}
