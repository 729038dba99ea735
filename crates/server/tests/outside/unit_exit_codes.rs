//! Under `dolmen.service`, the exit code of a failed start tells systemd whether another attempt can help.

use std::process::Command;

const RESTART: Option<i32> = Some(1);
const NO_RESTART: Option<i32> = Some(78);

#[test]
fn the_cause_decides_and_not_the_words_of_the_error() {
    let scratch = tempfile::tempdir().expect("a directory");
    std::fs::write(scratch.path().join("wrong.yml"), "log-level: permission denied").expect("written");
    std::fs::write(scratch.path().join("file"), "").expect("written");
    std::fs::create_dir(scratch.path().join("folder:0")).expect("a directory");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = format!("http://{}", taken.local_addr().expect("an address"));
    for (flag, value, expected) in [
        ("--auto-compaction-mode", "x", NO_RESTART),
        ("--auto-compaction-mode", "no such file", NO_RESTART),
        ("--auth-token", "(os error 2)", NO_RESTART),
        ("--config-file", "wrong.yml", NO_RESTART),
        ("--backup-repo", "ftp://a", NO_RESTART),
        ("--config-file", "absent.yml", RESTART),
        ("--log-outputs", "file/log", RESTART),
        ("--audit-log", "file/log", RESTART),
        ("--auth-token", "jwt,pub-key=absent.pem", RESTART),
        ("--initial-users", "absent", RESTART),
        ("--restore-from", "/dev/null/backups?identity=absent.key", RESTART),
        ("--listen-peer-urls", &taken, NO_RESTART),
    ] {
        let mut serve = Command::new(env!("CARGO_BIN_EXE_dolmen"));
        serve.current_dir(scratch.path()).env("DOLMEN_SYSTEMD_UNIT", "true");
        // A start that should have failed earlier ends here, because a folder is in the way of the socket.
        serve.args(["serve", "--data-dir=data", "--listen-peer-urls=unix://peer:0"]);
        serve.args(["--listen-client-urls=unix://folder:0", "--advertise-client-urls=unix://client:0"]);
        let output = serve.args([flag, value]).output().expect("the binary starts");
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), expected, "{flag} {value}: {log}");
        assert!(!log.contains("listen unix folder:0"), "{flag} {value}: {log}");
        assert_eq!(log.contains(r#""reason":"ports""#), value == taken, "{flag} {value}: {log}");
    }
}
