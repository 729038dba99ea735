//! Counts watchers across the cluster: each member knows only those of its own clients.

use std::time::Duration;

use dolmen_client::history::{KeyGroup, UsageRequest, UsageResponse};
use tokio::task::JoinSet;

use crate::cluster::view::{View, own_answer};

/// Adds the watchers of the other members to one member's response to `request`. Returns the number of members that
/// could not be counted, because they run etcd or do not respond.
pub async fn add_other_members(
    usage: &mut UsageResponse,
    request: UsageRequest,
    view: &View,
    timeout: Option<Duration>,
) -> usize {
    let (own, mut asked) = (usage.header.unwrap_or_default().member_id, JoinSet::new());
    for server in view.verified().filter(|server| server.is_dolmen && server.id() != own) {
        let (client, id) = (server.client.with_timeout(timeout), server.id());
        asked.spawn(
            async move { client.space_usage(request).await.and_then(|it| own_answer(id, it.header).map(|()| it)) },
        );
    }
    let responses: Vec<_> = asked.join_all().await.into_iter().flatten().collect();
    let uncounted = view.members.len().saturating_sub(1 + responses.len());
    for KeyGroup { name, watchers, .. } in responses.into_iter().flat_map(|it| it.groups).filter(|it| it.watchers > 0) {
        match usage.groups.iter_mut().find(|group| group.name == name) {
            Some(group) => group.watchers += watchers,
            None => usage.groups.push(KeyGroup { name, watchers, ..KeyGroup::default() }),
        }
    }
    // The sum of the small groups stays last.
    usage.groups.sort_by_key(|group| group.name.is_empty());
    uncounted
}
