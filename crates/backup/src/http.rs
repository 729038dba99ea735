//! HTTP for buckets: hyper, and TLS as the rest of Dolmen speaks it. Connections are kept for the next request.
//!
//! Buckets whose objects are locked take none without its `Content-MD5`, which `object_store` does not send. All S3 servers
//! know this header. AWS wants it signed, so whatever is written is signed here once more.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::BytesMut;
use dolmen_tls::{Allowed, Pem, ServerVerifier, Trust, handshake_text};
use http::header::{AUTHORIZATION, HOST};
use http::{HeaderName, HeaderValue, Method, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::chunk::Name;

/// For a connection, for the beginning of an answer, and for each further piece of it.
const PATIENCE: Duration = Duration::from_secs(30);
/// Minimum upload rate in bytes per second, which extends the time limit: a response only begins after the whole request.
const SLOWEST: f64 = 16384.0;
/// Maximum size of an object.
const MAX_BODY: usize = 3 << 30;
const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");
/// SHA-256 of a request's content, if that is signed.
const CONTENT_SHA256: &str = "x-amz-content-sha256";

/// Whose signature the requests to a bucket have.
#[derive(Clone, Debug)]
pub(crate) struct Signer {
    pub(crate) credentials: AwsCredentialProvider,
    pub(crate) region: String,
}

/// Creates clients that trust the system's certificates, or those in a file.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    tls: Arc<ClientConfig>,
    patience: Duration,
    signer: Option<Signer>,
}

impl Connector {
    /// Creates a connector that trusts the certificates in `ca_file`, or those of the system.
    ///
    /// # Errors
    /// The file cannot be read or has no certificate.
    pub(crate) fn new(ca_file: Option<&Path>) -> Result<Self, String> {
        let trusted = match ca_file {
            None => rustls_native_certs::load_native_certs().certs,
            Some(path) => {
                let pem = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
                Pem::parse(&pem).certificates().map_err(|_| format!("{} has no certificate", path.display()))?
            }
        };
        let provider = Arc::new(dolmen_tls::provider());
        let verifier = ServerVerifier::new(Trust::lenient(trusted), &provider, Allowed::All);
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        Ok(Self { tls: Arc::new(config), patience: PATIENCE, signer: None })
    }

    /// For a bucket that is written to.
    pub(crate) fn signing(self, signer: Signer) -> Self {
        Self { signer: Some(signer), ..self }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _options: &ClientOptions) -> object_store::Result<HttpClient> {
        let Self { tls, patience, signer } = self.clone();
        Ok(HttpClient::new(Client { tls, patience, signer, idle: Mutex::default() }))
    }
}

type Sender = SendRequest<HttpRequestBody>;

struct Client {
    tls: Arc<ClientConfig>,
    patience: Duration,
    signer: Option<Signer>,
    /// Connections without a request, by scheme and address.
    idle: Mutex<HashMap<String, Vec<Sender>>>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Client")
    }
}

#[async_trait::async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::PUT {
            let signed = self.add_md5(&mut request).await;
            signed.map_err(|error| HttpError::new(HttpErrorKind::Request, io::Error::other(error)))?;
        }
        let uri = request.uri().clone();
        let place =
            format!("{}://{}", uri.scheme_str().unwrap_or_default(), uri.authority().map_or("", |a| a.as_str()));
        let mut sender = match self.kept(&place).await {
            Some(sender) => sender,
            None => in_time(self.patience, self.dial(&uri))
                .await
                .map_err(|error| HttpError::new(HttpErrorKind::Connect, error))?,
        };
        // A request to the server itself only names the path, and has the host in a header.
        if !request.headers().contains_key(HOST)
            && let Some(host) = uri.authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok())
        {
            request.headers_mut().insert(HOST, host);
        }
        *request.uri_mut() = uri.path_and_query().map_or_else(|| Uri::from_static("/"), |path| Uri::from(path.clone()));
        let upload = Duration::from_secs_f64(request.body().content_length() as f64 / SLOWEST);
        let sent = sender.send_request(request);
        let sent = in_time(self.patience + upload, async { Ok(sent.await) }).await.map_err(broken)?;
        let sent = sent.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        let (mut head, mut body) = sent.into_parts();
        let mut bytes = BytesMut::new();
        loop {
            let frame = async { body.frame().await.transpose().map_err(io::Error::other) };
            let Some(frame) = in_time(self.patience, frame).await.map_err(broken)? else { break };
            if let Ok(data) = frame.into_data() {
                if bytes.len() + data.len() > MAX_BODY {
                    return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other("an answer without an end")));
                }
                bytes.extend_from_slice(&data);
            }
        }
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).entry(place).or_default().push(sender);
        if head.status == StatusCode::NOT_IMPLEMENTED {
            // This response would be the same each time, so prevent the retries that are made for server errors.
            head.status = StatusCode::BAD_REQUEST;
        }
        Ok(HttpResponse::from_parts(head, bytes.freeze().into()))
    }
}

fn broken(error: io::Error) -> HttpError {
    let kind =
        if error.kind() == io::ErrorKind::TimedOut { HttpErrorKind::Timeout } else { HttpErrorKind::Interrupted };
    HttpError::new(kind, error)
}

async fn in_time<T>(patience: Duration, doing: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer for {} seconds", patience.as_secs()));
    tokio::time::timeout(patience, doing).await.map_err(late)?
}

impl Client {
    /// Names the MD5 of what is written, and signs that as well.
    async fn add_md5(&self, request: &mut HttpRequest) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        // In one piece already, so nothing is copied.
        let content = request.body().clone().collect().await?.to_bytes();
        let headers = request.headers_mut();
        headers.insert(CONTENT_MD5, HeaderValue::from_str(&BASE64_STANDARD.encode(Md5::digest(&content)))?);
        // `AWS_SKIP_SIGNATURE`: none is wanted.
        let Some(signer) = self.signer.as_ref().filter(|_| headers.contains_key(AUTHORIZATION)) else { return Ok(()) };
        let sha256 = headers.get(CONTENT_SHA256).and_then(|digits| Name::parse(digits.to_str().ok()?));
        let credential = signer.credentials.get_credential().await?;
        let authorizer = AwsAuthorizer::new(&credential, "s3", &signer.region).with_sign_payload(sha256.is_some());
        Ok(authorizer.try_authorize(request, sha256.as_ref().map(|sha256| &sha256.bytes()[..]))?)
    }

    /// A connection that is still good.
    async fn kept(&self, place: &str) -> Option<Sender> {
        loop {
            let mut sender = self.idle.lock().unwrap_or_else(PoisonError::into_inner).get_mut(place)?.pop()?;
            if sender.ready().await.is_ok() {
                return Some(sender);
            }
        }
    }

    async fn dial(&self, uri: &Uri) -> io::Result<Sender> {
        let host = uri.host().unwrap_or_default();
        let https = uri.scheme_str() == Some("https");
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let stream = TcpStream::connect((bare, uri.port_u16().unwrap_or(if https { 443 } else { 80 }))).await?;
        stream.set_nodelay(true)?;
        if !https {
            return shake(stream).await;
        }
        let name = ServerName::try_from(bare.to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(self.tls.clone()).connect(name, stream).await.map_err(|error| {
            let text = error.get_ref().and_then(|inner| inner.downcast_ref()).map(|tls| handshake_text(tls, bare));
            text.map_or(error, io::Error::other)
        })?;
        shake(stream).await
    }
}

async fn shake(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> io::Result<Sender> {
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // The sender notices when the connection ends.
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_server_that_takes_requests_and_never_answers_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        // The system accepts connections, but nothing reads from them.
        let connector = Connector { patience: Duration::from_millis(50), ..Connector::new(None).expect("no files") };
        let client = connector.connect(&ClientOptions::default()).expect("a client");
        let request = http::Request::get(format!("http://{address}/x")).body(HttpRequestBody::empty()).expect("plain");
        let error = client.execute(request).await.expect_err("nobody answers");
        assert_eq!(error.kind(), HttpErrorKind::Timeout, "{error}");
    }
}
