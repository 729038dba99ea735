//! Accepts connections, and answers each HTTP request with a static file or the result of an API call.

use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dolmen_net::ServerTls;
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::{Body, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::api::{self, Reply};
use super::wire::{Kind, Problem};
use super::{Console, assets, guard};

/// Maximum number of connections; further ones wait in the kernel.
const MAX_CONNECTIONS: usize = 256;
/// Time limit for the headers of a request, which also ends idle connections.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for its body.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// After this long a connection takes no more requests. After twice as long it is closed, even if its peer reads nothing.
const CONNECTION_AGE: Duration = Duration::from_secs(30 * 60);
/// Maximum bytes in the body of a call that reads.
const MAX_SMALL_BODY: usize = 64 << 10;
/// The same for a call that may carry a value or a file.
const MAX_LARGE_BODY: usize = 48 << 20;
/// One call with a large body is handled at a time.
static LARGE_BODY: Semaphore = Semaphore::const_new(1);

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

type Answer = Response<Either<Full<Bytes>, Lines>>;

/// Serves until it is dropped. Must run in a `LocalSet`.
pub async fn serve(console: Rc<Console>, listener: TcpListener, tls: Option<ServerTls>) {
    let (places, tls) = (Arc::new(Semaphore::new(MAX_CONNECTIONS)), tls.map(|tls| tls.with_http1_only()));
    loop {
        let place = places.clone().acquire_owned().await;
        let Ok((stream, remote)) = listener.accept().await else {
            // Accepting can fail temporarily, for example when the process is out of file descriptors.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        // A failure to set `TCP_NODELAY` only makes the connection slower.
        let _ = stream.set_nodelay(true);
        let (console, tls) = (console.clone(), tls.clone());
        spawn_local(async move {
            match tls {
                None => connection(console, stream).await,
                Some(tls) => {
                    if let Some(stream) = tls.accept(stream, Some(remote)).await {
                        connection(console, stream).await;
                    }
                }
            }
            drop(place);
        });
    }
}

async fn connection(console: Rc<Console>, stream: impl AsyncRead + AsyncWrite + Unpin + 'static) {
    let service = hyper::service::service_fn(move |request| {
        let console = console.clone();
        async move {
            let mut answer = answer(console, request).await;
            for (name, value) in HEADERS {
                answer.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            Ok::<_, Infallible>(answer)
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(64 << 10);
    let mut served = std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
    if timeout(CONNECTION_AGE, served.as_mut()).await.is_err() {
        served.as_mut().graceful_shutdown();
        // The browser reports a broken connection to its user.
        let _ = timeout(CONNECTION_AGE, served).await;
    }
}

async fn answer(console: Rc<Console>, request: Request<Incoming>) -> Answer {
    if !console.hosts.admit(request.headers()) {
        return refusal(StatusCode::MISDIRECTED_REQUEST, "the Host header does not match the console's host name");
    }
    let (head, body) = request.into_parts();
    let Some(name) = head.uri.path().strip_prefix("/api/") else {
        return match assets::find(head.uri.path()) {
            Some((kind, text)) if matches!(head.method, Method::GET | Method::HEAD) => whole(kind, text),
            _ => refusal(StatusCode::NOT_FOUND, "there is no such page"),
        };
    };
    if head.method != Method::POST || !console.hosts.admit_call(&head.headers) {
        return refusal(StatusCode::FORBIDDEN, "an API call must be a POST of JSON from the console's own pages");
    }
    let token = guard::only(&head.headers, "authorization").and_then(|value| value.strip_prefix("Bearer "));
    let session = token.and_then(|token| console.sessions.find(token));
    let is_change = api::CHANGES.contains(&name);
    if session.is_none() && !matches!(name, "hello" | "login") {
        return refusal(StatusCode::UNAUTHORIZED, "log in first");
    } else if is_change && !console.settings.write {
        return refusal(StatusCode::FORBIDDEN, "this console is read-only: start it with --write");
    }
    let is_large = is_change && body.size_hint().upper().is_none_or(|size| size > MAX_SMALL_BODY as u64);
    let turn = if is_large { LARGE_BODY.acquire().await.ok() } else { None };
    let body = Limited::new(body, if is_large { MAX_LARGE_BODY } else { MAX_SMALL_BODY }).collect();
    let Ok(Ok(body)) = timeout(BODY_TIMEOUT, body).await else {
        return refusal(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large, or took too long");
    };
    let (body, sessions) = (body.to_bytes(), &console.sessions);
    let reply = match (name, session) {
        ("login", _) => match api::parse(&body) {
            Ok(login) => sessions.log_in(login).await.map(|token| json!({"token": token}).into()),
            Err(problem) => Err(problem),
        },
        ("logout", _) => Ok(json!(token.map(|token| sessions.log_out(token)).is_some()).into()),
        ("hello", session) | (_, session @ None) => {
            Ok(json!({"needsPassword": sessions.needs_password(), "loggedIn": session.is_some()}).into())
        }
        (_, Some(session)) if is_change => {
            // A change runs to completion even if the browser disconnects.
            let name = name.to_owned();
            let change = spawn_local(async move {
                let _held = (console.changes.read().await, turn);
                api::call(&console.settings, &session, &name, &body).await
            });
            change.await.unwrap_or_else(|error| Err(Problem::new(Kind::Failed, error)))
        }
        (_, Some(session)) => api::call(&console.settings, &session, name, &body).await,
    };
    // Errors from the cluster are sent in the body for the page to display, not as HTTP error codes.
    match reply {
        Ok(Reply::One(value)) => whole("application/json", json!({"result": value}).to_string()),
        Ok(Reply::Many(lines)) => with_content_type("application/x-ndjson", Either::Right(Lines(lines))),
        Err(problem) => whole("application/json", json!({"problem": problem}).to_string()),
    }
}

fn whole(kind: &'static str, body: impl Into<Bytes>) -> Answer {
    with_content_type(kind, Either::Left(Full::new(body.into())))
}

fn with_content_type(kind: &'static str, body: Either<Full<Bytes>, Lines>) -> Answer {
    let mut answer = Response::new(body);
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}

fn refusal(status: StatusCode, message: &str) -> Answer {
    let mut answer = whole("application/json", json!({"problem": Problem::new(Kind::Failed, message)}).to_string());
    *answer.status_mut() = status;
    answer
}

/// A body with one line for each result, and one for a problem that ends them.
struct Lines(mpsc::Receiver<Result<Value, Problem>>);

impl Body for Lines {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|next| {
            let line = next?.map_or_else(|problem| json!({"problem": problem}), |value| json!({"result": value}));
            Some(Ok(Frame::data(format!("{line}\n").into())))
        })
    }
}
