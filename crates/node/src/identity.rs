//! Member and cluster ids, computed as etcd computes them.

use dolmen_machine::TimelineId;
use dolmen_types::{ClusterId, MemberId};
use sha1::{Digest, Sha1};

fn first_eight(hash: Sha1) -> u64 {
    let digest = hash.finalize();
    u64::from_be_bytes(digest[..8].try_into().expect("SHA-1 has 20 bytes"))
}

/// The id of a member of a new cluster, derived from its peer URLs (in any order) and the cluster token.
pub fn member_id(peer_urls: &[String], token: &str) -> MemberId {
    let mut urls = peer_urls.to_vec();
    urls.sort();
    let mut hash = Sha1::new();
    for url in &urls {
        hash.update(url);
    }
    hash.update(token);
    MemberId::new(first_eight(hash)).expect("no text is known whose hash begins with 8 zeroes")
}

/// The id of a new cluster, derived from the ids of its first members (in any order).
pub fn cluster_id(members: &[MemberId]) -> ClusterId {
    let mut members = members.to_vec();
    members.sort_unstable();
    let mut hash = Sha1::new();
    for id in members {
        hash.update(id.get().to_be_bytes());
    }
    first_eight(hash)
}

/// The id of a timeline that begins with this start. It is a hash because the seed must stay secret.
pub(crate) fn timeline_id(seed: u64, incarnation: u64) -> TimelineId {
    let hash = Sha1::new().chain_update(seed.to_be_bytes()).chain_update(incarnation.to_be_bytes());
    TimelineId::from_random(first_eight(hash))
}

/// The first id for a member's requests, and the first context for its reads. As in etcd, it consists of 2 bytes of the
/// member id, 5 bytes of the start time in milliseconds, and a 1-byte counter that overflows upwards. So ids differ between
/// members and between starts, unless a member uses more than 256 in a millisecond.
pub(crate) fn first_id(member_id: MemberId, incarnation: u64) -> u64 {
    (member_id.get() << 48) | ((incarnation & 0xff_ffff_ffff) << 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_differ_between_members_and_starts() {
        let places = [(1, 1_000), (1, 1_001), (2, 1_000), (0x1_0001, 999)]
            .map(|(id, start)| first_id(MemberId::new(id).expect("not 0"), start));
        assert!(
            places.iter().enumerate().all(|(at, place)| places[..at].iter().all(|other| other.abs_diff(*place) >= 256))
        );
    }

    #[test]
    fn a_default_single_member_has_the_ids_every_etcd_user_knows() {
        let id = member_id(&["http://localhost:2380".into()], "etcd-cluster");
        assert_eq!(id.get(), 0x8e9e_05c5_2164_694d);
        assert_eq!(cluster_id(&[id]), 0xcdf8_1819_4e3a_8c32);
    }
}
