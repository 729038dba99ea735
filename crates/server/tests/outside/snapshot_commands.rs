//! `etcdctl snapshot status` and `restore`, which scripts for etcd 3.5 use.

use crate::released::sample::{IDENTITY, Sample};

#[test]
fn etcdctl_checks_and_restores_a_snapshot() {
    let mut sample = Sample::unpack();
    sample.start("--data-dir=data");
    // The abbreviation still means `save`.
    sample.text("ctl snapshot s good.db");
    sample.kill();
    std::fs::write(sample.path("empty.db"), "").expect("writes");
    for line in ["status empty.db", "status missing.db", "restore empty.db"] {
        assert!(!sample.run_as("", &format!("ctl snapshot {line}")).status.success(), "{line}");
    }
    assert_eq!(sample.json("ctl snapshot status good.db"), sample.json("utl snapshot status good.db"));
    sample.text(&format!("ctl --cacert=unused.crt snapshot restore good.db --data-dir=restored {IDENTITY}"));
    sample.start("--data-dir=restored");
    assert_eq!(sample.text("ctl get /app/config --print-value-only"), "v2");
}
