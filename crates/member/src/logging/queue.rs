//! Keeps a log output that stalls from stalling the member: a pipe that nobody reads, a journal that is behind, a file on a
//! disk that hangs. Threads that serve clients and members write to the log, too.
//!
//! Each output has a thread. A thread that logs may wait for it, so that a line is written before its effects are
//! visible, but only for [`WRITE_TIMEOUT`], and then not again until the output has caught up.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tracing::Level;

const WRITE_TIMEOUT: Duration = Duration::from_millis(50);
/// While this many bytes wait, further lines are dropped and counted.
const MAX_BYTES: usize = 1 << 20;

/// An item in the queue of an output.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    Line(Level, String),
    /// This many lines were dropped at this position.
    Dropped(u64),
}

/// The lines on their way to one output.
#[derive(Default)]
pub struct LogQueue {
    state: Mutex<State>,
    arrived: Condvar,
    emptied: Condvar,
}

#[derive(Default)]
struct State {
    items: VecDeque<Item>,
    bytes: usize,
    dropped: u64,
    output: Output,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Output {
    #[default]
    Idle,
    Writing,
    /// A wait for this output has timed out, and it has not caught up since.
    Behind,
}

impl LogQueue {
    /// Starts the thread that calls `write`; it lives as long as the process.
    ///
    /// # Errors
    /// The operating system provides no thread.
    pub fn start(mut write: impl FnMut(Item) + Send + 'static) -> std::io::Result<Arc<Self>> {
        let queue = Arc::<Self>::default();
        let theirs = queue.clone();
        std::thread::Builder::new().name("log".into()).spawn(move || {
            loop {
                write(theirs.next());
            }
        })?;
        Ok(queue)
    }

    /// Adds a line, which ends with a line feed. Does not wait for the output.
    pub fn push(&self, level: Level, line: String) {
        let mut state = self.state.lock();
        state.dropped += u64::from(state.bytes >= MAX_BYTES);
        if state.bytes < MAX_BYTES {
            state.bytes += line.len();
            state.items.push_back(Item::Line(level, line));
        } else if let Some(Item::Dropped(count)) = state.items.back_mut() {
            *count += 1;
        } else {
            state.items.push_back(Item::Dropped(1));
        }
        if state.output == Output::Idle {
            state.output = Output::Writing;
            self.arrived.notify_one();
        }
    }

    /// The number of lines that were dropped since the start.
    pub fn dropped(&self) -> u64 {
        self.state.lock().dropped
    }

    /// Waits up to [`WRITE_TIMEOUT`] until everything is written, unless the output is known to be behind.
    pub fn wait(&self) {
        let mut state = self.state.lock();
        if state.output != Output::Writing {
            return;
        }
        if self.emptied.wait_for(&mut state, WRITE_TIMEOUT).timed_out() && state.output == Output::Writing {
            state.output = Output::Behind;
        }
    }

    /// Waits up to `limit` until everything is written.
    pub fn flush(&self, limit: Duration) {
        self.emptied.wait_while_for(&mut self.state.lock(), |state| state.output != Output::Idle, limit);
    }

    fn next(&self) -> Item {
        let mut state = self.state.lock();
        loop {
            if let Some(item) = state.items.pop_front() {
                if let Item::Line(_, line) = &item {
                    state.bytes -= line.len();
                }
                return item;
            }
            state.output = Output::Idle;
            self.emptied.notify_all();
            self.arrived.wait(&mut state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_output_drops_lines_and_reports_their_number() {
        let written = Arc::new(Mutex::new(Vec::new()));
        let output = written.clone();
        let queue = LogQueue::start(move |item| output.lock().push(item)).expect("a thread");
        let line = |number: usize| format!("{number:1023}\n");
        let stalled = written.lock();
        queue.push(Level::INFO, line(0));
        while queue.state.lock().bytes > 0 {
            std::thread::yield_now();
        }
        (1..100_000).for_each(|number| queue.push(Level::INFO, line(number)));
        assert!(queue.state.lock().output == Output::Writing, "adding lines does not wait");
        queue.wait();
        assert!(queue.state.lock().output == Output::Behind);
        drop(stalled);
        queue.flush(Duration::from_secs(60));
        queue.push(Level::WARN, line(7));
        queue.flush(Duration::from_secs(60));
        let kept = (0..1025).map(|number| Item::Line(Level::INFO, line(number)));
        let expected: Vec<_> = kept.chain([Item::Dropped(98_975), Item::Line(Level::WARN, line(7))]).collect();
        assert_eq!(*written.lock(), expected);
    }
}
