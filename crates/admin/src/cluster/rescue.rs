//! Asks the running members of a cluster that may have lost its quorum.

use std::time::Duration;

use dolmen_client::{Client, Code, Config, Error, pb, text};
use dolmen_types::conditions::{Kind, Report};
use tokio::task::JoinSet;

use super::conditions::{fetch, in_status, member_list, partial_status};

/// Time limit for the conditions of an endpoint, which need no quorum.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A member and its responses.
#[derive(Clone, Debug, Default)]
pub struct SurveyedMember {
    pub member: pb::Member,
    /// For a member that sent a report, this has only the fields that the report provides.
    pub status: Option<pb::StatusResponse>,
    pub report: Option<Report>,
}

impl SurveyedMember {
    /// The evidence of a condition that is part of the status.
    pub fn condition(&self, kind: Kind) -> Option<&str> {
        in_status(self.status.as_ref()?, kind)
    }
}

/// Why the members cannot be asked.
#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("authentication is enabled, and logging in needs a quorum: {0}")]
    LoginUnavailable(Error),
}

/// Asks every member for its conditions, or else for its status; sorted by name.
///
/// # Errors
/// The members cannot be listed, or one requires a login in plain text although the endpoints use TLS.
pub async fn survey(config: Config, timeout: Duration) -> Result<Vec<SurveyedMember>, RescueError> {
    let lazy = Client::connect_lazily(config.clone())?.with_timeout(Some(timeout));
    let mut named = JoinSet::new();
    for client in config.endpoints.iter().map(|endpoint| lazy.at(endpoint)) {
        named.spawn(async move { fetch(&client, timeout.min(REPORT_TIMEOUT)).await });
    }
    let reports: Vec<Report> = named.join_all().await.into_iter().flatten().collect();
    let (client, list) = match reports.iter().max_by_key(|report| report.committed).and_then(member_list) {
        Some(list) => (lazy, list),
        None => log_in_and_list(config.clone(), timeout).await?,
    };
    let cluster_id = list.header.unwrap_or_default().cluster_id;
    let mut answers = JoinSet::new();
    for member in list.members {
        let known = reports.iter().find(|report| (report.cluster_id, report.member_id) == (cluster_id, member.id));
        answers.spawn(ask(client.clone(), config.clone(), cluster_id, member, known.cloned(), timeout));
    }
    let mut asked = answers.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
    asked.sort_by_key(|SurveyedMember { member, .. }| (member.name.clone(), member.id));
    Ok(asked)
}

/// Tries the member's URLs, unless its report is known. A server of another cluster at its URL does not count.
async fn ask(
    client: Client,
    config: Config,
    cluster_id: u64,
    member: pb::Member,
    known: Option<Report>,
    timeout: Duration,
) -> Result<SurveyedMember, Error> {
    if let Some(report) = known {
        return Ok(SurveyedMember { member, status: Some(partial_status(&report)), report: Some(report) });
    }
    let anonymous =
        Client::connect_lazily(Config { user: None, token: None, ..config.clone() })?.with_timeout(Some(timeout));
    let mut needs_login = None;
    for url in member.client_ur_ls.clone() {
        let is_downgrade = config.is_tls_downgrade(&url);
        let client = if is_downgrade { anonymous.at(&url) } else { client.at(&url) };
        let report = fetch(&client, timeout.min(REPORT_TIMEOUT)).await;
        let status = match &report {
            Ok(report) => Ok(partial_status(report)),
            Err(error) if is_downgrade && error.code() == Code::Unauthenticated => Err(error.clone()),
            Err(_) => client.status().await,
        };
        if is_downgrade
            && status.as_ref().is_err_and(|error| error.code() == Code::Unauthenticated || error.is(text::USER_EMPTY))
        {
            needs_login = Some(dolmen_cli::escape::line(&url));
        }
        let (status, report) = (status.ok(), report.ok());
        if status.as_ref().and_then(|status| status.header).is_some_and(|header| header.cluster_id == cluster_id) {
            return Ok(SurveyedMember { member, status, report });
        }
    }
    // A running member must not be reported as lost.
    match needs_login {
        Some(url) => {
            Err(Error::client(format!("{url} requires a login without TLS; to allow that, add it to --endpoints")))
        }
        None => Ok(SurveyedMember { member, status: None, report: None }),
    }
}

/// Lists members that report no conditions. Logs in only if the cluster requires it, because that needs a quorum.
async fn log_in_and_list(config: Config, timeout: Duration) -> Result<(Client, pb::MemberListResponse), RescueError> {
    let mut client = Client::connect(Config { user: None, ..config.clone() }).await?.with_timeout(Some(timeout));
    let mut listed = client.member_list(false).await;
    if config.user.is_some() && listed.as_ref().is_err_and(|error| error.is(text::USER_EMPTY)) {
        let connected = Client::connect(config).await.map_err(|error| match error.code() {
            Code::DeadlineExceeded | Code::Unavailable => RescueError::LoginUnavailable(error),
            _ => RescueError::Request(error),
        });
        client = connected?.with_timeout(Some(timeout));
        listed = client.member_list(false).await;
    }
    Ok((client, listed?))
}

/// Whether the cluster needs a rescue, and from which member, according to the members' responses.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verdict<'a> {
    /// The id of the leader: no rescue is needed.
    HasLeader(u64),
    NoAnswer,
    OneSurvivor(&'a pb::Member),
    /// The best survivor has the highest last term and index, which only its data directory shows. A status has the
    /// commit index: a member with a lower one may be the only one that holds an acknowledged write.
    CompareLogs,
}

impl<'a> Verdict<'a> {
    /// Interprets the result of [`survey`].
    pub fn of(asked: &'a [SurveyedMember]) -> Self {
        let alive: Vec<_> = asked
            .iter()
            .filter_map(|SurveyedMember { member, status, .. }| Some((member, status.as_ref()?.leader)))
            .collect();
        if let Some((_, leader)) = alive.iter().find(|(_, leader)| *leader != 0) {
            return Self::HasLeader(*leader);
        }
        match alive[..] {
            [] => Self::NoAnswer,
            [(member, _)] => Self::OneSurvivor(member),
            _ => Self::CompareLogs,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commit_index_does_not_choose_a_survivor() {
        let asked = [9, 7].map(|raft_index| SurveyedMember {
            status: Some(pb::StatusResponse { raft_index, ..Default::default() }),
            ..SurveyedMember::default()
        });
        assert_eq!(Verdict::of(&asked), Verdict::CompareLogs);
        assert_eq!(Verdict::of(&asked[..1]), Verdict::OneSurvivor(&asked[0].member));
    }
}
