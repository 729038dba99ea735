//! The rolling ways back of `docs/guide/return-to-etcd.md`. The cluster takes writes whenever a member is down.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use super::{TIMEOUT, World, contains, ensure, run_ctl};
use crate::go::GoBinary;
use crate::hostile::disk::Small;
use crate::member::{self, Cluster};
use crate::run::{self, Result};
use crate::{operations, wait};

struct Rollout<'w> {
    world: &'w World,
    cluster: Cluster,
    written: usize,
}

impl Rollout<'_> {
    fn write(&mut self, member: usize) -> Result {
        self.written += 1;
        let put = format!("ctl --endpoints={} put key/{} value", self.cluster.client(member), self.written);
        wait::until(TIMEOUT, || self.world.text(&put)).map(drop)
    }

    fn replace(&mut self, member: usize, program: &Path, export: bool) -> Result {
        self.write(member)?;
        self.cluster.stop_one(member);
        self.write((member + 1) % 3)?;
        if export {
            let data = self.cluster.data(member);
            self.world.text(&format!("utl export --data-dir=m{member} --to=export"))?;
            run::remove(data)?;
            std::fs::rename(self.world.dir().join("export"), data).map_err(|error| error.to_string())?;
        }
        self.cluster.set_program_of(member, program);
        self.cluster.restart().map(drop)
    }

    fn wait_for_storage(&self, version: &str) -> Result {
        let reported = |member| member::get(self.cluster.client(member), "/version").unwrap_or_default();
        let wanted = format!(r#""storage":"{version}.0""#);
        wait::until(TIMEOUT, || (0..3).try_for_each(|member| contains(&reported(member), &wanted)))
    }

    fn downgrade(&mut self, version: &str, program: &Path, export: bool) -> Result {
        // The previous downgrade ends a few seconds after its last member was replaced.
        wait::until(TIMEOUT, || {
            run_ctl(self.world, &self.cluster.endpoints(), &format!("downgrade enable {version}"))
        })?;
        self.wait_for_storage(version)?;
        (0..3).try_for_each(|member| self.replace(member, program, export))?;
        self.check()
    }

    /// All members have all writes, and the same hash.
    fn check(&self) -> Result {
        for member in 0..3 {
            let keys = run_ctl(self.world, self.cluster.client(member), "get key/ --prefix --keys-only")?;
            ensure(keys.split_whitespace().count() == self.written, keys)?;
        }
        let hashes = run_ctl(self.world, &self.cluster.endpoints(), "endpoint hashkv")?;
        ensure(hashes.lines().map(|line| line.split(',').nth(1)).collect::<BTreeSet<_>>().len() == 1, &hashes)
    }
}

pub fn to_3_6(world: &World) -> Result {
    let mut rollout = Rollout { world, cluster: world.start(3, "", &[])?, written: 0 };
    rollout.wait_for_storage("3.7")?;
    rollout.downgrade("3.6", &world.go_etcd(), true)
}

/// One member and back, then all members and back.
pub fn to_3_5(world: &World) -> Result {
    let mut rollout = Rollout { world, cluster: world.start_etcd(3, "", &[])?, written: 0 };
    rollout.replace(0, &world.server, false)?;
    rollout.replace(0, &world.go_etcd(), true)?;
    rollout.check()?;
    (0..3).try_for_each(|member| rollout.replace(member, &world.server, false))?;
    rollout.wait_for_storage("3.7")?;
    rollout.downgrade("3.6", &GoBinary::Etcd36.build()?, true)?;
    rollout.downgrade("3.5", &world.go_etcd(), false)
}

/// The page's commands, where the data directory is a mount point, and its owner may write nowhere else.
pub fn on_a_dedicated_disk(world: &World) -> Result {
    let Some(_disk) = Small::mount(&world.dir().join("m0"))? else {
        run::skip("the way back on a dedicated disk", "this user may not mount a file system");
        return Ok(());
    };
    let mut cluster = world.start(1, "", &[])?;
    run_ctl(world, &cluster.endpoints(), "put key kept")?;
    cluster.stop();
    let blocks = operations::blocks(&run::read(&run::root().join("docs/guide/return-to-etcd.md"))?);
    let line = blocks.first().ok_or("the page has no commands")?.line("runuser")?;
    let line = line.trim_end_matches(" && systemctl enable --now etcd");
    let line = line.replace("-u etcd -- dolmen", "-u nobody -- ./dolmen").replace("/var/lib/etcd/default", "m0");
    std::fs::copy(world.dolmen(), world.dir().join("dolmen")).map_err(|error| error.to_string())?;
    let script =
        format!("PATH=$PATH:/usr/sbin; chmod 755 . && chown -R nobody m0 && {line} >&2 && find m0 ! -user nobody");
    let foreign = run::text(Command::new("sh").args(["-c", &script]).current_dir(world.dir()))?;
    ensure(foreign.is_empty(), format!("etcd's user does not own {foreign}"))?;
    cluster.set_program(&world.go_etcd());
    cluster.restart()?;
    contains(&run_ctl(world, &cluster.endpoints(), "get key")?, "kept")
}
