//! While etcd compacts a store without keys, its `HashKV` keeps changing. Two such members must not outvote one of Dolmen.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use super::PATIENCE;
use crate::run::Result;
use crate::wait;
use crate::world::World;

const KEYS: usize = 100;
/// etcd takes ten seconds for these keys, in which Dolmen compares several times.
const SLOW: [&str; 2] = ["--compaction-batch-limit=10", "--compaction-sleep-interval=1s"];
const DOLMEN: usize = 2;

pub fn of_emptied_store(world: &World) -> Result {
    let mut cluster = world.prepare(3, "cluster", &SLOW)?;
    (0..DOLMEN).for_each(|member| cluster.set_program_of(member, &world.go_etcd()));
    cluster.restart()?;
    let call = |member, method, request| wait::until(PATIENCE, || world.call(cluster.client(member), method, &request));
    let put = |number: usize| json!({"request_put": {"key": BASE64_STANDARD.encode(number.to_string())}});
    call(0, "kv/txn", json!({"success": (0..KEYS).map(put).collect::<Vec<_>>()}))?;
    let deleted = call(0, "kv/deleterange", json!({"key": "AA==", "range_end": "AA=="}))?;
    call(0, "kv/compaction", json!({"revision": deleted["header"]["revision"]}))?;

    let hash = |member| call(member, "maintenance/hashkv", json!({})).map(|mut response| response["hash"].take());
    let wait_for_hashes = |are_equal: bool| {
        wait::until(PATIENCE, || {
            let hashes = [hash(0)?, hash(1)?, hash(DOLMEN)?];
            let is_reached = hashes[..DOLMEN].iter().all(|hash| (*hash == hashes[DOLMEN]) == are_equal);
            if is_reached { Ok(()) } else { Err(format!("the hashes are {hashes:?}")) }
        })
    };
    wait_for_hashes(false)?;
    // The cluster's final check also fails for a member that has stopped only meanwhile.
    wait_for_hashes(true)
}
