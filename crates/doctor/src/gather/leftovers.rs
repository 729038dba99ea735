//! Looks for what a cluster has kept from earlier releases: users that were made from backup files, and data of the v2 API.

use std::collections::BTreeMap;

use dolmen_admin::leftovers::may_be_leftover;
use dolmen_admin::v2::{self, V2Api};

use super::{CALL_TIMEOUT, Session, all};
use crate::observations::{Cluster, Member, Observed};

pub async fn users(session: &Session, cluster: &Cluster) -> Vec<String> {
    // `Describe` succeeds only for root, so the following calls will not be denied.
    let Some(member) = cluster.verified_members().find(|it| it.describe.is_ok() && it.read.is_ok() && !it.is_learner())
    else {
        return Vec::new();
    };
    let client = session.member_client(member.id, &member.url);
    let users = session.within(CALL_TIMEOUT, client.user_list()).await.unwrap_or_default().users;
    let mut found = Vec::new();
    for name in users.iter().filter(|name| may_be_leftover(name, &users)) {
        let role = session.within(CALL_TIMEOUT, client.role_get(name)).await.unwrap_or_default();
        if role.perm.iter().any(|it| it.key[..] == [0] && it.range_end[..] == [0]) {
            found.push(name.clone());
        }
    }
    found
}

pub async fn v2_apis(session: &Session, members: &[Member]) -> BTreeMap<u64, Observed<V2Api>> {
    let mut probes = Vec::new();
    for member in members.iter().filter(|it| it.version().is_ok_and(|version| version.starts_with("3.5."))) {
        let (session, id, url) = (session.clone(), member.id, member.url.clone());
        probes.push(
            async move { (id, session.within(CALL_TIMEOUT, v2::probe(&url, session.config.tls.as_ref())).await) },
        );
    }
    all(probes).await.into_iter().collect()
}
