//! Waits for the end of the node, and makes sure that the process ends after a disk failure.

use std::sync::Arc;
use std::time::Duration;

use dolmen_node::{DiskFailure, Running, StopReason};
use tokio::sync::oneshot;

use crate::process::shutdown::EXIT_DISK;
use crate::services::disk::Files;

/// Time for closing the ports in order after a disk failure. Any thread that touches the disk may hang.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a receiver for the reason why the node has ended.
///
/// # Errors
/// The operating system provides no thread.
pub fn watch(
    running: Running,
    files: Arc<Files>,
) -> std::io::Result<oneshot::Receiver<Result<StopReason, DiskFailure>>> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("wait".into()).spawn(move || {
        let outcome = running.wait_with(|| files.are_in_place());
        // An allocation is only interrupted by a requested stop, so this is not a disk failure. The entries that the
        // store could not write are in the raft log.
        let outcome = if files.storage.was_interrupted() { Ok(StopReason::Asked) } else { outcome };
        if let Err(failure) = &outcome {
            // The exit timer starts before logging, because the log file may be on the failed disk.
            let _no_thread = std::thread::Builder::new().name("exit".into()).spawn(|| {
                std::thread::sleep(EXIT_TIMEOUT);
                signal_hook::low_level::exit(EXIT_DISK.into());
            });
            let error = failure.to_string();
            tracing::error!(error, "a disk failed; nothing is retried, check the disk before starting again");
        }
        // The receiver may start the member again, which needs the locks that `files` has renewed.
        drop(files);
        let _process_ends = sender.send(outcome);
    })?;
    Ok(receiver)
}
