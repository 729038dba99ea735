//! Three real members on loopback.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dolmen_harness::member::Cluster;
use dolmen_harness::run::{self, Result};
use dolmen_harness::wait;

const DOLMEN: &str = env!("CARGO_BIN_EXE_dolmen");
const PATIENCE: Duration = Duration::from_secs(60);

fn ctl(cluster: &Cluster, member: usize, line: &str) -> Result<String> {
    let mut command = Command::new(DOLMEN);
    command.args(["ctl", "--dial-timeout=60s", "--command-timeout=60s", "--endpoints", cluster.client(member)]);
    run::text(command.args(line.split(' ')))
}

fn leader(cluster: &Cluster) -> Result<usize> {
    wait::until(PATIENCE, || (0..3).find(|member| cluster.is_leader(*member)).ok_or_else(|| "no leader".to_owned()))
}

#[test]
fn acknowledged_writes_survive_a_kill_of_the_leader_and_then_of_all_members() -> Result {
    let dir = tempfile::tempdir().expect("a folder");
    let mut cluster = Cluster::start(Path::new(DOLMEN), 3, dir.path(), &[])?;
    let first = leader(&cluster)?;
    ctl(&cluster, first, "put /key/1 before")?;

    cluster.kill_one(first);
    ctl(&cluster, leader(&cluster)?, "put /key/2 after")?;

    cluster.kill();
    cluster.restart()?;
    for member in 0..3 {
        assert_eq!(ctl(&cluster, member, "get --prefix /key/ --print-value-only")?, "before\nafter\n");
    }
    Ok(())
}
