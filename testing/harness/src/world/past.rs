//! What a cluster has been through before its scenario begins: its origin, its age, and the creation of its users.

use std::process::Command;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::{World, founding};
use crate::member::{Cluster, free_ports};
use crate::run::{self, Result};
use crate::setting::Value;
use crate::wait;

/// The prefix of the keys that the past leaves, except for one with a lease.
pub const PAST_KEYS: &str = "~past/";
/// The only prefix that the caller `tenant` may read and write.
pub const TENANT_KEYS: &str = "/tenant/";
/// Of all users.
pub const PASSWORD: &str = "a-password-of-the-setting";
/// The user and the role of the caller `tenant`.
pub const TENANT: &str = "tenant";

const PATIENCE: Duration = Duration::from_secs(90);
const WRITES: usize = 60;

/// These let a cluster age in seconds.
const FLAGS: [(&str, &str); 6] = [
    ("--heartbeat-interval", "30"),
    ("--election-timeout", "300"),
    ("--snapshot-count", "20"),
    ("--snapshot-catchup-entries", "10"),
    ("--strict-reconfig-check", "false"),
    ("--bcrypt-cost", "4"),
];

struct Past<'a> {
    world: &'a World,
    cluster: &'a mut Cluster,
    count: usize,
}

/// Gives the first `count` members their data, and leaves them stopped. The next start imports or upgrades it.
pub fn create(world: &World, cluster: &mut Cluster, count: usize) -> Result {
    let setting = world.setup.setting;
    if count == 0 || setting.has(Value::Founded) && setting.has(Value::New) && !setting.has_users() {
        return Ok(());
    }
    if count == founding::FOUNDERS && Value::FOUNDINGS.iter().any(|way| setting.has(*way)) {
        founding::found_and_replace(world, cluster)?;
    } else if setting.has(Value::Migrated) {
        cluster.set_program(&world.go_etcd());
    } else if setting.has(Value::Upgraded) {
        cluster.set_program(&world.previous_release());
    }
    for member in 0..count {
        FLAGS.iter().for_each(|(name, value)| cluster.set_flag(member, name, value));
    }
    let mut past = Past { world, cluster, count };
    past.start()?;
    past.ctl(&format!("put {PAST_KEYS}first 1"))?;
    if setting.has_users() {
        past.enable_users()?;
    }
    if setting.has(Value::Aged) {
        past.age()?;
    }
    if setting.has(Value::Restored) { past.restore() } else { past.stop() }?;
    for member in 0..count {
        FLAGS.iter().for_each(|(name, _)| cluster.remove_flag(member, name));
    }
    cluster.set_program(&world.server);
    Ok(())
}

impl Past<'_> {
    fn start(&mut self) -> Result {
        (0..self.count).try_for_each(|member| self.cluster.spawn_one(member))?;
        (0..self.count).try_for_each(|member| self.cluster.wait_one(member))
    }

    /// Stops the members once all have caught up. The leader is last, or etcd would wait for a successor.
    fn stop(&mut self) -> Result {
        (0..self.count).try_for_each(|member| self.cluster.wait_one(member))?;
        let mut members: Vec<usize> = (0..self.count).collect();
        members.sort_by_cached_key(|member| self.cluster.is_leader(*member));
        members.into_iter().for_each(|member| self.cluster.stop_one(member));
        Ok(())
    }

    /// Repeats a command until it succeeds, or says that an earlier attempt has.
    fn ctl(&self, line: &str) -> Result<String> {
        const REPEATED: [&str; 3] = ["already exists", "member not found", "has been compacted"];
        let words: Vec<&str> = line.split(' ').collect();
        wait::until(PATIENCE, || match self.world.ctl(self.cluster.client(0), &words) {
            Err(why) if REPEATED.iter().any(|words| why.contains(words)) => Ok(why),
            outcome => outcome,
        })
    }

    fn enable_users(&self) -> Result {
        self.ctl(&format!("user add root:{PASSWORD}"))?;
        self.ctl("user grant-role root root")?;
        self.add_user("app", PAST_KEYS)?;
        if self.world.setup.setting.has(Value::Tenant) {
            self.add_user(TENANT, TENANT_KEYS)?;
        }
        self.ctl("auth enable").map(drop)
    }

    fn add_user(&self, name: &str, prefix: &str) -> Result {
        self.ctl(&format!("user add {name}:{PASSWORD}"))?;
        self.ctl(&format!("role add {name}"))?;
        self.ctl(&format!("role grant-permission {name} --prefix readwrite {prefix}"))?;
        self.ctl(&format!("user grant-role {name} {name}")).map(drop)
    }

    fn age(&mut self) -> Result {
        let revision = self.write(0..WRITES / 2)?;
        let granted = self.ctl("lease grant 1000000")?;
        let lease = granted.split(' ').nth(1).ok_or_else(|| format!("no lease: {granted}"))?;
        self.ctl(&format!("put ~leased 1 --lease={lease}"))?;
        self.add_and_remove_learner()?;
        self.ctl(&format!("compact {revision} --physical"))?;
        self.ctl("defrag")?;
        self.cluster.kill();
        self.start()?;
        self.write(WRITES / 2..WRITES).map(drop)
    }

    /// Overwrites and deletes keys, and returns the last revision.
    fn write(&self, numbers: std::ops::Range<usize>) -> Result<String> {
        let key = |number: usize| BASE64_STANDARD.encode(format!("{PAST_KEYS}{:02}", number % 25));
        let mut revision = String::new();
        for number in numbers {
            let put = json!({"key": key(number), "value": BASE64_STANDARD.encode(format!("{number:04}").repeat(100))});
            let txn = json!({"success": [{"request_put": put}, {"request_delete_range": {"key": key(number + 3)}}]});
            let address = self.cluster.client(number % self.count);
            let response = wait::until(PATIENCE, || self.world.call(address, "kv/txn", &txn))?;
            revision = response["header"]["revision"].as_str().unwrap_or_default().to_owned();
        }
        Ok(revision)
    }

    fn add_and_remove_learner(&self) -> Result {
        let (host, _) = self.cluster.peer(0).rsplit_once(':').unwrap_or_default();
        let peer = format!("{host}:{}", free_ports(1)?[0]);
        self.ctl(&format!("member add former --learner --peer-urls={peer}"))?;
        let list = self.ctl("member list")?;
        let id = list.lines().find(|line| line.contains(&peer)).and_then(|line| line.split(',').next());
        self.ctl(&format!("member remove {}", id.ok_or_else(|| format!("no {peer} in {list}"))?)).map(drop)
    }

    /// Replaces the data of all members by a snapshot of it.
    fn restore(&mut self) -> Result {
        let snapshot = self.cluster.data(0).with_file_name("past.db");
        self.ctl(&format!("snapshot save {}", snapshot.display()))?;
        self.cluster.kill();
        for member in 0..self.count {
            self.cluster.wipe(member)?;
            let mut restore = Command::new(&self.world.etcdutl);
            run::text(restore.args(["snapshot", "restore"]).arg(&snapshot).args(self.cluster.restore_flags(member)))?;
        }
        Ok(())
    }
}
