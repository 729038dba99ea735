//! Living with a limit for the number of threads, such as a container's `pids.max`.

use std::process::ExitCode;

use tokio::runtime::Runtime;

use super::cgroup;
use super::failure::Failure;

/// A member with one runtime for clients starts within this many threads.
const NEEDED: usize = 16;
/// This many threads leave room for all of a member's work.
const AMPLE: usize = 64;
/// Threads that are left for jobs, for each further runtime.
const PER_RUNTIME: usize = 4;
/// How tokio's panic begins when a runtime has no thread for blocking work, and the system refuses one.
const NO_WORKER: &str = "OS can't spawn worker thread";

/// What to do when the system refuses a thread.
pub const REMEDY: &str = "the system refuses another thread: raise pids.max of the container, TasksMax of the systemd unit or \
                          `ulimit -u`; a member needs 16 threads to start, and 64 leave room for all of its work";

/// The number of runtimes for clients, if `--client-threads` is `asked`. By default, there are fewer under a low limit.
pub fn runtimes(asked: u64) -> usize {
    let limit = cgroup::thread_limit().filter(|_| asked == 0).unwrap_or(usize::MAX);
    dolmen_api::Runtimes::count(asked).min(1 + limit.saturating_sub(NEEDED) / PER_RUNTIME)
}

/// Under a low limit, lets the ports do their blocking work on the threads of the member's runtime. Its periodic
/// services keep one of those alive, so that the work waits for it when the system refuses another.
pub fn share_under_low_limit(runtime: &Runtime) {
    if cgroup::thread_limit().is_some_and(|limit| limit < AMPLE) {
        dolmen_net::share_blocking_threads(runtime.handle().clone());
    }
}

/// Ends the process through `report` when tokio gets no thread. It has no error for that, and panics.
pub fn exit_without_worker(report: fn(Failure) -> ExitCode) {
    let other = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        match panic.payload_as_str().and_then(|text| text.strip_prefix(NO_WORKER)) {
            Some(cause) => {
                let failure = Failure::of_system(format!("cannot start a thread{cause}"));
                let code = failure.code;
                let _same_code = report(failure);
                crate::logging::flush();
                signal_hook::low_level::exit(code.into());
            }
            None => other(panic),
        }
    }));
}
