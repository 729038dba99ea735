//! When a member that starts may serve: its name and client URLs are in the log, and it has applied everything that was
//! committed before its start. Until then its keys, users and permissions may be outdated.

use dolmen_env::Mono;
use dolmen_proto::etcdserverpb::InternalRaftRequest;
use dolmen_proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};

use super::Node;
use super::confirm::Confirm;
use super::proposals::Origin;

#[derive(Default)]
pub(super) struct Publication {
    /// When to propose again. Earlier proposals remain valid.
    propose_at: Option<Mono>,
    /// When to ask for a read index, possibly again.
    read_at: Mono,
    has_caught_up: bool,
    is_done: bool,
}

impl Publication {
    pub(super) fn caught_up(&mut self) {
        self.has_caught_up = true;
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }
}

impl Node {
    /// Asks for a read index, and proposes this member's name and client URLs, until both are applied.
    pub(super) fn publish_self(&mut self) {
        if self.publication.is_done || self.leadership.leader().is_none() || self.shutdown.is_stopping() {
            return;
        }
        // Wait until our own log has left the founding term. Otherwise, after a restart in between, this member would
        // consider itself new, while the others know that it has served.
        if self.log.is_founding() {
            return;
        }
        let config = &self.cx.config;
        let Some(known) = self.machine.membership().members.get(&config.member_id) else { return };
        let retry_at = Mono(self.cx.now.0 + config.request_timeout_nanos());
        if !self.publication.has_caught_up && self.cx.now >= self.publication.read_at {
            self.publication.read_at = retry_at;
            self.reads.push(Confirm::Start, self.cx.now);
        }
        let is_current = known.name == config.name && known.client_urls == config.client_urls;
        if is_current && self.publication.has_caught_up {
            self.publication.is_done = true;
            self.cx.shared.set_published();
        }
        // A client shadow skips the entry: backups would treat its timestamp as a time at which the shadow was in sync
        // with etcd.
        if is_current && config.mirrors() {
            return;
        }
        // Propose once even if nothing has changed: other members may have imported outdated attributes from etcd 3.5.
        if self.publication.propose_at.is_some_and(|at| is_current || self.cx.now < at) {
            return;
        }
        let member_attributes = Attributes { name: config.name.clone(), client_urls: config.client_urls.clone() };
        let request = InternalRaftRequest {
            cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
                member_id: config.member_id.get(),
                member_attributes: Some(member_attributes),
            }),
            ..InternalRaftRequest::default()
        };
        self.publication.propose_at = Some(retry_at);
        self.proposals.own(&self.cx, Origin::Member, request);
    }
}
