//! A mock of Google's XML API, which serves for S3 as well, of Azure's blob service below `/account`, and of their token
//! servers. It has one bucket, `backups`, and checks no credentials: it records them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;

/// The port is free, because each test has its own network namespace.
pub const SERVER: &str = "http://127.0.0.1:8080";
/// One rule as Google writes it, and others as S3 does.
const LIFECYCLE: &str = "<LifecycleConfiguration><Rule><Action><Delete/></Action><Condition><Age>7</Age></Condition></Rule>\
    <Rule><Status>Enabled</Status><Prefix>brief/</Prefix><Expiration><Days>2</Days></Expiration></Rule>\
    <Rule><Status>Enabled</Status><Prefix>cold/</Prefix><Transition><Days>90</Days><StorageClass>GLACIER</StorageClass>\
    </Transition></Rule></LifecycleConfiguration>";
const DATE: &str = "Thu, 01 Jan 2026 00:00:00 GMT";

#[derive(Clone, Copy, Default, PartialEq)]
pub enum Mode {
    #[default]
    Healthy,
    /// Tokens expire within seconds.
    ShortTokens,
    NoTokens,
    /// Conditions of writes are ignored.
    NoConditions,
    /// Nothing may be replaced or deleted, and the response to the first write is lost.
    WriteOnce,
    /// Requests are refused, with their credentials in the response.
    Quoting,
    /// A page has at most two entries, and no token for the next one.
    NoContinuation,
    /// A page has up to 1,000 entries, whatever the request says, and no token for the next one.
    OnePage,
    /// Each page is the first, of at most two entries.
    IgnoredTokens,
    /// A listing begins at the first name, whatever the request says.
    IgnoredOffsets,
    /// A listing with an offset is refused.
    RejectedOffsets,
    /// A listing gets a 404 without an error code, as from a proxy that has lost its route.
    UnroutedListings,
    /// A listing is empty if its offset is not the name of an object.
    OnlyExistingOffsets,
    /// A missing object is forbidden, as on Ceph under a policy for a prefix.
    Secretive,
    /// An archived object that has been deleted cannot be written again.
    InterruptedReplacements,
    /// Reads of existing objects get this status and error code.
    Withholding(u16, &'static str),
}

#[derive(Default)]
struct State {
    mode: Mode,
    objects: BTreeMap<String, Bytes>,
    /// These objects are in an archive storage class. Azure refuses to replace them.
    archived: BTreeSet<String>,
    writes: usize,
    requests: usize,
    /// The URL, credential and body of each request for a token.
    asked: Vec<String>,
    /// The credentials that the store was sent.
    seen: BTreeSet<String>,
}

#[derive(Clone, Default)]
pub struct Mock(Arc<Mutex<State>>);

impl Mock {
    pub fn start() -> Self {
        let listener = std::net::TcpListener::bind(SERVER.trim_start_matches("http://")).expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let mock = Self::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let accept = mock.clone().accept(listener);
        std::thread::spawn(move || runtime.block_on(accept));
        mock
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic")
    }

    /// Starts anew.
    pub fn set(&self, mode: Mode) {
        *self.state() = State { mode, ..State::default() };
    }

    /// Keeps the objects.
    pub fn change(&self, mode: Mode) {
        self.state().mode = mode;
    }

    pub fn insert(&self, name: &str) {
        self.state().objects.insert(name.to_owned(), Bytes::new());
    }

    /// Archives the objects whose names begin with `prefix`.
    pub fn archive(&self, prefix: &str) {
        let names = self.names().into_iter().filter(|name| name.starts_with(prefix));
        self.state().archived.extend(names);
    }

    pub fn rehydrate(&self) {
        self.state().archived.clear();
    }

    pub fn names(&self) -> Vec<String> {
        self.state().objects.keys().cloned().collect()
    }

    pub fn requests(&self) -> usize {
        self.state().requests
    }

    pub fn writes(&self) -> usize {
        self.state().writes
    }

    /// The requests for tokens and the credentials that the store saw, since the last call.
    pub fn take_requests(&self) -> (Vec<String>, BTreeSet<String>) {
        let mut state = self.state();
        (std::mem::take(&mut state.asked), std::mem::take(&mut state.seen))
    }

    async fn accept(self, listener: std::net::TcpListener) {
        let listener = tokio::net::TcpListener::from_std(listener).expect("a socket");
        while let Ok((stream, _)) = listener.accept().await {
            let mock = self.clone();
            let service = service_fn(move |request| mock.clone().serve(request));
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn serve(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.expect("a body").to_bytes();
        let is_token = head.uri.path().ends_with("oken");
        let (status, body) = match head.uri.path().strip_prefix("/latest/meta-data/iam/security-credentials/") {
            Some(role) => instance_role(role),
            None if is_token => self.state().token(&head, &body),
            None => self.state().store(&head, body),
        };
        let response = Response::builder().status(status).header("etag", "\"1\"").header("last-modified", DATE);
        let response = response.header("content-length", body.len());
        Ok(response.body(Full::new(body)).expect("valid"))
    }
}

fn header<'h>(head: &'h Parts, names: &[&str]) -> &'h str {
    names.iter().find_map(|name| head.headers.get(*name)?.to_str().ok()).unwrap_or_default()
}

fn decode(text: &str) -> String {
    form_urlencoded::parse(text.as_bytes()).map(|(name, _)| name).collect()
}

fn error(status: u16, code: &str) -> (u16, Bytes) {
    (status, format!("<Error><Code>{code}</Code></Error>").into())
}

/// EC2's instance metadata: the name of the role, or its keys.
fn instance_role(role: &str) -> (u16, Bytes) {
    let keys = json!({"AccessKeyId": "dummy-of-role", "SecretAccessKey": "dummy", "Token": "dummy",
        "Expiration": "2100-01-01T00:00:00Z"});
    (200, if role.is_empty() { "role".into() } else { keys.to_string().into() })
}

impl State {
    fn token(&mut self, head: &Parts, body: &[u8]) -> (u16, Bytes) {
        let credential = header(head, &["authorization", "metadata-flavor"]);
        self.asked.push(format!("{} {credential} {}", head.uri, String::from_utf8_lossy(body)));
        if self.mode == Mode::NoTokens {
            return (400, json!({"error": "no identity"}).to_string().into());
        }
        let token = format!("issued-token-{}", self.asked.len());
        let seconds = if self.mode == Mode::ShortTokens { 10 } else { 3600 };
        let all =
            json!({"access_token": token, "accessToken": token, "expires_in": seconds, "expires_on": "4000000000"});
        (200, all.to_string().into())
    }

    fn store(&mut self, head: &Parts, body: Bytes) -> (u16, Bytes) {
        let query: BTreeMap<_, _> = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()).collect();
        let credential = query.get("sig").map_or(header(head, &["authorization"]), |signature| signature);
        self.requests += 1;
        self.seen.insert(credential.to_owned());
        if self.mode == Mode::Quoting {
            return error(403, &format!("{credential} is not valid for {}", head.uri));
        }
        let path = decode(head.uri.path());
        let is_azure = path.starts_with("/account/");
        let path = path.trim_start_matches("/account").trim_start_matches('/');
        let (bucket, name) = path.split_once('/').unwrap_or((path, ""));
        let has_offset = query.contains_key("start-after") || query.contains_key("startFrom");
        let is_archived = self.archived.contains(name) && self.objects.contains_key(name);
        match head.method {
            Method::GET if has_offset && self.mode == Mode::RejectedOffsets => error(400, "InvalidArgument"),
            Method::GET | Method::PUT if is_archived && is_azure => error(409, "BlobArchived"),
            Method::GET if is_archived => error(403, "InvalidObjectState"),
            Method::GET if query.contains_key("lifecycle") => (200, LIFECYCLE.into()),
            // Like some real servers, this one only misses a bucket when it is listed.
            Method::GET if name.is_empty() && bucket != "backups" => {
                error(404, if is_azure { "ContainerNotFound" } else { "NoSuchBucket" })
            }
            Method::GET if name.is_empty() && self.mode == Mode::UnroutedListings => (404, "page not found".into()),
            Method::GET if name.is_empty() => (200, self.list(&query, is_azure).into()),
            Method::PUT => self.put(head, name, body, is_azure),
            Method::DELETE if self.mode == Mode::WriteOnce && is_azure => error(409, "BlobImmutableDueToPolicy"),
            Method::DELETE if self.mode == Mode::WriteOnce => error(403, "AccessDenied"),
            Method::DELETE => self.objects.remove(name).map_or(error(404, "NoSuchKey"), |_| (204, Bytes::new())),
            _ => match (self.objects.get(name), self.mode) {
                (Some(_), Mode::Withholding(status, code)) => error(status, code),
                (Some(content), _) => (200, content.clone()),
                (None, Mode::Secretive) => error(403, "AccessDenied"),
                (None, _) => error(404, "NoSuchKey"),
            },
        }
    }

    fn put(&mut self, head: &Parts, name: &str, body: Bytes, is_azure: bool) -> (u16, Bytes) {
        self.writes += 1;
        let is_google = !is_azure && !header(head, &["authorization"]).starts_with("AWS4");
        let condition = if is_google { ("x-goog-if-generation-match", "0") } else { ("if-none-match", "*") };
        let is_conditional = header(head, &[condition.0]) == condition.1 && self.mode != Mode::NoConditions;
        match (self.objects.contains_key(name), self.mode, is_azure) {
            (true, Mode::WriteOnce, true) => return error(409, "BlobImmutableDueToPolicy"),
            (true, Mode::WriteOnce, false) => return error(403, "AccessDenied"),
            (false, Mode::InterruptedReplacements, _) if self.archived.contains(name) => {
                return error(400, "Interrupted");
            }
            (true, _, true) if is_conditional => return error(409, "BlobAlreadyExists"),
            (true, _, false) if is_conditional => return error(412, "PreconditionFailed"),
            _ => self.objects.insert(name.to_owned(), body),
        };
        self.archived.remove(name);
        if self.mode == Mode::WriteOnce && self.writes == 1 { error(503, "Lost") } else { (200, Bytes::new()) }
    }

    /// A token is the number of entries before the next page.
    fn list(&self, query: &BTreeMap<Cow<str>, Cow<str>>, is_azure: bool) -> String {
        let value = |names: [&str; 2]| names.iter().find_map(|name| query.get(*name)).map(|value| &**value);
        let number = |names| value(names).map(|digits| digits.parse::<usize>().expect("a number"));
        let (prefix, by_folder) = (&*query["prefix"], query.contains_key("delimiter"));
        let after = value(["start-after", "startFrom"]).filter(|_| self.mode != Mode::IgnoredOffsets).unwrap_or("");
        let size = match self.mode {
            Mode::NoContinuation | Mode::IgnoredTokens => 2,
            Mode::OnePage => 1000,
            _ => number(["max-keys", "maxresults"]).unwrap_or(1000),
        };
        let token = number(["continuation-token", "marker"]).filter(|_| self.mode != Mode::IgnoredTokens);
        let is_earlier = |name: &&String| name.starts_with(prefix) && name.as_str() <= after;
        let earlier = token.unwrap_or_else(|| self.objects.keys().filter(is_earlier).count());
        let entry = |(name, content): (&String, &Bytes)| {
            let folder = name.strip_prefix(prefix)?.split_once('/').filter(|_| by_folder).map(|(folder, _)| folder);
            let size = content.len();
            Some(match (folder, is_azure) {
                (Some(folder), true) => format!("<BlobPrefix><Name>{prefix}{folder}/</Name></BlobPrefix>"),
                (Some(folder), false) => format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
                (None, true) => format!(
                    "<Blob><Name>{name}</Name><Properties><Last-Modified>{DATE}</Last-Modified>\
                     <Content-Length>{size}</Content-Length><Content-Type>a/b</Content-Type></Properties></Blob>"
                ),
                (None, false) => format!(
                    "<Contents><Key>{name}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                ),
            })
        };
        let mut all: Vec<String> = self.objects.iter().filter_map(entry).collect();
        all.dedup();
        if self.mode == Mode::OnlyExistingOffsets && !after.is_empty() && !self.objects.contains_key(after) {
            all.clear();
        }
        let has_more = all.len() > earlier + size;
        let token = (has_more && !matches!(self.mode, Mode::NoContinuation | Mode::OnePage))
            .then(|| (earlier + size).to_string());
        // The library wants objects and folders in one run each.
        let mut entries: Vec<String> = all.into_iter().skip(earlier).take(size).collect();
        entries.sort_by_key(|entry| entry.contains("Prefix>"));
        let entries = entries.concat();
        if is_azure {
            let end = match token {
                None if has_more => String::new(),
                token => format!("<NextMarker>{}</NextMarker>", token.unwrap_or_default()),
            };
            format!(
                "<EnumerationResults><MaxResults>{size}</MaxResults><Blobs>{entries}</Blobs>{end}</EnumerationResults>"
            )
        } else {
            let token = token.map(|token| format!("<NextContinuationToken>{token}</NextContinuationToken>"));
            let entries = format!("<IsTruncated>{has_more}</IsTruncated>{}{entries}", token.unwrap_or_default());
            format!("<ListBucketResult>{entries}</ListBucketResult>")
        }
    }
}
