//! Stray files in the folder of `--initial-users`, and what the log, the audit log and doctor say about its users.

use dolmen_harness::wait;
use serde_json::Value;

use crate::released::sample::{Sample, TIMEOUT};

fn finding(sample: &Sample, check: &str) -> Result<Value, String> {
    let report = sample.run_as("root:root", "ctl doctor --quick -w json").stdout;
    let report: Value = serde_json::from_slice(&report).expect("JSON");
    let found = report["findings"].as_array().expect("findings").iter().find(|it| it["check"] == check);
    found.cloned().ok_or(format!("no {check} in {report}"))
}

#[test]
fn leftovers_make_no_users_and_unlimited_users_are_reported() {
    let mut sample = Sample::empty();
    let folder = sample.path("users");
    std::fs::create_dir(&folder).expect("a folder");
    let write = |(file, text)| std::fs::write(folder.join(file), text).expect("writes");
    [("root", "root"), ("root~", "old"), ("app", "\u{feff}a \r\n"), ("app.prefix", "/app/")]
        .into_iter()
        .for_each(write);
    sample.start("--initial-users=users --initial-users-sync --bcrypt-cost=4 --audit-log=audit.log");
    [("app.bak", "old"), ("app.prefix~", "/app/"), ("wide", "w")].into_iter().for_each(write);
    for (file, words) in [
        ("member.log", ["app.bak", "is ignored"]),
        ("member.log", ["BOM", "trailing blanks"]),
        ("member.log", [r#""user":"wide""#, "all keys"]),
        ("audit.log", [r#""user":"wide""#, "all keys"]),
        ("audit.log", [r#""user":"app""#, r#""prefix":"/app/""#]),
    ] {
        let logged = wait::until(TIMEOUT, || {
            let log = std::fs::read_to_string(sample.path(file)).expect("a log");
            if log.lines().any(|line| words.iter().all(|word| line.contains(word))) { Ok(()) } else { Err(log) }
        });
        logged.unwrap_or_else(|log| panic!("no {words:?} in {log}"));
    }
    assert_eq!(sample.text("ctl user list"), "app\nroot\nwide");
    assert!(sample.run_as("app:\u{feff}a ", "ctl put /app/key v").status.success());
    wait::until(TIMEOUT, || finding(&sample, "exposure.user_files")).expect("a warning");

    // The first is as 0.2.0 created it.
    for (name, keys) in [("app.bak", ""), ("db.old", "/db/")] {
        for line in
            [format!("user add {name}:old"), format!("role add {name}"), format!("user grant-role {name} {name}")]
        {
            sample.text(&format!("ctl {line}"));
        }
        let connection = "--endpoints=unix://client:0 --user=root:root --dial-timeout=60s --command-timeout=60s";
        let mut grant = sample.command(&format!("ctl {connection} role grant-permission {name} readwrite --prefix"));
        assert!(grant.arg(keys).output().expect("it runs").status.success());
    }
    let found = wait::until(TIMEOUT, || finding(&sample, "exposure.leftover_users")).expect("a warning");
    assert_eq!(found["evidence"], serde_json::json!([r#"user "app.bak""#]));
    assert!(found["command"].as_str().is_some_and(|it| it.contains("user delete app.bak")), "{found}");
    sample.text("ctl user delete app.bak");
    assert!(finding(&sample, "exposure.leftover_users").is_err());
}
