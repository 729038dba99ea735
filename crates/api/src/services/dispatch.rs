//! From an HTTP/2 request with a gRPC content type to a handler and back.
//!
//! Hot methods are one `async` path from the received message to the framed response, without service objects, codecs
//! or boxed futures (measured: 2 us of 12 a request). `handlers` maps methods to handlers; this module frames the
//! responses.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dolmen_grpc::body::{Body, RequestBody};
use dolmen_grpc::frame::{self, MessageReader};
use dolmen_grpc::{Deadline, poll_on_wake};
use dolmen_http2::Head;
use http::{HeaderMap, Response, StatusCode};

use crate::codec::answer::Answers;
use crate::methods::{self, Method};
use crate::request::call::{Call, Transport};
use crate::request::{refusals, slow};
use crate::services::handlers;
use crate::state::server::Local;
use crate::status::{self, Code, Status};
use crate::telemetry::stats::CallGuard;

/// Answers one call. Every failure is a gRPC status in an HTTP 200.
pub async fn call(local: Arc<Local>, transport: Arc<Transport>, head: Head, body: RequestBody) -> Response<Body> {
    if head.get(":method") != Some(b"POST") {
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        return response;
    }
    let path = head.get(":path").unwrap_or_default().split(|byte| *byte == b'?').next().unwrap_or_default();
    let Some(method) = str::from_utf8(path).ok().and_then(Method::find) else {
        return frame::error_response(&unknown(&String::from_utf8_lossy(path)));
    };
    let headers = frame::headers(&head);
    drop(head);
    answer(local, transport, method, &headers, body).await
}

/// Answers a call of `method`, over gRPC or from the JSON gateway.
pub async fn answer(
    local: Arc<Local>,
    transport: Arc<Transport>,
    method: Method,
    headers: &HeaderMap,
    body: RequestBody,
) -> Response<Body> {
    let span = local.config().tracer.as_ref().and_then(|tracer| tracer.begin(method, headers));
    let guard = CallGuard::start(local.stats.clone(), method, span);
    let call = match Call::admit(local, transport, method, headers) {
        Ok(call) => call,
        Err(status) => {
            guard.end(Err(&status));
            return frame::error_response(&status);
        }
    };
    let budget = &call.local.server.budget;
    let mut requests = MessageReader::new(body, call.encoding, call.local.config().max_message_bytes(), budget.hold());
    if method.info().is_stream() {
        return stream(call, requests, guard);
    }
    let (message, received) = requests.only().await;
    guard.received(received);
    // Shared, not copied: if the call is slow, the log shows the request.
    let asked = message.as_ref().map_or_else(|_| Bytes::new(), Bytes::clone);
    call.observe(|facts| facts.request = asked.clone());
    let pending = refusals::Pending { call: &call, request: &asked, guard: &guard };
    let result = match message {
        Ok(message) => match call.authorise().await {
            Ok(()) => handlers::unary(&call, message).await,
            Err(status) => Err(status),
        },
        Err(status) => Err(status),
    };
    pending.finish();
    call.observe(|facts| facts.set_result(&result));
    match result.and_then(|answer| Ok(((answer.len(), answer.count), budget.keep(answer.frame()?)?))) {
        Ok(((len, count), pieces)) => {
            guard.sent(1, (frame::PREFIX + len) as u64);
            slow::call(&call, guard.end(Ok(())), asked, Some((len, count)));
            Response::new(ok_body(pieces))
        }
        Err(status) => {
            refusals::record(&call, &asked, &status, guard.elapsed());
            // As in etcd, an error counts as a sent message.
            guard.sent(1, frame::PREFIX as u64);
            slow::call(&call, guard.end(Err(&status)), asked, None);
            frame::error_response(&status)
        }
    }
}

fn ok_body((head, mut pieces): (Bytes, Vec<Bytes>)) -> Body {
    if pieces.is_empty() {
        return Body::ok_one(head);
    }
    pieces.insert(0, head);
    Body::ok(pieces)
}

fn unknown(path: &str) -> Status {
    let text = match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
        None => format!("malformed method name: \"{path}\""),
        Some((service, method)) if methods::is_service(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    };
    Status::owned(Code::Unimplemented, text)
}

/// Answers a streaming call: the handler runs inside the response's body.
fn stream(call: Call, requests: MessageReader, guard: CallGuard) -> Response<Body> {
    Response::new(Body::stream(move |emitter| async move {
        let answers = Answers::new(emitter, guard, call.local.server.budget.clone());
        let served = async {
            call.authorise().await?;
            handlers::stream(&call, requests, &answers).await
        };
        let result = while_allowed(&call, served)
            .await
            .inspect_err(|status| refusals::record(&call, &[], status, Duration::ZERO));
        call.observe(|facts| facts.outcome = Some(result.clone()));
        answers.end(result.as_ref().copied());
        result
    }))
}

/// Runs a stream until it ends, its deadline passes, the member loses the leader that the client requires, or the
/// server stops. Streams that end by themselves get some time to do so; see `Edge::stop`.
async fn while_allowed(call: &Call, work: impl Future<Output = Result<(), Status>>) -> Result<(), Status> {
    let mut stopping = call.local.server.stopping.clone();
    let ends_with_server = !call.method.is_finite();
    let interrupted = async {
        tokio::select! {
            biased;
            status = until_unavailable(call) => status,
            _ = stopping.wait_for(|stopping| *stopping), if ends_with_server => status::STOPPED,
            () = sleep_until(call.deadline) => status::DEADLINE_EXCEEDED,
        }
    };
    tokio::select! {
        biased;
        result = work => result,
        status = poll_on_wake(interrupted) => Err(status),
    }
}

/// Waits until the member can no longer serve this call.
async fn until_unavailable(call: &Call) -> Status {
    let mut leader_lost = call.local.server.leader_lost.clone();
    leader_lost.mark_unchanged();
    loop {
        if leader_lost.changed().await.is_err() {
            // The server is stopping, which is handled separately.
            return std::future::pending().await;
        }
        // The signal fires both when the leader is lost and when this member is fenced.
        let fenced = call.local.node().agreement().is_fenced();
        if fenced && !call.method.is_for_inspection() {
            return status::CORRUPT;
        }
        if call.caller.wants_leader && !fenced {
            return status::NO_LEADER;
        }
    }
}

async fn sleep_until(deadline: Deadline) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_methods_are_refused_in_grpcs_words() {
        for (path, text) in [
            ("/etcdserverpb.KV/Nope", "unknown method Nope for service etcdserverpb.KV"),
            ("/nope.Nope/Range", "unknown service nope.Nope"),
            ("/nope", "malformed method name: \"/nope\""),
        ] {
            assert_eq!(unknown(path), Status::owned(Code::Unimplemented, text.into()));
        }
    }

    /// Every call allocates this future, regardless of its method.
    #[test]
    fn the_future_of_a_call_is_small() {
        fn size<A, B, C, D, F>(_: impl Fn(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        assert!(size(call) <= 2048, "{} bytes: box what only rare calls need", size(call));
    }
}
