//! Changes to the tables when one member continues as a separate cluster.

use bytes::Bytes;
use dolmen_proto::raftpb::ConfState;
use dolmen_revlog::{Table, TableOp, Tables};

use crate::chain::CHAIN;
use crate::membership::{CONF_STATE, conf_state_json};
use crate::timeline::TIMELINE;
use crate::{Member, times};

/// The changes that make `member` the only one, at main revision `at`. They remove other members, records of removed
/// members, alarms, and the times of later revisions. Users, leases and versions remain.
pub fn branch(tables: &Tables, member: &Member, at: i64) -> Vec<TableOp> {
    let gone = [Table::Members, Table::MembersRemoved, Table::Alarm]
        .into_iter()
        .flat_map(|table| tables.iter(table).map(move |(key, _)| TableOp { table, key: key.clone(), value: None }));
    let json = serde_json::to_vec(member).expect("a member is plain strings and numbers");
    let state = ConfState { voters: vec![member.id.get()], ..ConfState::default() };
    let meta =
        |key: &'static str, value| TableOp { table: Table::Meta, key: Bytes::from_static(key.as_bytes()), value };
    let own = [
        TableOp { table: Table::Members, key: member.id.to_string().into(), value: Some(json.into()) },
        meta(CONF_STATE, Some(conf_state_json(&state).into())),
        // There are no other members with which to compare the hash.
        meta(CHAIN, None),
        // A branch is a different history, so it must not keep the timeline.
        meta(TIMELINE, None),
    ];
    gone.chain(own).chain(times::end_at(tables, at)).collect()
}

#[cfg(test)]
mod tests {
    use dolmen_types::MemberId;

    use super::*;
    use crate::{Membership, Times};

    #[test]
    fn a_branch_has_one_member_and_no_later_state() {
        let mut tables = Tables::default();
        let mut put = |table, key: &'static str, value: &'static str| {
            tables.apply(TableOp { table, key: key.into(), value: Some(value.into()) });
        };
        put(Table::Members, "a", r#"{"id":10,"peerURLs":["http://a:1"]}"#);
        put(Table::Members, "b", r#"{"id":11,"peerURLs":["http://b:1"]}"#);
        put(Table::MembersRemoved, "c", "removed");
        put(Table::Cluster, "clusterVersion", "3.7.0");
        let times = Times::default();
        let mut clock = crate::times::LogClock::new(&times);
        let mut ops = Vec::new();
        for revision in 2..500 {
            clock.note(&times, revision, revision as u64 * 1000, &mut ops);
        }
        ops.into_iter().for_each(|op| tables.apply(op));

        let id = MemberId::new(5).expect("not 0");
        let member = Member { name: "branch".into(), ..Member::new(id, Vec::new()) };
        for op in branch(&tables, &member, 300) {
            tables.apply(op);
        }
        let left = Membership::load(&tables).expect("readable");
        assert_eq!(left.members.into_values().collect::<Vec<_>>(), [member]);
        assert!(left.removed.is_empty() && left.cluster_version.as_deref() == Some("3.7.0"));
        let times = Times::of(&tables);
        assert_eq!((times.revision_at(299_000), times.revision_at(400_000)), (Some(299), Some(i64::MAX)));
        assert_eq!(times.time_of(1000), 300_000);
    }
}
