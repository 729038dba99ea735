//! Writes `docs/internals/twin.md`, and its summary at the top of `docs/reference/availability.md`. Cells that were not
//! selected keep their rows.

use std::path::Path;
use std::process::Command;

use super::cell::{self, ABANDONED_TTLS, CALL_TIMEOUT, Cell, END, EVENT_AT, EVENTS, FAULT_AT, FAULTS};
use super::figures::Figures;
use super::verdict::{self, EXCEPTIONS, Outcome};
use super::{ext4, retries, site};
use crate::run::{self, Result};

pub const HEADER: &str = "| cell | pause after fault, s | pause after event, s | failed calls, % | short lease, s \
    | long lease, s | lost leases | failed probes, % | watch lag, s | lock pause, s | event, s | result |";

const AVAILABILITY: &str = "docs/reference/availability.md";
/// From this heading on, that page is not generated.
const GUARDS: &str = "\n## Guards\n";

pub fn row(outcome: &Outcome) -> String {
    let lifetime = |seconds: f64| if seconds < END { format!("{seconds:.0}") } else { "-".to_owned() };
    let columns = |side: &Figures| {
        let burst = side.failed_in_burst.map(|share| format!(" ({share:.0})")).unwrap_or_default();
        [
            format!("{:.1}", side.pauses[0]),
            format!("{:.1}", side.pauses[1]),
            format!("{:.0}{burst}", side.failed_calls),
            lifetime(side.lifetimes[0]),
            lifetime(side.lifetimes[1]),
            side.lost_leases.to_string(),
            format!("{:.0}", side.failed_probes),
            format!("{:.0}", side.watch_lags.into_iter().fold(0.0, f64::max)),
            format!("{:.0}", side.lock_pause),
            side.event_seconds.map_or("-".to_owned(), |seconds| format!("{seconds:.0}")),
        ]
    };
    let pairs = columns(&outcome.dolmen).into_iter().zip(columns(&outcome.etcd));
    let pairs: Vec<String> = pairs.map(|(dolmen, etcd)| format!("{dolmen} / {etcd}")).collect();
    let result = match outcome.worse.join(", ") {
        measures if measures.is_empty() => "ok".to_owned(),
        measures if outcome.passes() => format!("exception: {measures}"),
        measures => format!("**worse**: {measures}"),
    };
    let attempt = if outcome.attempt > 1 { format!(" (run {})", outcome.attempt) } else { String::new() };
    format!("| {} | {} | {result}{attempt} |", outcome.cell.name, pairs.join(" | "))
}

/// A cell in `tried` without an outcome loses its old row.
pub fn update<'a>(tried: &[Cell], outcomes: impl Iterator<Item = &'a Outcome>, etcd: &Path) -> Result {
    let path = run::root().join("docs/internals/twin.md");
    let old = if path.exists() { run::read(&path)? } else { String::new() };
    // Rows with other columns were measured by another method.
    let old = if old.contains(HEADER) { old } else { String::new() };
    let rows = merge(&outcomes.map(row).chain(tried.iter().map(empty_row)).collect::<Vec<_>>(), &old);
    let version = run::text(Command::new(etcd).arg("--version"))?;
    let count = |text: &str| rows.iter().filter(|row| row.contains(text)).count();
    let exceptions =
        EXCEPTIONS.iter().map(|it| format!("* `{}`, {}: {}", it.cells, it.measures.join(" and "), it.reason));
    let summary = format!(
        include_str!("summary.txt"),
        etcd = version.split_whitespace().nth(2).ok_or("etcd --version names no version")?,
        cells = rows.len(),
        ok = count("| ok"),
        excepted = count("| exception"),
        worse = count("| **worse"),
        exceptions = exceptions.collect::<Vec<_>>().join("\n"),
    );
    let availability = run::root().join(AVAILABILITY);
    run::write(&availability, &with_summary(&run::read(&availability)?, &summary)?)?;
    let page = format!(
        include_str!("page.txt"),
        cores = std::thread::available_parallelism().map_err(|error| error.to_string())?,
        repeated = count("(run "),
        faults = legend(FAULTS),
        events = legend(EVENTS),
        fault_at = FAULT_AT,
        event_at = EVENT_AT,
        end = END,
        timeout = CALL_TIMEOUT,
        short = ABANDONED_TTLS[0],
        long = ABANDONED_TTLS[1],
        pause_margin = verdict::PAUSE_MARGIN_SECONDS,
        failure_margin = verdict::FAILURE_MARGIN_POINTS,
        lease_margin = verdict::LEASE_MARGIN_SECONDS,
        event_margin = verdict::EVENT_MARGIN_SECONDS,
        watch_margin = verdict::WATCH_MARGIN_SECONDS,
        lock_margin = verdict::LOCK_MARGIN_SECONDS,
        invalid_runs = retries::MAX_INVALID_RUNS,
        ext4_gib = ext4::SIZE_GIB,
        refill_ms = ext4::REFILL_INTERVAL.as_millis(),
        short_log = site::SHORT_LOG.join(" "),
        header = HEADER,
        rows = rows.join("\n"),
    );
    run::write(&path, &page)
}

/// Replaces the generated part of the page about availability.
fn with_summary(page: &str, summary: &str) -> Result<String> {
    let (_, guards) = page.split_once(GUARDS).ok_or_else(|| format!("{AVAILABILITY} lacks {:?}", GUARDS.trim()))?;
    Ok(format!("{summary}{GUARDS}{guards}"))
}

fn empty_row(cell: &Cell) -> String {
    format!("| {} |{} not run |", cell.name, " |".repeat(10))
}

fn legend<T>(entries: &[(T, &str, &str)]) -> String {
    entries.iter().map(|(_, name, meaning)| format!("* `{name}`: {meaning}")).collect::<Vec<_>>().join("\n")
}

/// The newest row of each cell, in the order of the matrix.
fn merge(new: &[String], old_page: &str) -> Vec<String> {
    let row_of = |cell: &Cell| {
        let start = format!("| {} |", cell.name);
        let found = new.iter().map(String::as_str).chain(old_page.lines()).find(|row| row.starts_with(&start));
        found.map_or_else(|| empty_row(cell), str::to_owned)
    };
    cell::all().iter().map(row_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rerun_replaces_only_its_own_rows() {
        let old = "| paused/leader/burst | old |\n| down/leader/burst | old |\n| no/such/cell | old |";
        let mut rows = merge(&["| down/leader/burst | new |".to_owned()], old);
        rows.retain(|row| !row.ends_with("not run |"));
        assert_eq!(rows, ["| paused/leader/burst | old |", "| down/leader/burst | new |"]);
    }

    #[test]
    fn a_new_summary_keeps_the_list_of_guards() {
        let page = run::read(&run::root().join(AVAILABILITY)).expect("the page");
        let new = with_summary(&page, "# New\n").expect("it has the heading");
        let guards = new.strip_prefix("# New\n").expect("the summary comes first");
        assert!(guards.starts_with(GUARDS) && page.ends_with(guards));
        assert!(with_summary("# Old\n", "# New\n").is_err());
    }
}
