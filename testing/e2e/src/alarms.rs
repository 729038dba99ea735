//! The suite `alarms`: ordinary events beside etcd and earlier releases, which must not make a member call itself corrupt.

mod compaction;
mod releases;

use std::path::{Path, PathBuf};
use std::time::Duration;

use dolmen_harness::setting::Setting;

use crate::go::GoBinary;
use crate::run::Result;
use crate::runner::{self, Test};
use crate::world::World;
use crate::{options, upgrade};

const PATIENCE: Duration = Duration::from_secs(90);
/// The last release that hashed the founding entries, in which members may differ.
const RELEASE_0_6_0: &str = "35696a9b";

pub fn tests() -> Vec<Test> {
    let faulty = || upgrade::earlier_server(RELEASE_0_6_0);
    vec![
        Test::new("alarms::etcd-compaction", |server| compaction::of_emptied_store(&world(server, None)?)).in_ci(),
        with_release("upgrade-split", faulty, releases::upgrade_split),
        with_release("upgrade-outvoted", faulty, releases::upgrade_outvoted),
        with_release("rollback", upgrade::previous_server, releases::rollback),
    ]
}

/// It runs alone, because it may compile the earlier release.
fn with_release(name: &str, earlier: fn() -> Result<PathBuf>, scenario: fn(&World) -> Result) -> Test {
    let run = move |server: &Path| {
        if !runner::is_root() {
            return runner::skip("its own name server needs root");
        }
        scenario(&world(server, Some(&earlier()?))?)
    };
    Test::new(format!("alarms::{name}"), run).alone()
}

fn world(server: &Path, earlier: Option<&Path>) -> Result<World> {
    let etcd = options::ETCD.get().map_or_else(|| GoBinary::Etcd37.build(), Ok)?;
    World::in_setting(server, "alarms", Setting::default(), &etcd, earlier)
}
