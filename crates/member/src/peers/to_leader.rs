//! Sends the API layer's requests to other members, mostly those that only the leader can answer.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use dolmen_api::{BoxFuture, Forwarder, PeerAnswer};
use dolmen_transport::ext::{self, SPACE_PATH, SpaceReport};
use dolmen_transport::{LeasePipes, PeerClient, PeerUrl};
use dolmen_types::MemberId;

use super::DIAL_TIMEOUT;
use super::requests::{self, Other};

/// Time limit for each of the leader's URLs.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends requests to the leader's peer URLs, trying one after the other.
pub struct ToLeader {
    client: PeerClient,
    renewals: LeasePipes,
}

impl ToLeader {
    /// `runtimes`: the number of runtimes of the API layer, each of which gets its own connection for renewals.
    pub fn new(client: PeerClient, runtimes: usize) -> Self {
        Self { renewals: LeasePipes::new(client.clone(), runtimes), client }
    }
}

/// A request to the leader.
enum LeaderRequest<'a> {
    Lease { path: &'static str, body: Bytes },
    Promote { id: MemberId, token: Option<&'a str> },
    MayPromote { id: MemberId },
}

impl ToLeader {
    /// Returns the first response from any of the URLs.
    async fn ask(&self, urls: &[String], ask: LeaderRequest<'_>) -> PeerAnswer {
        let mut last = std::io::Error::other("the leader has no peer URL");
        for url in urls {
            let url = match PeerUrl::parse(url) {
                Ok(url) => url,
                Err(error) => {
                    last = std::io::Error::other(error);
                    continue;
                }
            };
            let answer = match &ask {
                LeaderRequest::Lease { path: "/leases/internal", body } => {
                    self.client.post_leases_internal(&url, body.clone(), TIMEOUT).await
                }
                LeaderRequest::Lease { body, .. } => self.client.post_leases(&url, body.clone(), TIMEOUT).await,
                LeaderRequest::Promote { id, token } => self.client.promote(&url, *id, *token, TIMEOUT).await,
                LeaderRequest::MayPromote { id } => self.client.may_promote(&url, *id, TIMEOUT).await,
            };
            match answer {
                Ok(response) => return Ok((response.status.as_u16(), response.body)),
                Err(error) => last = std::io::Error::other(error),
            }
        }
        Err(last)
    }
}

impl Forwarder for ToLeader {
    fn support_prefix_quotas(&self, members: Vec<Other>) -> BoxFuture<BTreeMap<MemberId, bool>> {
        let client = self.client.clone();
        Box::pin(async move {
            let responses = requests::ask(&client, &members, |client, urls| async move {
                for url in urls.iter().filter_map(|url| PeerUrl::parse(url).ok()) {
                    // A short limit, so that a silent member does not use up the caller's time.
                    if let Ok(json) = client.get_own(&url, SPACE_PATH, DIAL_TIMEOUT).await {
                        let report: Option<SpaceReport> = json.and_then(|json| ext::decode(&json));
                        return Some(report.is_some_and(|report| report.prefix_quotas));
                    }
                }
                None
            });
            responses.await.into_iter().filter_map(|(id, supports)| Some((id, supports??))).collect()
        })
    }

    fn post<'a>(
        &'a self,
        _member: MemberId,
        urls: &'a [String],
        path: &'static str,
        body: Bytes,
    ) -> Pin<Box<dyn Future<Output = PeerAnswer> + Send + 'a>> {
        Box::pin(self.ask(urls, LeaderRequest::Lease { path, body }))
    }

    fn promote<'a>(
        &'a self,
        urls: &'a [String],
        id: MemberId,
        token: Option<&'a str>,
    ) -> Pin<Box<dyn Future<Output = PeerAnswer> + Send + 'a>> {
        Box::pin(self.ask(urls, LeaderRequest::Promote { id, token }))
    }

    fn may_promote<'a>(
        &'a self,
        urls: &'a [String],
        id: MemberId,
    ) -> Pin<Box<dyn Future<Output = PeerAnswer> + Send + 'a>> {
        Box::pin(self.ask(urls, LeaderRequest::MayPromote { id }))
    }

    fn renew<'a>(
        &'a self,
        runtime: u16,
        member: MemberId,
        urls: &'a [String],
        body: Bytes,
    ) -> Pin<Box<dyn Future<Output = PeerAnswer> + Send + 'a>> {
        let pending = urls.first().and_then(|url| self.renewals.post(usize::from(runtime), url, &body));
        Box::pin(async move {
            let answer = match pending {
                Some(pending) => pending.await,
                None => None,
            };
            match answer {
                Some(answer) => Ok(answer),
                // Renewing twice is harmless, so the request can be repeated whatever happened to the first one.
                None => self.post(member, urls, "/leases", body).await,
            }
        })
    }
}
