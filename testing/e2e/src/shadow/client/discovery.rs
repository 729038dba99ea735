//! How commands find a shadow. The folder `host` stands for the machine's files.

use std::os::unix::fs::PermissionsExt;

use dolmen_harness::ports::free_ports;

use super::{TLS, equals, etcd_with_tls, shadow};
use crate::run::{self, Result};
use crate::runner;
use crate::shadow::{TIMEOUT, World, contains, ensure, refused, run_ctl};
use crate::wait;

const USED: &str = "Using the shadow at ";

/// All that a command prints, whatever its exit code.
fn said(world: &World, line: &str) -> Result<String> {
    let output = run::output(&mut world.command(line))?;
    Ok(String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned())
}

fn is_not_used(world: &World, line: &str, reason: &str) -> Result {
    let text = said(world, line)?;
    ensure(!text.contains(USED), format!("{line}: {text}")).and(contains(&text, reason))
}

/// Describes the machine's member.
fn set_up(world: &World, url: &str) -> Result {
    let tls = "ETCD_TRUSTED_CA_FILE=ca.crt\nETCD_CERT_FILE=server.crt\nETCD_KEY_FILE=server.key.insecure";
    let tls = tls.replace('=', "=/../");
    run::write(&world.dir().join("host/etc/etcd.env"), &format!("ETCD_ADVERTISE_CLIENT_URLS={url}\n{tls}\n"))
}

/// Needs a network namespace, because commands without flags try etcd's default port.
pub fn without_flags(world: &World) -> Result {
    if !runner::is_root() {
        return runner::skip("a network namespace needs root");
    }
    ["host/etc", "host/run"].iter().try_for_each(|dir| run::make_dir(&world.dir().join(dir)))?;
    let mut etcd = etcd_with_tls(world, &free_ports(3)?, &[])?;
    let url = format!("https://{}", etcd.client(0));
    let endpoint = format!("{url} {TLS}");
    let first = shadow(world, &endpoint, &super::backups(world)?.1);
    let mut process = first.start()?;
    ["put kept 1", "put lost precious", "del lost"]
        .iter()
        .try_for_each(|line| run_ctl(world, &endpoint, line).map(drop))?;
    super::compact(world, &endpoint)?;
    equals(&first, &endpoint)?;
    // So far, the machine has no cluster of its own.
    world.text("shadow report")?;
    refused(world.text("undo lost --apply --plan-hash=0"), "to write through the shadow")?;
    let unreadable = world.dir().join("host/etc/etcd.env");
    run::make_dir(&unreadable)?;
    world.text("shadow report")?;
    run::remove(&unreadable)?;

    set_up(world, &url)?;
    let port = first.client.replace(TLS, "");
    commands(world, &url, &port)?;
    contains(&run_ctl(world, &endpoint, "get lost")?, "precious")?;

    let mut second = shadow(world, &format!("{endpoint} --data-dir=second"), "").start()?;
    refused(world.text("undo"), "several shadows")?;
    second.kill();
    contains(&said(world, "undo")?, USED)?;

    let records = world.dir().join("host/run/dolmen-shadow-root");
    let chmod = |mode| std::fs::set_permissions(&records, PermissionsExt::from_mode(mode)).map_err(|it| it.to_string());
    chmod(0o777)?;
    is_not_used(world, "shadow report", "is no shadow")?;
    chmod(0o755)?;

    let mut other = world.start_etcd(1, "other", &[])?;
    set_up(world, &format!("http://{}", other.client(0)))?;
    is_not_used(world, "undo --dial-timeout=30s", "another cluster")?;
    other.kill();
    is_not_used(world, "undo --command-timeout=1s", "not known to be this cluster")?;

    set_up(world, &url)?;
    etcd.kill();
    is_not_used(world, "undo --command-timeout=3s", "it is behind etcd")?;
    refused(world.text("shadow report"), "does not follow etcd")?;
    wait::until(TIMEOUT, || refused(world.text("backup status"), "may be behind"))?;
    process.stop(TIMEOUT)?;
    is_not_used(world, "shadow report --command-timeout=1s", "check that the shadow runs")
}

/// Which commands go to the shadow at `port`, and which stay with etcd at `url`.
fn commands(world: &World, url: &str, port: &str) -> Result {
    let named = format!("history lost --endpoints={port}");
    for line in ["undo", "history lost --cacert=ca.crt", "restore points", "backup now", "shadow report", &named] {
        world.text(line)?;
        contains(&said(world, line)?, USED)?;
    }
    run_ctl(world, &format!("{url} {TLS}"), "snapshot save saved.db")?;
    for line in ["doctor --quick", "rescue", "undo --from=saved.db", "space"] {
        is_not_used(world, line, &format!("Using {url} from"))?;
    }
    is_not_used(world, &format!("undo --endpoints={url}"), "etcd's endpoints were given")?;
    for flag in [format!("--endpoints={url}"), url.replace("https://", "--endpoints="), "--cacert=ca.crt".into()] {
        world.text(&format!("undo list {flag}"))?;
    }
    let elsewhere = said(world, "undo list --endpoints=https://127.0.0.1:1 -wnone")?;
    ensure(!elsewhere.contains("Using"), elsewhere)?;
    let plan = world.json("undo lost")?;
    let hash = plan["plan_hash"].as_str().ok_or_else(|| plan.to_string())?;
    world.text(&format!("undo lost --apply --plan-hash={hash}")).map(drop)
}
