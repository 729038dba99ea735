//! Nothing that the server or a tool writes is open to other users, whatever the umask and the directory around it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::server::{PATIENCE, Port, Server, Start};

/// A directory for everything that is written, and a script that runs the binary with a umask.
struct Site {
    scratch: tempfile::TempDir,
    umask: &'static str,
}

impl Site {
    fn new(umask: &'static str) -> Self {
        let site = Self { scratch: tempfile::tempdir().expect("a directory"), umask };
        site.mkdir("", 0o755);
        site.mkdir("tmp", 0o1777);
        // Written by another process: a descriptor that a concurrent fork inherited would make the script busy.
        let text = format!(
            "#!/bin/sh\numask {umask}\nexport TMPDIR='{}'\nexec '{}' \"$@\"\n",
            site.at("tmp"),
            env!("CARGO_BIN_EXE_dolmen")
        );
        let write = ["-c", "printf %s \"$1\" >\"$0\" && chmod 700 \"$0\"", &site.program(), &text];
        assert!(Command::new("sh").args(write).status().expect("a shell").success());
        site
    }

    fn program(&self) -> String {
        self.scratch.path().join("dolmen").display().to_string()
    }

    fn at(&self, name: &str) -> String {
        self.scratch.path().join("site").join(name).display().to_string()
    }

    fn mkdir(&self, name: &str, mode: u32) {
        fs::create_dir(self.at(name)).expect("created");
        chmod(self.at(name), mode);
    }

    fn start(&self, data: &str, flags: &[&str]) -> Server {
        let data = PathBuf::from(self.at(data));
        // The harness creates this file for the server's output.
        fs::write(data.with_extension("log"), "").expect("written");
        let mut server = Start { program: &self.program(), flags, ..Start::on(&data) }.spawn();
        server.wait_until_ready();
        server
    }

    /// Runs a tool, with `@` in its arguments standing for the site. Returns its stderr.
    fn run(&self, line: &str) -> String {
        let arguments = line.split(' ').map(|word| word.replace('@', &self.at("")));
        let output = Command::new(self.program()).args(arguments).output().expect("the script starts");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "umask {}: {line}: {stderr}", self.umask);
        stderr
    }
}

fn chmod(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("our file");
}

/// The paths and modes of everything below a directory. What disappears meanwhile is left out.
fn walk(directory: impl AsRef<Path>) -> Vec<(PathBuf, u32)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        // Sockets hold no data, and follow the umask so that clients can be let in.
        let Some(metadata) = entry.metadata().ok().filter(|found| !found.file_type().is_socket()) else { continue };
        found.push((entry.path(), metadata.mode() & 0o777));
        if metadata.is_dir() {
            found.extend(walk(entry.path()));
        }
    }
    found
}

fn ctl(server: &Server) -> String {
    format!("ctl --endpoints {} --command-timeout 60s", server.client[0].address)
}

/// Uses every command that writes files.
fn write_everything(site: &Site) {
    let (repos, wal, log) = (format!("{},{}", site.at("repo"), site.at("new/repo")), site.at("wal"), site.at("out"));
    let mut server =
        site.start("data", &["--backup-repo", &repos, "--wal-dir", &wal, "--log-outputs", &format!("stderr,{log}")]);
    let ctl = ctl(&server);
    for line in ["put a 1", "put b 2", "backup now", "del a", "backup now", "backup drill", "snapshot save @snapshot"] {
        site.run(&format!("{ctl} {line}"));
    }
    server.stop();
    for line in [
        "backup --repo @repo copy --to @copy",
        "backup check-repo @checked",
        "backup --repo @repo export latest @export",
        "backup --repo @repo export latest -",
        "backup --repo @repo drill",
        "backup --repo @repo restore latest --data-dir @restored",
        "backup --repo @repo restore latest --data-dir @shared --name a --initial-cluster a=http://localhost:2380,b=http://localhost:2382",
        "backup --repo @repo prune --keep hourly=1",
        "branch --repo @repo --at rev:3 --to @branch",
        "snapshot restore @snapshot --data-dir @etcd",
        "defrag --data-dir @etcd",
    ] {
        site.run(&format!("utl {line}"));
    }
    site.start("etcd", &[]).stop();
    site.run("utl branch --data-dir @etcd --to @twig");
    site.run("utl export --data-dir @etcd --to @exported");
    // A restored cluster has its repository below the first.
    let heir = site.start("heir", &["--restore-from", &site.at("repo"), "--backup-repo", &site.at("repo")]);
    site.run(&format!("{} backup now", self::ctl(&heir)));
    up(site);
}

fn up(site: &Site) {
    // `up` takes two ports in a row.
    let pair = || {
        Port::free()
            .windows(2)
            .find_map(|two| Some(two[0].address.port()).filter(|port| port + 1 == two[1].address.port()))
    };
    let port = std::iter::repeat_with(pair).flatten().next().expect("the search is endless").to_string();
    let mut up = Command::new(site.program());
    up.args(["up", "--members", "1", "--dir", &site.at("up"), "--base-port", &port]).stdout(Stdio::null());
    let (mut up, begin) = (up.spawn().expect("the script starts"), Instant::now());
    let started = || Path::new(&site.at("up/m1/member")).exists();
    while !started() && begin.elapsed() < PATIENCE && up.try_wait().expect("our child").is_none() {
        std::thread::sleep(Duration::from_millis(10));
    }
    let _may_have_ended =
        rustix::process::kill_process(rustix::process::Pid::from_child(&up), rustix::process::Signal::TERM);
    up.wait().expect("our child");
    assert!(started(), "up started no member");
}

fn nothing_is_open(umask: &'static str) {
    let site = Site::new(umask);
    let existing = ["data", "wal", "repo", "copy", "checked", "restored"];
    for name in existing {
        site.mkdir(name, if umask == "000" { 0o777 } else { 0o755 });
    }
    let leftovers = ["snapshot.part", "export.part"];
    for name in leftovers {
        fs::write(site.at(name), "").expect("written");
        chmod(site.at(name), 0o666);
    }
    let by_the_test = [&existing[..], &leftovers, &["tmp", "data.log", "etcd.log", "heir.log"]].concat();
    let open = || {
        let mut found = walk(site.at(""));
        found.retain(|(path, mode)| {
            let public = path.ends_with("cert.pem") || path.ends_with("cert.tmp");
            mode & 0o077 != 0 && !public && !by_the_test.iter().any(|name| *path == Path::new(&site.at(name)))
        });
        found.iter().map(|(path, mode)| format!("{mode:o} {}", path.display())).collect::<Vec<_>>()
    };
    let done = AtomicBool::new(false);
    let seen = std::thread::scope(|scope| {
        // Temporary files are only there while a command runs.
        let watcher = scope.spawn(|| {
            let mut seen = std::collections::BTreeSet::new();
            while !done.load(Relaxed) {
                seen.extend(open());
                std::thread::sleep(Duration::from_millis(20));
            }
            seen.extend(open());
            seen
        });
        let written = scope.spawn(|| write_everything(&site)).join();
        done.store(true, Relaxed);
        written.expect("all commands succeed");
        watcher.join().expect("the watcher ends")
    });
    assert!(seen.is_empty(), "{seen:#?}");
}

#[test]
fn nothing_is_open_to_others_under_the_usual_umask() {
    nothing_is_open("022");
}

#[test]
fn nothing_is_open_to_others_without_a_umask() {
    nothing_is_open("000");
}

#[test]
fn a_repository_shared_with_a_group_stays_readable_for_it() {
    let site = Site::new("000");
    site.mkdir("repo", 0o2755);
    let repo = site.at("repo");
    for (data, flags) in [("data", &[][..]), ("heir", &["--restore-from", &repo])] {
        let server = site.start(data, &[flags, &["--backup-repo", &repo]].concat());
        site.run(&format!("{} put a 1", ctl(&server)));
        site.run(&format!("{} backup now", ctl(&server)));
    }
    let found = walk(&repo);
    assert_eq!(found.iter().filter(|(path, _)| path.ends_with("repo.json")).count(), 2);
    for (path, mode) in found {
        assert_eq!(mode, if path.is_dir() { 0o750 } else { 0o640 }, "{}", path.display());
    }
}

#[test]
fn repositories_that_were_left_open_are_closed_with_a_warning() {
    let site = Site::new("022");
    let (repo, copy) = (site.at("repo"), site.at("copy"));
    let mut server = site.start("data", &["--backup-repo", &repo]);
    site.run(&format!("{} backup now", ctl(&server)));
    server.stop();
    site.run("utl backup --repo @repo copy --to @copy");
    for root in [&repo, &copy] {
        chmod(root, 0o755);
        walk(root).iter().for_each(|(path, _)| chmod(path, if path.is_dir() { 0o755 } else { 0o644 }));
    }
    assert!(site.run("utl backup --repo @repo copy --to @copy").contains("other users could read"));
    let flags = ["--backup-repo", &repo];
    let server = Start { ports: Some(server.ports()), flags: &flags, ..Start::on(Path::new(&site.at("data"))) }.spawn();
    server.wait_until_it_says("other users could read the backups");
    for (path, mode) in [walk(&repo), walk(&copy)].concat() {
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
}
