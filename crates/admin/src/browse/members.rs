//! What the console polls: the view of the cluster, and the histories of its members.

use std::cmp::Reverse;
use std::time::Duration;

use dolmen_client::Error;
use dolmen_client::history::CoverageResponse;

use crate::cluster::view::{Finder, Server, View, all};
use crate::history::{beginning, sources};

/// The members of a cluster at one moment.
#[derive(Clone, Default)]
pub struct Members {
    pub view: View,
    /// There are none on etcd, and without a quorum.
    histories: Vec<(Server, CoverageResponse)>,
}

impl Members {
    /// Asks all members anew. `timeout`: for their histories.
    ///
    /// # Errors
    /// No member has ever answered.
    pub async fn poll(finder: &mut Finder, timeout: Duration) -> Result<Self, Error> {
        finder.forget_answers();
        let view = finder.find().await.map_err(|absence| absence.error)?;
        let with_history = view.verified().filter(|server| server.is_dolmen && server.status.leader != 0);
        let asked: Vec<_> = with_history.map(|server| sources::coverage(server.clone(), timeout)).collect();
        Ok(Self { histories: all(asked).await.into_iter().flatten().collect(), view })
    }

    /// The member with the longest history; of several, the leader.
    pub fn longest_history(&self) -> Option<&(Server, CoverageResponse)> {
        self.histories.iter().max_by_key(|(server, coverage)| (Reverse(beginning(coverage).revision), server.leads()))
    }
}
