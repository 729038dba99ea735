//! What a member remembers of its recent past, in memory: samples, events, callers and slow requests, each bounded.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use dolmen_env::RealClock;
use dolmen_proto::dolmen::v1::{Caller, Event, RecentResponse, Sample, SlowRequest};
use parking_lot::Mutex;

pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// Half an hour of samples.
const MAX_SAMPLES: usize = 900;
/// Maximum number of events of each kind, so that a frequent kind does not displace the others.
const MAX_EVENTS: usize = 100;
const MAX_SLOW_REQUESTS: usize = 100;
/// Maximum number of characters of an event's text and of a request's detail.
const MAX_TEXT: usize = 400;

/// The kinds of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Start,
    Leader,
    NoLeader,
    Member,
    Alarm,
    Deletion,
    Backup,
    Damage,
}

impl EventKind {
    /// The name in responses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Leader => "leader",
            Self::NoLeader => "no_leader",
            Self::Member => "member",
            Self::Alarm => "alarm",
            Self::Deletion => "deletion",
            Self::Backup => "backup",
            Self::Damage => "damage",
        }
    }
}

/// The time in milliseconds since 1970.
pub fn now() -> i64 {
    RealClock::unix_millis() as i64
}

/// Bounded in-memory lists of the member's recent metric samples, events, busiest clients and slow requests.
pub struct Recent {
    /// When the member started, in milliseconds since 1970.
    pub started: i64,
    samples: Mutex<VecDeque<Sample>>,
    events: Mutex<Vec<Event>>,
    callers: Mutex<Vec<Caller>>,
    slow_requests: Mutex<VecDeque<SlowRequest>>,
}

impl Default for Recent {
    fn default() -> Self {
        let recent = Self {
            started: now(),
            samples: Mutex::default(),
            events: Mutex::default(),
            callers: Mutex::default(),
            slow_requests: Mutex::default(),
        };
        recent.add_event(EventKind::Start, "the member started");
        recent
    }
}

impl Recent {
    /// Adds a sample of the metrics, and replaces the list of the busiest clients.
    pub fn add_sample(&self, sample: Sample, callers: Vec<Caller>) {
        *self.callers.lock() = callers;
        push(&mut self.samples.lock(), sample, MAX_SAMPLES);
    }

    /// Adds an event that has just happened.
    pub fn add_event(&self, kind: EventKind, text: &str) {
        self.add(Event { time: now(), kind: kind.name().into(), text: shortened(text), ..Event::default() });
    }

    /// Adds a deletion, or replaces the one that began at the same revision.
    pub fn add_deletion(&self, time: i64, revision: i64, prefix: Bytes, text: &str) {
        self.events.lock().retain(|event| event.revision != revision);
        self.add(Event { time, kind: EventKind::Deletion.name().into(), text: shortened(text), revision, prefix });
    }

    fn add(&self, event: Event) {
        let mut events = self.events.lock();
        let same: Vec<usize> = (0..events.len()).filter(|at| events[*at].kind == event.kind).collect();
        if same.len() >= MAX_EVENTS {
            events.remove(same[0]);
        }
        let at = events.partition_point(|earlier| earlier.time <= event.time);
        events.insert(at, event);
    }

    pub fn add_slow_request(&self, method: &str, took: Duration, detail: &str) {
        let (method, duration, detail) = (method.into(), took.as_secs_f64(), shortened(detail));
        push(&mut self.slow_requests.lock(), SlowRequest { time: now(), method, duration, detail }, MAX_SLOW_REQUESTS);
    }

    /// The complete response, as root may see it, with only the samples after `since`.
    pub fn response(&self, since: i64) -> RecentResponse {
        let samples = self.samples.lock().iter().filter(|sample| sample.time > since).copied().collect();
        let events = self.events.lock().clone();
        let callers = self.callers.lock().clone();
        let slow_requests = self.slow_requests.lock().iter().cloned().collect();
        RecentResponse { samples, events, callers, slow_requests, ..RecentResponse::default() }
    }
}

fn push<T>(ring: &mut VecDeque<T>, item: T, max: usize) {
    if ring.len() >= max {
        ring.pop_front();
    }
    ring.push_back(item);
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(MAX_TEXT) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_of_each_kind_is_forgotten() {
        let recent = Recent::default();
        for number in 1..=1000 {
            recent.add_sample(Sample { time: number, ..Sample::default() }, Vec::new());
            recent.add_deletion(recent.started + 1000, number, Bytes::new(), "");
            recent.add_slow_request("Range", Duration::ZERO, &"é".repeat(1000));
        }
        recent.add_deletion(recent.started + 1000, 1000, Bytes::new(), "more");
        let RecentResponse { samples, events, slow_requests, .. } = recent.response(0);
        assert_eq!((samples.len(), samples[0].time, recent.response(998).samples.len()), (MAX_SAMPLES, 101, 2));
        assert_eq!((events.len(), events[0].kind.as_str(), events[1].revision), (1 + MAX_EVENTS, "start", 901));
        assert_eq!(events[MAX_EVENTS].text, "more");
        assert_eq!((slow_requests.len(), slow_requests[0].detail.chars().count()), (MAX_SLOW_REQUESTS, MAX_TEXT + 3));
    }
}
