//! The priority of background threads.

/// The nice value of a background thread. It gets about a tenth of a contended core, so its work still finishes on a
/// busy machine.
const NICE: i32 = 10;

/// Permanently lowers the scheduling priority of the calling thread.
pub fn lower_priority() {
    // On Linux this applies to single threads. If it is refused, the work runs at normal priority.
    let _refused = rustix::process::setpriority_process(None, NICE);
}
