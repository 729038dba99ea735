//! Resumes the sample of a shadow. `make-shadow-sample.sh` shows how it was made.

use dolmen_harness::process::{Process, READY};
use dolmen_harness::{member, ports, wait};
use serde_json::{Value, json};

use super::sample::{Sample, TIMEOUT, output_of, said};

#[test]
fn a_shadow_resumes_with_its_history_and_its_report() {
    let mut sample = Sample::from_archive("shadow.tar.gz");
    sample.start("--data-dir=data");
    let (members, [address]) = (sample.text("ctl member list"), ports::free());
    let mut command = sample.command(&format!(
        "shadow --endpoints=unix://client:0 --data-dir=shadow --peer-url=unix://shadow:1 --compare-interval=1s -- \
         --listen-peer-urls=unix://shadow:1 --listen-client-urls=http://{address} --history-keep=876000h"
    ));
    let mut shadow = Process::spawn(&mut command, &sample.path("shadow.log")).expect("it starts");
    shadow.wait_for_log(TIMEOUT, READY).unwrap_or_else(|why| panic!("{why}"));
    let flags = format!("--endpoints={address} --dial-timeout=60s --command-timeout=60s");
    let ask = |line: &str| output_of(&mut sample.command(&format!("{line} {flags}")));

    let report = wait::until(TIMEOUT, || {
        let report: Value = serde_json::from_slice(&ask("shadow report -w json").stdout).unwrap_or_default();
        if report["revision"] == "5" { Ok(report) } else { Err(report.to_string()) }
    })
    .expect("the write that it missed is compared");
    assert_eq!((&report["first_time"], &report["differences"]), (&json!(1_798_606_127_348_u64), &json!([])));
    for field in ["bytes", "endpoints", "events", "hashes", "keys", "last_time", "problems", "rounds"] {
        assert!(report.get(field).is_some(), "no {field} in {report}");
    }
    let metrics = member::get(&address.to_string(), "/metrics").expect("metrics");
    assert!(metrics.contains("\ndolmen_shadow_rounds_total ") && metrics.contains("\ndolmen_shadow_differences 0"));
    assert_eq!(said(&ask("ctl get /key --print-value-only")), "missed\n");
    assert_eq!(said(&ask("ctl get /deleted --at=rev:2 --print-value-only")), "precious\n");
    assert_eq!(sample.text("ctl member list"), members);
}
