//! The priority of background threads.

/// Such a thread gets about a tenth of a core that another one wants, so its work still ends on a busy machine.
const NICE: i32 = 10;

/// Lets the calling thread give way to others, for the rest of its life.
pub fn lower_priority() {
    // On Linux this applies to single threads. If it is refused, the work runs at normal priority.
    let _refused = rustix::process::setpriority_process(None, NICE);
}
