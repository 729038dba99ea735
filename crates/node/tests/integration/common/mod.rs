//! How the members of these tests start.

use std::path::Path;

use dolmen_node::{Bootstrap, Config, Layout, Member, StartOptions};
use dolmen_types::MemberId;
use dolmen_wal::WalOptions;

pub const TICK: u64 = 10_000_000;
pub const ELECTION_TICKS: usize = 10;

pub fn id_of(member: u64) -> MemberId {
    MemberId::new(member).expect("members count from 1")
}

/// The first start of members 1 to `founders`.
pub fn found(founders: u64) -> Bootstrap {
    let member = |id| Member::new(id_of(id), vec![format!("http://n{id}:2380")]);
    Bootstrap::New { members: (1..=founders).map(member).collect() }
}

/// `wal_bytes`: the size of a segment of the raft log.
pub fn options(bootstrap: Bootstrap, log: dolmen_revlog::Options, wal_bytes: u64) -> StartOptions {
    StartOptions {
        layout: Layout::new(Path::new("/data"), None),
        bootstrap,
        machine: dolmen_machine::Config { log, ..dolmen_machine::Config::default() },
        wal: WalOptions { segment_bytes: wal_bytes },
        is_unsynced: false,
    }
}

/// Member `id` of a cluster that members 1 to `founders` founded.
pub fn config(id: u64, founders: u64) -> Config {
    Config {
        member_id: id_of(id),
        cluster_id: dolmen_node::cluster_id(&(1..=founders).map(id_of).collect::<Vec<_>>()),
        name: format!("n{id}"),
        client_urls: Vec::new(),
        tick_nanos: TICK,
        election_ticks: ELECTION_TICKS,
        pre_vote: true,
        snapshot_count: 1000,
        catch_up_entries: 100,
        snapshot_beyond: false,
        role: dolmen_node::Role::Member,
        leader_priority: 0,
        log_bytes: dolmen_node::LOG_BYTES,
        log_disk_bytes: dolmen_node::LOG_DISK_BYTES,
        max_request_bytes: 1 << 20,
        slow_apply_nanos: Config::SLOW_APPLY_NANOS,
        progress_notify_nanos: 1 << 40,
        apply_bytes_per_turn: Config::APPLY_BYTES_PER_TURN,
        store_backlog_bytes: Config::STORE_BACKLOG_BYTES,
        wal_jobs: Config::WAL_JOBS,
        watch_near_revisions: Config::WATCH_NEAR_REVISIONS,
        watch_slice_bytes: Config::WATCH_SLICE_BYTES,
        priority_request: false,
        seed: id,
        incarnation: 1,
    }
}
