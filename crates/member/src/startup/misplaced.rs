//! Reports a member that the import of an earlier release has taken off its disk: see [`dolmen_datadir::misplaced`].

use dolmen_env::RealDisk;
use dolmen_node::Layout;
use dolmen_types::conditions::{Condition, Kind, Reason};

use crate::config::Config;

/// Logs what is wrong with a member that has started, and returns it as a condition.
pub fn report(config: &Config) -> Option<Condition> {
    let layout = Layout::new(&config.data_dir, config.wal_dir.as_deref());
    let found = dolmen_datadir::misplaced(&RealDisk, &layout)?;
    let error = format!("{}. {}", found.problem(), found.way_out(&config.data_dir, &dolmen_cli::shell::quote));
    tracing::warn!(error, "the migration by an earlier release may have left a disk of this member unused");
    let reason = if found.has_run_on_old_log() { Reason::Log } else { Reason::Other };
    Some(Condition::new(Kind::FilesMisplaced, error).because(reason))
}
