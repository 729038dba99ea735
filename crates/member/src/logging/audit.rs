//! `--audit-log`: writes records as JSON lines. No caller waits for the output; records that it does not take are counted.

use std::fmt::{self, Write as _};
use std::fs::{self, File};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use dolmen_api::prometheus::Type;
use dolmen_api::{AuditLog, ExtraMetrics};
use dolmen_cli::escape;
use dolmen_flags::SettingsError;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tracing::Level;

use super::files::Rotation;
use super::queue::{Item, LogQueue};
use super::{Sink, timestamp};

/// How often losses are checked, and the additional pause after a warning.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// The open audit log.
pub struct AuditOutput {
    queue: Arc<LogQueue>,
    stats: Arc<Stats>,
}

/// Numbers of records since the start.
#[derive(Default)]
struct Stats {
    submitted: AtomicU64,
    written: AtomicU64,
    failed: AtomicU64,
    /// Lost records that the server log has already reported.
    logged: AtomicU64,
    /// The last error since the previous warning.
    error: Mutex<Option<String>>,
}

impl AuditOutput {
    pub(super) fn open(output: &str, rotation: Option<&Rotation>) -> Result<Arc<Self>, SettingsError> {
        let sink = open_sink(output, rotation).map_err(|error| error.within("--audit-log"))?;
        let (output, rotation, stats) = (output.to_owned(), rotation.cloned(), Arc::<Stats>::default());
        let mut writer = Writer { sink, output, rotation, stats: stats.clone(), unreported: 0, is_failing: false };
        let no_thread =
            |error: std::io::Error| SettingsError::of_io(format!("cannot start the audit log: {error}"), &error);
        let audit = Arc::new(Self { queue: LogQueue::start(move |item| writer.take(item)).map_err(no_thread)?, stats });
        let monitored = audit.clone();
        std::thread::Builder::new()
            .name("audit-losses".into())
            .spawn(move || monitored.monitor())
            .map_err(no_thread)?;
        Ok(audit)
    }

    /// Waits for queued records before the process ends, and reports the rest as lost.
    pub(super) fn flush(&self, limit: Duration) {
        let submitted = self.stats.submitted.load(Relaxed);
        self.queue.flush(limit);
        self.report(submitted.saturating_sub(self.stats.written.load(Relaxed)), "the output is blocked at shutdown");
    }

    fn lost(&self) -> u64 {
        self.queue.dropped() + self.stats.failed.load(Relaxed)
    }

    /// Has its own thread, because the writer may be blocked and requests must not wait for the server log.
    fn monitor(&self) {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            if self.report(self.lost(), "the output is blocked or too slow") {
                std::thread::sleep(WARNING_PAUSE);
            }
        }
    }

    /// Warns of new losses and errors; returns whether there were any. `cause` applies if no write has failed.
    fn report(&self, total: u64, cause: &str) -> bool {
        let records = total.saturating_sub(self.stats.logged.fetch_max(total, Relaxed));
        let error = self.stats.error.lock().take();
        match (records, error.as_deref()) {
            (0, None) => return false,
            (0, Some(error)) => tracing::warn!(error, "cannot write to the path of the audit log"),
            (_, error) => tracing::warn!(records, total, error = error.unwrap_or(cause), "audit log records were lost"),
        }
        true
    }
}

/// Like [`Sink::open`], but does not wait for the reader of a named pipe.
fn open_sink(output: &str, rotation: Option<&Rotation>) -> Result<Sink, SettingsError> {
    let is_pipe = fs::metadata(output).is_ok_and(|file| file.file_type().is_fifo());
    // This test descriptor stays open until the sink has opened the pipe. Otherwise the pipe's reader would see the end
    // of the file.
    let probe = is_pipe.then(|| File::options().write(true).custom_flags(libc::O_NONBLOCK).open(output));
    if matches!(&probe, Some(Err(error)) if error.raw_os_error() == Some(libc::ENXIO)) {
        return Err(format!("the named pipe {output:?} has no reader; start the reader first").into());
    }
    Sink::open(output, rotation)
}

impl AuditLog for AuditOutput {
    fn write(&self, event: &'static str, fields: Map<String, Value>) {
        self.stats.submitted.fetch_add(1, Relaxed);
        self.queue.push(Level::INFO, line(event, fields));
    }
}

impl fmt::Debug for AuditOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuditOutput").finish_non_exhaustive()
    }
}

/// The metric of lost records, which is 0 without an audit log.
pub fn family(output: Option<Arc<AuditOutput>>) -> ExtraMetrics {
    Box::new(move |page| {
        let lost = output.as_ref().map_or(0, |output| output.lost());
        let help = "Records of the audit log that were lost because its output was blocked or failed.";
        page.single("dolmen_audit_log_dropped_total", Type::Counter, help, lost as f64);
    })
}

struct Writer {
    sink: Sink,
    output: String,
    rotation: Option<Rotation>,
    stats: Arc<Stats>,
    /// Lost records that the output does not mention yet.
    unreported: u64,
    is_failing: bool,
}

impl Writer {
    fn take(&mut self, item: Item) {
        if let Item::Dropped(count) = item {
            self.unreported += count;
        }
        if self.unreported > 0 && self.write(line("dropped", [("records".to_owned(), self.unreported.into())])) {
            self.unreported = 0;
        }
        let Item::Line(_, line) = item else { return };
        if self.write(line) {
            self.stats.written.fetch_add(1, Relaxed);
        } else {
            self.unreported += 1;
            self.stats.failed.fetch_add(1, Relaxed);
        }
    }

    /// Opens the path again if it no longer names the open file. If that fails, a renamed file stays in use. Returns
    /// false if only a deleted file is left.
    fn reopen_if_moved(&mut self) -> bool {
        let Some(Ok(open)) = self.sink.file().map(File::metadata) else { return true };
        if fs::metadata(&self.output).is_ok_and(|named| (named.dev(), named.ino()) == (open.dev(), open.ino())) {
            return true;
        }
        match open_sink(&self.output, self.rotation.as_ref()) {
            Ok(sink) => {
                (self.sink, self.is_failing) = (sink, false);
                true
            }
            Err(error) => {
                *self.stats.error.lock() = Some(error.text);
                open.nlink() > 0
            }
        }
    }

    fn write(&mut self, mut line: String) -> bool {
        if !self.reopen_if_moved() {
            return false;
        }
        // A failed write may have left a part of its line.
        if self.is_failing {
            line.insert(0, '\n');
        }
        let written = self.sink.write_line(Level::INFO, &line);
        if let Err(error) = &written {
            *self.stats.error.lock() = Some(error.to_string());
        }
        self.is_failing = written.is_err();
        written.is_ok()
    }
}

fn line(event: &str, fields: impl IntoIterator<Item = (String, Value)>) -> String {
    let mut line = format!(r#"{{"ts":"{}","event":"{event}""#, timestamp(SystemTime::now()));
    for (name, value) in fields {
        // Writing to a string cannot fail.
        let _ = write!(line, ",{}:{value}", Value::from(name));
    }
    line.push('}');
    escape::lines([line])
}
