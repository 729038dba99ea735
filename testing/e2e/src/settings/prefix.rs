//! The caller of a setting deletes a key of its own prefix, reads its past, and brings it back.

use dolmen_harness::setting::Value;

use crate::member::Cluster;
use crate::run::Result;
use crate::world::{TENANT_KEYS, World};

const FOREIGN: &str = "/other/key";

struct Deletion {
    cluster: Cluster,
    key: String,
    /// The flag that selects the revision before it.
    before: String,
}

impl Deletion {
    /// After its compaction, only the history has the key.
    fn make(world: &World) -> Result<Self> {
        let cluster = world.start(3, "cluster", &[])?;
        let all = cluster.endpoints();
        let key = format!("{TENANT_KEYS}key");
        world.ctl(&all, &["put", FOREIGN, "confidential"])?;
        world.run(&cluster, &["put", &key, "precious"]).ok();
        let before = format!("--at=rev:{}", world.revision(&all)?);
        world.run(&cluster, &["del", &key]).ok();
        world.ctl(&all, &["compaction", &world.revision(&all)?])?;
        Ok(Self { cluster, key, before })
    }
}

/// A tenant reads its own past, and nobody else's.
pub fn history(world: &World) -> Result<String> {
    let Deletion { cluster, key, before } = Deletion::make(world)?;
    // A balancer has three members to choose from.
    for _ in 0..3 {
        world.run(&cluster, &["get", &key, &before]).ok().names("precious");
        let changes = world.run(&cluster, &["history", &key]).ok();
        assert_eq!(changes.stdout.matches(&key).count(), 2, "{changes:#?}");
    }
    for line in [&["get", FOREIGN][..], &["get", FOREIGN, &before], &["history", FOREIGN]] {
        let outcome = world.run(&cluster, line);
        if world.setup.setting.has(Value::Tenant) {
            outcome.exits(1).names("permission denied").omits("confidential");
        } else {
            outcome.ok().names(FOREIGN);
        }
    }
    Ok("the deleted value was read three times".to_owned())
}

/// A tenant also gets the permission for undo's records, as the manual says.
pub fn undo(world: &World) -> Result<String> {
    let Deletion { cluster, key, .. } = Deletion::make(world)?;
    if world.setup.setting.has(Value::Tenant) {
        let grant = ["role", "grant-permission", "tenant", "--prefix", "readwrite", "dolmen/undo/"];
        world.ctl(&cluster.endpoints(), &grant)?;
    }
    let undo = ["undo", "--prefix", TENANT_KEYS];
    let plan = world.run(&cluster, &undo).ok().names(&key).omits(FOREIGN);
    world.run(&cluster, &[&undo[..], &["--apply", "--plan-hash", plan.value_of("--plan-hash")]].concat()).ok();
    world.run(&cluster, &["get", &key]).ok().names("precious");
    Ok("the key is back".to_owned())
}
