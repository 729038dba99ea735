//! Exports the spans of traced calls to an OpenTelemetry collector: OTLP over gRPC, without TLS, as in etcd.
//!
//! The API layer decides which calls are traced and queues their spans ([`Tracer`]). They are sent in batches; spans
//! that the collector does not accept in time are dropped and counted, never sent again.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dolmen_api::prometheus::Type;
use dolmen_api::status::{Code, Status};
use dolmen_api::{ExtraMetrics, Span, Tracer};
use dolmen_client::{Client, Config, Error};
use dolmen_proto::otlp;
use dolmen_proto::otlp::any_value::Value;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::config::Tracing;

/// Maximum number of spans in a batch, and how long to wait for that many.
const BATCH: usize = 512;
const INTERVAL: Duration = Duration::from_secs(5);
/// Time limit for sending a batch.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for sending the remaining spans when the member stops.
const LAST_TIMEOUT: Duration = Duration::from_secs(1);

/// The running export of spans.
pub struct Traces {
    pub tracer: Arc<Tracer>,
    stop: oneshot::Sender<()>,
    sending: JoinHandle<()>,
}

impl Traces {
    /// Starts the export. The collector may be unavailable.
    ///
    /// # Errors
    /// The address is invalid.
    pub async fn start(tracing: &Tracing) -> Result<Self, String> {
        let collector = format!("http://{}", tracing.collector);
        // Collectors disconnect clients that send pings.
        let config = Config { keepalive_time: Duration::ZERO, ..Config::new([collector]) };
        let client = Client::connect(config).await;
        let client = client.map_err(|error| format!("--distributed-tracing-address: {error}"))?;
        let (tracer, spans) = Tracer::new(tracing.per_million);
        let (stop, stopping) = oneshot::channel();
        let sender = Sender { client, tracer: tracer.clone(), tracing: tracing.clone(), accepted: true };
        tracing::info!(
            address = tracing.collector,
            service_name = tracing.service_name,
            service_instance_id = tracing.instance_id,
            sampling_rate = tracing.per_million,
            "distributed tracing setup enabled"
        );
        Ok(Self { tracer, stop, sending: tokio::spawn(sender.run(spans, stopping)) })
    }

    /// Sends the remaining spans, if the collector accepts them quickly.
    pub async fn finish(self) {
        drop(self.stop);
        // Spans that are not sent by then are lost.
        let _late = timeout(LAST_TIMEOUT, self.sending).await;
    }

    /// The metric for dropped spans.
    pub fn families(&self) -> ExtraMetrics {
        let tracer = self.tracer.clone();
        Box::new(move |page| {
            page.single(
                "dolmen_trace_spans_dropped_total",
                Type::Counter,
                "Spans of traced calls that the collector did not get.",
                tracer.dropped() as f64,
            );
        })
    }
}

struct Sender {
    client: Client,
    tracer: Arc<Tracer>,
    tracing: Tracing,
    /// The last batch was accepted, or there has not been one.
    accepted: bool,
}

impl Sender {
    async fn run(mut self, mut spans: mpsc::Receiver<Span>, mut stopping: oneshot::Receiver<()>) {
        let mut batch = Vec::new();
        loop {
            tokio::select! {
                _ = timeout(INTERVAL, fill(&mut batch, &mut spans)) => {}
                _ = &mut stopping => break,
            }
            self.send(std::mem::take(&mut batch)).await;
        }
        // If the collector is unavailable, stopping does not wait for it.
        while self.accepted {
            fill_now(&mut batch, &mut spans);
            if batch.is_empty() {
                return;
            }
            self.send(std::mem::take(&mut batch)).await;
        }
    }

    async fn send(&mut self, batch: Vec<Span>) {
        if batch.is_empty() {
            return;
        }
        let count = batch.len() as u64;
        let sent = self.client.with_timeout(Some(SEND_TIMEOUT)).export_spans(request(&self.tracing, batch)).await;
        let rejected = match &sent {
            Ok(answer) => answer.partial_success.as_ref().map_or(0, |some| some.rejected_spans.unsigned_abs()),
            Err(_) => count,
        };
        self.tracer.lost(rejected);
        self.note(sent.err());
    }

    /// Logs when the collector becomes unavailable and available again, rather than for each batch.
    fn note(&mut self, failed: Option<Error>) {
        let collector = &self.tracing.collector;
        match &failed {
            Some(error) if self.accepted => {
                let error = dolmen_types::error_chain(error);
                tracing::warn!(
                    collector,
                    error,
                    "spans cannot be sent; they are dropped until the collector accepts them"
                );
            }
            None if !self.accepted => tracing::info!(collector, "the trace collector accepts spans again"),
            _ => {}
        }
        self.accepted = failed.is_none();
    }
}

/// Waits until a batch is full, or all senders are gone.
async fn fill(batch: &mut Vec<Span>, spans: &mut mpsc::Receiver<Span>) {
    while let room @ 1.. = BATCH.saturating_sub(batch.len()) {
        if spans.recv_many(batch, room).await == 0 {
            return;
        }
    }
}

/// Fills a batch with the spans that are already queued.
fn fill_now<T>(batch: &mut Vec<T>, spans: &mut mpsc::Receiver<T>) {
    let room = BATCH.saturating_sub(batch.len());
    batch.extend(std::iter::from_fn(|| spans.try_recv().ok()).take(room));
}

fn request(tracing: &Tracing, batch: Vec<Span>) -> otlp::ExportTraceServiceRequest {
    let mut attributes = vec![text("service.name", &tracing.service_name)];
    if !tracing.instance_id.is_empty() {
        attributes.push(text("service.instance.id", &tracing.instance_id));
    }
    let scope = otlp::InstrumentationScope { name: "dolmen".into(), version: env!("CARGO_PKG_VERSION").into() };
    let spans = batch.into_iter().map(span).collect();
    otlp::ExportTraceServiceRequest {
        resource_spans: vec![otlp::ResourceSpans {
            resource: Some(otlp::Resource { attributes }),
            scope_spans: vec![otlp::ScopeSpans { scope: Some(scope), spans }],
        }],
    }
}

/// Converts a span, with the attributes of etcd 3.7, and those of 3.6 under different names.
fn span(span: Span) -> otlp::Span {
    /// Bits of `flags`: the trace is sampled; it is known whether the parent is remote; it is remote.
    const SAMPLED: u32 = 1;
    const KNOWN: u32 = 1 << 8;
    const REMOTE: u32 = 1 << 9;
    let name = &span.method.path[1..];
    let code = span.result.as_ref().map_or_else(|status| status.code, |()| Code::Ok);
    let begun = span.begun.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    otlp::Span {
        trace_id: span.trace_id.to_vec().into(),
        span_id: span.id.to_vec().into(),
        parent_span_id: span.parent.map(|parent| parent.to_vec()).unwrap_or_default().into(),
        trace_state: span.trace_state,
        name: name.into(),
        kind: otlp::span::SpanKind::Server as i32,
        start_time_unix_nano: nanos(begun),
        end_time_unix_nano: nanos(begun + span.took),
        attributes: vec![
            text("rpc.system.name", "grpc"),
            text("rpc.method", name),
            text("rpc.response.status_code", &upper(code.name())),
            text("rpc.system", "grpc"),
            text("rpc.service", span.method.service),
            attribute("rpc.grpc.status_code", Value::IntValue(code.number().into())),
        ],
        status: span.result.err().filter(is_server_error).map(|status| otlp::Status {
            message: status.message.into_owned(),
            code: otlp::status::StatusCode::Error as i32,
        }),
        flags: SAMPLED | KNOWN | if span.parent.is_some() { REMOTE } else { 0 },
    }
}

/// Whether OpenTelemetry counts the status as an error of the server; errors caused by the client do not count.
fn is_server_error(status: &Status) -> bool {
    use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
    matches!(status.code, Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss)
}

/// Converts `DeadlineExceeded` to `DEADLINE_EXCEEDED`.
fn upper(name: &str) -> String {
    match name {
        "OK" => return name.into(),
        // Spelled with two Ls, unlike elsewhere.
        "Canceled" => return "CANCELLED".into(),
        _ => {}
    }
    let mut upper = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !upper.is_empty() {
            upper.push('_');
        }
        upper.push(letter.to_ascii_uppercase());
    }
    upper
}

fn text(key: &str, value: &str) -> otlp::KeyValue {
    attribute(key, Value::StringValue(value.into()))
}

fn attribute(key: &str, value: Value) -> otlp::KeyValue {
    otlp::KeyValue { key: key.into(), value: Some(otlp::AnyValue { value: Some(value) }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_batch_leaves_the_next_span_in_the_queue() {
        let (sender, mut spans) = mpsc::channel(BATCH + 1);
        (0..=BATCH).for_each(|span| sender.try_send(span).expect("there is room"));
        let mut batch = Vec::new();
        fill_now(&mut batch, &mut spans);
        assert_eq!((batch.len(), spans.try_recv()), (BATCH, Ok(BATCH)));
    }

    #[test]
    fn codes_have_the_names_of_the_protocol() {
        let names =
            [Code::Ok, Code::Canceled, Code::DeadlineExceeded, Code::Unavailable].map(|code| upper(code.name()));
        assert_eq!(names, ["OK", "CANCELLED", "DEADLINE_EXCEEDED", "UNAVAILABLE"]);
    }
}
