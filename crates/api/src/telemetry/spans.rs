//! Spans of calls for a collector of traces (`--enable-distributed-tracing`).
//!
//! If a caller sends the header `traceparent` (W3C), its sampling decision applies. Of all other calls, a configured
//! fraction is traced. Calls never wait for the collector: if the queue is full, the span is dropped and counted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use http::HeaderMap;
use tokio::sync::mpsc;

use crate::methods::{Info, Method};
use crate::status::Status;

/// Number of spans waiting to be exported: about 2 MiB at most.
const QUEUE: usize = 2048;
/// Size limit for `tracestate` in bytes; longer ones are omitted.
const MAX_STATE: usize = 512;
const MILLION: u64 = 1_000_000;

/// The span of a completed call.
#[derive(Clone, Debug)]
pub struct Span {
    pub method: &'static Info,
    pub trace_id: [u8; 16],
    pub id: [u8; 8],
    /// The id of the caller's span; `None`: the trace begins here.
    pub parent: Option<[u8; 8]>,
    /// The caller's `tracestate`, unmodified.
    pub trace_state: String,
    pub begun: SystemTime,
    pub took: Duration,
    pub result: Result<(), Status>,
}

/// Decides which calls are traced, and collects their spans.
#[derive(Debug)]
pub struct Tracer {
    /// A trace that begins here is sampled if the last 63 bits of its id are below this.
    sample_threshold: u64,
    queue: mpsc::Sender<Span>,
    dropped: AtomicU64,
}

impl Tracer {
    /// `per_million`: how many of a million calls to trace if the caller does not decide. The receiver gets the spans.
    pub fn new(per_million: u32) -> (Arc<Self>, mpsc::Receiver<Span>) {
        let (queue, spans) = mpsc::channel(QUEUE);
        let share = u64::from(per_million).min(MILLION);
        let sample_threshold = (u128::from(share) << 63) / u128::from(MILLION);
        (Arc::new(Self { sample_threshold: sample_threshold as u64, queue, dropped: AtomicU64::new(0) }), spans)
    }

    /// Number of spans that did not reach a collector.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Counts spans that could not be sent.
    pub fn lost(&self, count: u64) {
        self.dropped.fetch_add(count, Ordering::Relaxed);
    }

    /// Begins the span of a call if it is sampled.
    pub(crate) fn begin(self: &Arc<Self>, method: Method, headers: &HeaderMap) -> Option<Box<OpenSpan>> {
        let parent = Parent::read(headers);
        let sampled = parent.as_ref().map_or(self.sample_threshold > 0, |parent| parent.sampled);
        if !sampled {
            return None;
        }
        let mut drawn = [0; 24];
        getrandom::fill(&mut drawn).ok()?;
        let [id, first, last] = [0, 8, 16].map(|at| u64::from_be_bytes(std::array::from_fn(|byte| drawn[at + byte])));
        let span = Span {
            method: method.info(),
            trace_id: (u128::from(first) << 64 | u128::from(last)).to_be_bytes(),
            id: id.to_be_bytes(),
            parent: None,
            trace_state: String::new(),
            begun: SystemTime::now(),
            took: Duration::ZERO,
            result: Ok(()),
        };
        let span = match parent {
            Some(Parent { trace_id, id, trace_state, .. }) => Span { trace_id, parent: Some(id), trace_state, ..span },
            // etcd's sampling rule, so that all members decide alike about a trace.
            None if last >> 1 < self.sample_threshold => span,
            None => return None,
        };
        Some(Box::new(OpenSpan { tracer: self.clone(), span }))
    }
}

/// The span of a call in progress.
pub struct OpenSpan {
    tracer: Arc<Tracer>,
    span: Span,
}

impl OpenSpan {
    /// Completes the span and queues it for export.
    pub fn end(self, took: Duration, result: Result<(), Status>) {
        if self.tracer.queue.try_send(Span { took, result, ..self.span }).is_err() {
            self.tracer.lost(1);
        }
    }
}

/// The caller's span according to its headers.
#[derive(Debug, PartialEq, Eq)]
struct Parent {
    trace_id: [u8; 16],
    id: [u8; 8],
    sampled: bool,
    trace_state: String,
}

impl Parent {
    /// Parses the `traceparent` header. `None` if it is missing or invalid according to W3C; the server then makes the
    /// sampling decision.
    fn read(headers: &HeaderMap) -> Option<Self> {
        let text = headers.get("traceparent")?.as_bytes();
        // 00-<trace: 32 digits>-<span: 16 digits>-<flags: 2 digits>; later versions may have more after that.
        let (known, more) = text.split_at_checked(55)?;
        let [version] = hex(&known[..2])?;
        let [flags] = hex(&known[53..])?;
        let (trace_id, id) = (hex(&known[3..35])?, hex(&known[36..52])?);
        let dashes = [2, 35, 52].iter().all(|at| known[*at] == b'-');
        let whole = if version == 0 { more.is_empty() } else { matches!(more.first(), None | Some(b'-')) };
        if !dashes || !whole || version == 0xff || trace_id == [0; 16] || id == [0; 8] {
            return None;
        }
        let state = headers.get("tracestate").and_then(|state| state.to_str().ok());
        let trace_state = state.filter(|state| state.len() <= MAX_STATE).unwrap_or_default().to_owned();
        Some(Self { trace_id, id, sampled: flags & 1 == 1, trace_state })
    }
}

/// Decodes lower-case hexadecimal digits.
fn hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let digit = |at: usize| match digits.get(at)? {
        digit @ b'0'..=b'9' => Some(digit - b'0'),
        digit @ b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    };
    let mut bytes = [0; N];
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = digit(2 * at)? << 4 | digit(2 * at + 1)?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use crate::status;

    const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn headers(parent: &str) -> HeaderMap {
        HeaderMap::from_iter([
            (http::HeaderName::from_static("traceparent"), HeaderValue::from_str(parent).unwrap()),
            (http::HeaderName::from_static("tracestate"), HeaderValue::from_static("congo=t61rcWkgMzE")),
        ])
    }

    #[test]
    fn the_sampling_decision_of_the_caller_applies() {
        let (tracer, mut spans) = Tracer::new(0);
        tracer.begin(Method::Put, &headers(SAMPLED)).unwrap().end(Duration::from_millis(2), Err(status::TIMEOUT));
        let span = spans.try_recv().unwrap();
        assert_eq!((span.method.path, span.took), ("/etcdserverpb.KV/Put", Duration::from_millis(2)));
        assert_eq!(span.trace_id[..3], [0x0a, 0xf7, 0x65]);
        assert_eq!(span.parent, Some([0xb7, 0xad, 0x6b, 0x71, 0x69, 0x20, 0x33, 0x31]));
        assert_eq!((span.trace_state.as_str(), span.result), ("congo=t61rcWkgMzE", Err(status::TIMEOUT)));
        let (all, _spans) = Tracer::new(1_000_000);
        let refused = SAMPLED.replace("-01", "-00");
        assert!(all.begin(Method::Put, &headers(&refused)).is_none());
    }

    #[test]
    fn calls_without_a_parent_are_sampled_at_the_configured_rate() {
        let traced = |per_million: u32| {
            let (tracer, _spans) = Tracer::new(per_million);
            (0..4000).filter(|_| tracer.begin(Method::Range, &HeaderMap::new()).is_some()).count()
        };
        assert_eq!((traced(0), traced(1_000_000)), (0, 4000));
        // The chance of a larger deviation is one in 10^15.
        assert!((1750..2250).contains(&traced(500_000)));
    }

    #[test]
    fn a_malformed_parent_is_none() {
        let is_parent = |text: &str| Parent::read(&headers(text)).is_some();
        assert!(is_parent(SAMPLED) && is_parent(&format!("01{}-more", &SAMPLED[2..])));
        for bad in [
            "",
            "00",
            &SAMPLED[1..],
            &SAMPLED.to_uppercase(),
            &format!("{SAMPLED}-more"),
            &format!("ff{}", &SAMPLED[2..]),
            &format!("01{}more", &SAMPLED[2..]),
            &SAMPLED.replace('-', "_"),
            &SAMPLED.replace("b7ad6b7169203331", "0000000000000000"),
            &SAMPLED.replace("0af7651916cd43dd8448eb211c80319c", "00000000000000000000000000000000"),
        ] {
            assert!(!is_parent(bad), "{bad}");
        }
    }

    #[test]
    fn spans_are_dropped_and_counted_when_the_queue_is_full() {
        let (tracer, _spans) = Tracer::new(1_000_000);
        for _ in 0..QUEUE + 3 {
            tracer.begin(Method::Put, &HeaderMap::new()).unwrap().end(Duration::ZERO, Ok(()));
        }
        assert_eq!(tracer.dropped(), 3);
    }
}
