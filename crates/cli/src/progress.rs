//! A progress bar on stderr for long operations; only on a terminal, so that scripts never see it.

use std::io::IsTerminal;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// Progress of one operation.
pub struct Bar {
    bar: ProgressBar,
}

impl Bar {
    /// Counts bytes. `label`: the operation. `total`: total bytes, if known.
    pub fn bytes(label: &'static str, total: Option<u64>) -> Bar {
        Bar::new(label, total, "{bytes}", "{total_bytes}", "{bytes_per_sec}")
    }

    /// As [`Bar::bytes`], for a count of items.
    pub fn count(label: &'static str, total: Option<u64>) -> Bar {
        // indicatif takes the width of `per_sec` as its number of decimals.
        Bar::new(label, total, "{human_pos}", "{human_len}", "{per_sec:0}")
    }

    fn new(label: &'static str, total: Option<u64>, done: &str, of: &str, rate: &str) -> Bar {
        if !std::io::stderr().is_terminal() {
            return Bar { bar: ProgressBar::hidden() };
        }
        let template = match total {
            Some(_) => format!("{{msg}} {{wide_bar}} {done} of {of}, {rate}, {{eta}} left"),
            None => format!("{{msg}} {done}, {rate}, {{elapsed}}"),
        };
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr_with_hz(10));
        if let Ok(style) = ProgressStyle::with_template(&template) {
            bar.set_style(style);
        }
        Bar { bar: bar.with_message(label) }
    }

    /// Advances the bar by `more`.
    pub fn add(&self, more: u64) {
        self.bar.inc(more);
    }

    /// Sets the total done so far.
    pub fn set(&self, done: u64) {
        self.bar.set_position(done);
    }

    /// Sets the total once it is known.
    pub fn set_total(&self, total: u64) {
        self.bar.set_length(total);
    }

    /// Removes the bar; dropping it does the same.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.finish();
    }
}
