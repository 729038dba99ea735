//! Tests of reading a range in pages.

use bytes::Bytes;
use dolmen_client::mvccpb::KeyValue;
use dolmen_client::{Code, Pager, pb, text};

use crate::common::{Call, Fake};

/// Serves the keys `a` to `e`. The current revision is 10, and grows with each call; revision 1 is compacted. The version
/// of a key is the revision that was asked for.
async fn answer(mut call: Call) {
    let request: pb::RangeRequest = call.next().await.unwrap();
    if request.revision == 1 {
        return call.end(Code::OutOfRange, text::COMPACTED);
    }
    let mut keys = ["a", "b", "c", "d", "e"]
        .map(Bytes::from)
        .into_iter()
        .filter(|key| (&request.key..&request.range_end).contains(&key))
        .map(|key| KeyValue { key, version: request.revision, ..Default::default() });
    let kvs = keys.by_ref().take(usize::try_from(request.limit).unwrap()).collect();
    let header = pb::ResponseHeader { revision: 10 + i64::try_from(call.number).unwrap(), ..Default::default() };
    call.reply(&pb::RangeResponse { header: Some(header), kvs, more: keys.next().is_some(), ..Default::default() });
}

/// The remaining pages, with each key as `key@revision`.
async fn rest(pages: &mut Pager<'_>) -> Vec<String> {
    let mut all = Vec::new();
    while let Some(page) = pages.next().await.unwrap() {
        let keys: Vec<_> = page.kvs.iter().map(|kv| format!("{}@{}", kv.key.escape_ascii(), kv.version)).collect();
        all.push(keys.join(" "));
    }
    all
}

#[tokio::test]
async fn each_key_of_the_range_comes_once() {
    let fake = Fake::start(answer).await;
    let client = fake.client().await;
    assert_eq!(rest(&mut client.get("a").range_end("e").limit(2).pages()).await, ["a@0 b@0", "c@0 d@0"]);
    assert_eq!(rest(&mut client.get("x").range_end("z").limit(2).pages()).await, [""]);
    assert_eq!(fake.count("/Range"), 3);
}

#[tokio::test]
async fn pinned_pages_are_read_at_one_revision() {
    let fake = Fake::start(answer).await;
    let client = fake.client().await;
    let get = || client.get("a").range_end("z").limit(2);
    let mut pages = get().pages().pinned();
    assert_eq!(rest(&mut pages).await, ["a@0 b@0", "c@10 d@10", "e@10"]);
    assert_eq!(pages.revision(), 10);
    assert_eq!(rest(&mut get().revision(7).pages().pinned()).await, ["a@7 b@7", "c@7 d@7", "e@7"]);
    assert!(get().revision(1).pages().next().await.unwrap_err().is(text::COMPACTED));
}

#[tokio::test]
async fn the_limit_can_change_between_pages() {
    let fake = Fake::start(answer).await;
    let client = fake.client().await;
    let mut pages = client.get("a").range_end("z").limit(1).pages();
    assert_eq!(pages.next().await.unwrap().unwrap().kvs.len(), 1);
    pages.set_limit(3);
    assert_eq!(rest(&mut pages).await, ["b@0 c@0 d@0", "e@0"]);
}
