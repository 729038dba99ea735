//! Prints the events of the undo driver.

use std::time::Duration;

use dolmen_admin::undo::cancel::VolumeAtRisk;
use dolmen_admin::undo::driver::Event;
use dolmen_cli::progress::Bar;
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{escape, humanize, note, words};

use super::command::continue_command;

/// The time between two progress messages while waiting for Kubernetes to stop deleting.
const INTERVAL: Duration = Duration::from_secs(15);

/// The patch that keeps the disk of a volume.
pub const RETAIN: &str = r#"{"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#;

/// What to do while a namespace is being deleted.
pub const RETAIN_HINT: &str =
    "unless a volume's reclaim policy is Retain, its disk is erased with its claim: set the policy to Retain now";

/// The lines for [`Event::AtRisk`]: the volumes, and the command that retains them.
pub fn volume_warnings(volumes: &[VolumeAtRisk]) -> Vec<String> {
    let warning = |it: &VolumeAtRisk| {
        format!(
            "Kubernetes is about to erase the volume {} of the claim {}",
            escape::name(&it.name),
            escape::name(&it.claim)
        )
    };
    let patch = Suggestion::elsewhere("kubectl patch pv").flag("patch", RETAIN);
    let patch = volumes.iter().fold(patch, |patch, it| patch.arg(&words::from_bytes(it.name.to_vec())));
    volumes
        .iter()
        .map(warning)
        .chain((!volumes.is_empty()).then(|| format!("to keep the data, run `{patch}` now")))
        .collect()
}

/// The text for [`Event::Churning`].
pub fn churn_warning(key: &[u8]) -> String {
    format!("objects in this scope keep being deleted, such as {}; planning all the same", escape::name(key))
}

/// Updates the hint for a run that fails or is interrupted after this event.
pub fn update_hint(hint: &mut Option<String>, event: Event) {
    match event {
        Event::Started { run, .. } => *hint = Some(format!("`{}` continues the run", continue_command(run))),
        Event::Verifying { run, written } => {
            *hint = Some(format!(
                "run {run} wrote {}, but did not check that Kubernetes keeps them",
                humanize::count(written, "key")
            ))
        }
        Event::Ended => *hint = None,
        _ => {}
    }
}

/// Shows events on stderr.
#[derive(Default)]
pub struct Progress {
    wait: Duration,
    /// How long the final check waits. If zero, no message announces it.
    watch: Duration,
    next_line: Duration,
    bar: Option<Bar>,
    hint: Option<String>,
}

impl Progress {
    pub fn new(wait: Duration, watch: Duration) -> Self {
        Self { wait, watch, ..Self::default() }
    }

    pub fn show(&mut self, event: Event) {
        update_hint(&mut self.hint, event);
        match event {
            Event::Waiting { waited, .. } if waited < self.next_line => {}
            Event::Waiting { key, waited } => {
                let (seconds, limit, name) = (waited.as_secs(), self.wait, escape::name(key));
                note(format!("waiting for Kubernetes to stop deleting ({seconds}s of at most {limit:?}): {name}"));
                self.next_line += INTERVAL;
            }
            Event::AtRisk([]) => note(format!("hint: {RETAIN_HINT}")),
            Event::AtRisk(volumes) => volume_warnings(volumes).iter().for_each(|line| note(format!("warning: {line}"))),
            Event::Churning(key) => note(format!("warning: {}", churn_warning(key))),
            Event::Started { steps, .. } => self.bar = Some(Bar::count("keys", Some(steps))),
            Event::Progress(steps) => self.bar.iter().for_each(|bar| bar.add(steps)),
            Event::Ended => {}
            Event::Verifying { .. } => {
                self.bar.take().iter().for_each(Bar::finish);
                if !self.watch.is_zero() {
                    note(format!("waiting {:?} to check that Kubernetes keeps the changes", self.watch));
                }
            }
        }
    }

    /// Ends the progress bar, and returns the hint for a failure at this point.
    pub fn finish(self) -> Option<String> {
        self.bar.iter().for_each(Bar::finish);
        self.hint
    }
}
