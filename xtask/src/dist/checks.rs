//! Runs what is about to be shipped.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use dolmen_harness::process::Process;
use dolmen_harness::wait;

use super::images::{ENVIRONMENT, SERVER, VOLUME};
use super::tree::{Content, put};
use crate::member;
use crate::run::{self, Result, Scratch};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a member and a client in a folder that contains only the binary: no loader, no /proc, no /dev, no /etc.
pub fn bare(binary: &Path) -> Result {
    let scratch = Scratch::new("dist")?;
    let root = scratch.dir.join("root");
    run::make_dir(&root)?;
    run::place(binary, &root.join("dolmen"))?;
    let dolmen = |words: &[&str]| chroot(&root, "0:0", &[&["/dolmen"], words].concat());
    print!("{}", run::text(&mut dolmen(&["version"])?)?);
    serving(&scratch, dolmen(&["serve", "--data-dir=/data"])?, |address| {
        let endpoints = format!("--endpoints=http://{address}");
        run::text(&mut dolmen(&["ctl", &endpoints, "put", "greeting", "hello"])?)?;
        expect(&mut dolmen(&["ctl", &endpoints, "get", "greeting", "--print-value-only"])?, "hello\n")?;
        run::text(&mut dolmen(&["ctl", &endpoints, "snapshot", "save", "/snapshot.db"])?)?;
        print!("{}", run::text(&mut dolmen(&["utl", "snapshot", "status", "/snapshot.db"])?)?);
        Ok(())
    })
}

/// Checks that the binary's profiles have function names.
pub fn profiles(binary: &Path) -> Result {
    let scratch = Scratch::new("dist-profiles")?;
    let mut server = Command::new(binary);
    server.args(["serve", "--enable-pprof", "--data-dir"]).arg(scratch.dir.join("data")).env_clear();
    // With musl, only the node's thread has a stack, and not while it is inside the C library.
    serving(&scratch, server, |address| wait::until(TIMEOUT, || has_function_names(address)))
}

fn has_function_names(address: &str) -> Result {
    let threads = member::get(address, "/debug/pprof/goroutine?debug=1").unwrap_or_default();
    if threads.lines().any(|line| line.starts_with('#') && line.contains("dolmen_")) {
        return Ok(());
    }
    Err(format!("profiles name no function of Dolmen; the binary needs its symbols and unwind tables:\n{threads}"))
}

/// Runs members on the files of the first image, and a script on those of the second.
pub fn images(scratch: &Scratch, [base, shell]: &[PathBuf; 2]) -> Result {
    let root = scratch.dir.join("root");
    put(&root, "", Content::Folder(0o755))?;
    let add = |layer: &Path| run::text(Command::new("cp").arg("-aT").arg(layer).arg(&root));
    // A user that the image does not know, who can write to nothing but the volume and the temporary folder.
    let inside = |words: &[&str]| chroot(&root, "4711:4711", words);
    let has_member = |data_dir: &str| {
        let store = format!("{data_dir}/member/store");
        root.join(&store[1..]).is_dir().then_some(()).ok_or_else(|| format!("the member has not created {store}"))
    };
    add(base)?;
    let backups = [&format!("--backup-repo={VOLUME}/backups"), "--backup-schedule=CRON_TZ=Europe/Berlin 30 4 * * *"];
    serving(scratch, inside(&[&[SERVER], &backups[..]].concat())?, |_| has_member(VOLUME))?;

    // As `docker cp` does, this copies a link as a link.
    let copied = scratch.dir.join("etcdctl");
    run::text(Command::new("cp").arg("-P").arg(base.join("usr/local/bin/etcdctl")).arg(&copied))?;
    run::text(Command::new(copied).arg("version"))?;

    add(shell)?;
    put(&root, "mounted", Content::Folder(0o777))?;
    for (given, used) in [("relative", &*format!("{VOLUME}/relative")), ("mounted/data", "/mounted/data")] {
        serving(scratch, inside(&["etcd", "--data-dir", given])?, |_| has_member(used))?;
    }
    let data_dir = format!("{VOLUME}/other");
    serving(scratch, inside(&["etcd", "--data-dir", &data_dir])?, |address| {
        has_member(&data_dir)?;
        let script = "etcdctl --endpoints=$0 endpoint status -w json | gzip | gunzip | jq '.[0].Status.header.revision' \
                      | egrep -o '[0-9]+' | sed s/^/r/ | xargs echo | awk '{print $1}'; TZ=Asia/Tokyo date +%Z";
        expect(&mut inside(&["sh", "-eo", "pipefail", "-c", script, address])?, "r1\nJST\n")
    })
}

/// A command in `root` with the images' variables. `user` counts only for root; anyone else has a single id to offer.
fn chroot(root: &Path, user: &str, words: &[&str]) -> Result<Command> {
    let mut command =
        Command::new(if rustix::process::geteuid().is_root() { program("chroot")? } else { program("unshare")? });
    if rustix::process::geteuid().is_root() {
        command.arg(format!("--userspec={user}"));
    } else {
        command.arg("--map-root-user").arg(program("chroot")?);
    }
    command.arg(root).args(words).env_clear().envs(ENVIRONMENT.iter().filter_map(|pair| pair.split_once('=')));
    Ok(command)
}

/// Finds a program of the build machine, which the images' `PATH` may not.
fn program(name: &str) -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut places = std::env::split_paths(&path).chain(["/usr/sbin".into()]).map(|folder| folder.join(name));
    places.find(|place| place.is_file()).ok_or_else(|| format!("{name} is not installed"))
}

/// Starts a member on free ports, and calls `check` with its address once it serves.
fn serving(scratch: &Scratch, mut server: Command, check: impl FnOnce(&str) -> Result) -> Result {
    let ports = member::free_ports(2)?;
    let (address, peer) = (format!("127.0.0.1:{}", ports[0]), format!("http://127.0.0.1:{}", ports[1]));
    server.args([
        "--log-level=warn",
        &format!("--listen-client-urls=http://{address}"),
        &format!("--advertise-client-urls=http://{address}"),
        &format!("--listen-peer-urls={peer}"),
        &format!("--initial-advertise-peer-urls={peer}"),
        &format!("--initial-cluster=default={peer}"),
    ]);
    let mut server = Process::spawn(&mut server, &scratch.tmp().join("server.log"))?;
    server.wait_until(TIMEOUT, || member::healthy(&address))?;
    let outcome = check(&address);
    let _killed_on_drop = server.stop(TIMEOUT);
    outcome.map_err(|why| format!("{why}\n{}", server.log()))
}

fn expect(command: &mut Command, wanted: &str) -> Result {
    match run::text(command)? {
        said if said == wanted => Ok(()),
        said => Err(format!("`{}` printed {said:?}, not {wanted:?}", run::shown(command))),
    }
}
