//! Reads past revisions of etcd for the threads that make backups.

use std::sync::{Arc, mpsc};

use bytes::Bytes;
use dolmen_admin::shadow::compare;
use dolmen_backup::Upstream;
use dolmen_client::mvccpb::event::EventType;
use dolmen_client::mvccpb::{Event, KeyValue};
use dolmen_node::Handle;
use dolmen_types::Revision;
use prost::Message;

use super::follow::catch_up_limit;
use crate::shadow::Shadow;

/// Maximum bytes of past events to read from etcd. If there are more, the changes are treated as unknown.
const MAX_BYTES: usize = 64 << 20;

struct Etcd {
    shadow: Arc<Shadow>,
    node: Handle,
    runtime: tokio::runtime::Handle,
}

impl Shadow {
    /// `None` for a learner, and once etcd has contradicted this shadow: then only the operator may choose a timeline.
    pub fn upstream(self: Arc<Self>, node: Handle) -> Option<Arc<dyn Upstream + Send + Sync>> {
        if !node.mirrors() || !self.report.lock().earlier_timelines.is_empty() {
            return None;
        }
        Some(Arc::new(Etcd { shadow: self, node, runtime: tokio::runtime::Handle::current() }))
    }
}

impl Upstream for Etcd {
    fn changes(&self, first: i64, last: i64) -> Option<Vec<(Revision, bool, Bytes)>> {
        let ([etcd, _], store) = (self.shadow.followed.lock().clone()?, self.node.reader());
        let read = async move {
            if store.revision() - first > catch_up_limit(&etcd.status().await.ok()?, &store) {
                return None;
            }
            compare::events(&etcd, first - 1, last, MAX_BYTES).await.ok()?
        };
        let (sender, receiver) = mpsc::channel();
        self.runtime.spawn(async move { sender.send(read.await) });
        Some(records(receiver.recv().ok()??))
    }
}

/// Events as a store holds them.
fn records(events: Vec<Event>) -> Vec<(Revision, bool, Bytes)> {
    let mut at = Revision::new(0, 0);
    let record = |event: Event| {
        let (is_deletion, kv) = (event.r#type() == EventType::Delete, event.kv.unwrap_or_default());
        at = Revision::new(kv.mod_revision, if kv.mod_revision == at.main { at.sub + 1 } else { 0 });
        let kv = if is_deletion { KeyValue { key: kv.key, ..KeyValue::default() } } else { kv };
        (at, is_deletion, kv.encode_to_vec().into())
    };
    events.into_iter().map(record).collect()
}
