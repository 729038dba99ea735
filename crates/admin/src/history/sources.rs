//! Finds the members whose histories can answer questions about the past.

use std::collections::BTreeSet;
use std::time::Duration;

use dolmen_client::{Client, Code, Error, history, pb};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{HistoryError, beginning};

/// How long to wait for other members after the first response.
const GRACE: Duration = Duration::from_secs(1);

/// A member that was asked how far back its history reaches.
pub struct HistorySource {
    pub endpoint: String,
    /// The member's id; 0: unknown, because it did not respond and no member advertises its URL.
    pub member: u64,
    /// Only connects to this member.
    pub client: Client,
    pub coverage: Result<history::CoverageResponse, Error>,
}

impl HistorySource {
    /// The first revisions of its history and of the period in which it has every version; `None` if it did not
    /// respond.
    fn first(&self) -> Option<(i64, i64)> {
        let coverage = self.coverage.as_ref().ok()?;
        Some((beginning(coverage).revision, coverage.first.unwrap_or_default().revision))
    }
}

/// Asks all members of the cluster concurrently how far back their histories reach: those at the endpoints, and the
/// others at their advertised URLs. The result contains each member once.
///
/// # Errors
/// A task of this program has failed.
pub async fn history_sources(client: &Client, timeout: Duration) -> Result<Vec<HistorySource>, HistoryError> {
    let mut requests = CoverageRequests::new(client, timeout);
    for endpoint in client.endpoints() {
        requests.ask(endpoint);
    }
    requests.ask_others().await;
    let mut sources = Vec::new();
    while let Some(source) = requests.next().await? {
        sources.push(source);
    }
    Ok(requests.deduplicate(sources))
}

/// The member with the longest history. Lengths differ, because a replaced member has to copy the history first. After
/// the first response, other members get [`GRACE`] to respond. `not_asked` gets an error for each member that may have a
/// longer history, but was not asked because the login would have left TLS.
///
/// # Errors
/// No member could be asked, or none keeps a history.
pub async fn history_source(
    client: &Client,
    timeout: Duration,
    not_asked: impl FnMut(Error),
) -> Result<(Client, history::CoverageResponse), HistoryError> {
    let mut requests = CoverageRequests::new(client, timeout);
    for endpoint in client.endpoints() {
        requests.ask(endpoint);
    }
    requests.ask_others().await;
    let (mut best, mut failed, mut end) = (None::<HistorySource>, None, None);
    let (mut answered, mut withheld) = (BTreeSet::new(), Vec::new());
    loop {
        let next = requests.next();
        let next = match end {
            Some(end) => tokio::time::timeout_at(end, next).await.unwrap_or(Ok(None))?,
            None => next.await?,
        };
        let Some(source) = next else { break };
        if let Some(first) = source.first() {
            answered.insert(source.member);
            end = end.or(Some(Instant::now() + GRACE));
            if best.as_ref().and_then(HistorySource::first).is_none_or(|known| first < known) {
                best = Some(source);
            }
            // No history can be longer.
            if first.1 <= 1 {
                withheld.clear();
                break;
            }
        } else if source.coverage.as_ref().is_err_and(Error::is_login_withheld) {
            withheld.push(source);
        } else {
            // In a mixed cluster, etcd members answer `Unimplemented`. Prefer the error of a Dolmen member, which says
            // why the history could not be read.
            failed = failed.filter(|known: &Error| known.code() != Code::Unimplemented).or(source.coverage.err());
        }
    }
    let unknown = requests.deduplicate(withheld).into_iter().filter(|source| !answered.contains(&source.member));
    unknown.filter_map(|source| source.coverage.err()).for_each(not_asked);
    match best.map(|best| (best.client, best.coverage)) {
        Some((client, Ok(coverage))) => Ok((client, coverage)),
        _ => Err(failed.map_or(HistoryError::NoEndpoint, HistoryError::Request)),
    }
}

/// Whether the member that responds keeps a history, which etcd does not.
///
/// # Errors
/// None responds.
pub async fn has_history(client: &Client) -> Result<bool, HistoryError> {
    match client.history_coverage().await {
        Err(error) if error.code() == Code::Unimplemented => Ok(false),
        outcome => outcome.map(|_| true).map_err(HistoryError::Request),
    }
}

/// Members that have been asked, some of which have not responded yet.
struct CoverageRequests {
    client: Client,
    limit: Duration,
    answers: JoinSet<HistorySource>,
    members: Vec<pb::Member>,
}

impl CoverageRequests {
    fn new(client: &Client, limit: Duration) -> Self {
        Self { client: client.clone(), limit, answers: JoinSet::new(), members: Vec::new() }
    }

    fn ask(&mut self, endpoint: &str) {
        let client = self.client.at(endpoint);
        let (endpoint, limit) = (endpoint.to_owned(), self.limit);
        self.answers.spawn(async move {
            let coverage = client.with_timeout(Some(limit)).history_coverage().await;
            let header = coverage.as_ref().ok().and_then(|coverage| coverage.header.as_ref());
            HistorySource { member: header.map_or(0, |header| header.member_id), endpoint, client, coverage }
        });
    }

    /// Asks the members that are not among the endpoints. If the members cannot be listed, only the endpoints are
    /// asked.
    async fn ask_others(&mut self) {
        let members = self.client.with_timeout(Some(self.limit)).member_list(false).await;
        self.members = members.map(|found| found.members).unwrap_or_default();
        let at_endpoint = |url: &String| self.client.endpoints().iter().any(|endpoint| is_same(url, endpoint));
        let others = self.members.iter().filter(|member| !member.client_ur_ls.iter().any(at_endpoint));
        for url in others.flat_map(|member| member.client_ur_ls.clone()).collect::<Vec<_>>() {
            self.ask(&url);
        }
    }

    async fn next(&mut self) -> Result<Option<HistorySource>, HistoryError> {
        self.answers.join_next().await.transpose().map_err(HistoryError::Task)
    }

    /// Removes duplicates of members with several URLs or names, preferring those that responded.
    fn deduplicate(&self, mut sources: Vec<HistorySource>) -> Vec<HistorySource> {
        for source in sources.iter_mut().filter(|source| source.member == 0) {
            let has = |member: &&pb::Member| member.client_ur_ls.iter().any(|url| is_same(url, &source.endpoint));
            source.member = self.members.iter().find(has).map_or(0, |member| member.id);
        }
        sources.sort_by_key(|source| (source.coverage.is_err(), source.member));
        let mut seen = BTreeSet::new();
        sources.retain(|source| source.member == 0 || seen.insert(source.member));
        sources
    }
}

/// Whether two endpoints are the same, with or without a scheme.
fn is_same(a: &str, b: &str) -> bool {
    let address = |endpoint: &str| endpoint.split_once("://").map_or(endpoint, |(_, address)| address).to_owned();
    address(a) == address(b)
}
