//! A cluster from any way of founding serves, and still compares its entries.

use std::time::Duration;

use crate::run::Result;
use crate::world::{TENANT_KEYS, World};
use crate::{runner, wait};

const PATIENCE: Duration = Duration::from_secs(90);
const ENTRY_COMPARISONS: &str = r#"dolmen_comparisons_total{subject="entries"}"#;

/// The setting has founded the cluster and replaced two members, and the fixture checks its health.
pub fn run(world: &World) -> Result<String> {
    let cluster = world.start(3, "cluster", &[])?;
    let key = format!("{TENANT_KEYS}key");
    world.run(&cluster, &["put", &key, "written"]).ok();
    world.run(&cluster, &["get", &key]).ok().names("written");
    if cluster.metric(0, ENTRY_COMPARISONS).is_none() {
        return runner::skip("this release does not count its comparisons");
    }
    // Members that compared nothing would raise no false alarm either.
    for member in 0..3 {
        wait::until(PATIENCE, || match cluster.metric(member, ENTRY_COMPARISONS) {
            Some(1.0..) => Ok(()),
            count => Err(format!("{ENTRY_COMPARISONS} of m{member} is {count:?}")),
        })?;
    }
    Ok("all members compare their entries".to_owned())
}
