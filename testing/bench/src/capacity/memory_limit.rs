//! `--memory-mib`: each Dolmen process gets a memory cgroup of its own, which also limits its page cache.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use crate::Bench;
use crate::run::{self, Result};

/// The parent of the processes' cgroups. All are removed on drop.
pub struct Cgroups(PathBuf);

/// Replaces Dolmen's programs by scripts that enter a new cgroup first.
///
/// # Errors
/// This needs root, and the memory controller of cgroup v1.
pub fn impose(bench: &mut Bench, mib: u64) -> Result<Cgroups> {
    let listed = run::read("/proc/self/cgroup".as_ref())?;
    let own = listed.lines().find_map(|line| line.split_once(":memory:"));
    let (_, own) = own.ok_or("--memory-mib needs the memory controller of cgroup v1")?;
    let parent = Cgroups(format!("/sys/fs/cgroup/memory{own}/dolmen-bench-{}", std::process::id()).into());
    run::make_dir(&parent.0)?;
    let quoted = |path: &PathBuf| format!("'{}'", path.display().to_string().replace('\'', r"'\''"));
    for (program, name) in [(&mut bench.servers[0], "limited-server"), (&mut bench.tool, "limited-tool")] {
        let script = bench.scratch.dir.join(name);
        let lines = [
            "#!/bin/sh -e".to_owned(),
            format!("group={}/$$", quoted(&parent.0)),
            r#"mkdir -p "$group""#.to_owned(),
            format!(r#"echo {mib}M > "$group/memory.limit_in_bytes""#),
            r#"echo 0 > "$group/memory.swappiness""#.to_owned(),
            // What processes that have ended left in the page cache would be free to use for this one.
            r#"for old in "$group"/../*/; do grep -q . "$old/tasks" || echo 1 > "$old/memory.force_empty"; done"#
                .to_owned(),
            r#"echo $$ > "$group/cgroup.procs""#.to_owned(),
            format!(r#"exec {} "$@""#, quoted(program)),
        ];
        run::write(&script, &(lines.join("\n") + "\n"))?;
        fs::set_permissions(&script, Permissions::from_mode(0o755)).map_err(|error| error.to_string())?;
        *program = script;
    }
    Ok(parent)
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        for child in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let _not_a_cgroup = fs::remove_dir(child.path());
        }
        let _best_effort = fs::remove_dir(&self.0);
    }
}
