//! `dolmen install-links DIR`: creates links to this binary under the names that manifests and scripts use.

use std::io::{BufRead, BufReader, IsTerminal};
use std::os::unix::fs::symlink;
use std::path::Path;

use dolmen_cli::{Args, Call, Command, Failure, Flag, complain, print, stdio};

/// The names under which the binary acts as another program, each with the command that it stands for.
pub const LINKS: [(&str, &str); 4] =
    [("etcd", "serve"), ("etcdctl", "ctl"), ("etcdutl", "utl"), ("etcd-defrag", "defrag")];

/// `dolmen install-links`
pub static COMMAND: Command = Command {
    usage: "install-links <dir>",
    short: "Create links named etcd, etcdctl, etcdutl and etcd-defrag",
    long: "Creates etcd, etcdctl, etcdutl and etcd-defrag in a directory, as links to this binary. The name of a link selects the\n\
           program that runs. Existing files are not replaced.",
    example: "  dolmen install-links /usr/local/bin",
    flags: &[Flag::boolean("create", "Create the directory if it does not exist")],
    args: Args::Exactly(1),
    run: Some(run),
    ..Command::NEW
};

/// Creates all links, or fails without changing anything. Existing links to this binary are kept.
///
/// # Errors
/// The folder does not exist and the user does not want to create it, or another file already has the name of a link.
fn run(call: &Call) -> Result<(), Failure> {
    let dir =
        call.args().first().map(Path::new).ok_or_else(|| Failure::bad_args("name the directory for the links"))?;
    let program =
        std::env::current_exe().map_err(|error| Failure::error(format!("cannot find this binary's path: {error}")))?;
    if !dir.exists() && !call.boolean("create") && !agreed(dir) {
        return Err(
            Failure::error(format!("{} does not exist", dir.display())).hint("create it first, or use --create")
        );
    }
    for link in install(&program, dir).map_err(Failure::error)? {
        print(format!("{link} -> {}\n", program.display()));
    }
    Ok(())
}

/// Asks the user whether to create the folder; false if there is no terminal.
fn agreed(dir: &Path) -> bool {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return false;
    }
    complain(format!("{} does not exist. Create it? [y/N] ", dir.display()));
    let mut answer = String::new();
    stdio::stdin().and_then(|stdin| BufReader::new(stdin).read_line(&mut answer)).is_ok()
        && matches!(answer.trim(), "y" | "Y" | "yes")
}

/// Returns the links that were created.
fn install(program: &Path, dir: &Path) -> Result<Vec<String>, String> {
    std::fs::create_dir_all(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let mut wanted = Vec::new();
    for name in LINKS.map(|(name, _)| name) {
        let link = dir.join(name);
        match std::fs::symlink_metadata(&link) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => wanted.push(link),
            Err(error) => return Err(format!("{}: {error}", link.display())),
            Ok(_) if std::fs::read_link(&link).is_ok_and(|target| target == program) => {}
            Ok(_) => return Err(format!("{} already exists; move it, or choose another directory", link.display())),
        }
    }
    let mut made = Vec::new();
    for link in wanted {
        symlink(program, &link).map_err(|error| format!("{}: {error}", link.display()))?;
        made.push(link.display().to_string());
    }
    Ok(made)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn makes_all_links_or_none() {
        let scratch = std::env::temp_dir().join(format!("dolmen-links-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&scratch);
        let (program, dir) = (scratch.join("dolmen"), scratch.join("bin"));
        assert_eq!(install(&program, &dir).expect("an empty folder").len(), LINKS.map(|(name, _)| name).len());
        for name in LINKS.map(|(name, _)| name) {
            assert_eq!(std::fs::read_link(dir.join(name)).expect("a link"), program);
        }
        assert!(install(&program, &dir).expect("a second time").is_empty(), "nothing changes");

        let occupied = scratch.join("occupied");
        std::fs::create_dir_all(&occupied).expect("a folder");
        std::fs::write(occupied.join("etcdutl"), "somebody's").expect("a file");
        let refused = install(&program, &occupied).expect_err("a file is in the way");
        assert!(refused.contains("etcdutl already exists"), "{refused}");
        assert!(!occupied.join("etcd").exists() && !occupied.join("etcdctl").exists(), "nothing was made");
        assert_eq!(std::fs::read_to_string(occupied.join("etcdutl")).expect("untouched"), "somebody's");
        std::fs::remove_dir_all(&scratch).expect("clean");
    }
}
