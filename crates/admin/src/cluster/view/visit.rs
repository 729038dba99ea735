//! Asks who is at one URL.

use std::time::Duration;

use dolmen_client::history::RecentRequest;
use dolmen_client::{Client, Code, Error, pb};
use dolmen_types::conditions::Report;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Absence, Limits, OTHER_CLUSTER, Server, all, cause, own_answer};
use crate::browse::is_unimplemented;
use crate::cluster::conditions;
use crate::metrics;

/// How long calls may still take once a report has shown that there is no leader. They may be waiting for a login,
/// which needs one.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(1);

/// What answered at a URL.
pub struct Visit {
    pub url: String,
    /// Each with the members that it lists.
    pub servers: Vec<(Server, Result<Vec<pb::Member>, Error>)>,
    pub reports: Vec<Report>,
    /// Why a connection gave no server.
    pub failure: Option<Absence>,
    /// Several members answered on one connection.
    pub routes_each_call: bool,
}

/// The ids that a server must show before it gets password or token.
#[derive(Clone)]
pub struct Expected {
    pub cluster_id: u64,
    pub member_ids: Vec<u64>,
}

/// The answers on one connection.
struct Answers {
    server: Server,
    list: Result<Vec<pb::Member>, Error>,
    are_of_several_members: bool,
}

impl Visit {
    fn new(url: String) -> Self {
        Self { url, servers: Vec::new(), reports: Vec::new(), failure: None, routes_each_call: false }
    }

    /// The ids of the cluster and the member in each answer.
    pub fn ids(&self) -> impl Iterator<Item = (u64, u64)> {
        let of_servers = self.servers.iter().map(|(server, _)| (server.header().cluster_id, server.id()));
        of_servers.chain(self.reports.iter().map(|report| (report.cluster_id, report.member_id)))
    }
}

/// As [`visit`], after the server has shown the expected ids to an anonymous caller.
pub async fn visit_if(expected: Option<Expected>, url: String, clients: Vec<Client>, limits: Limits) -> Visit {
    if let (Some(expected), Some(client)) = (expected, clients.first()) {
        match has_ids(&expected, &url, client.anonymous(), limits).await {
            Ok(true) => {}
            Ok(false) => return Visit { failure: Some(Absence::new(&url, OTHER_CLUSTER)), ..Visit::new(url) },
            Err(failure) => return Visit { failure: Some(failure), ..Visit::new(url) },
        }
    }
    visit(url, clients, limits).await
}

/// Whether the only endpoint of `client` shows the expected ids to an anonymous caller. `limit`: for each call.
pub async fn shows_ids(expected: &Expected, client: &Client, limit: Duration) -> bool {
    let [url] = client.endpoints() else { return false };
    has_ids(expected, url, client.anonymous(), Limits { dial: limit, call: limit }).await.unwrap_or(false)
}

async fn has_ids(expected: &Expected, url: &str, client: Client, limits: Limits) -> Result<bool, Absence> {
    let identify = async {
        client.with_timeout(Some(limits.dial)).dial().await?;
        client.with_timeout(Some(limits.call)).identify().await
    };
    let (error, page_error) = match tokio::join!(identify, conditions::fetch(&client, limits.dial)) {
        (Ok(header), _) => return Ok(header.cluster_id == expected.cluster_id),
        (_, Ok(report)) => return Ok(report.cluster_id == expected.cluster_id),
        (Err(error), Err(page_error)) => (error, page_error),
    };
    if error.connection().is_some() && page_error.code() != Code::Unauthenticated {
        return Err(Absence { url: url.to_owned(), error, is_refusal: false });
    }
    // A learner, or a member that serves no clients, has its id only in its metrics.
    let page = timeout(limits.dial, metrics::fetch(url, client.config())).await;
    if let Some(id) = page.ok().and_then(|page| page.ok()?.server_id()) {
        return Ok(expected.member_ids.contains(&id));
    }
    let error = match error.is_timeout() && error.connection().is_none() {
        true => error,
        false => Error::client(format!(
            "the server there got no login, because it does not tell its ids ({}); name it in --endpoints",
            cause(&error)
        )),
    };
    Err(Absence { url: url.to_owned(), error, is_refusal: true })
}

/// Asks through each client, which are all for `url`, and requests as many reports.
pub async fn visit(url: String, clients: Vec<Client>, limits: Limits) -> Visit {
    let mut asked: JoinSet<_> = clients.iter().map(|client| ask(url.clone(), client.clone(), limits)).collect();
    let reporting = clients.into_iter().filter(|client| !(client.has_token() && client.config().withholds_login(&url)));
    let reports =
        all(reporting.map(|client| async move { conditions::fetch(&client, limits.dial).await }).collect()).await;
    let reports: Vec<Report> = reports.into_iter().flatten().filter(|report| report.member_id != 0).collect();

    let is_leaderless = !reports.is_empty() && reports.iter().all(|report| report.leader == 0);
    let end = Instant::now() + LEADERLESS_TIMEOUT;
    let mut visit = Visit { reports, ..Visit::new(url) };
    loop {
        let next = if is_leaderless { timeout_at(end, asked.join_next()).await } else { Ok(asked.join_next().await) };
        match next {
            Ok(None) => return visit,
            Ok(Some(answer)) => match answer.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())) {
                Ok(Answers { server, list, are_of_several_members }) => {
                    visit.routes_each_call |= are_of_several_members;
                    visit.servers.push((server, list));
                }
                Err(failure) => visit.failure = Some(failure),
            },
            Err(_) => {
                let failure = Absence { url: visit.url.clone(), error: Error::deadline(), is_refusal: true };
                return Visit { failure: Some(failure), ..visit };
            }
        }
    }
}

/// None of these calls needs a quorum.
async fn ask(url: String, client: Client, limits: Limits) -> Result<Answers, Absence> {
    if let Err(error) = client.with_timeout(Some(limits.dial)).dial().await {
        return Err(Absence { url, is_refusal: error.is_login_withheld(), error });
    }
    let limited = client.with_timeout(Some(limits.call));
    let without_samples = RecentRequest { since: i64::MAX };
    let (status, list, recent) =
        tokio::join!(limited.status(), limited.member_list(false), limited.inspect_recent(without_samples));
    let status = match status {
        Ok(status) => status,
        Err(error) => return Err(Absence { url, is_refusal: error.connection().is_none(), error }),
    };
    let (id, is_dolmen) = (status.header.unwrap_or_default().member_id, !recent.as_ref().is_err_and(is_unimplemented));
    let headers = [list.as_ref().map(|list| list.header), recent.as_ref().map(|recent| recent.header)];
    let are_of_several_members = headers.into_iter().flatten().any(|header| own_answer(id, header).is_err());
    let links = recent.ok().filter(|recent| own_answer(id, recent.header).is_ok()).unwrap_or_default().peers;
    let list = list.and_then(|list| match list.members.iter().any(|member| member.id == 0) {
        true => Err(Error::client("the endpoint is a gRPC proxy, which hides the members")),
        false => Ok(list.members),
    });
    let server = Server { endpoint: url, client, status, is_dolmen, links, doubt: None };
    Ok(Answers { server, list, are_of_several_members })
}
