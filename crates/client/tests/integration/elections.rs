//! Tests of observing an election: the leaders and all their values, in order.

use crate::common;

use std::time::Duration;

use common::{Call, Fake};
use dolmen_client::{Observer, mvccpb, pb};

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

fn put(key: &str, value: &str, mod_revision: i64) -> mvccpb::Event {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    mvccpb::Event {
        kv: Some(mvccpb::KeyValue { key, value, mod_revision, ..Default::default() }),
        ..Default::default()
    }
}

fn deletion(key: &str, revision: i64) -> mvccpb::Event {
    mvccpb::Event { r#type: 1, ..put(key, "", revision) }
}

/// There is no leader at revision 5. Then two candidates campaign at once; the first announces three values and
/// resigns, and the second becomes the leader.
async fn election(mut call: Call) {
    if call.path.ends_with("Range") {
        let second = put("q/b", "second", 6).kv;
        let (revision, kvs) = if call.number == 0 { (5, vec![]) } else { (20, second.into_iter().collect()) };
        return call.reply(&pb::RangeResponse { header: header(revision), kvs, count: 7, more: true });
    }
    let request = call.next::<pb::WatchRequest>().await.expect("a request").request_union;
    let Some(pb::watch_request::RequestUnion::CreateRequest(request)) = request else { panic!("{request:?}") };
    let events = match (&request.key[..], request.start_revision) {
        (b"q/", 5) => vec![put("q/a", "first", 6), put("q/b", "second", 6), put("q/a", "missed by nobody", 7)],
        (b"q/a", 7) => vec![put("q/a", "2", 7), put("q/a", "3", 8), put("q/a", "4", 9), deletion("q/a", 10)],
        (b"q/b", 21) => vec![put("q/b", "5", 21)],
        other => panic!("{other:?}"),
    };
    call.send(&pb::WatchResponse { header: header(5), created: true, ..Default::default() });
    call.send(&pb::WatchResponse { header: header(30), events, ..Default::default() });
    while call.next::<pb::WatchRequest>().await.is_some() {}
}

#[tokio::test]
async fn the_first_candidate_leads_and_all_its_values_are_observed() {
    let fake = Fake::start(election).await;
    let mut observer = Observer::of(&fake.client().await, "q");
    let expected = [("first", 6), ("2", 30), ("3", 30), ("4", 30), ("second", 20), ("5", 30)]
        .map(|(value, at)| (value.into(), at));
    let mut observed = Vec::new();
    while observed.len() < expected.len() {
        let next = tokio::time::timeout(Duration::from_secs(10), observer.next()).await.expect("nothing came");
        let next = next.expect("an announcement");
        assert!(next.count == 0 && !next.more && next.kvs.len() == 1, "{next:?}");
        observed.push((next.kvs[0].value.clone(), next.header.expect("a header").revision));
    }
    assert_eq!(observed, expected);
}
