//! Counters of the HTTP health checks.

use dolmen_node::metrics::Counter;

/// Counters of health checks, shared by all runtimes because probes are rare.
#[derive(Default)]
pub struct HealthStats {
    pub success: Counter,
    pub failures: Counter,
    /// The results of each check, indexed by probe and by position in `Probe::checks`.
    pub checks: [[CheckStats; 4]; 2],
}

/// Counts the results of one check.
#[derive(Default)]
pub struct CheckStats {
    pub failures: Counter,
    pub successes: Counter,
    pub last: std::sync::atomic::AtomicBool,
}
