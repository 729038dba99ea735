//! Finds the leader, and chooses the next one.

use std::time::{Duration, Instant};

use dolmen_client::{Client, Config, Error, pb};
use dolmen_types::conditions::Kind;
use tokio::task::JoinSet;

use super::conditions::in_status;

/// Time limit for a member that may hang.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Why the leader was not found.
#[derive(Debug, thiserror::Error)]
pub enum LeaderError {
    /// Invalid settings, or a failed login.
    #[error(transparent)]
    Connect(Error),
    #[error(transparent)]
    Request(Error),
    /// None of these endpoints is the leader. The message matches etcdctl's.
    #[error("no leader endpoint given at [{}]", .0.join(" "))]
    NotFound(Vec<String>),
}

/// The client with the time left until `deadline` as limit for its next call, because one limit applies to the whole
/// command.
pub fn within(client: &Client, deadline: Instant) -> Client {
    client.with_timeout(Some(deadline.saturating_duration_since(Instant::now())))
}

/// Returns a client of the first endpoint that leads, and its id. `anywhere`: if none of the endpoints leads, use the
/// leader's client URLs.
pub async fn find_leader(config: &Config, deadline: Instant, anywhere: bool) -> Result<(Client, u64), LeaderError> {
    let mut last = None;
    for endpoint in &config.endpoints {
        let config = Config { endpoints: vec![endpoint.clone()], ..config.clone() };
        let client = Client::connect(config).await.map_err(LeaderError::Connect)?;
        let status = within(&client, deadline).status().await.map_err(LeaderError::Request)?;
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok((client, status.leader));
        }
        last = Some((client, status.leader));
    }
    if let Some((client, leader)) = last.filter(|(_, leader)| anywhere && *leader != 0) {
        let members = within(&client, deadline).member_list(false).await.map_err(LeaderError::Request)?.members;
        if let Some(member) = members.iter().find(|member| member.id == leader && !member.client_ur_ls.is_empty()) {
            return Ok((connect_to(config, member).await.map_err(LeaderError::Connect)?, leader));
        }
    }
    Err(LeaderError::NotFound(config.endpoints.clone()))
}

/// A client of a member at its advertised URLs. If the login is withheld from all of them, the member is looked for
/// among the endpoints.
async fn connect_to(config: &Config, member: &pb::Member) -> Result<Client, Error> {
    let (withheld, endpoints): (Vec<String>, Vec<String>) =
        member.client_ur_ls.iter().cloned().partition(|url| config.withholds_login(url));
    let Some(advertised) = withheld.first().filter(|_| endpoints.is_empty()) else {
        return Client::connect(Config { endpoints, ..config.clone() }).await;
    };
    let client = Client::connect(config.clone()).await?;
    let mut answers = JoinSet::new();
    for named in config.endpoints.iter().map(|endpoint| client.at(endpoint)) {
        answers.spawn(async move { (named.with_timeout(Some(STATUS_TIMEOUT)).status().await, named) });
    }
    while let Some(answer) = answers.join_next().await {
        if let Ok((Ok(status), named)) = answer
            && status.header.is_some_and(|header| header.member_id == member.id)
        {
            return Ok(named);
        }
    }
    // Its calls succeed if authentication is off. Otherwise they fail with the reason.
    Ok(client.at(advertised))
}

/// What the voting members have answered.
#[derive(Debug, Default)]
pub struct Voters {
    pub progress: Vec<Progress>,
    /// An error for each member that was not asked, because the login would have left TLS.
    pub not_asked: Vec<Error>,
}

/// The progress of a member's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub id: u64,
    pub applied: u64,
    pub index: u64,
}

/// The voting member other than the leader with the most complete log, among those that respond within `limit`.
pub async fn most_caught_up(config: &Config, members: &[pb::Member], leader: u64, limit: Duration) -> Option<u64> {
    best_successor(&voter_progress(config, members, leader, limit).await.progress)
}

/// The voting members other than `except` that respond within `limit`. Learners cannot lead, and unresponsive members
/// should not, nor those whose WAL sync is stalled or whose full disk has stopped replication.
pub async fn voter_progress(config: &Config, members: &[pb::Member], except: u64, limit: Duration) -> Voters {
    let mut found = Voters::default();
    for member in members.iter().filter(|member| member.id != except && !member.is_learner) {
        if member.client_ur_ls.is_empty() {
            continue;
        }
        let Ok(client) = connect_to(config, member).await else { continue };
        // A member that hangs must not use up the time of the others.
        let client = client.with_timeout(Some(limit.min(STATUS_TIMEOUT)));
        let status = client.status().await;
        found.not_asked.extend(status.as_ref().err().filter(|error| error.is_login_withheld()).cloned());
        if let Ok(status) = status
            && !status.is_learner
            && in_status(&status, Kind::SyncStalled).is_none()
            && (in_status(&status, Kind::DiskFull).is_none() || replicates(&client).await)
        {
            found.progress.push(Progress {
                id: member.id,
                applied: status.raft_applied_index,
                index: status.raft_index,
            });
        }
    }
    found
}

/// Whether a member confirms a linearizable read, even if the user may not see its result.
async fn replicates(client: &Client) -> bool {
    let read = client.get("health").await;
    !read.is_err_and(|error| error.is_timeout() || error.code() == dolmen_client::Code::Unavailable)
}

/// Chooses by the length of the log, then by the applied index, then by the lower id.
pub fn best_successor(found: &[Progress]) -> Option<u64> {
    found.iter().max_by_key(|r| (r.index, r.applied, std::cmp::Reverse(r.id))).map(|r| r.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_with_the_longest_log_is_the_successor() {
        let reach = |id, index, applied| Progress { id, applied, index };
        assert_eq!(best_successor(&[]), None);
        assert_eq!(best_successor(&[reach(1, 5, 5), reach(2, 7, 4), reach(3, 6, 6)]), Some(2));
        assert_eq!(best_successor(&[reach(3, 7, 7), reach(1, 7, 6), reach(2, 7, 7)]), Some(2));
    }
}
