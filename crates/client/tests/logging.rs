//! What the client logs.
//!
//! One test, in a process of its own: `tracing` caches for all threads whether a log statement is enabled, so a test on
//! another thread that reaches the statement first would disable it for this one.

#[path = "integration/common/mod.rs"]
mod common;

use std::sync::{Arc, Mutex};

use common::{Call, Fake};
use dolmen_client::{Code, pb};

/// Everything the client has logged, one line per event.
#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<String>>>);

impl tracing::field::Visit for CapturedLog {
    fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn std::fmt::Debug) {
        if let Some(line) = self.0.lock().unwrap().last_mut() {
            line.push_str(&format!(" {field}={value:?}"));
        }
    }
}

impl tracing::Subscriber for CapturedLog {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.is_event() && metadata.target().starts_with("dolmen_client")
    }

    fn event(&self, event: &tracing::Event<'_>) {
        self.0.lock().unwrap().push(String::new());
        event.record(&mut self.clone());
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test]
async fn failed_attempts_are_logged() {
    let logged = CapturedLog::default();
    tracing::subscriber::set_global_default(logged.clone()).unwrap();
    let fake = Fake::start(|mut call: Call| async move {
        let _: pb::RangeRequest = call.next().await.unwrap();
        match call.number {
            0 => call.end(Code::Unavailable, "etcdserver: leader changed"),
            1 => call.cut(),
            _ => call.reply(&pb::RangeResponse::default()),
        }
    })
    .await;
    fake.client().await.get("a").await.unwrap();
    let logged = logged.0.lock().unwrap();
    assert_eq!(logged.len(), 2, "{logged:?}");
    let rest = format!(
        "remote=\"{}\" tls=false method=\"/etcdserverpb.KV/Range\" attempt=0 \
         error=\"rpc error: code = Unavailable desc = etcdserver: leader changed\"",
        fake.address
    );
    assert!(logged[0].contains(&rest), "{}", logged[0]);
    assert!(logged[1].contains("attempt=1"), "{}", logged[1]);
}
