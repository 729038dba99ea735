//! Polls every member for its status over reused connections, and chooses the member to read from.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dolmen_client::history::CoverageResponse;
use dolmen_client::{Client, Config, Error, pb};
use dolmen_types::conditions::Report;
use tokio::task::JoinSet;

use super::{is_unimplemented, samples};
use crate::cluster::conditions;
use crate::metrics;

/// A member that responded at an endpoint.
#[derive(Clone)]
pub struct ReachableMember {
    pub endpoint: String,
    /// Only connects to this endpoint.
    pub client: Client,
    pub status: pb::StatusResponse,
    /// The member serves the `dolmen.v1` API.
    pub is_dolmen: bool,
    /// `None` on etcd, and without a quorum.
    pub coverage: Option<CoverageResponse>,
}

impl ReachableMember {
    /// The header of its status.
    pub fn header(&self) -> pb::ResponseHeader {
        self.status.header.unwrap_or_default()
    }
}

/// The members of a cluster at one moment.
#[derive(Clone, Default)]
pub struct Members {
    /// In the order of their names, each with its answer or the reason why there is none.
    pub all: Vec<(pb::Member, Result<ReachableMember, Error>)>,
    pub cluster_id: u64,
    /// Condition reports by member id. A member that does not serve clients yet also has a report.
    pub reports: BTreeMap<u64, Report>,
    /// The ids of members that did not respond, but from which another member receives messages.
    pub connected: BTreeSet<u64>,
}

impl Members {
    /// The members that responded.
    pub fn reached(&self) -> impl Iterator<Item = &ReachableMember> {
        self.all.iter().filter_map(|(_, reached)| reached.as_ref().ok())
    }

    /// The leader's id, as the members in the newest term know it.
    pub fn leader(&self) -> Option<u64> {
        let known = self.reached().filter(|member| member.status.leader != 0);
        known.max_by_key(|member| member.status.raft_term).map(|member| member.status.leader)
    }

    /// The member to use for reads and writes. Prefers a Dolmen member, and then the leader, which never lags.
    pub fn best(&self) -> Option<&ReachableMember> {
        self.reached().max_by_key(|member| {
            let ReachableMember { status, is_dolmen, .. } = member;
            let is_leader = status.leader == member.header().member_id;
            (!status.is_learner, status.leader != 0, *is_dolmen, is_leader, status.raft_applied_index)
        })
    }

    /// The member with the longest history; of several, the leader.
    pub fn longest_history(&self) -> Option<(&ReachableMember, &CoverageResponse)> {
        let with_history = self.reached().filter_map(|member| Some((member, member.coverage.as_ref()?)));
        with_history.max_by_key(|(member, coverage)| {
            (Reverse(crate::history::beginning(coverage).revision), member.status.leader == member.header().member_id)
        })
    }
}

/// Finds the members: at the configured endpoints, and the others at their advertised URLs.
pub struct Finder {
    client: Client,
    config: Config,
    timeout: Duration,
    /// Credentials that were meant for TLS are not sent to an advertised URL without it.
    needs_tls: bool,
    clients: BTreeMap<String, Client>,
    cluster_id: u64,
    known: Vec<pb::Member>,
}

impl Finder {
    /// `client` was made from `config`.
    pub fn new(client: Client, config: &Config) -> Self {
        let is_tls = |endpoint: &String| {
            ["https://", "unixs:"].iter().any(|scheme| endpoint.starts_with(scheme))
                || config.tls.is_some() && !endpoint.starts_with("http://")
        };
        let timeout = if config.dial_timeout.is_zero() { Duration::from_secs(2) } else { config.dial_timeout };
        let needs_tls = config.endpoints.iter().all(is_tls);
        Self {
            client,
            config: config.clone(),
            timeout,
            needs_tls,
            clients: BTreeMap::new(),
            cluster_id: 0,
            known: Vec::new(),
        }
    }

    /// Asks all members. Takes up to the dial timeout, or twice that when the list of members has changed.
    ///
    /// # Errors
    /// No member has ever answered.
    pub async fn find(&mut self) -> Result<Members, Error> {
        let (mut answers, mut reports) = (BTreeMap::new(), BTreeMap::new());
        for _ in 0..2 {
            let mut asked = JoinSet::new();
            for endpoint in self.endpoints().into_iter().filter(|endpoint| !answers.contains_key(endpoint)) {
                let client = self.clients.entry(endpoint.clone()).or_insert_with(|| self.client.at(&endpoint)).clone();
                let timeout = self.timeout;
                asked.spawn(async move {
                    let both = tokio::join!(
                        ask(endpoint.clone(), client.clone(), timeout),
                        conditions::fetch(&client, timeout)
                    );
                    (endpoint, both)
                });
            }
            for (endpoint, (answer, report)) in asked.join_all().await {
                reports.extend(
                    report.ok().filter(|report| report.member_id != 0).map(|report| (endpoint.clone(), report)),
                );
                answers.insert(endpoint, answer);
            }
            self.update_membership(&answers, &reports);
        }
        let wanted = self.endpoints();
        self.clients.retain(|endpoint, _| wanted.contains(endpoint));
        if self.known.is_empty() {
            let failed = answers.into_values().find_map(Result::err);
            return Err(failed.unwrap_or_else(|| Error::client("no endpoint lists the cluster's members")));
        }
        let own = reports.into_values().filter(|report| report.cluster_id == self.cluster_id);
        let mut members = Members {
            all: self.known.iter().map(|member| (member.clone(), self.answer_of(member, &answers))).collect(),
            cluster_id: self.cluster_id,
            reports: own.map(|report| (report.member_id, report)).collect(),
            connected: BTreeSet::new(),
        };
        members.connected = self.connected(&members).await;
        Ok(members)
    }

    /// The unreachable members that their peers are connected to. Behind a forwarded port, only the responding members
    /// can report whether the others are running. etcd reports this in its metrics.
    async fn connected(&self, members: &Members) -> BTreeSet<u64> {
        let silent = members
            .all
            .iter()
            .filter(|(member, reached)| reached.is_err() && !members.reports.contains_key(&member.id));
        let silent: BTreeSet<u64> = silent.map(|(member, _)| member.id).collect();
        let links = members.reports.values().flat_map(|report| &report.members);
        let mut heard: BTreeSet<u64> = links.filter(|peer| peer.receiving).map(|peer| peer.id).collect();
        if let Some(best) = members.best().filter(|_| members.reports.is_empty() && !silent.is_empty())
            && let Ok(Ok(metrics)) =
                tokio::time::timeout(self.timeout, metrics::fetch(&best.endpoint, &self.config)).await
        {
            heard.extend(samples::peers(&metrics).iter().filter(|peer| peer.receiving).map(|peer| peer.id));
        }
        &silent & &heard
    }

    fn endpoints(&self) -> Vec<String> {
        let advertised = self.known.iter().flat_map(|member| &member.client_ur_ls);
        let advertised = advertised.filter(|url| !self.needs_tls || url.starts_with("https://"));
        let mut all: Vec<String> = self.client.endpoints().iter().chain(advertised).cloned().collect();
        all.sort();
        all.dedup();
        all
    }

    /// The configured endpoints decide which cluster this is: an advertised URL may lead to another one from here.
    fn update_membership(
        &mut self,
        answers: &BTreeMap<String, Result<Answer, Error>>,
        reports: &BTreeMap<String, Report>,
    ) {
        let mut named = self.client.endpoints().iter().filter_map(|endpoint| answers.get(endpoint)?.as_ref().ok());
        let report = self.client.endpoints().iter().find_map(|endpoint| reports.get(endpoint));
        let id = named.next().map(|(first, _)| first.header().cluster_id).or(report.map(|report| report.cluster_id));
        self.cluster_id = id.unwrap_or(self.cluster_id);
        let own = answers.values().flatten().filter(|(member, _)| member.header().cluster_id == self.cluster_id);
        let listing = own.filter(|(_, members)| !members.is_empty());
        let newest =
            listing.max_by_key(|(member, _)| member.status.raft_applied_index).map(|(_, members)| members.clone());
        if let Some(members) = newest.or_else(|| Some(conditions::member_list(report?)?.members)) {
            self.known = members;
            self.known.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        }
    }

    fn answer_of(
        &self,
        member: &pb::Member,
        answers: &BTreeMap<String, Result<Answer, Error>>,
    ) -> Result<ReachableMember, Error> {
        let is_it =
            |it: &&ReachableMember| (it.header().cluster_id, it.header().member_id) == (self.cluster_id, member.id);
        let order = self.client.endpoints().iter().chain(&member.client_ur_ls);
        let mut reached = order.filter_map(|endpoint| answers.get(endpoint)?.as_ref().ok()).map(|(it, _)| it);
        reached.find(is_it).cloned().ok_or_else(|| match member.client_ur_ls.iter().find_map(|url| answers.get(url)) {
            Some(Err(error)) => error.clone(),
            Some(Ok(_)) => Error::client("another member answers at this member's advertised URL"),
            None if crate::shadow::membership::is_shadow(member) => Error::client("a shadow advertises no client URL"),
            None if member.client_ur_ls.is_empty() => {
                Error::client("the member has been added, and has not started yet")
            }
            None => Error::client("the member advertises no client URL with TLS"),
        })
    }
}

/// A member, and the members that it lists.
type Answer = (ReachableMember, Vec<pb::Member>);

async fn ask(endpoint: String, client: Client, timeout: Duration) -> Result<Answer, Error> {
    let limited = client.with_timeout(Some(timeout));
    let (status, members, coverage) =
        tokio::join!(limited.status(), limited.member_list(false), limited.history_coverage());
    let (status, is_dolmen) = (status?, !coverage.as_ref().is_err_and(is_unimplemented));
    let members = members.map(|found| found.members).unwrap_or_default();
    Ok((ReachableMember { endpoint, client, status, is_dolmen, coverage: coverage.ok() }, members))
}
