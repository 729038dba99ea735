//! Calls on behalf of others, for a proxy: messages, metadata and statuses pass unchanged.

mod balancer;
mod health;

use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use self::balancer::Balancer;
use crate::call::{Lost, add_transport_headers, send};
use crate::config::Config;
use crate::dial::{SHARED_STREAM_WINDOW, Settings};
use crate::endpoint::Endpoint;
use crate::error::{Error, text};
use crate::page::{Page, get_page_with};
use crate::pool::{SharedTls, random_below};
use crate::streaming::{Requests, Streaming};
use crate::wire::{Outgoing, begin_frame};

/// How long a call waits for an available endpoint, and the time limit for fetching an HTTP page from one endpoint.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a call that no endpoint has executed is sent again.
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// Size limit of a page in bytes.
const MAX_PAGE: usize = 64 << 20;

/// Connections to a cluster that carry the calls of many callers. It has no user of its own, and never repeats a call
/// that a member may have executed.
pub struct Forwarder {
    config: Config,
    settings: Settings,
    tls: SharedTls,
    balancer: Arc<Balancer>,
    /// The endpoint that is asked for pages first, so that they come from the same member while it runs.
    first_for_pages: usize,
}

impl Forwarder {
    /// Bytes of one response that are received although the caller does not read them.
    pub const WINDOW: usize = SHARED_STREAM_WINDOW as usize;

    /// Connections are made later. `ping_idle`: also pings connections without a call.
    ///
    /// # Errors
    /// No endpoint, or an invalid one; an unusable TLS file; a certificate with a common name.
    pub fn new(config: Config, ping_idle: bool) -> Result<Forwarder, Error> {
        if config.endpoints.is_empty() {
            return Err(Error::client("etcdclient: no available endpoints"));
        }
        if let Some(invalid) = config.endpoints.iter().find(|text| !Endpoint::parse(text, false).is_valid()) {
            return Err(Error::client(format!(
                "invalid endpoint {invalid:?}: use HOST:PORT, http://HOST:PORT, https://HOST:PORT or unix://PATH"
            )));
        }
        let tls = SharedTls::anonymous(config.tls.clone());
        tls.check()?;
        let settings = Settings { ping_idle, is_shared: true, ..Settings::of(&config) };
        Ok(Self::with(config, settings, tls))
    }

    fn with(config: Config, settings: Settings, tls: SharedTls) -> Forwarder {
        let balancer = Balancer::new(&config.endpoints, tls.clone(), settings);
        Forwarder { first_for_pages: random_below(config.endpoints.len()), config, settings, tls, balancer }
    }

    /// A forwarder with the same settings, and connections of its own to other endpoints.
    pub fn at(&self, endpoints: Vec<String>) -> Forwarder {
        Self::with(Config { endpoints, ..self.config.clone() }, self.settings, self.tls.clone())
    }

    /// Starts to check every connection once a second, on the current runtime. From now on, calls avoid unhealthy
    /// connections. Streams of [`Forwarder::duplex`] end with `Unavailable` when theirs stays unhealthy while another is
    /// healthy, so that the caller can resume them.
    pub fn check_health(&self) {
        self.balancer.monitor();
    }

    /// Stops the health checks, if they run, and ends the streams that rely on them. Dropping the forwarder does the same.
    pub fn retire(&self) {
        self.balancer.retire();
    }

    /// The number of endpoints that have passed their last health check.
    pub fn healthy_endpoints(&self) -> usize {
        self.balancer.healthy_endpoints()
    }

    /// The endpoints, as configured.
    pub fn endpoints(&self) -> &[String] {
        &self.config.endpoints
    }

    /// Makes a call with one encoded request, and waits until its first response begins. The responses come from
    /// [`Streaming::next_encoded`]. `deadline` is told to the member; the caller enforces it.
    ///
    /// # Errors
    /// The request is too large; `Unavailable` if no endpoint can be reached; the status of a call without a response.
    pub async fn call(
        &self,
        path: &str,
        metadata: &HeaderMap,
        deadline: Option<Instant>,
        request: &[u8],
    ) -> Result<Streaming<()>, Error> {
        let mut frame = begin_frame(request.len(), self.config.max_request_bytes)?;
        frame.extend_from_slice(request);
        let (frame, give_up) = (frame.freeze(), Instant::now() + ENDPOINT_TIMEOUT);
        loop {
            let permit = self.balancer.pick(give_up).await?;
            let body = Outgoing::One(Some(frame.clone()));
            let not_executed = match send(permit.connection(), path, headers(metadata, deadline), body).await {
                Ok(response) => {
                    let opened = Box::pin(std::future::ready(Ok(response)));
                    let mut responses = Streaming::new(Arc::new(permit), opened, self.config.max_recv_bytes, None);
                    match responses.next_len().await {
                        Err(error) if error.is(text::NOT_SUPPORTED_FOR_LEARNER) && self.endpoints().len() > 1 => error,
                        begun => return begun.map(|_| responses),
                    }
                }
                Err(Lost::Unknown(error)) => return Err(error),
                Err(lost) => lost.into_error(),
            };
            if Instant::now() >= give_up {
                return Err(not_executed);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Opens a stream in both directions. It begins when its responses are first awaited.
    ///
    /// # Errors
    /// `Unavailable` if no endpoint can be reached.
    pub async fn duplex<Q: Message, R: Message + Default>(
        &self,
        path: &'static str,
        metadata: &HeaderMap,
        deadline: Option<Instant>,
    ) -> Result<(Requests<Q>, Streaming<R>), Error> {
        let permit = self.balancer.pick(Instant::now() + ENDPOINT_TIMEOUT).await?;
        let (connection, draining) = (permit.connection().clone(), permit.draining());
        let ((frames, body), headers) = (mpsc::unbounded_channel(), headers(metadata, deadline));
        let opening =
            async move { send(&connection, path, headers, Outgoing::Many(body)).await.map_err(Lost::into_error) };
        let responses = Streaming::new(Arc::new(permit), Box::pin(opening), self.config.max_recv_bytes, None);
        Ok((Requests::new(frames, self.config.max_request_bytes), responses.until(draining)))
    }

    /// Fetches a page over HTTP/1.1 from the first endpoint that has it.
    ///
    /// # Errors
    /// The error of the last endpoint.
    pub async fn page(&self, path: &str, headers: &HeaderMap) -> Result<Vec<u8>, Error> {
        let mut last = Error::client("etcdclient: no available endpoints");
        for endpoint in self.endpoints().iter().cycle().skip(self.first_for_pages).take(self.endpoints().len()) {
            let page = get_page_with(endpoint, self.config.tls.as_ref(), path, MAX_PAGE, headers);
            last = match timeout(ENDPOINT_TIMEOUT, page).await.unwrap_or_else(|_| Err(Error::deadline())) {
                Ok(Page { status: 200, body, .. }) => return Ok(body),
                Ok(Page { status, .. }) => Error::client(format!("{endpoint}: HTTP status {status}")),
                Err(error) => Error::client(format!("{endpoint}: {error}")),
            };
        }
        Err(last)
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.balancer.retire();
    }
}

fn headers(metadata: &HeaderMap, deadline: Option<Instant>) -> HeaderMap {
    let mut headers = metadata.clone();
    add_transport_headers(&mut headers, deadline);
    headers
}
