//! Passes the node's lines about elections and leadership to the log, under the name of etcd's logger for them.

use std::fmt::Arguments;

use dolmen_node::{LogLevel, LogSink};

/// The sink for [`dolmen_node::Node::log_to`].
pub struct RaftLog;

impl LogSink for RaftLog {
    fn enabled(&self, level: LogLevel) -> bool {
        level > LogLevel::Debug || tracing::enabled!(tracing::Level::DEBUG)
    }

    fn log(&self, level: LogLevel, line: Arguments<'_>) {
        match level {
            LogLevel::Debug => tracing::debug!(logger = "raft", "{line}"),
            LogLevel::Info => tracing::info!(logger = "raft", "{line}"),
            LogLevel::Warning => tracing::warn!(logger = "raft", "{line}"),
            LogLevel::Error => tracing::error!(logger = "raft", "{line}"),
        }
    }
}
