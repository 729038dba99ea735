//! The JSON gateway: turns a JSON request into the equivalent gRPC call, and the response into JSON.
//!
//! ```text
//! POST /v3/kv/range   JSON ──> Requests ──> dispatch::answer ──> MessageReader ──> JSON
//! ```
//!
//! `dolmen_gateway` defines the JSON form of messages. Everything else (permissions, memory limits, metrics) works as
//! if the call had arrived over gRPC.
//!
//! Short texts are parsed and written on the runtime's thread; helpers do it for requests above [`MAX_INLINE_REQUEST`] and
//! responses above [`MAX_INLINE_RESPONSE`].
//!
//! The response to a stream has one line per message, `{"result":...}`, and ends with `{"error":...}` if the call
//! fails. As in etcd, status and headers are sent with the first message.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dolmen_gateway::{Message, Method as Shape, Scanned, Scanner, from_json, put_text, to_json};
use dolmen_grpc::body::{Body, MessageSource, RequestBody, StreamBody};
use dolmen_grpc::frame::{Encoding, GRPC_TIMEOUT, MessageReader, PREFIX, put_prefix};
use dolmen_grpc::page::{JSON, page};
use dolmen_grpc::{Budget, Deadline, Hold, within};
use http::header::{CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode};
use tokio::time::Instant;

use crate::methods::{Kind, Method};
use crate::request::call::Transport;
use crate::runtime::helpers::Helpers;
use crate::services::dispatch;
use crate::state::server::Local;
use crate::status::{self, Code, Status};

/// Bytes of text allowed per byte of a message: base64 needs 4/3, escapes up to six.
const TEXT_PER_BYTE: usize = 4;
/// Bytes of a request's text that are parsed on the caller's thread. That takes up to a millisecond, even if it is all
/// brackets; a helper parses longer ones.
const MAX_INLINE_REQUEST: usize = 16 * 1024;
/// Bytes of a response that are converted to text on the caller's thread, which takes up to two milliseconds; a helper
/// converts larger ones.
const MAX_INLINE_RESPONSE: usize = 64 * 1024;
/// Header fields with this prefix are passed to the call without it.
const METADATA: &str = "grpc-metadata-";

/// Answers a request for `route`, a path starting with `/v3/`.
pub async fn serve(
    local: &Arc<Local>,
    transport: &Transport,
    route: &str,
    head: &Parts,
    body: RequestBody,
) -> Response<Body> {
    let method = match Method::by_route(route) {
        None => return refusal(&Status::new(Code::NotFound, "Not Found")),
        Some(_) if head.method != http::Method::POST => {
            return refusal(&Status::new(Code::Unimplemented, "Method Not Allowed"));
        }
        Some(method) => method,
    };
    match answer(local, transport, method, &head.headers, body).await {
        Ok(response) => response,
        // Some errors quote the request and are therefore long.
        Err(status) => {
            let refused = local.offload_if(status.message.len() > MAX_INLINE_RESPONSE, move || refusal(&status)).await;
            refused.unwrap_or_else(|status| refusal(&status))
        }
    }
}

async fn answer(
    local: &Arc<Local>,
    transport: &Transport,
    method: Method,
    headers: &HeaderMap,
    body: RequestBody,
) -> Result<Response<Body>, Status> {
    let shape = Shape::find(method.info().path)
        .ok_or_else(|| Status::new(Code::Internal, "etcdserver: the JSON gateway has no schema for this route"))?;
    let deadline = deadline(headers)?;
    let mut requests = Requests::new(body, shape.takes, local);
    let (body, mut rest) = if method.info().kind == Kind::BidiStream {
        (RequestBody::Converted(Box::new(requests)), RequestBody::Whole(BytesMut::new()))
    } else {
        (RequestBody::Whole(requests.only().await?), requests.body)
    };
    // The gateway does not identify callers by their certificates.
    let transport =
        Arc::new(Transport { has_certificate: false, common_name: None, is_json: true, ..transport.clone() });
    let metadata = metadata(headers);
    let answered = dispatch::answer(local.clone(), transport, method, &metadata, body);
    let response = rest.discard_during(pin!(within(deadline, status::DEADLINE_EXCEEDED, answered))).await??;
    let pieces = match response.into_body() {
        Body::Stream(answers) => return lines(local, shape.gives, answers, rest, deadline).await,
        Body::Refused(status) => return Err(status),
        Body::One(piece) => vec![piece],
        Body::Many(pieces) => pieces,
        Body::Empty | Body::Plain(_) | Body::Pages(_) | Body::Socket(_) => return Err(unreadable()),
    };
    let text = unary_text(local, shape.gives, pieces).await?;
    Ok(with_metadata(page(JSON, text)))
}

/// Converts the framed response of a unary call to JSON.
async fn unary_text(local: &Local, gives: &'static Message, pieces: Vec<Bytes>) -> Result<Bytes, Status> {
    let budget = local.server.budget.clone();
    let len = pieces.iter().map(Bytes::len).sum::<usize>();
    let mut hold = budget.hold();
    // Reserve memory for the response joined into one buffer, and for its base64 form.
    hold.set(len + len / 3 * 4)?;
    let write = move || {
        let whole = match <[Bytes; 1]>::try_from(pieces) {
            Ok([piece]) => piece,
            Err(pieces) => pieces.concat().into(),
        };
        let text = json("", gives, whole.get(PREFIX..).unwrap_or_default(), "")?;
        drop(hold);
        Ok(budget.keep((text.into(), Vec::new()))?.0)
    };
    local.offload_if(len > MAX_INLINE_RESPONSE, write).await?
}

/// Converts a message to JSON, with text before and after it.
fn json(before: &str, schema: &Message, message: &[u8], after: &str) -> Result<String, Status> {
    let mut text = String::with_capacity(before.len() + message.len() / 3 * 4 + 64);
    text.push_str(before);
    to_json(schema, message, &mut text).map_err(|_| unreadable())?;
    text.push_str(after);
    Ok(text)
}

fn unreadable() -> Status {
    Status::new(Code::Internal, "etcdserver: cannot convert the response to JSON")
}

/// Converts the responses of a stream to JSON, one line each.
async fn lines(
    local: &Arc<Local>,
    gives: &'static Message,
    answers: Box<StreamBody>,
    rest: RequestBody,
    deadline: Deadline,
) -> Result<Response<Body>, Status> {
    let hold = local.server.budget.hold();
    let answers = MessageReader::new(RequestBody::Answers(answers), Encoding::Identity, usize::MAX, hold);
    let mut lines = Lines { local: local.clone(), gives, answers, rest, deadline };
    let first = match lines.next().await {
        Ok(Some(line)) => line,
        Ok(None) => return Ok(Response::new(Body::Empty)),
        Err(status) => {
            let code = http_status(status.code);
            let mut response = page(JSON, error_line(local, status).await);
            *response.status_mut() = code;
            return Ok(response);
        }
    };
    let stream = StreamBody::new(move |emitter| async move {
        emitter.send(first).await;
        loop {
            match lines.next().await {
                Ok(Some(line)) => emitter.send(line).await,
                Ok(None) => return Ok(()),
                Err(status) => {
                    emitter.send(error_line(&lines.local, status).await.into()).await;
                    return Ok(());
                }
            }
        }
    });
    let mut response = Response::new(Body::Pages(Box::new(stream)));
    response.headers_mut().insert(CONTENT_TYPE, JSON);
    Ok(with_metadata(response))
}

struct Lines {
    local: Arc<Local>,
    gives: &'static Message,
    answers: MessageReader,
    /// The part of the request body that the call does not read.
    rest: RequestBody,
    deadline: Deadline,
}

impl Lines {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let next = within(self.deadline, status::DEADLINE_EXCEEDED, self.answers.next());
        let message = self.rest.discard_during(next).await???;
        let Some(message) = message else { return Ok(None) };
        let (gives, long) = (self.gives, message.len() > MAX_INLINE_RESPONSE);
        let text = self.local.offload_if(long, move || json("{\"result\":", gives, &message, "}\n")).await??;
        Ok(Some(text.into()))
    }
}

async fn error_line(local: &Local, status: Status) -> String {
    let line = |status: &Status| format!("{{\"error\":{}}}\n", stream_error(status));
    let text = local.offload_if(status.message.len() > MAX_INLINE_RESPONSE, move || line(&status)).await;
    text.unwrap_or_else(|status| line(&status))
}

/// The beginning of an error's object: the fields of etcd 3.6 and later.
fn begin_error(status: &Status) -> String {
    let mut json = format!("{{\"code\":{},\"message\":", status.code.number());
    put_text(&status.message, &mut json);
    json
}

/// The error of a call. Clients of etcd 3.5 recognize it by the field `error`.
fn unary_error(status: &Status) -> String {
    let mut json = begin_error(status) + ",\"error\":";
    put_text(&status.message, &mut json);
    json + "}"
}

/// The error that ends a stream, with the fields in which etcd 3.5 gives its code.
fn stream_error(status: &Status) -> String {
    let http = if status.code == Code::Canceled { StatusCode::REQUEST_TIMEOUT } else { http_status(status.code) };
    format!(
        "{},\"grpc_code\":{},\"http_code\":{},\"http_status\":\"{}\"}}",
        begin_error(status),
        status.code.number(),
        http.as_u16(),
        http.canonical_reason().unwrap_or_default()
    )
}

/// Adds the metadata of the gRPC response to the HTTP headers.
fn with_metadata(mut response: Response<Body>) -> Response<Body> {
    let name = HeaderName::from_static("grpc-metadata-content-type");
    response.headers_mut().insert(name, HeaderValue::from_static("application/grpc"));
    response
}

fn refusal(status: &Status) -> Response<Body> {
    let mut response = page(JSON, unary_error(status));
    *response.status_mut() = http_status(status.code);
    if status.code == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_bytes(status.message.as_bytes())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

/// Maps gRPC codes to HTTP like etcd's gateway.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // nginx's "client closed request", which has no constant.
        Code::Canceled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss | Code::Other(_) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// The metadata of a call: `Authorization`, and the header fields marked as metadata.
fn metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let own = name.as_str().strip_prefix(METADATA).and_then(|own| HeaderName::from_bytes(own.as_bytes()).ok());
        let own = own.or_else(|| (name == http::header::AUTHORIZATION).then(|| name.clone()));
        if let Some(own) = own.filter(|_| value.to_str().is_ok()) {
            metadata.append(own, value.clone());
        }
    }
    // The gateway sets the encoding and the timeout itself, so the client's values are dropped.
    for ours in ["grpc-encoding", "grpc-timeout"] {
        metadata.remove(ours);
    }
    metadata
}

/// Reads `Grpc-Timeout`: an integer and a unit; 0 means no timeout.
fn deadline(headers: &HeaderMap) -> Result<Deadline, Status> {
    let Some(value) = headers.get(&GRPC_TIMEOUT).filter(|value| !value.is_empty()) else { return Ok(None) };
    let text = String::from_utf8_lossy(value.as_bytes());
    let invalid = || Status::owned(Code::InvalidArgument, format!("invalid grpc-timeout: {text}"));
    let (unit, digits) = value.as_bytes().split_last().ok_or_else(invalid)?;
    let count: i64 = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or_else(invalid)?;
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return Err(invalid()),
    };
    if count == 0 {
        return Ok(None);
    }
    // A negative timeout has already passed; one too long for the clock means none.
    let nanos = u64::try_from(count.max(0) as u128 * unit.as_nanos()).unwrap_or(u64::MAX);
    Ok(Instant::now().checked_add(Duration::from_nanos(nanos)))
}

/// Size limit in bytes for the text of a request.
pub fn max_text_bytes(local: &Local) -> usize {
    local.config().max_message_bytes().saturating_mul(TEXT_PER_BYTE)
}

/// A request body of JSON values, each of which is a message.
pub struct Requests {
    body: RequestBody,
    text: Text,
    /// A helper that is parsing the text.
    reading: Option<Reading>,
    /// Size limit of a message in bytes.
    max: usize,
    hold: Hold,
    helpers: Arc<Helpers>,
}

type Reading = Pin<Box<dyn Future<Output = Result<(Text, Result<Read, Status>), Status>> + Send>>;

impl Requests {
    fn new(body: RequestBody, takes: &'static Message, local: &Local) -> Self {
        Self::within(body, takes, local.config().max_message_bytes(), &local.server.budget, &local.server.helpers)
    }

    fn within(
        body: RequestBody,
        takes: &'static Message,
        max: usize,
        budget: &Arc<Budget>,
        helpers: &Arc<Helpers>,
    ) -> Self {
        Self { body, text: Text::new(takes), reading: None, max, hold: budget.hold(), helpers: helpers.clone() }
    }

    /// The first message, framed; an empty one if there is none. Anything after it is ignored.
    async fn only(&mut self) -> Result<BytesMut, Status> {
        Ok(std::future::poll_fn(|cx| self.poll_next(cx)).await?.unwrap_or_else(|| framed(&[])))
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<BytesMut>, Status>> {
        loop {
            let read = match &mut self.reading {
                None => self.text.read(MAX_INLINE_REQUEST)?,
                Some(reading) => {
                    let read = ready!(reading.as_mut().poll(cx));
                    self.reading = None;
                    let (text, read) = read?;
                    self.text = text;
                    read?
                }
            };
            match read {
                Read::Request(message) => {
                    self.hold.set(self.text.bytes.len())?;
                    return Poll::Ready(Ok(Some(message)));
                }
                Read::Long => {
                    let none = Text::new(self.text.takes);
                    let mut text = std::mem::replace(&mut self.text, none);
                    let helpers = self.helpers.clone();
                    let read = move || {
                        let read = text.read(usize::MAX);
                        (text, read)
                    };
                    self.reading = Some(Box::pin(async move { helpers.whole(read).await }));
                    continue;
                }
                Read::All if self.text.ended => return Poll::Ready(Ok(None)),
                Read::All => {}
            }
            match ready!(self.body.poll_data(cx))? {
                None => self.text.ended = true,
                Some(more) => {
                    let len = self.text.bytes.len() + more.len();
                    if len > self.max.saturating_mul(TEXT_PER_BYTE) {
                        let text = format!("grpc: received message larger than max ({len} vs. {})", self.max);
                        return Poll::Ready(Err(
                            Status::owned(Code::ResourceExhausted, text).because(dolmen_net::Reason::RequestSize)
                        ));
                    }
                    self.hold.set(len)?;
                    self.text.bytes.extend_from_slice(&more);
                }
            }
        }
    }
}

impl MessageSource for Requests {
    fn poll_framed(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<BytesMut>, Status>> {
        self.poll_next(cx).map_err(|status| match status.code {
            Code::InvalidArgument => {
                Status::owned(Code::InvalidArgument, format!("Failed to decode request: {}", status.message))
            }
            _ => status,
        })
    }
}

/// The part of a body that has arrived and has not been passed on.
struct Text {
    takes: &'static Message,
    scanner: Scanner,
    bytes: BytesMut,
    /// Number of bytes of the first value that have been scanned.
    scanned: usize,
    /// The body is complete.
    ended: bool,
}

enum Read {
    /// The first value, framed for gRPC and removed from the text.
    Request(BytesMut),
    /// The first value is too long to parse on this thread.
    Long,
    /// The text contains no complete value yet.
    All,
}

impl Text {
    fn new(takes: &'static Message) -> Self {
        Self { takes, scanner: Scanner::default(), bytes: BytesMut::new(), scanned: 0, ended: false }
    }

    /// Continues scanning the first value, up to `max` bytes of it.
    fn read(&mut self, max: usize) -> Result<Read, Status> {
        let mut whole = false;
        while !whole && let Some(byte) = self.bytes.get(self.scanned) {
            if self.scanned >= max {
                return Ok(Read::Long);
            }
            let scanned = self.scanner.take(*byte).map_err(invalid)?;
            self.scanned += usize::from(scanned != Scanned::Behind);
            whole = scanned != Scanned::More;
        }
        if !(whole || self.ended && self.scanner.end().map_err(invalid)?.is_some()) {
            return Ok(Read::All);
        }
        let value = self.bytes.split_to(std::mem::take(&mut self.scanned));
        // Positions in errors count from the beginning of the value.
        let message = from_json(self.takes, value.trim_ascii_start()).map_err(invalid)?;
        Ok(Read::Request(framed(&message)))
    }
}

fn invalid(invalid: dolmen_gateway::Invalid) -> Status {
    Status::owned(Code::InvalidArgument, invalid.0)
}

fn framed(message: &[u8]) -> BytesMut {
    let mut framed = BytesMut::with_capacity(PREFIX + message.len());
    put_prefix(&mut framed, message.len());
    framed.extend_from_slice(message);
    framed
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use dolmen_grpc::body::Inbox;

    use super::*;
    use crate::methods::METHODS;

    fn next(requests: &mut Requests) -> Poll<Result<Option<BytesMut>, Status>> {
        requests.poll_framed(&mut Context::from_waker(Waker::noop()))
    }

    fn renewals(body: RequestBody, max: usize) -> Requests {
        let takes = Shape::find("/etcdserverpb.Lease/LeaseKeepAlive").unwrap().takes;
        Requests::within(body, takes, max, &Budget::new(0), &Arc::new(Helpers::new(2, dolmen_env::Memory::noop())))
    }

    #[test]
    fn each_route_has_its_messages() {
        for info in METHODS {
            assert_eq!(info.routes.is_empty(), Shape::find(info.path).is_none() || info.name == "RangeStream");
        }
    }

    #[test]
    fn requests_are_found_however_they_are_cut() {
        let json = br#"{"ID":"5"} {"ID":6}{"x":"}"}"#;
        for cut in 0..json.len() {
            let inbox = Arc::new(Inbox::default());
            let mut requests = renewals(RequestBody::Streaming(inbox.clone()), 100);
            inbox.put(BytesMut::from(&json[..cut]), false);
            let mut seen = Vec::new();
            while let Poll::Ready(Ok(Some(request))) = next(&mut requests) {
                seen.push(request);
            }
            inbox.put(BytesMut::from(&json[cut..]), true);
            while let Poll::Ready(Ok(Some(request))) = next(&mut requests) {
                seen.push(request);
            }
            assert_eq!(seen, [&b"\0\0\0\0\x02\x08\x05"[..], b"\0\0\0\0\x02\x08\x06", b"\0\0\0\0\0"], "cut at {cut}");
            assert_eq!(next(&mut requests), Poll::Ready(Ok(None)));
        }
    }

    #[tokio::test]
    async fn long_requests_are_read_by_helpers() {
        let short = format!("{{\"x\":[{}[]]}}", "[],".repeat(5_000));
        let long = format!("{{\"x\":[{}[]],\"ID\":7}}", "[],".repeat(100_000));
        let mut requests = renewals(RequestBody::Whole(format!("{short}{long}{short}").as_bytes().into()), 1 << 20);
        let nothing = BytesMut::from(&b"\0\0\0\0\0"[..]);
        assert_eq!(next(&mut requests), Poll::Ready(Ok(Some(nothing.clone()))));
        assert_eq!(next(&mut requests), Poll::Pending);
        let seven = std::future::poll_fn(|cx| requests.poll_framed(cx)).await;
        assert_eq!(seven, Ok(Some(BytesMut::from(&b"\0\0\0\0\x02\x08\x07"[..]))));
        assert_eq!(next(&mut requests), Poll::Ready(Ok(Some(nothing))));
        assert_eq!(next(&mut requests), Poll::Ready(Ok(None)));
    }

    #[test]
    fn invalid_requests_get_an_error() {
        for (json, expected) in [
            ("x", "Failed to decode request: invalid character 'x' looking for beginning of value"),
            (r#"{"ID":1"#, "Failed to decode request: unexpected EOF"),
            (r#"{"ID":1,"long":12345}"#, "grpc: received message larger than max (21 vs. 5)"),
        ] {
            let refused = next(&mut renewals(RequestBody::Whole(json.into()), 5)).map_err(|status| status.message);
            assert_eq!(refused, Poll::Ready(Err(expected.into())), "{json}");
        }
    }

    #[test]
    fn only_call_metadata_is_forwarded() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("authorization", "a.1"),
            ("grpc-metadata-hasleader", "true"),
            ("grpc-metadata-grpc-encoding", "gzip"),
            ("token", "b.2"),
            ("cookie", "c"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        let metadata = metadata(&headers);
        assert_eq!(metadata.len(), 2);
        assert_eq!(
            (&metadata["authorization"], &metadata["hasleader"]),
            (&"a.1".parse().unwrap(), &"true".parse().unwrap())
        );
    }

    #[test]
    fn timeouts_are_an_integer_and_a_unit() {
        let parse = |text: &str| {
            let headers = HeaderMap::from_iter([(HeaderName::from_static("grpc-timeout"), text.parse().unwrap())]);
            deadline(&headers).map(|deadline| deadline.map(|at| at.saturating_duration_since(Instant::now()).as_secs()))
        };
        assert_eq!(parse("90000000000u"), Ok(Some(89_999)));
        assert_eq!((parse("0S"), parse("-1S"), parse("")), (Ok(None), Ok(Some(0)), Ok(None)));
        for bad in ["x", "S", "5", "5s", "1.5S"] {
            assert_eq!(parse(bad).unwrap_err().message, format!("invalid grpc-timeout: {bad}"));
        }
    }
}
