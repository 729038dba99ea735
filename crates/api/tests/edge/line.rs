//! Locks and elections.

use std::time::Duration;

use dolmen_proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest, RangeResponse};
use dolmen_proto::v3electionpb::*;
use dolmen_proto::v3lockpb::*;
use prost::Message;

use crate::client::{Client, Failed, framed};
use crate::member::TestMember;

const LOCK: &str = "/v3lockpb.Lock/Lock";

async fn leases<const N: usize>(client: &Client) -> [i64; N] {
    let mut leases = [0; N];
    for (n, lease) in leases.iter_mut().enumerate() {
        let grant = LeaseGrantRequest { ttl: 60, id: 0xa0 + n as i64 };
        *lease = client.unary::<LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &grant).await.unwrap().id;
    }
    leases
}

/// Waits until the queue has keys of exactly these leases.
async fn line(client: &Client, expected: &[&str]) {
    let request = RangeRequest { key: "name/".into(), range_end: "name0".into(), ..Default::default() };
    for _ in 0..500 {
        let range: RangeResponse = client.unary("/etcdserverpb.KV/Range", &request).await.unwrap();
        if range.kvs.iter().map(|kv| kv.key.as_ref()).eq(expected.iter().map(|key| key.as_bytes())) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("never {expected:?}");
}

#[tokio::test]
async fn a_lock_goes_to_the_oldest_waiter() {
    let member = TestMember::start();
    let client = Client::connect(member.address).await;
    let [first, second, third] = leases(&client).await;
    let lock = async |lease| client.unary::<LockResponse>(LOCK, &LockRequest { name: "name".into(), lease }).await;
    let held = lock(first).await.unwrap();
    assert_eq!((held.key.as_ref(), lock(first).await.unwrap().key), (&b"name/a0"[..], held.key.clone()));

    // A waiter leaves the queue when its connection closes.
    let gone = Client::connect(member.address).await;
    let request = framed(&LockRequest { name: "name".into(), lease: second }.encode_to_vec());
    let waiting = tokio::spawn(async move { gone.raw(LOCK, &[], vec![request]).await.status() });
    line(&client, &["name/a0", "name/a1"]).await;
    let next = lock(third);
    let mut next = std::pin::pin!(next);
    assert!(tokio::time::timeout(Duration::from_millis(100), next.as_mut()).await.is_err());
    waiting.abort();
    line(&client, &["name/a0", "name/a2"]).await;

    let unlock = UnlockRequest { key: held.key };
    client.unary::<UnlockResponse>("/v3lockpb.Lock/Unlock", &unlock).await.unwrap();
    assert_eq!(next.await.unwrap().key, "name/a2");

    // A waiter also leaves the queue when its deadline passes.
    let late = LockRequest { name: "name".into(), lease: first };
    let late = client.unary_with::<LockResponse>(LOCK, &[("grpc-timeout", "1S")], &late).await;
    assert_eq!(late.unwrap_err().code, 4);
    line(&client, &["name/a2"]).await;
    let unknown = lock(0xff).await.unwrap_err();
    assert_eq!(unknown, Failed { code: 2, message: "etcdserver: requested lease not found".into() });
}

#[tokio::test]
async fn leaders_are_elected_observed_and_replaced() {
    let member = TestMember::start();
    let client = Client::connect(member.address).await;
    let [first, second] = leases(&client).await;
    let campaign = async |lease, value: &'static str| {
        let request = CampaignRequest { name: "name".into(), lease, value: value.into() };
        client.unary::<CampaignResponse>("/v3electionpb.Election/Campaign", &request).await.unwrap().leader.unwrap()
    };
    let asked = LeaderRequest { name: "name".into() };
    let nobody = client.unary::<LeaderResponse>("/v3electionpb.Election/Leader", &asked).await.unwrap_err();
    assert_eq!(nobody, Failed { code: 2, message: "election: no leader".into() });

    // An observer may start before there is a leader.
    let (requests, mut observed) = client.stream("/v3electionpb.Election/Observe", &[]).await;
    requests.send(framed(&asked.encode_to_vec())).unwrap();
    drop(requests);
    let mut heard = async || observed.next::<LeaderResponse>().await.unwrap().kv.unwrap().value;
    let leader = campaign(first, "one").await;
    assert_eq!(heard().await, "one");
    let proclaim = ProclaimRequest { leader: Some(leader.clone()), value: "two".into() };
    client.unary::<ProclaimResponse>("/v3electionpb.Election/Proclaim", &proclaim).await.unwrap();
    assert_eq!(heard().await, "two");
    // The current leader may campaign again with another value.
    assert_eq!(campaign(first, "three").await, leader);
    assert_eq!(heard().await, "three");
    let resign = ResignRequest { leader: Some(leader) };
    let (next, resigned) = tokio::join!(campaign(second, "four"), async {
        line(&client, &["name/a0", "name/a1"]).await;
        client.unary::<ResignResponse>("/v3electionpb.Election/Resign", &resign).await
    });
    resigned.unwrap();
    assert_eq!((next.key.as_ref(), heard().await), (&b"name/a1"[..], "four".into()));
    let stale = client.unary::<ProclaimResponse>("/v3electionpb.Election/Proclaim", &proclaim).await.unwrap_err();
    assert_eq!(stale, Failed { code: 2, message: "election: not leader".into() });
}

#[tokio::test]
async fn a_waiter_whose_key_was_deleted_does_not_win() {
    let member = TestMember::start();
    let client = Client::connect(member.address).await;
    let [holder, waiter] = leases(&client).await;
    let delete = async |key: &'static str| {
        client.unary::<UnlockResponse>("/v3lockpb.Lock/Unlock", &UnlockRequest { key: key.into() }).await.unwrap();
    };
    let calls = [("/v3electionpb.Election/Campaign", "election: not leader"), (LOCK, "mutex: session is expired")];
    for (path, message) in calls {
        for is_created_again in [false, true] {
            // A campaign without a value has the same fields as a request for a lock.
            let enter = async |lease| client.unary::<()>(path, &LockRequest { name: "name".into(), lease }).await;
            enter(holder).await.unwrap();
            let (outcome, ()) = tokio::join!(enter(waiter), async {
                line(&client, &["name/a0", "name/a1"]).await;
                delete("name/a1").await;
                if is_created_again {
                    let put = PutRequest { key: "name/a1".into(), lease: waiter, ..Default::default() };
                    client.unary::<()>("/etcdserverpb.KV/Put", &put).await.unwrap();
                }
                delete("name/a0").await;
            });
            assert_eq!(outcome, Err(Failed { code: 2, message: message.into() }), "{is_created_again}");
            delete("name/a1").await;
        }
    }
}
