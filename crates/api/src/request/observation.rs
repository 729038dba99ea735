//! Collects data about a call for the audit log, or as a sample of its client's requests.

use std::sync::Arc;

use dolmen_proto::dolmen::v1::Author;
use dolmen_proto::etcdserverpb::RangeRequest;
use parking_lot::Mutex;
use prost::Message;

use crate::methods::Method;
use crate::request::audit::{self, Facts};
use crate::request::connection::Connection;
use crate::status::Status;
use crate::telemetry::audit::AuditLog;
use crate::telemetry::callers::CallCounter;

/// Reports a call when it is dropped. That includes calls which the client cancels, because they may take effect too.
pub struct Observation {
    method: Method,
    connection: Arc<Connection>,
    log: Option<Arc<dyn AuditLog>>,
    sample: Option<CallCounter>,
    facts: Mutex<Facts>,
}

impl Observation {
    /// Starts to collect data about a call; `None` if there is neither an audit log nor a sample counter to report to.
    pub fn begin(
        method: Method,
        connection: &Arc<Connection>,
        log: Option<Arc<dyn AuditLog>>,
        sample: Option<CallCounter>,
    ) -> Option<Box<Self>> {
        (log.is_some() || sample.is_some())
            .then(|| Box::new(Self { method, connection: connection.clone(), log, sample, facts: Mutex::default() }))
    }

    pub fn update(&self, change: impl FnOnce(&mut Facts)) {
        change(&mut self.facts.lock());
    }

    /// Reports a refused watcher at once, because its stream continues.
    pub fn refuse_watch(&self, key: &[u8], range_end: &[u8], status: &Status) {
        let range =
            RangeRequest { key: key.to_vec().into(), range_end: range_end.to_vec().into(), ..Default::default() };
        let (user, request) = (self.facts.lock().user.clone(), range.encode_to_vec().into());
        self.audit(&Facts { user, request, outcome: Some(Err(status.clone())), ..Facts::default() });
    }

    fn audit(&self, facts: &Facts) {
        if let Some(log) = &self.log
            && let Some(event) = audit::event(self.method, facts)
        {
            log.write(event, audit::fields(self.method, facts, self.client()));
        }
    }

    fn client(&self) -> Author {
        Author::decode(&self.connection.author[..]).unwrap_or_default()
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let facts = std::mem::take(self.facts.get_mut());
        self.audit(&facts);
        if let Some(counter) = &self.sample {
            let name = if facts.user.is_empty() { self.client().certificate } else { facts.user };
            counter.sample(name, audit::first_key(self.method, &facts.request));
        }
    }
}
