//! Doctor on etcd, and `--migration`.

use dolmen_harness::setting::Value;

use super::cluster::NO_BACKUPS;
use super::{Suite, ensure, text};
use crate::member::Cluster;
use crate::run::{self, Result};
use crate::settings::PAST_KEYS;

fn start(suite: &Suite, members: usize, flags: &[&str]) -> Result<Cluster> {
    let mut cluster = suite.prepare(members, flags)?;
    cluster.set_program(&suite.etcd()?);
    cluster.restart()?;
    Ok(cluster)
}

pub fn faults(suite: &Suite) -> Result {
    let member = start(suite, 1, &["--quota-backend-bytes=2000000", "--unsafe-no-fsync"])?;
    let (address, ctl) = (member.client(0), suite.ctl(member.client(0)));
    suite.fault("--unsafe-no-fsync on etcd", &ctl, "warn exposure.no_fsync", "loses acknowledged writes");
    // etcd does not tell the size of old revisions, so doctor compares their number with that of the keys.
    ctl.run(&["del", "--prefix", PAST_KEYS])?;
    suite.fill_quota(address, |_| "one".to_owned())?;
    suite.fault_with_command("etcd is full of old revisions", &ctl, "fail space.compaction", "old revisions");
    suite.fault_with_command("etcd was compacted, but not defragmented", &ctl, "fail space.quota", "reached");
    suite.fault_with_command("etcd's alarm stays raised", &ctl, "fail data.alarms", "NOSPACE");
    suite.check("the suggested commands let etcd accept writes", suite.put(address, "one", 3));
    suite.fill_quota(address, |number| (number % 3).to_string())?;
    suite.finds("etcd is full again", &ctl, "fail space.compaction");
    // The suggested compaction keeps a tenth of all revisions. With a long past, those can fill half of this file.
    let status = suite.world.call(address, "maintenance/status", &serde_json::json!({}))?;
    ctl.run(&["compaction", "--physical", text(&status["header"], "revision")])?;
    // etcd counts pages as free two commits after it has freed them. A hash forces a commit, if anything has changed.
    for key in ["0", "1", "2"] {
        ctl.run(&["del", key])?;
        suite.call(address, "maintenance/hash", &serde_json::json!({}))?;
    }
    suite.fault_with_command("etcd is fragmented", &ctl, "fail space.fragmentation", "fragmented");
    drop(member);

    let mut cluster = start(suite, 3, &[])?;
    let first = suite.ctl(cluster.client(0));
    let expected = ["pass data.hashes", "pass consensus.clocks", "unknown machine.disk", "unknown protection.backups"];
    suite.healthy("a healthy etcd cluster", &first, &[]).and_finds("what etcd does not tell is unknown", &expected);
    (0..101).try_for_each(|number| suite.put(cluster.client(0), &number.to_string(), 1_000_000))?;
    let unhashed = "unknown data.hashes: The data was not compared";
    suite.finds("a large etcd is not hashed unasked", &first, unhashed).follow(unhashed);
    let migration = first.with(&["--migration", "--command-timeout=1m"]);
    suite.finds("it is hashed for a migration", &migration, "pass migration.hashes");
    cluster.kill_one(2);
    suite.fault("an etcd member is down", &first, "fail members.down", "m2 is down");
    suite
        .finds("no migration without all members", &first.with(&["--migration"]), "fail migration.members: m2")
        .and("it has no steps", |report| ensure(report.0["steps"].is_null(), &report.0["steps"]));
    cluster.kill_one(1);
    if suite.world.setup.setting.has(Value::Password) {
        // etcd lists its members only after a login.
        suite
            .fault("etcd has no quorum to log in with", &first, "fail consensus.leader", "has a leader")
            .and_finds("the login is not blamed", &["unknown reach.login"]);
    }
    let certified = suite.ctl_with(cluster.client(0), suite.world.connection_without_login());
    let lost = suite.fault("etcd has no quorum", &certified, "fail members.down", "is down");
    if let Some(quorum) = lost.and("the lost quorum is reported", |report| report.find("fail members.quorum").cloned())
    {
        suite.check("etcd is not told to use Dolmen's rescue", ensure(text(&quorum, "command").is_empty(), quorum));
    }
    Ok(())
}

const POD: &str = "apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - name: etcd\n    command:\n    - etcd\n    \
                   - --data-dir=/nonexistent/etcd\n    - --experimental-initial-corrupt-check=true\n";

/// Follows the printed steps to their end.
pub fn migration(suite: &Suite) -> Result {
    let mut cluster = start(suite, 3, &[])?;
    suite.put(cluster.client(0), "a", 3)?;
    let plain = suite.ctl(&cluster.endpoints());
    // Members remember a hash for this revision until they restart.
    plain.run(&["compaction", &suite.world.revision(cluster.client(0))?, "--physical"])?;
    let ctl = plain.with(&["--migration"]);
    let with_file = |content: &str| {
        let file = suite.dir().join("member.yaml");
        run::write(&file, content).map(|()| ctl.with(&[&format!("--flags-from={}", file.display())]))
    };
    let unknown_flag = with_file(&format!("{POD}    - --proxy=on\n"))?;
    suite.fault("a flag that Dolmen lacks", &unknown_flag, "fail migration.flags", "would not start");
    let bad_file = with_file("heartbeat-interval: 900\nelection-timeout: 1000\n")?;
    suite.fault("a file that Dolmen refuses", &bad_file, "fail migration.flags", "would not start");

    let no_certificate = suite.dir().join("member.yaml").display().to_string();
    let unresolved = format!(
        "{POD}    - --name=$(POD_NAME)\n    - --cert-file={no_certificate}\n    - --key-file={no_certificate}\n"
    );
    for (manifest, evidence) in [
        (format!("{POD}    envFrom: [{{configMapRef: {{name: etcd}}}}]\n"), "- envFrom"),
        ("foo: bar\n".to_owned(), "none of a member's settings"),
        (unresolved, "- with the known settings alone"),
    ] {
        let ctl = with_file(&manifest)?;
        suite.eventually("unresolved settings are a condition", || {
            let shown = ctl.run(&["doctor"])?;
            assert!(!shown.contains("can take over"), "{shown}");
            ensure(shown.contains("1. Resolve the check migration.flags") && shown.contains(evidence), shown)
        });
    }

    let steps =
        suite.healthy("a cluster that is ready", &with_file(POD)?, &[]).and("its manifest is accepted", |report| {
            report.find("pass migration.flags")?;
            report.0["steps"].as_array().cloned().ok_or_else(|| format!("no steps in:{report}"))
        });
    let Some(steps) = steps else { return Ok(()) };
    let mut migrated = 0;
    for step in &steps {
        let (words, command) = (text(step, "text"), text(step, "command"));
        if let Some(member) = (0..3).find(|member| words.starts_with(&format!("Stop etcd on m{member}"))) {
            cluster.stop_one(member);
            cluster.set_program_of(member, &suite.world.server);
            cluster.restart()?;
            migrated += 1;
            if migrated == 1 {
                suite.fault("an unfinished migration", &plain, "warn members.versions", "program and version");
            }
        } else if !command.is_empty() {
            suite.eventually(words, || suite.bash(command));
        }
    }
    suite.check("the steps name every member", ensure(migrated == 3, format_args!("{steps:?}")));
    suite.healthy("the cluster is healthy on Dolmen", &plain, &[NO_BACKUPS, &["machine.copies"]].concat());
    suite.eventually("nothing is left to migrate", || {
        let shown = plain.run(&["doctor", "--migration"])?;
        ensure(shown.contains("nothing to migrate"), shown)
    });
    Ok(())
}
