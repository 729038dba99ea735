//! Reads the HTTP pages that members serve beside gRPC, such as `/metrics`.

use std::pin::Pin;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dolmen_types::conditions;
use http::header::{AUTHORIZATION, CONNECTION, DATE, HOST, HeaderMap, HeaderValue};
use http_body::Body;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use crate::client::Client;
use crate::config::{Config, Tls};
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::probe::Progress;

const MAX_CONDITIONS_BYTES: usize = 4 << 20;

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct Page {
    pub status: u16,
    /// The header `Date`.
    pub date: Option<String>,
    pub body: Vec<u8>,
}

/// Sends a GET request without password or token. Follows no redirect, and has no time limit of its own.
///
/// # Errors
/// The connection fails, or the body is larger than `max_bytes`.
pub async fn get_page(endpoint: &str, tls: Option<&Tls>, path: &str, max_bytes: usize) -> Result<Page, Error> {
    get_page_with(endpoint, tls, path, max_bytes, &HeaderMap::new()).await
}

impl Config {
    /// Whether `url` is in plain text and not among the endpoints, although one of those uses TLS.
    pub fn is_tls_downgrade(&self, url: &str) -> bool {
        let is_tls = |url: &str| Endpoint::parse(url, self.tls.is_some()).tls;
        !is_tls(url)
            && self.endpoints.iter().all(|named| named != url)
            && self.endpoints.iter().any(|named| is_tls(named))
    }

    /// Whether a server at `url` must have a certificate of the configured authority, and not just of a public one.
    pub fn authenticates(&self, url: &str) -> bool {
        let has_own_authority = self.tls.as_ref().is_some_and(|tls| tls.ca_file.is_some() && !tls.skip_verify);
        has_own_authority && Endpoint::parse(url, true).tls
    }

    /// Whether there is a password or token that `url` must not get, because it is a
    /// [TLS downgrade](Config::is_tls_downgrade).
    pub fn withholds_login(&self, url: &str) -> bool {
        (self.user.is_some() || self.token.is_some()) && self.is_tls_downgrade(url)
    }
}

impl Client {
    /// Requests the conditions of the first endpoint, as JSON. Without a token that the member accepts, this sends the
    /// password, which it can check without a quorum. Sends neither in a [TLS downgrade](Config::is_tls_downgrade).
    /// Has no time limit of its own.
    ///
    /// # Errors
    /// As [`get_page`].
    pub async fn conditions_page(&self) -> Result<Page, Error> {
        let (config, token) = self.core.identity();
        let get = |authorization: Option<HeaderValue>| async move {
            let headers: HeaderMap = authorization.map(|value| (AUTHORIZATION, value)).into_iter().collect();
            get_page_with(&self.endpoints()[0], config.tls.as_ref(), conditions::PATH, MAX_CONDITIONS_BYTES, &headers)
                .await
        };
        if config.is_tls_downgrade(&self.endpoints()[0]) {
            return get(None).await;
        }
        let Some((name, password)) = self.core.user() else { return get(token).await };
        // Without a token, the member would take the certificate's common name for the user.
        if token.is_some() {
            let page = get(token).await?;
            if page.status != 401 {
                return Ok(page);
            }
        }
        let basic = format!("Basic {}", STANDARD.encode(format!("{name}:{password}")));
        get(HeaderValue::from_str(&basic).ok()).await
    }
}

/// As [`get_page`], with further headers.
pub(crate) async fn get_page_with(
    endpoint: &str,
    tls: Option<&Tls>,
    path: &str,
    max_bytes: usize,
    headers: &HeaderMap,
) -> Result<Page, Error> {
    let endpoint = Endpoint::parse(endpoint, tls.is_some());
    let protocols: &[&str] = if path == conditions::PATH { &["http/1.1", conditions::PATH] } else { &["http/1.1"] };
    let opened = Progress::default().open(&endpoint, tls, protocols).await;
    let stream = opened.map_err(|failure| Error::client(failure.1))?;
    let failed = |error: hyper::Error| Error::client(dolmen_types::error_chain(&error));
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let host = HeaderValue::from_str(&endpoint.authority).unwrap_or(HeaderValue::from_static("localhost"));
    let request = http::Request::get(path).header(HOST, host).header(CONNECTION, "close").body(String::new());
    let mut request = request.map_err(|error| Error::client(error.to_string()))?;
    request.headers_mut().extend(headers.clone());
    let exchange = async move {
        let (head, mut incoming) = sender.send_request(request).await.map_err(failed)?.into_parts();
        let mut body = Vec::new();
        while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut incoming).poll_frame(cx)).await {
            body.extend_from_slice(&frame.map_err(failed)?.into_data().unwrap_or_default());
            if body.len() > max_bytes {
                return Err(Error::client(format!("the response is larger than {max_bytes} bytes")));
            }
        }
        let date = head.headers.get(DATE).and_then(|date| date.to_str().ok()).map(str::to_owned);
        Ok(Page { status: head.status.as_u16(), date, body })
    };
    // The connection is polled here and not spawned, so that it closes when this future is dropped. Its errors are
    // reported by the request.
    let drive = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        page = exchange => page,
        never = drive => never,
    }
}
