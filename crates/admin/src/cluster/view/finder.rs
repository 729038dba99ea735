//! Looks for the members: at the named endpoints, then at the advertised URLs, and last through more connections to
//! endpoints that may be balancers. Within each step, all URLs are asked at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dolmen_cli::redact::strip_user_info;
use dolmen_client::{Client, Code, Error, pb, text};
use dolmen_types::conditions::Report;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::proof::{Outcome, Party, prove};
use super::visit::{Expected, Visit, visit, visit_if};
use super::{Absence, Limits, Member, OTHER_CLUSTER, Server, SeveralClusters, View, all, is_same_address, own_page};
use crate::browse::samples;
use crate::cluster::conditions;
use crate::metrics::{self, Metrics};
use crate::shadow::membership::is_shadow;

/// The most advertised URLs that are tried. Members beyond it are reported as not asked.
const MAX_ADVERTISED: usize = 64;
/// A possible balancer gets two connections for each member at once, up to this many.
const MAX_WAVE: usize = 32;
/// How many such waves a balancer gets while a member is missing.
const MAX_WAVES: u32 = 3;
/// The least time between two searches behind a balancer, for a caller that polls.
const WAVE_INTERVAL: Duration = Duration::from_secs(15);
/// The least time before a server of another cluster gets a new chance. Each one adds entries to the log.
const REFUTATION_AGE: Duration = Duration::from_secs(60);
/// The pause before the named endpoints are tried again if none accepts a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Asked {
    Nobody,
    Endpoints,
    Everyone,
}

/// Makes views of the cluster at a client's endpoints, and remembers the last one.
pub struct Finder {
    client: Client,
    limits: Limits,
    skips_plain_urls: bool,
    may_write: bool,
    /// By URL: see [`Finder::through`].
    given: Option<BTreeMap<String, Client>>,
    asked: Asked,
    cluster_id: u64,
    listed: Vec<pb::Member>,
    found: Found,
    /// The servers of the previous view, whose connections and proofs are used again.
    earlier: Vec<Server>,
    last_waves: Option<Instant>,
    /// The URLs and ids of servers that were found to be of another cluster, and when.
    refuted: BTreeMap<(String, u64), Instant>,
}

/// The answers for one view.
#[derive(Default)]
struct Found {
    servers: BTreeMap<u64, Server>,
    lists: BTreeMap<u64, Result<Vec<pb::Member>, Error>>,
    /// Each with its URL.
    reports: BTreeMap<u64, (String, Report)>,
    /// The members that answered at named endpoints.
    named: BTreeSet<u64>,
    /// The members that answered at each URL that was tried.
    seen: BTreeMap<String, BTreeSet<u64>>,
    /// The URLs of balancers that choose a member for each call.
    routing: BTreeSet<String>,
    failures: BTreeMap<String, Absence>,
    /// The named endpoints, with the ids of their clusters.
    clusters: Vec<(String, u64)>,
    heard: BTreeSet<u64>,
}

impl Found {
    /// Notes that a member answers at a named endpoint, and discards the unproven answers from elsewhere.
    fn mark_named(&mut self, id: u64) {
        if self.named.insert(id) && self.servers.get(&id).is_none_or(|server| server.doubt.is_some()) {
            self.servers.remove(&id);
            self.reports.remove(&id);
        }
    }

    /// Discards the answers of a server that has the id of a member, but is of another cluster.
    fn disown(&mut self, url: &str, id: u64) {
        self.servers.retain(|_, server| (server.endpoint.as_str(), server.id()) != (url, id));
        self.reports.retain(|_, (from, _)| from != url);
        self.seen.remove(url);
        self.failures.insert(url.to_owned(), Absence::new(url, OTHER_CLUSTER));
    }
}

impl Finder {
    /// `timeout` limits each call. Connecting is limited by the client's dial timeout.
    pub fn new(client: Client, timeout: Duration) -> Self {
        let dial = Some(client.config().dial_timeout).filter(|limit| !limit.is_zero()).unwrap_or(timeout);
        Self {
            client,
            limits: Limits { dial, call: timeout },
            skips_plain_urls: false,
            may_write: true,
            given: None,
            asked: Asked::Nobody,
            cluster_id: 0,
            listed: Vec::new(),
            found: Found::default(),
            earlier: Vec::new(),
            last_waves: None,
            refuted: BTreeMap::new(),
        }
    }

    /// If an endpoint has TLS, uses no advertised URL without it, even if there is no login to protect.
    pub fn within_tls(self) -> Self {
        Self { skips_plain_urls: true, ..self }
    }

    /// Sends no request through the log, so that all servers at advertised URLs stay doubtful.
    pub fn read_only(self) -> Self {
        Self { may_write: false, ..self }
    }

    /// Asks only these URLs, each through its client and with that one's credentials. For a caller that has tried the URLs
    /// itself.
    pub fn through(self, clients: BTreeMap<String, Client>) -> Self {
        Self { given: Some(clients), ..self }
    }

    /// Whether the server at `url` has the ids of a member, but follows another log.
    pub fn has_refuted(&self, url: &str) -> bool {
        self.refuted.keys().any(|(refuted, _)| strip_user_info(refuted) == url)
    }

    /// Whether `url` is shown to lead to a server with the cluster's ids and another log. It need not be advertised.
    pub async fn leads_to_twin(&mut self, url: &str) -> bool {
        if self.at_endpoints().await.is_err() {
            return false;
        }
        let servers: Vec<Server> = self.visit_advertised(url).await.servers.into_iter().map(|(it, _)| it).collect();
        self.prove(&servers).await.iter().any(|outcome| matches!(outcome, Outcome::OtherCluster))
    }

    /// Makes the next view a new one. Known members are asked even if the endpoints no longer answer.
    pub fn forget_answers(&mut self) {
        self.earlier = std::mem::take(&mut self.found).servers.into_values().collect();
        self.asked = Asked::Nobody;
    }

    /// The view without the members that do not answer at the named endpoints.
    ///
    /// # Errors
    /// No server has ever answered.
    pub async fn at_endpoints(&mut self) -> Result<View, Absence> {
        if self.asked < Asked::Endpoints {
            self.ask_endpoints().await;
            self.asked = Asked::Endpoints;
        }
        self.view()
    }

    /// The view of all members.
    ///
    /// # Errors
    /// No server has ever answered.
    pub async fn find(&mut self) -> Result<View, Absence> {
        self.at_endpoints().await?;
        if self.asked < Asked::Everyone {
            self.ask_advertised().await;
            if self.verify().await {
                // The member may have another URL.
                self.ask_advertised().await;
                self.verify().await;
            }
            if self.ask_behind_balancers().await {
                self.verify().await;
            }
            self.bypass_routing().await;
            self.choose_list();
            self.complete_reports().await;
            self.found.heard = self.heard().await;
            self.asked = Asked::Everyone;
        }
        self.view()
    }

    /// As [`Finder::find`], with the answers that have come by `deadline`.
    ///
    /// # Errors
    /// No server has answered.
    pub async fn find_until(&mut self, deadline: Instant) -> Result<View, Absence> {
        match timeout_at(deadline, self.find()).await {
            Ok(view) => view,
            Err(_) => self.view(),
        }
    }

    /// As other calls do, this waits for a server that is just starting, unless another one answers.
    async fn ask_endpoints(&mut self) {
        let (begun, mut limits) = (Instant::now(), self.limits);
        let visits = loop {
            let visits = self.client.endpoints().iter().map(|url| visit(url.clone(), self.clients(url), limits));
            let visits = all(visits.collect()).await;
            let is_there = |visit: &Visit| {
                visit.ids().next().is_some() || visit.failure.as_ref().is_some_and(|failure| failure.is_refusal)
            };
            limits.dial = limits.call.saturating_sub(begun.elapsed() + RETRY_INTERVAL);
            if visits.iter().any(is_there) || !self.listed.is_empty() || limits.dial < RETRY_INTERVAL {
                break visits;
            }
            sleep(RETRY_INTERVAL).await;
        };
        if let Some((cluster_id, _)) = visits.iter().flat_map(Visit::ids).next() {
            self.cluster_id = cluster_id;
        }
        visits.into_iter().for_each(|visit| self.record(visit));
        self.choose_list();
    }

    async fn ask_advertised(&mut self) {
        let urls = self.missing().flat_map(|member| &member.client_ur_ls);
        let is_named = |url: &str| self.client.endpoints().iter().any(|named| is_same_address(named, url));
        let urls = urls.filter(|url| !self.found.failures.contains_key(*url));
        let is_skipped = |url: &str| self.skips_plain_urls && self.client.config().is_tls_downgrade(url);
        let (skipped, urls): (BTreeSet<String>, BTreeSet<String>) =
            urls.filter(|url| !is_named(url)).cloned().partition(|url| is_skipped(url));
        for url in skipped {
            self.found.failures.insert(url.clone(), Absence::new(&url, "it has no TLS, unlike the endpoints"));
        }
        let visits = urls.iter().take(MAX_ADVERTISED).map(|url| self.visit_advertised(url));
        all(visits.collect()).await.into_iter().for_each(|visit| self.record(visit));
    }

    /// Any program may listen at an advertised URL. Unless its certificate or the previous view vouches for it, it must
    /// show the cluster's ids before it gets credentials.
    fn visit_advertised(&self, url: &str) -> impl Future<Output = Visit> + use<> {
        let config = self.client.config();
        let sends_credentials = (config.user.is_some() || config.token.is_some()) && !config.withholds_login(url);
        let was_verified = self.earlier.iter().any(|server| server.endpoint == url && server.doubt.is_none());
        let is_trusted = config.authenticates(url) || was_verified || self.given.is_some();
        let expected = (sends_credentials && !is_trusted).then(|| Expected {
            cluster_id: self.cluster_id,
            member_ids: self.listed.iter().map(|member| member.id).collect(),
        });
        visit_if(expected, url.to_owned(), self.clients(url), self.limits)
    }

    /// A connection to a balancer that routes each call stands for no member. Replaces it with one to the member's own
    /// URL, if the server there is proven.
    async fn bypass_routing(&mut self) {
        let Found { servers, routing, .. } = &self.found;
        let is_routed = |id: u64| servers.get(&id).is_some_and(|server| routing.contains(&server.endpoint));
        let urls = self.listed.iter().filter(|member| is_routed(member.id)).flat_map(|member| &member.client_ur_ls);
        let is_skipped = |url: &str| self.skips_plain_urls && self.client.config().is_tls_downgrade(url);
        let is_routing = |url: &str| routing.iter().any(|balancer| is_same_address(balancer, url));
        let urls: BTreeSet<&String> = urls.filter(|url| !is_skipped(url) && !is_routing(url)).collect();
        let visits: Vec<_> = urls.into_iter().take(MAX_ADVERTISED).map(|url| self.visit_advertised(url)).collect();
        let visits = all(visits).await.into_iter().filter(|visit| !visit.routes_each_call);
        let (mut proven, doubtful): (Vec<Server>, Vec<Server>) = visits
            .flat_map(|visit| visit.servers)
            .map(|(server, _)| server)
            .filter(|server| server.header().cluster_id == self.cluster_id && is_routed(server.id()))
            .filter(|server| !self.refuted.contains_key(&(server.endpoint.clone(), server.id())))
            .partition(|server| self.was_verified(server));
        let outcomes = self.prove(&doubtful).await;
        for (server, outcome) in doubtful.into_iter().zip(outcomes) {
            match outcome {
                Outcome::Proven => proven.push(server),
                Outcome::OtherCluster => {
                    _ = self.refuted.insert((server.endpoint.clone(), server.id()), Instant::now())
                }
                Outcome::Unknown(_) => {}
            }
        }
        self.found.servers.extend(proven.into_iter().map(|server| (server.id(), server)));
    }

    /// Returns whether more servers were found. All waves have one deadline for connecting, and a connection that hangs
    /// delays the next wave only by its share of that time.
    async fn ask_behind_balancers(&mut self) -> bool {
        if self.has_all_servers() || self.last_waves.is_some_and(|last| last.elapsed() < WAVE_INTERVAL) {
            return false;
        }
        self.last_waves = Some(Instant::now());
        let (before, size) = ((self.found.servers.len(), self.found.named.len()), MAX_WAVE.min(2 * self.listed.len()));
        let deadline = Instant::now() + self.limits.dial;
        let (mut visits, mut waves, mut next_wave) = (JoinSet::new(), 0, Instant::now());
        while !self.has_all_servers() {
            let now = Instant::now();
            if waves < MAX_WAVES && now < deadline && (visits.is_empty() || now >= next_wave) {
                let limits = Limits { dial: deadline - now, ..self.limits };
                let balancers = self.possible_balancers(waves == 0);
                for url in balancers.iter().flat_map(|url| std::iter::repeat_n(url, size)) {
                    visits.spawn(visit(
                        url.clone(),
                        Vec::from_iter(self.given_client(url).map(|it| it.at(url))),
                        limits,
                    ));
                }
                waves += u32::from(!balancers.is_empty());
                next_wave = now + self.limits.dial / (MAX_WAVES + 1);
            }
            tokio::select! {
                visit = visits.join_next() => match visit {
                    Some(Ok(visit)) => self.record(visit),
                    Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
                    None => break,
                },
                () = sleep_until(next_wave), if now < next_wave => {}
            }
        }
        before != (self.found.servers.len(), self.found.named.len())
    }

    /// The URLs at which several members have answered. `is_first`: also those at which an unexpected one has.
    fn possible_balancers(&self, is_first: bool) -> Vec<String> {
        let balancers = self.found.seen.iter().filter(|(url, ids)| match ids.len() {
            0 => false,
            1 => is_first && !self.is_own_url(url, ids),
            _ => true,
        });
        balancers.map(|(url, _)| url.clone()).collect()
    }

    /// Whether there is a verified connection to each member that has a URL. A report does not count: behind a balancer,
    /// it comes through another connection.
    fn has_all_servers(&self) -> bool {
        let has_server = |id| self.found.servers.get(id).is_some_and(|server| server.doubt.is_none());
        self.listed.iter().all(|member| member.client_ur_ls.is_empty() || has_server(&member.id))
    }

    /// Whether exactly these members advertise the URL.
    fn is_own_url(&self, url: &str, ids: &BTreeSet<u64>) -> bool {
        let has_it = |member: &&pb::Member| member.client_ur_ls.iter().any(|own| is_same_address(own, url));
        self.listed.iter().filter(has_it).map(|member| member.id).collect::<BTreeSet<_>>() == *ids
    }

    /// The members that have a URL, and have neither answered at an endpoint nor been verified.
    fn missing(&self) -> impl Iterator<Item = &pb::Member> {
        self.listed.iter().filter(|member| !member.client_ur_ls.is_empty() && !self.is_verified(member.id))
    }

    fn is_verified(&self, id: u64) -> bool {
        self.found.named.contains(&id) || self.found.servers.get(&id).is_some_and(|server| server.doubt.is_none())
    }

    /// The client with the credentials for a URL; `None` if the URL is not to be asked.
    fn given_client(&self, url: &str) -> Option<&Client> {
        self.given.as_ref().map_or(Some(&self.client), |given| given.get(&strip_user_info(url)))
    }

    /// The given or earlier connections to a URL, or else a new one.
    fn clients(&self, url: &str) -> Vec<Client> {
        if self.given.is_some() {
            return Vec::from_iter(self.given_client(url).cloned());
        }
        let earlier = self.earlier.iter().filter(|server| server.endpoint == url);
        let clients: Vec<Client> = earlier.map(|server| server.client.clone()).collect();
        if clients.is_empty() { vec![self.client.at(url)] } else { clients }
    }

    /// Credits each answer to the member whose id it carries.
    fn record(&mut self, visit: Visit) {
        let (is_named, cluster_id) = (self.client.endpoints().contains(&visit.url), self.cluster_id);
        let is_wanted = |found: &Found, (cluster, id): (u64, u64)| {
            cluster == cluster_id
                && (is_named || self.listed.iter().any(|it| it.id == id) && !found.named.contains(&id))
        };
        let mut found = std::mem::take(&mut self.found);
        let mut failure = visit.failure.clone();
        if visit.routes_each_call {
            found.routing.insert(visit.url.clone());
        }
        for (cluster, id) in visit.ids() {
            if is_named && !found.clusters.contains(&(visit.url.clone(), cluster)) {
                found.clusters.push((visit.url.clone(), cluster));
            }
            if cluster == cluster_id {
                found.seen.entry(visit.url.clone()).or_default().insert(id);
            } else {
                failure = Some(Absence::new(&visit.url, OTHER_CLUSTER));
            }
        }
        if is_named {
            visit.ids().filter(|(cluster, _)| *cluster == cluster_id).for_each(|(_, id)| found.mark_named(id));
        }
        for (mut server, list) in visit.servers {
            let id = server.id();
            if !is_named && !self.was_verified(&server) {
                server.doubt = Some(doubt(&Error::status(Code::Unavailable, text::NO_LEADER)));
            }
            let is_better = found.servers.get(&id).is_none_or(|known| known.doubt.is_some() && server.doubt.is_none());
            if is_better && is_wanted(&found, (server.header().cluster_id, id)) {
                found.reports.retain(|reporter, (url, _)| is_named || *reporter != id || *url == visit.url);
                found.lists.insert(id, list);
                found.servers.insert(id, server);
            }
        }
        for report in visit.reports {
            // A proof holds for one URL, and not for the member's others.
            let is_with_server = found.servers.get(&report.member_id).is_none_or(|server| server.endpoint == visit.url);
            if (is_named || is_with_server) && is_wanted(&found, (report.cluster_id, report.member_id)) {
                found.reports.insert(report.member_id, (visit.url.clone(), report));
            }
        }
        found.failures.extend(failure.map(|failure| (visit.url, failure)));
        self.found = found;
    }

    /// Whether the previous view has verified this server, and its log has not gone back since.
    fn was_verified(&self, server: &Server) -> bool {
        self.earlier.iter().filter(|earlier| earlier.doubt.is_none()).any(|earlier| {
            (&earlier.endpoint, earlier.header().cluster_id) == (&server.endpoint, self.cluster_id)
                && earlier.id() == server.id()
                && earlier.status.raft_index <= server.status.raft_index
        })
    }

    /// Takes the list of the verified server that has applied most, or else that of a report. A shadow that is a client
    /// lists only itself.
    fn choose_list(&mut self) {
        let verified = self.found.servers.values().filter(|server| server.doubt.is_none());
        let of_servers = verified.filter_map(|server| {
            Some((server.status.raft_applied_index, self.found.lists.get(&server.id())?.clone().ok()?))
        });
        let reports = self.found.reports.values().filter(|(_, report)| self.found.named.contains(&report.member_id));
        let of_reports = reports.filter_map(|(_, it)| Some((it.committed, conditions::member_list(it)?.members)));
        let lists = of_servers.map(|list| (true, list)).chain(of_reports.map(|list| (false, list)));
        let best =
            lists.max_by_key(|(is_of_server, (index, list))| (!list.iter().all(is_shadow), *is_of_server, *index));
        if let Some((_, (_, list))) = best {
            self.listed = list;
            self.listed.sort_by(|one, other| (&one.name, one.id).cmp(&(&other.name, other.id)));
        }
    }

    /// Lets the doubtful servers prove themselves to a verified one. Returns whether one is of another cluster.
    async fn verify(&mut self) -> bool {
        self.refuted.retain(|_, since| since.elapsed() < REFUTATION_AGE);
        self.refuted.keys().for_each(|(url, id)| self.found.disown(url, *id));
        let doubtful: Vec<Server> = self.found.servers.values().filter(|it| it.doubt.is_some()).cloned().collect();
        let outcomes = self.prove(&doubtful).await;
        for (server, outcome) in doubtful.into_iter().zip(outcomes) {
            let (id, found) = (server.id(), &mut self.found);
            match outcome {
                Outcome::Proven => _ = found.servers.insert(id, Server { doubt: None, ..server }),
                Outcome::Unknown(error) => {
                    _ = found.servers.insert(id, Server { doubt: Some(doubt(&error)), ..server })
                }
                Outcome::OtherCluster => {
                    found.disown(&server.endpoint, id);
                    self.refuted.insert((server.endpoint, id), Instant::now());
                }
            }
        }
        !self.refuted.is_empty()
    }

    /// The outcome for each candidate; none if there is no verified member to write to.
    async fn prove(&self, candidates: &[Server]) -> Vec<Outcome> {
        let party = |server: &Server| Party {
            client: server.client.with_timeout(Some(self.limits.call)),
            status: server.status.clone(),
        };
        let verified = self.found.servers.values().filter(|server| server.doubt.is_none());
        let members = verified.filter(|server| self.listed.iter().any(|it| it.id == server.id()));
        let known =
            members.max_by_key(|it| (it.status.leader != 0, !it.status.is_learner, it.status.raft_term, it.leads()));
        let Some(known) = known.filter(|_| self.may_write) else { return Vec::new() };
        prove(&party(known), known.is_dolmen, candidates.iter().map(party).collect()).await
    }

    /// Behind a balancer, the reports so far may be those of other members.
    async fn complete_reports(&mut self) {
        let is_shared = |server: &Server| self.found.seen.get(&server.endpoint).is_some_and(|ids| ids.len() > 1);
        let lacking =
            self.found.servers.values().filter(|server| {
                server.is_dolmen && is_shared(server) && !self.found.reports.contains_key(&server.id())
            });
        let (lacking, limit): (Vec<Server>, _) = (lacking.cloned().collect(), self.limits.dial);
        // One after the other, so that a balancer that takes turns reaches each member.
        let fetch_all = async {
            for server in lacking {
                let fetch = || conditions::fetch(&server.client, limit);
                if let Ok(Some(report)) = own_page(server.id(), fetch, |report| Some(report.member_id)).await {
                    self.found.reports.insert(server.id(), (server.endpoint, report));
                }
            }
        };
        let _reports_are_optional = timeout(limit, fetch_all).await;
    }

    /// The members from which a verified one receives messages. etcd reports this only in its metrics.
    async fn heard(&self) -> BTreeSet<u64> {
        let reports = self.found.reports.values().filter(|(_, report)| self.is_verified(report.member_id));
        let reported = reports.flat_map(|(_, report)| &report.members).filter(|peer| peer.receiving);
        let verified = || self.found.servers.values().filter(|server| server.doubt.is_none());
        let mut links: Vec<_> = verified().flat_map(|server| server.links.clone()).collect();
        if self.listed.iter().any(|member| !self.is_verified(member.id)) {
            let pages = verified().filter(|server| !server.is_dolmen).map(|server| {
                let (endpoint, client, limit) = (server.endpoint.clone(), server.client.clone(), self.limits.dial);
                async move { timeout(limit, metrics::fetch(&endpoint, client.config())).await.ok()?.ok() }
            });
            let pages: Vec<Option<Metrics>> = all(pages.collect()).await;
            links.extend(pages.iter().flatten().flat_map(samples::peers));
        }
        links.iter().filter(|link| link.receiving).map(|link| link.id).chain(reported.map(|peer| peer.id)).collect()
    }

    fn view(&self) -> Result<View, Absence> {
        let Found { servers, lists, seen, failures, clusters, .. } = &self.found;
        let failed = self.client.endpoints().iter().filter(|endpoint| !seen.contains_key(*endpoint));
        let failed_endpoints: Vec<Absence> = failed.filter_map(|endpoint| failures.get(endpoint).cloned()).collect();
        let failure = || {
            let first = failed_endpoints.iter().find(|failure| failure.is_refusal).or(failed_endpoints.first());
            first.cloned().unwrap_or_else(|| Absence::new("", "no endpoint lists the cluster's members"))
        };
        if servers.is_empty() && self.listed.is_empty() {
            return Err(failure());
        }
        let list_error = || lists.values().find_map(|list| list.clone().err()).unwrap_or_else(|| failure().error);
        let unlisted = servers.values().filter(|server| self.listed.iter().all(|member| member.id != server.id()));
        let is_ambiguous = clusters.iter().any(|(_, id)| *id != self.cluster_id);
        Ok(View {
            cluster_id: self.cluster_id,
            members: self.listed.iter().map(|listed| self.member(listed)).collect(),
            list_error: self.listed.is_empty().then(list_error),
            unlisted: unlisted.cloned().collect(),
            several_clusters: is_ambiguous.then(|| SeveralClusters(clusters.clone())),
            failed_endpoints,
        })
    }

    fn member(&self, listed: &pb::Member) -> Member {
        let server = self.found.servers.get(&listed.id).cloned().ok_or_else(|| self.absence(listed));
        let report = self.found.reports.get(&listed.id).map(|(_, report)| report.clone());
        let is_heard = !self.is_verified(listed.id) && self.found.heard.contains(&listed.id);
        Member { listed: listed.clone(), server, report, is_verified: self.is_verified(listed.id), is_heard }
    }

    fn absence(&self, member: &pb::Member) -> Absence {
        let Found { reports, failures, seen, .. } = &self.found;
        let urls = reports.get(&member.id).map(|(url, _)| url).into_iter().chain(&member.client_ur_ls);
        let failure_at = |url: &String| failures.values().find(|failure| is_same_address(&failure.url, url));
        let is_taken = |url: &&String| seen.keys().any(|tried| is_same_address(tried, url));
        if let Some(failure) = urls.filter_map(failure_at).min_by_key(|failure| !failure.is_refusal) {
            return failure.clone();
        }
        match (member.client_ur_ls.iter().find(is_taken), member.client_ur_ls.first()) {
            (Some(url), _) => Absence::new(url, "another member answers there"),
            (None, Some(url)) => Absence::new(url, "it was not asked"),
            (None, None) if is_shadow(member) => Absence::new("", "a shadow advertises no client URL"),
            (None, None) => Absence::new("", "the member has been added, and has not started yet"),
        }
    }
}

fn doubt(cause: &Error) -> Error {
    Error::client(format!("cannot verify that the server there is of this cluster ({cause}); name it in --endpoints"))
}
