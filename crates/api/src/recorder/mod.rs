//! Fills [`crate::telemetry::recent`] by reading what the member counts and publishes anyway, so that requests pay nothing
//! for it.

mod cluster;
mod conditions;
mod deletions;
mod samples;
mod storage;

use std::sync::Arc;

use self::cluster::ClusterRecorder;
use crate::state::server::Server;

/// Records on the current runtime, for as long as it lives.
pub fn start(server: &Arc<Server>) -> Arc<ClusterRecorder> {
    let cluster = Arc::new(ClusterRecorder::new(server.clone()));
    tokio::spawn(cluster.clone().run());
    tokio::spawn(conditions::record(server.clone()));
    tokio::spawn(deletions::record(server.clone()));
    tokio::spawn(samples::record(server.clone()));
    tokio::spawn(storage::record(server.clone()));
    cluster
}
