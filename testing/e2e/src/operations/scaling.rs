//! The steps of the pages on the gRPC proxy, read replicas, a standby and tenants.

use super::{Block, Etcd, Step, TIMEOUT, World};
use crate::run::Result;
use crate::wait;

const PROXY: Step = Step {
    page: "grpc-proxy.md",
    section: "Start it",
    commands: &["dolmen grpc-proxy", "dolmen ctl"],
    etcd: Etcd::Newest,
    before: serve,
    after: |world, _| has(world, "greeting", "hello"),
};

const TENANTS: Step = Step {
    page: "tls-and-auth.md",
    section: "Host several tenants",
    commands: &["dolmen "; 6],
    etcd: Etcd::Newest,
    before: |world, block| {
        world.tell("rm -r voter.etcd")?;
        serve(world, block)
    },
    after: the_tenant_is_confined,
};

pub(super) const STEPS: &[Step] = &[
    PROXY,
    Step {
        section: "Confine clients to a prefix",
        commands: &["dolmen grpc-proxy", "dolmen ctl", "dolmen ctl"],
        before: |_, _| Ok(()),
        after: |world, _| has(world, "shop/cart", "3"),
        ..PROXY
    },
    Step {
        section: "Member list",
        commands: &["dolmen grpc-proxy"],
        before: |_, _| Ok(()),
        after: |world, _| wait::until(TIMEOUT, || has(world, "proxies", &world.proxy_address())),
        ..PROXY
    },
    Step {
        page: "read-replicas.md",
        section: "Add one",
        commands: &["dolmen ctl", "dolmen --name r1", "dolmen ctl"],
        etcd: Etcd::Newest,
        before: |world, _| world.ask(&["del", "greeting"]).map(drop),
        after: a_learner_took_the_write,
    },
    Step {
        page: "read-replicas.md",
        section: "Keep a standby at a second site",
        commands: &["dolmen rescue", "dolmen --name r1"],
        etcd: Etcd::Newest,
        before: |world, _| world.stop(None).and_then(|()| world.stop_joined()),
        after: the_standby_serves_clients,
    },
    TENANTS,
    Step { commands: &["dolmen undo"; 2], before: two_tenants_write, after: one_tenant_is_rolled_back, ..TENANTS },
];

fn serve(world: &mut World, _: &Block) -> Result {
    world.start(
        "dolmen --name m1 --data-dir voter.etcd --listen-peer-urls http://127.0.0.1:2380 \
         --initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster m1=http://127.0.0.1:2380",
    )
}

/// The voter has `text` in a value below `prefix`.
fn has(world: &World, prefix: &str, text: &str) -> Result {
    let found = world.ask(&["get", "--prefix", prefix, "--print-value-only"])?;
    if found.contains(text) { Ok(()) } else { Err(format!("{prefix} has {found:?}, not {text:?}")) }
}

fn a_learner_took_the_write(world: &mut World, _: &Block) -> Result {
    has(world, "greeting", "hello")?;
    let list = world.ask(&["member", "list"])?;
    if list.lines().any(|line| line.contains(", r1, ") && line.ends_with(", true")) { Ok(()) } else { Err(list) }
}

fn the_standby_serves_clients(world: &mut World, _: &Block) -> Result {
    world.tell("dolmen ctl --endpoints http://10.0.1.1:2379 put site second")?;
    let found = world.tell("dolmen ctl --endpoints http://10.0.1.1:2379 get greeting")?;
    if found.contains("hello") { Ok(()) } else { Err(format!("the standby has {found:?}")) }
}

fn the_tenant_is_confined(world: &mut World, _: &Block) -> Result {
    world.ask(&["user", "add", "root:root"])?;
    world.ask(&["auth", "enable"])?;
    world.tell("dolmen ctl --user blue:a-secret put /tenants/blue/a good")?;
    let refusal = world.fails("dolmen ctl --user blue:a-secret put /tenants/red/a 1")?;
    world.ask(&["--user=root:root", "auth", "disable"])?;
    let is_confined = refusal.contains("permission denied") && world.said.contains("500 MB");
    if is_confined { Ok(()) } else { Err(format!("{refusal}{}", world.said)) }
}

fn two_tenants_write(world: &mut World, _: &Block) -> Result {
    let fields = world.ask(&["get", "/tenants/blue/a", "-w", "fields"])?;
    let revision = fields.lines().find_map(|line| line.strip_prefix("\"Revision\" : ")).ok_or("no revision")?;
    world.said = format!("--at rev:{revision}\n");
    let keys = ["/tenants/blue/a", "/tenants/blue/b", "/tenants/red/a"];
    keys.iter().try_for_each(|key| world.ask(&["put", key, "later"]).map(drop))
}

fn one_tenant_is_rolled_back(world: &mut World, _: &Block) -> Result {
    let found = world.ask(&["get", "--prefix", "/tenants/"])?;
    if found.trim_end() == "/tenants/blue/a\ngood\n/tenants/red/a\nlater" { Ok(()) } else { Err(found) }
}
