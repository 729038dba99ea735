//! Selects the connection for each forwarded call.
//!
//! Calls rotate among the endpoints that have a connection of the best [`Health`]. So an unhealthy member gets calls only
//! while no other is healthy, which keeps serializable reads working without a quorum. When these connections have reached
//! the server's limit of streams, further ones are dialed: no call waits for a stream that may never end.
//!
//! Health belongs to a connection, because a name or a TCP load balancer may lead each one to another member.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dolmen_proto::Code;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::health::{self, Health};
use crate::dial::{Connection, Settings};
use crate::endpoint::Endpoint;
use crate::error::{ConnectionError, Error};
use crate::pool::{SharedTls, random_below};

/// Pause before an endpoint without a healthy connection is dialed again, doubled each time up to the maximum.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(3);
/// Connections to one endpoint. When all are full, calls wait for a stream and then fail.
const MAX_CONNECTIONS: usize = 256;
/// A spare connection is closed when it has no calls, and got none for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Balancer {
    tls: SharedTls,
    settings: Settings,
    state: Mutex<State>,
    /// Notified when a waiting call may find a connection.
    changed: Notify,
}

struct State {
    backends: Vec<Backend>,
    /// The backend to try first.
    next: usize,
    is_monitored: bool,
    is_retired: bool,
}

/// An endpoint and its connections.
struct Backend {
    endpoint: Arc<Endpoint>,
    /// Oldest first.
    slots: Vec<Slot>,
    is_dialing: bool,
    dial_at: Instant,
    pause: Duration,
    /// The error of the last dial.
    error: Option<ConnectionError>,
    /// A check has failed while no connection was healthy, and none has passed since.
    is_failing: bool,
}

struct Slot {
    channel: Arc<Channel>,
    health: Health,
    /// When the check that gave `health` began.
    checked: Instant,
    used: Instant,
}

/// A connection and its calls.
struct Channel {
    connection: Connection,
    calls: AtomicUsize,
    /// True while resumable streams should move to another connection.
    draining: watch::Sender<bool>,
}

/// Reserves one of a connection's concurrent streams until it is dropped.
pub struct Permit {
    balancer: Arc<Balancer>,
    channel: Arc<Channel>,
}

impl Balancer {
    /// Creates a balancer without connections.
    pub fn new(endpoints: &[String], tls: SharedTls, settings: Settings) -> Arc<Self> {
        let backends = endpoints.iter().map(|text| Backend::new(tls.endpoint(text))).collect();
        let state = State { backends, next: random_below(endpoints.len()), is_monitored: false, is_retired: false };
        Arc::new(Self { tls, settings, state: Mutex::new(state), changed: Notify::new() })
    }

    /// Waits for a free stream.
    ///
    /// # Errors
    /// `Unavailable` if there is none by `give_up`.
    pub async fn pick(self: &Arc<Self>, give_up: Instant) -> Result<Permit, Error> {
        loop {
            // Changes after this line are not missed.
            let changed = self.changed.notified();
            let now = Instant::now();
            if let Some(channel) = self.try_pick(now) {
                return Ok(Permit { balancer: self.clone(), channel });
            }
            if now >= give_up {
                return Err(self.lock().unavailable());
            }
            // There is no notification when a backoff ends, so wake up periodically.
            let _elapsed = timeout(INITIAL_BACKOFF, changed).await;
        }
    }

    fn try_pick(self: &Arc<Self>, now: Instant) -> Option<Arc<Channel>> {
        let state = &mut *self.lock();
        self.reconnect(state, now);
        let best = state.slots().map(|slot| slot.health).min()?;
        let (first, count) = (state.next, state.backends.len());
        for at in (first..count).chain(0..first) {
            let mut slots = state.backends[at].slots.iter_mut();
            if let Some(slot) = slots.find(|slot| slot.health == best && !slot.channel.is_full()) {
                (state.next, slot.used) = ((at + 1) % count, now);
                slot.channel.calls.fetch_add(1, Ordering::Relaxed);
                return Some(slot.channel.clone());
            }
        }
        for (at, backend) in state.backends.iter_mut().enumerate() {
            let awaits_check = best == Health::Healthy && backend.has(Health::Unchecked);
            let may_dial = backend.error.is_none() || backend.dial_at <= now;
            if backend.has(best) && !awaits_check && may_dial {
                self.dial(backend, at);
            }
        }
        None
    }

    /// Forgets closed connections, and dials the endpoints that have no usable one.
    fn reconnect(self: &Arc<Self>, state: &mut State, now: Instant) {
        for (at, backend) in state.backends.iter_mut().enumerate() {
            backend.slots.retain(|slot| !slot.channel.connection.sender.is_closed());
            if !backend.has(Health::Healthy) && !backend.has(Health::Unchecked) && backend.dial_at <= now {
                self.dial(backend, at);
            }
        }
    }

    fn dial(self: &Arc<Self>, backend: &mut Backend, at: usize) {
        if backend.is_dialing || backend.slots.len() >= MAX_CONNECTIONS {
            return;
        }
        backend.is_dialing = true;
        let (balancer, endpoint) = (self.clone(), backend.endpoint.clone());
        tokio::spawn(async move {
            let dialed = balancer.tls.connect(&endpoint, balancer.settings).await;
            let mut state = balancer.lock();
            if let Some(channel) = state.backends[at].dialed(dialed) {
                channel.draining.send_replace(state.is_retired);
                if state.is_monitored {
                    tokio::spawn(balancer.clone().check(at, channel));
                }
            }
            drop(state);
            balancer.changed.notify_waiters();
        });
    }

    /// Keeps all endpoints connected and checks all connections, until [`Balancer::retire`].
    pub fn monitor(self: &Arc<Self>) {
        let mut state = self.lock();
        if std::mem::replace(&mut state.is_monitored, true) {
            return;
        }
        for (at, backend) in state.backends.iter().enumerate() {
            for slot in &backend.slots {
                tokio::spawn(self.clone().check(at, slot.channel.clone()));
            }
        }
        let balancer = self.clone();
        tokio::spawn(async move {
            while !balancer.lock().is_retired {
                balancer.reconnect(&mut balancer.lock(), Instant::now());
                sleep(health::INTERVAL).await;
            }
        });
    }

    /// Stops the checks, and drains the connections that had them.
    pub fn retire(&self) {
        let mut state = self.lock();
        state.is_retired = state.is_monitored;
        for slot in state.slots() {
            slot.channel.draining.send_replace(state.is_retired);
        }
    }

    /// Checks a connection for as long as it is needed.
    async fn check(self: Arc<Self>, at: usize, channel: Arc<Channel>) {
        let mut failing_since = None;
        while self.lock().keeps(at, &channel) {
            let began = Instant::now();
            // During an election the checks of all members fail. So a connection is drained only if it fails again
            // after another has passed.
            let has_alternative = failing_since.is_some_and(|since| self.lock().has_passed_since(since));
            // A server that allows only one stream may have none for the check.
            let has_stream = channel.calls.load(Ordering::Relaxed) < channel.connection.max_streams();
            if has_stream && let Some(outcome) = health::check(&channel.connection).await {
                failing_since = outcome.is_err().then(|| failing_since.unwrap_or(began));
                let mut state = self.lock();
                let drains = state.is_retired || outcome.is_err() && has_alternative;
                channel.draining.send_if_modified(|draining| std::mem::replace(draining, drains) != drains);
                state.backends[at].checked(&channel, began, outcome);
                self.changed.notify_waiters();
            }
            tokio::time::sleep_until(began + health::INTERVAL).await;
        }
    }

    /// The number of endpoints with a healthy connection.
    pub fn healthy_endpoints(&self) -> usize {
        self.lock().backends.iter().filter(|backend| backend.has(Health::Healthy)).count()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // The data is consistent even if a holder panicked.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn slots(&self) -> impl Iterator<Item = &Slot> {
        self.backends.iter().flat_map(|backend| &backend.slots)
    }

    fn has_passed_since(&self, since: Instant) -> bool {
        self.slots().any(|slot| slot.health == Health::Healthy && slot.checked > since)
    }

    /// Removes a connection that is no longer needed. Returns whether it stays.
    fn keeps(&mut self, at: usize, channel: &Arc<Channel>) -> bool {
        let slots = &mut self.backends[at].slots;
        let Some(own) = slots.iter().position(|slot| Arc::ptr_eq(&slot.channel, channel)) else { return false };
        let is_replaced = slots[own].health > Health::Unchecked && own + 1 < slots.len();
        let is_spare =
            slots[own].used.elapsed() >= IDLE_TIMEOUT && slots[..own].iter().any(|slot| slot.health == Health::Healthy);
        if (is_replaced || is_spare) && channel.calls.load(Ordering::Relaxed) == 0 {
            slots.remove(own);
            return false;
        }
        !self.is_retired
    }

    fn unavailable(&self) -> Error {
        let what = match self.slots().next() {
            Some(_) => "has used all streams that its endpoints allow",
            None => "reaches no endpoint",
        };
        let error = self.backends.iter().find_map(|backend| backend.error.as_ref());
        let why = error.map(|error| format!(": {}: {}", error.endpoint, error.text)).unwrap_or_default();
        Error::status(Code::Unavailable, format!("dolmen: the proxy {what}{why}"))
    }
}

impl Backend {
    fn new(endpoint: Endpoint) -> Self {
        let (endpoint, dial_at, pause) = (Arc::new(endpoint), Instant::now(), INITIAL_BACKOFF);
        Self { endpoint, slots: Vec::new(), is_dialing: false, dial_at, pause, error: None, is_failing: false }
    }

    fn has(&self, health: Health) -> bool {
        self.slots.iter().any(|slot| slot.health == health)
    }

    /// Records the outcome of a dial. Logs the first of several failures, and the success after them.
    fn dialed(&mut self, dialed: Result<Connection, ConnectionError>) -> Option<Arc<Channel>> {
        let (endpoint, now) = (self.endpoint.text.as_str(), Instant::now());
        match (self.error.take(), &dialed) {
            (None, Err(error)) => tracing::warn!(endpoint, error = error.text, "cannot connect to an endpoint"),
            (Some(_), Ok(_)) => tracing::info!(endpoint, "connected to an endpoint that was unreachable"),
            (None, Ok(_)) | (Some(_), Err(_)) => {}
        }
        self.is_dialing = false;
        (self.dial_at, self.pause) = if dialed.is_err() || self.is_failing {
            (now + self.pause, (self.pause * 2).min(MAX_BACKOFF))
        } else {
            (now, INITIAL_BACKOFF)
        };
        let connection = dialed.map_err(|error| self.error = Some(error)).ok()?;
        let channel = Arc::new(Channel { connection, calls: AtomicUsize::new(0), draining: watch::Sender::new(false) });
        let health = if self.is_failing { Health::Failing } else { Health::Unchecked };
        self.slots.push(Slot { channel: channel.clone(), health, checked: now, used: now });
        Some(channel)
    }

    /// Records the outcome of a check, and logs a change of the endpoint's health.
    fn checked(&mut self, channel: &Arc<Channel>, began: Instant, outcome: Result<(), Error>) {
        let Some(slot) = self.slots.iter_mut().find(|slot| Arc::ptr_eq(&slot.channel, channel)) else { return };
        (slot.health, slot.checked) = (Health::of(&outcome), began);
        let (endpoint, is_failing) = (self.endpoint.text.as_str(), !self.has(Health::Healthy));
        if std::mem::replace(&mut self.is_failing, is_failing) == is_failing {
            return;
        }
        match outcome {
            Err(error) => tracing::warn!(endpoint, %error, "an endpoint fails its health check"),
            Ok(()) => {
                (self.dial_at, self.pause) = (began, INITIAL_BACKOFF);
                tracing::info!(endpoint, "an endpoint is healthy again");
            }
        }
    }
}

impl Channel {
    /// Whether the connection has no stream left for a call. One stream is reserved for the health check.
    fn is_full(&self) -> bool {
        self.calls.load(Ordering::Relaxed) >= self.connection.max_streams().saturating_sub(1).max(1)
    }
}

impl Permit {
    pub fn connection(&self) -> &Connection {
        &self.channel.connection
    }

    /// Becomes true when the stream should resume on another connection.
    pub fn draining(&self) -> watch::Receiver<bool> {
        self.channel.draining.subscribe()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.channel.calls.fetch_sub(1, Ordering::Relaxed);
        self.balancer.changed.notify_one();
    }
}
