//! The measurements of a replay, and their report.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::fmt::Display;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::rates::Rates;
use super::verdict::{Counts, DELAY_P99, Share, WRITE_P99};
use crate::grpc::Failure;
use crate::report::own_cpu;

/// Latencies are recorded in microseconds, up to ten minutes.
const LONGEST_US: u64 = 600_000_000;

/// A kind of latency. Each counts from the scheduled time of its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Write,
    /// A get, or a read of the revision.
    Read,
    Page,
    Compaction,
    /// Until a watch has all of the write's event.
    Event,
    /// Until a watch has reached the revision that was read.
    Progress,
    /// Until the generator starts the step. If this is large, the generator is short of CPU.
    Lateness,
    UndisturbedWrite,
    DisturbedWrite,
}

const CLASSES: usize = Class::DisturbedWrite as usize + 1;

/// The events of one revision. They may arrive before the response to their write.
#[derive(Default)]
struct Delivery {
    /// The scheduled time of the write, once it is acknowledged.
    due: Option<Instant>,
    early: Vec<Instant>,
    arrived: usize,
}

/// Shared by all tasks of a run, which are on one thread.
pub struct Tally(RefCell<State>);

struct State {
    /// Number of watches that must see a write.
    watchers: usize,
    begin: Instant,
    /// Steps that are due before this time only warm up.
    measured_from: Instant,
    last_response: Instant,
    cpu_before: Duration,
    disturbance: Option<(Instant, Option<Instant>)>,
    latencies: [Histogram<u64>; CLASSES],
    slowest: Duration,
    /// The due time of each request from the oldest that is under way; `None` for those that have ended.
    under_way: VecDeque<Option<Instant>>,
    /// Number of requests before those.
    ended: usize,
    deliveries: HashMap<i64, Delivery>,
    all_writes: u64,
    compactions: u64,
    sent_bytes: u64,
    received_bytes: u64,
    cancelled_watches: u64,
    errors: u64,
    first_error: Option<String>,
}

impl Tally {
    /// For a run in which so many watches see each write of a watched object.
    pub fn new(watchers: usize) -> Self {
        let now = Instant::now();
        Self(RefCell::new(State {
            watchers,
            begin: now,
            measured_from: now,
            last_response: now,
            cpu_before: own_cpu(),
            disturbance: None,
            latencies: std::array::from_fn(|_| Histogram::new_with_bounds(1, LONGEST_US, 3).expect("valid bounds")),
            slowest: Duration::ZERO,
            under_way: VecDeque::new(),
            ended: 0,
            deliveries: HashMap::new(),
            all_writes: 0,
            compactions: 0,
            sent_bytes: 0,
            received_bytes: 0,
            cancelled_watches: 0,
            errors: 0,
            first_error: None,
        }))
    }

    /// The schedule starts at `begin`.
    pub fn start(&self, begin: Instant, warm_up: Duration) {
        let mut state = self.0.borrow_mut();
        (state.begin, state.measured_from, state.cpu_before) = (begin, begin + warm_up, own_cpu());
    }

    /// Runs a request, and records its latency if it succeeds. It may be the slowest request even if it fails or hangs.
    ///
    /// # Errors
    /// That of the request.
    pub async fn time<T>(
        &self,
        class: Class,
        due: Instant,
        request: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let ticket = {
            let mut state = self.0.borrow_mut();
            state.under_way.push_back(Some(due));
            state.ended + state.under_way.len() - 1
        };
        let outcome = request.await;
        let (state, now) = (&mut *self.0.borrow_mut(), Instant::now());
        state.under_way[ticket - state.ended] = None;
        while state.under_way.pop_front_if(|due| due.is_none()).is_some() {
            state.ended += 1;
        }
        if due >= state.measured_from {
            (state.slowest, state.last_response) = (state.slowest.max(now - due), now);
        }
        if outcome.is_ok() {
            state.record(class, due, now);
        }
        outcome
    }

    /// Records the time from `due` until now.
    pub fn record(&self, class: Class, due: Instant) {
        self.0.borrow_mut().record(class, due, Instant::now());
    }

    /// The write that was `due` then has this revision, which every watcher must see.
    pub fn expect_events(&self, revision: i64, due: Instant) {
        let state = &mut *self.0.borrow_mut();
        let mut delivery = state.deliveries.remove(&revision).unwrap_or_default();
        delivery.early.drain(..).for_each(|arrival| state.record(Class::Event, due, arrival));
        if delivery.arrived < state.watchers {
            state.deliveries.insert(revision, Delivery { due: Some(due), ..delivery });
        }
    }

    /// A watch has received the event of this revision.
    pub fn delivered(&self, revision: i64, now: Instant) {
        let state = &mut *self.0.borrow_mut();
        let delivery = state.deliveries.entry(revision).or_default();
        delivery.arrived += 1;
        let Some(due) = delivery.due else { return delivery.early.push(now) };
        if delivery.arrived == state.watchers {
            state.deliveries.remove(&revision);
        }
        state.record(Class::Event, due, now);
    }

    /// Number of events of acknowledged writes that have not arrived.
    pub fn undelivered(&self) -> u64 {
        let state = self.0.borrow();
        let acknowledged = state.deliveries.values().filter(|delivery| delivery.due.is_some());
        acknowledged.map(|delivery| (state.watchers - delivery.arrived) as u64).sum()
    }

    /// How long the oldest request under way has waited.
    pub fn longest_wait(&self) -> Duration {
        self.0.borrow().under_way.front().copied().flatten().map_or(Duration::ZERO, |due| due.elapsed())
    }

    /// Starts the disturbance, unless it has started already.
    pub fn disturb(&self) {
        self.0.borrow_mut().disturbance.get_or_insert((Instant::now(), None));
    }

    pub fn end_disturbance(&self) {
        if let Some((_, end)) = &mut self.0.borrow_mut().disturbance {
            *end = Some(Instant::now());
        }
    }

    pub fn is_disturbed(&self) -> bool {
        matches!(self.0.borrow().disturbance, Some((_, None)))
    }

    pub fn sent(&self, bytes: usize) {
        self.0.borrow_mut().sent_bytes += bytes as u64;
    }

    pub fn received(&self, bytes: u64) {
        self.0.borrow_mut().received_bytes += bytes;
    }

    pub fn compacted(&self) {
        self.0.borrow_mut().compactions += 1;
    }

    pub fn failed(&self, why: &dyn Display) {
        let mut state = self.0.borrow_mut();
        state.errors += 1;
        state.first_error.get_or_insert_with(|| why.to_string());
    }

    /// A watch has ended.
    pub fn cancelled(&self, why: &dyn Display) {
        let mut state = self.0.borrow_mut();
        state.cancelled_watches += 1;
        state.first_error.get_or_insert_with(|| format!("a watch: {why}"));
    }

    /// The counts of a run that has ended. A request without a response is an error.
    pub fn counts(&self) -> Counts {
        let state = self.0.borrow();
        let unanswered = state.under_way.iter().flatten().count() as u64;
        Counts { missed_events: self.undelivered(), errors: state.errors + unanswered, ..state.counts() }
    }

    /// The counts of a run that goes on until it has measured for `seconds`.
    pub fn counts_so_far(&self, rates: &Rates, seconds: f64) -> Counts {
        let state = self.0.borrow();
        let planned =
            |share: Share, per_second: f64| Share { of: share.of.max((per_second * seconds) as u64), ..share };
        let counts = state.counts();
        Counts {
            writes: planned(counts.writes, rates.writes()),
            events: planned(counts.events, rates.watched_writes() * state.watchers as f64),
            progress: planned(counts.progress, rates.cache_reads + rates.periodic_cache_reads),
            ..counts
        }
    }

    /// The figures. If the run is not `complete`, missing events and responses may still be on their way.
    pub fn report(&self, complete: bool) -> Value {
        let (counts, state) = (self.counts(), self.0.borrow());
        let histogram = |class: Class| &state.latencies[class as usize];
        let ms = |class, quantile| {
            (!histogram(class).is_empty()).then(|| histogram(class).value_at_quantile(quantile) as f64 / 1e3)
        };
        let measured = state.last_response.saturating_duration_since(state.measured_from).as_secs_f64();
        let per_second = |class| histogram(class).len() as f64 / measured.max(1e-3);
        let (seconds, cpu) = (state.begin.elapsed().as_secs_f64(), (own_cpu() - state.cpu_before).as_secs_f64());
        let disturbed = state.disturbance.map(|(begin, end)| end.unwrap_or_else(Instant::now) - begin);
        json!({
            "seconds": seconds,
            "writes": state.all_writes,
            "writes_per_second": per_second(Class::Write),
            "reads_per_second": per_second(Class::Read),
            "pages_per_second": per_second(Class::Page),
            "events_per_second": per_second(Class::Event),
            "write_p50_ms": ms(Class::Write, 0.5),
            "write_p99_ms": ms(Class::Write, 0.99),
            "write_max_ms": ms(Class::Write, 1.0),
            "read_p99_ms": ms(Class::Read, 0.99),
            "page_p99_ms": ms(Class::Page, 0.99),
            "event_p99_ms": ms(Class::Event, 0.99),
            "progress_p99_ms": ms(Class::Progress, 0.99),
            "slowest_ms": counts.slowest.as_secs_f64() * 1e3,
            "undisturbed_write_p99_ms": disturbed.and(ms(Class::UndisturbedWrite, 0.99)),
            "disturbed_write_p99_ms": ms(Class::DisturbedWrite, 0.99),
            "disturbed_seconds": disturbed.map(|time| time.as_secs_f64()),
            "compactions": state.compactions,
            "cancelled_watches": counts.cancelled_watches,
            "missed_events": complete.then_some(counts.missed_events),
            "errors": if complete { counts.errors } else { state.errors },
            "first_error": state.first_error,
            "written_bytes": state.sent_bytes,
            "received_bytes": state.received_bytes,
            "client_cores": cpu / seconds,
            "client_us_per_write": cpu * 1e6 / state.all_writes.max(1) as f64,
            "client_lateness_p99_ms": ms(Class::Lateness, 0.99),
        })
    }
}

impl State {
    fn record(&mut self, class: Class, due: Instant, now: Instant) {
        self.all_writes += u64::from(class == Class::Write);
        if due < self.measured_from {
            return;
        }
        self.latencies[class as usize].saturating_record(now.saturating_duration_since(due).as_micros() as u64);
        if class == Class::Write {
            match self.disturbance {
                Some((_, Some(end))) if due > end => {}
                Some((begin, _)) if now >= begin => self.record(Class::DisturbedWrite, due, now),
                _ => self.record(Class::UndisturbedWrite, due, now),
            }
        }
    }

    fn counts(&self) -> Counts {
        let share = |class: Class, bar: Duration| {
            let histogram = &self.latencies[class as usize];
            let of = histogram.len();
            Share { slow: of - histogram.count_between(0, bar.as_micros() as u64), of }
        };
        let waiting = self.under_way.iter().flatten().find(|due| **due >= self.measured_from);
        Counts {
            writes: share(Class::Write, WRITE_P99),
            events: share(Class::Event, DELAY_P99),
            progress: share(Class::Progress, DELAY_P99),
            slowest: self.slowest.max(waiting.map_or(Duration::ZERO, Instant::elapsed)),
            cancelled_watches: self.cancelled_watches,
            missed_events: 0,
            errors: self.errors,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::verdict::Bar;
    use super::*;

    /// A tally whose run began ten seconds ago, with a warm-up of four.
    fn tally(watchers: usize) -> (Tally, Instant) {
        let (tally, begin) = (Tally::new(watchers), Instant::now() - Duration::from_secs(10));
        tally.start(begin, Duration::from_secs(4));
        (tally, begin)
    }

    #[test]
    fn an_event_counts_before_and_after_its_write_is_acknowledged() {
        let ((tally, _), due) = (tally(3), Instant::now());
        tally.delivered(7, due + Duration::from_millis(1));
        tally.expect_events(7, due);
        tally.delivered(7, due + Duration::from_millis(2));
        assert_eq!(tally.counts().first_missed(), Some(Bar::MissedEvents));
        tally.delivered(7, due + Duration::from_millis(101));
        let counts = tally.counts();
        assert_eq!((counts.missed_events, counts.events.slow, counts.events.of), (0, 1, 3));
    }

    #[test]
    fn a_run_is_given_up_only_when_it_cannot_pass() {
        let ((tally, begin), rates) = (tally(0), Rates::idle(3_000));
        let missed = || tally.counts_so_far(&rates, 10.0).first_missed();
        (0..100).for_each(|_| tally.record(Class::Write, begin));
        (0..31).for_each(|_| tally.record(Class::Write, begin + Duration::from_secs(9)));
        assert_eq!(missed(), None, "31 of 3,100 are slow, besides those of the warm-up");
        tally.record(Class::Write, begin + Duration::from_secs(9));
        assert_eq!(missed(), Some(Bar::WriteP99));
    }

    #[tokio::test]
    async fn a_request_without_a_response_is_slow() {
        let (tally, begin) = tally(0);
        let hangs = tally.time::<()>(Class::Read, begin + Duration::from_secs(8), std::future::pending());
        assert!(tokio::time::timeout(Duration::ZERO, hangs).await.is_err());
        assert!(tally.time(Class::Read, Instant::now(), async { Ok(()) }).await.is_ok());
        assert_eq!((tally.counts().first_missed(), tally.counts().errors), (Some(Bar::Slowest), 1));
    }
}
