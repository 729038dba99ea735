//! Decides which server stands for each member, by the view that all commands share.
//!
//! The view has only servers that report their status. Doctor also examines the others, such as those that refuse its
//! login: they count at a named endpoint, and are unverified elsewhere.

use std::collections::BTreeMap;

use dolmen_admin::cluster::view::{Finder, Server, View, all};
use dolmen_cli::redact::strip_user_info;
use dolmen_client::Client;
use tokio::time::Instant;

use super::{CALL_TIMEOUT, Session, of_first_cluster};
use crate::observations::{Cluster, Contact, Identity, Missing};

/// A member's id, the URL at which it responded, and its first responses.
pub type RespondingMember = (u64, Contact, Identity);

/// One contact for each member that answered, and the view's connections by member id. Notes in `cluster` which members are
/// unverified.
pub async fn find(session: &Session, cluster: &mut Cluster) -> (Vec<RespondingMember>, BTreeMap<u64, Client>) {
    let view = view(session, cluster).await;
    let servers: BTreeMap<u64, &Server> = view.servers().map(|server| (server.id(), server)).collect();
    let is_at = |server: &Server, contact: &Contact| strip_user_info(&server.endpoint) == contact.url;
    let is_chosen = |contact: &&Contact| {
        contact.member_id().is_some_and(|id| servers.get(&id).is_none_or(|server| is_at(server, contact)))
    };
    let cluster_id = cluster.named.iter().find_map(Contact::cluster_id);
    let genuine = cluster.advertised.iter().filter(|(id, contact)| has_ids(contact, *id, cluster_id));
    let contacts = of_first_cluster(cluster).chain(genuine.map(|(_, contact)| contact));
    let mut contacts: Vec<Contact> = contacts.filter(is_chosen).cloned().collect();

    // Behind a balancer, the view has more servers than there are URLs.
    let others = view.servers().filter(|server| contacts.iter().all(|it| it.member_id() != Some(server.id())));
    let others = others.filter_map(|server| {
        let contact = all_contacts(cluster).find(|contact| is_at(server, contact))?;
        Some(session.clone().identify(contact.clone(), Some(server.clone())))
    });
    let others = all(others.collect()).await;
    contacts.extend(others);

    let mut found: Vec<RespondingMember> = Vec::new();
    for contact in contacts {
        let (Some(id), Some(identity)) = (contact.member_id(), contact.identity.clone()) else { continue };
        if found.iter().any(|(known, ..)| *known == id) {
            continue;
        }
        let is_named = cluster.named.iter().any(|named| named.url == contact.url);
        if !servers.get(&id).map_or(is_named, |server| server.doubt.is_none()) {
            cluster.unverified.push(id);
        }
        found.push((id, contact, identity));
    }
    (found, servers.into_iter().map(|(id, server)| (id, server.client.clone())).collect())
}

/// The view through the URLs at which a server has reported its status. Discards the answers of servers that follow another
/// log.
async fn view(session: &Session, cluster: &mut Cluster) -> View {
    let has_status = |contact: &&Contact| contact.identity.as_ref().is_some_and(|identity| identity.status.is_ok());
    if !of_first_cluster(cluster).any(|contact| has_status(&contact)) {
        return View::default();
    }
    let working = all_contacts(cluster).filter(has_status);
    let clients = working.map(|contact| (contact.url.clone(), session.client(&contact.url))).collect();
    let finder = Finder::new(session.anonymous.clone(), CALL_TIMEOUT).through(clients);
    let mut finder = if session.read_only { finder.read_only() } else { finder };
    let view = finder.find_until(session.end.min(Instant::now() + CALL_TIMEOUT)).await;
    for (_, contact) in cluster.advertised.iter_mut().filter(|(_, contact)| finder.has_refuted(&contact.url)) {
        (contact.identity, contact.conditions) = (None, Err(Missing::OtherMember));
    }
    view.unwrap_or_default()
}

fn all_contacts(cluster: &Cluster) -> impl Iterator<Item = &Contact> {
    of_first_cluster(cluster).chain(cluster.advertised.iter().map(|(_, contact)| contact))
}

/// Whether a server claims to be the member `id`, and names no other cluster.
fn has_ids(contact: &Contact, id: u64, cluster_id: Option<u64>) -> bool {
    contact.member_id() == Some(id) && contact.cluster_id().is_none_or(|own| Some(own) == cluster_id)
}
