//! Go's etcd loses power and does not start again. The cluster comes back by the guide, without a backup.

use super::{ControlPlane, await_stop};
use crate::kube::poll;
use crate::pages::Section;
use crate::run::Result;

const PAGE: &str = "docs/guide/salvage.md";

/// A name, and a script that runs in `member`. Each damages the cluster that the one before has left.
const DAMAGES: [(&str, &str); 3] = [
    ("both meta pages", "dd if=/dev/zero of=snap/db bs=4096 count=2 conv=notrunc"),
    (
        "the root page of the newest tree",
        "root=$(for page in 0 1; do od -An -tu8 -w64 -j$((page * 4096 + 16)) -N64 snap/db; done | sort -nk7 | awk 'END { print $3 }')
         dd if=/dev/urandom of=snap/db bs=4096 seek=$root count=1 conv=notrunc",
    ),
    (
        "a block of the log, and the .snap files",
        "dd if=/dev/urandom of=$(ls wal/*.wal | head -n 1) bs=4096 seek=2 count=1 conv=notrunc; rm -f snap/*.snap",
    ),
];

pub fn three_damages(plane: &mut ControlPlane) -> Result {
    if plane.nodes.len() > 1 {
        println!("only a sole member is salvaged");
        return Ok(());
    }
    let section = Section::read(PAGE, "Salvage under kubeadm")?;
    let [stop, salvage, restore, start] = section.blocks()?;
    let [make_folder, stop, pgrep] = stop.steps()?;
    let [salvage] = salvage.steps()?;
    plane.nodes[0].substitute("cp1=https", "m1=https");
    for (name, script) in DAMAGES {
        println!("--- {name}");
        plane.add_object()?;
        // The kubelet must not start etcd again before the damage is done.
        let damage = format!("pkill -STOP kubelet; pkill -KILL -x etcd; cd /var/lib/etcd/member; {script}; cd");
        plane.first().run(&format!("{damage}; pkill -CONT kubelet"))?;
        let node = plane.first();
        poll(|| match node.attempt("dolmen doctor")? {
            (1, report) if report.contains("dolmen salvage /var/lib/etcd") => Ok(()),
            (code, report) => Err(format!("doctor exits with {code}:\n{report}")),
        })?;
        node.follow(&make_folder)?;
        node.follow(&stop)?;
        await_stop(node, &pgrep.command)?;
        // The page shows an exact result. Which files are damaged differs, and so does the replay.
        let (code, report) = node.attempt(&salvage.command)?;
        println!("$ {}\n{report}", salvage.command);
        if code != 0 || !["It is verified", "It is consistent"].iter().any(|verdict| report.contains(verdict)) {
            return Err(format!("salvage exits with {code}"));
        }
        node.paste(restore)?;
        node.paste(start)?;
        plane.check_data()?;
        let node = plane.first();
        let kinds = "$(kubectl api-resources --verbs list -o name | grep -v componentstatuses | paste -sd ,)";
        poll(|| node.run(&format!("kubectl get -A {kinds} -o name | wc -l")))
            .map(|count| print!("objects: {count}"))?;
        node.run(&format!("rm -r {} salvaged.db", section.span("/var/lib/etcd-damaged")?))?;
    }
    Ok(())
}
