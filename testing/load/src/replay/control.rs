//! `--controlled`: another program starts the run, marks a disturbance and ends the run, through standard input.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::oneshot;

/// What standard input has said since the start.
#[derive(Clone, Default)]
pub struct Control {
    disturbed: Arc<AtomicBool>,
    closed: Arc<AtomicBool>,
}

impl Control {
    /// Prints `ready`, and waits for the first line.
    ///
    /// # Errors
    /// Standard input ends before it.
    pub async fn wait_for_start() -> Result<Self, String> {
        let (control, (start, started)) = (Self::default(), oneshot::channel());
        let reader = control.clone();
        std::thread::spawn(move || {
            let mut lines = std::io::stdin().lines().map_while(Result::ok);
            if lines.next().is_some() && start.send(()).is_ok() {
                lines.for_each(|_| reader.disturbed.store(true, Ordering::Relaxed));
            }
            reader.closed.store(true, Ordering::Relaxed);
        });
        println!("ready");
        started.await.map_err(|_| "standard input ended before the line that starts the run")?;
        Ok(control)
    }

    pub fn is_disturbed(&self) -> bool {
        self.disturbed.load(Ordering::Relaxed)
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }
}
