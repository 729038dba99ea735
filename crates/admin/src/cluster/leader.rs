//! Finds the voters that a cluster can rely on, and chooses the next leader among them.

use std::time::Duration;

use dolmen_client::{Client, Code, Error, pb};
use dolmen_types::conditions::{HEALTH_KEY, Kind};

use super::conditions::in_status;
use super::view::proof::confirm_read;
use super::view::{Absence, Member, Server, View, all, is_misrouted};

/// Time limit for a member that may hang.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A voter that is verified, stores entries, and has just taken part in a quorum.
pub type Ready<'v> = &'v Server;

/// Why a voter cannot be relied on.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Unready {
    /// It runs, or may run, but cannot be asked from here.
    #[error("{0}")]
    Unknown(Absence),
    #[error("{0}")]
    Down(Absence),
    #[error("it serves no clients")]
    NotServing,
    #[error("it has no leader")]
    NoLeader,
    #[error("it cannot sync its log")]
    SyncStalled,
    #[error("it does not confirm a linearizable read: {0}")]
    NoRead(Error),
    #[error("it lags behind")]
    Lags,
}

/// Examines the voters other than `except`, all at once. `limit`: for each call.
pub async fn other_voters(view: &View, except: u64, limit: Duration) -> Vec<(&Member, Result<Ready<'_>, Unready>)> {
    let voters: Vec<&Member> =
        view.members.iter().filter(|it| it.listed.id != except && !it.listed.is_learner).collect();
    let reads = voters.iter().map(|member| {
        let asked = candidate(member).ok().map(|server| (server.client.with_timeout(Some(limit)), server.id()));
        async move {
            let Some((client, id)): Option<(Client, u64)> = asked else { return Ok(()) };
            confirm_read(&client, id).await
        }
    });
    let reads = all(reads.collect()).await;
    let judge = |(member, read): (_, Result<(), Error>)| {
        let ready = candidate(member).and_then(|server| match read {
            Ok(()) => Ok(server),
            Err(error) if is_misrouted(&error) => {
                Err(Unready::Unknown(Absence { url: server.endpoint.clone(), error, is_refusal: true }))
            }
            Err(error) => Err(Unready::NoRead(error)),
        });
        (member, ready)
    };
    voters.into_iter().zip(reads).map(judge).collect()
}

/// The server of a voter, unless the view already shows that it is not ready.
fn candidate(member: &Member) -> Result<&Server, Unready> {
    if member.report.as_ref().is_some_and(|report| !report.serving || report.suspension().is_some()) {
        return Err(Unready::NotServing);
    }
    match (&member.server, member.verified()) {
        (Ok(server), _) if in_status(&server.status, Kind::SyncStalled).is_some() => Err(Unready::SyncStalled),
        (Ok(server), _) if server.status.leader == 0 => Err(Unready::NoLeader),
        (_, Ok(server)) => Ok(server),
        (Ok(_), Err(absence)) => Err(Unready::Unknown(absence)),
        (Err(_), Err(absence)) if member.is_heard || absence.is_refusal => Err(Unready::Unknown(absence)),
        (_, Err(absence)) => Err(Unready::Down(absence)),
    }
}

/// Chooses by the length of the log, then by the applied index, then by the lower id.
pub fn best_successor<'v>(voters: impl IntoIterator<Item = Ready<'v>>) -> Option<u64> {
    let progress = |it: &&Server| (it.status.raft_index, it.status.raft_applied_index, std::cmp::Reverse(it.id()));
    voters.into_iter().max_by_key(progress).map(Server::id)
}

/// The ready voter other than `leader` with the most complete log.
///
/// # Errors
/// There is none: the name of each other voter, and why it is not ready.
pub async fn successor(view: &View, leader: u64, limit: Duration) -> Result<u64, Vec<(String, Unready)>> {
    let voters = other_voters(view, leader, limit).await;
    best_successor(voters.iter().filter_map(|(_, ready)| ready.clone().ok())).ok_or_else(|| reasons(&voters))
}

/// The voter other than `leader` whose advertised URL reports the most complete log. It trusts those URLs, as
/// etcd-defrag does. The leader gives up a transfer to a member that does not follow.
pub async fn successor_by_status(client: &Client, members: &[pb::Member], leader: u64, limit: Duration) -> Option<u64> {
    let voters = members.iter().filter(|member| member.id != leader && !member.is_learner);
    let urls = voters.flat_map(|member| member.client_ur_ls.iter().map(|url| (member.id, url)));
    let asked = urls.map(|(id, url)| {
        let client = client.at(url).with_timeout(Some(limit.min(STATUS_TIMEOUT)));
        async move {
            let status = client.status().await.ok()?;
            let can_lead = !status.is_learner
                && in_status(&status, Kind::SyncStalled).is_none()
                && (in_status(&status, Kind::DiskFull).is_none() || replicates(&client).await);
            can_lead.then_some((status.raft_index, status.raft_applied_index, std::cmp::Reverse(id)))
        }
    });
    all(asked.collect()).await.into_iter().flatten().max().map(|(.., id)| id.0)
}

/// Whether a member confirms a linearizable read, even if the user may not see its result.
async fn replicates(client: &Client) -> bool {
    !client.get(HEALTH_KEY).await.is_err_and(|error| error.is_timeout() || error.code() == Code::Unavailable)
}

/// The names of the voters that are not ready, with the reasons.
pub fn reasons(voters: &[(&Member, Result<Ready<'_>, Unready>)]) -> Vec<(String, Unready)> {
    voters.iter().filter_map(|(member, ready)| Some((member.name(), ready.clone().err()?))).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use dolmen_client::Config;

    use super::*;

    /// An etcd member that has committed `raft_index`.
    pub fn server(member_id: u64, raft_index: u64) -> Server {
        let header = Some(pb::ResponseHeader { member_id, ..Default::default() });
        Server {
            endpoint: String::new(),
            client: Client::connect_lazily(Config::new(["127.0.0.1:1"])).unwrap(),
            status: pb::StatusResponse { header, raft_index, leader: 1, ..Default::default() },
            is_dolmen: false,
            links: Vec::new(),
            doubt: None,
        }
    }

    #[test]
    fn the_member_with_the_longest_log_is_the_successor() {
        let best = |voters: [(u64, u64, u64); 3]| {
            let mut servers = voters.map(|(id, index, _)| server(id, index));
            servers
                .iter_mut()
                .zip(voters)
                .for_each(|(server, (.., applied))| server.status.raft_applied_index = applied);
            best_successor(&servers)
        };
        assert_eq!(best_successor([]), None);
        assert_eq!(best([(1, 5, 5), (2, 7, 4), (3, 6, 6)]), Some(2));
        assert_eq!(best([(3, 7, 7), (1, 7, 6), (2, 7, 7)]), Some(2));
    }
}
