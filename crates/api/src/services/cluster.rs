//! The cluster's members: listed here, changed through the log.
//!
//! As in etcd, the effect of a change on the quorum is judged before it is proposed, based on this member's
//! connections; the log's own rules (ids and URLs in use, too many learners) are checked when it is applied. Only the
//! leader knows how far a learner has caught up, so other members forward promotions to its peer port.

use std::time::Duration;

use bytes::Bytes;
use dolmen_env::RealClock;
use dolmen_grpc::{Deadline, within};
use dolmen_machine::{ConfChangeContext, Member as Configured, Membership, Response};
use dolmen_node::{Handle, Reply, Request, member_id};
use dolmen_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use dolmen_proto::raftpb::{ConfChange, ConfChangeType};
use dolmen_types::MemberId;
use dolmen_types::quorum::{self, majority};
use dolmen_types::url::normalize_peer_urls;
use tokio::time::{Instant, timeout_at};

use crate::codec::answer::Answer;
use crate::codec::decode::decode;
use crate::request::call::Call;
use crate::state::server::{Local, refusal, unexpected_reply};
use crate::status::{self, Status};

/// A member counts as healthy after being connected for this long.
const HEALTHY_AFTER: Duration = Duration::from_secs(5);
/// Time between two attempts to reach a leader.
const RETRY: Duration = Duration::from_millis(50);

/// Lists the members, after a quorum has confirmed the list if the request asks for that.
///
/// # Errors
/// The requested confirmation did not arrive in time.
pub async fn member_list(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let local = &*call.local;
    let request: MemberListRequest = decode(message)?;
    if request.linearizable {
        local.read_index_or_last_seen(call.deadline).await?;
    }
    let members = local.node().members().members.values().map(member).collect();
    Ok(Answer::new(&MemberListResponse { header: Some(local.header_without_revision()), members }))
}

fn member(member: &Configured) -> Member {
    Member {
        id: member.id.get(),
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}

/// Adds a voting member or a learner. Like etcd, it checks the URLs before the caller.
///
/// # Errors
/// Invalid URLs or URLs in use; a caller other than root; a change that would endanger the quorum; too many learners.
pub async fn member_add(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let local = &*call.local;
    let request: MemberAddRequest = decode(message)?;
    let peer_urls = peer_urls(&request.peer_ur_ls)?;
    call.is_root().await?;
    if local.config().strict_reconfig_check {
        let voters = Voters::seen_by(local.node(), None);
        voters.may_add(request.is_learner).inspect_err(|error| warn("add", None, error))?;
    }
    let id = new_id(local, &peer_urls);
    if !request.is_learner {
        check_disks(local, "add", voter_ids(local).into_iter().chain([id]))?;
    }
    let added = Configured { is_learner: request.is_learner, ..Configured::new(id, peer_urls) };
    let kind = match added.is_learner {
        true => ConfChangeType::ConfChangeAddLearnerNode,
        false => ConfChangeType::ConfChangeAddNode,
    };
    let max_learners = Some(local.config().max_learners);
    let context = ConfChangeContext { member: added.clone(), is_promote: false, max_learners };
    let members = change(local, kind, id, Some(&context), call.deadline).await?;
    let (header, members) = (Some(local.header_without_revision()), members.iter().map(member).collect());
    Ok(Answer::new(&MemberAddResponse { header, member: Some(member(&added)), members }))
}

/// Derives the id from the URLs and the time, as etcd does: a member added with the URLs of a removed one gets a new id,
/// even within the same second.
fn new_id(local: &Local, peer_urls: &[String]) -> MemberId {
    let members = local.node().members();
    let mut seconds = RealClock::unix_millis() / 1000;
    loop {
        let id = member_id(peer_urls, &seconds.to_string());
        if !members.removed.contains(&id) {
            return id;
        }
        seconds += 1;
    }
}

/// Removes a member.
///
/// # Errors
/// An unknown member; a change that would endanger the quorum.
pub async fn member_remove(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let local = &*call.local;
    let request: MemberRemoveRequest = decode(message)?;
    let id = parse_member_id(request.id)?;
    let removed = local.node().members().members.get(&id).cloned();
    if removed.is_none_or(|member| !member.is_learner) {
        let voters = Voters::seen_by(local.node(), Some(id));
        let connected = id == local.node().status().member_id || local.node().connected_for(id).is_some();
        voters
            .may_remove(connected, local.config().strict_reconfig_check)
            .inspect_err(|error| warn("remove", Some(id), error))?;
        check_disks(local, "remove", voter_ids(local).into_iter().filter(|voter| *voter != id))?;
    }
    let members = change(local, ConfChangeType::ConfChangeRemoveNode, id, None, call.deadline).await?;
    let (header, members) = (Some(local.header_without_revision()), members.iter().map(member).collect());
    Ok(Answer::new(&MemberRemoveResponse { header, members }))
}

/// Changes a member's peer URLs.
///
/// # Errors
/// An unknown member; invalid URLs or URLs in use.
pub async fn member_update(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let local = &*call.local;
    let request: MemberUpdateRequest = decode(message)?;
    let peer_urls = peer_urls(&request.peer_ur_ls)?;
    let id = parse_member_id(request.id)?;
    // Some etcd releases also read the learner flag from an update, so it must be included.
    let is_learner = local.node().members().members.get(&id).is_some_and(|member| member.is_learner);
    let context = ConfChangeContext::new(Configured { is_learner, ..Configured::new(id, peer_urls) });
    let kind = ConfChangeType::ConfChangeUpdateNode;
    let members = change(local, kind, id, Some(&context), call.deadline).await?;
    let (header, members) = (Some(local.header_without_revision()), members.iter().map(member).collect());
    Ok(Answer::new(&MemberUpdateResponse { header, members }))
}

/// Turns a learner into a voting member. The leader decides, whichever member gets the request.
///
/// # Errors
/// An unknown member, a voter, or a learner that is behind; a change that would endanger the quorum; no leader reached
/// in time.
pub async fn member_promote(call: &Call, message: Bytes) -> Result<Answer, Status> {
    let local = &*call.local;
    if local.node().is_shadow() {
        // A forwarded promotion is proposed by the leader, so the node cannot refuse it.
        return Err(status::NOT_SUPPORTED_FOR_LEARNER);
    }
    let request: MemberPromoteRequest = decode(message)?;
    let id = parse_member_id(request.id)?;
    let give_up = Instant::now() + local.config().request_timeout;
    let give_up = call.deadline.map_or(give_up, |deadline| deadline.min(give_up));
    let members = loop {
        let promoted = match promote(local, id, Some(give_up)).await {
            Err(error) if error == status::NOT_LEADER => promote_at_leader(call, id, give_up).await,
            promoted => Some(promoted),
        };
        if let Some(promoted) = promoted {
            break promoted?;
        }
        if Instant::now() + RETRY >= give_up {
            return Err(status::TIMEOUT);
        }
        tokio::time::sleep(RETRY).await;
    };
    let (header, members) = (Some(local.header_without_revision()), members.iter().map(member).collect());
    Ok(Answer::new(&MemberPromoteResponse { header, members }))
}

/// Turns a learner into a voter; this member must be the leader.
///
/// # Errors
/// `NOT_LEADER`, and the errors of [`member_promote`].
pub async fn promote(local: &Local, id: MemberId, deadline: Deadline) -> Result<Vec<Configured>, Status> {
    may_promote(local, id, deadline).await?;
    propose_promotion(local, id, deadline).await
}

/// Checks whether a learner may become a voter; this member must be the leader.
///
/// # Errors
/// As for [`promote`].
pub async fn may_promote(local: &Local, id: MemberId, deadline: Deadline) -> Result<(), Status> {
    if !local.node().status().is_leader() {
        return Err(status::NOT_LEADER);
    }
    // A learner that was just added may not have been applied here yet.
    local.read_index(deadline).await?;
    local.done(Request::LearnerReady { id }, deadline, status::TIMEOUT).await?;
    if local.config().strict_reconfig_check {
        // In a cluster without writes, a dead learner still looks up to date for a long time, so check its connection
        // too.
        let is_learner = local.node().members().members.get(&id).is_some_and(|member| member.is_learner);
        if is_learner && local.node().connected_for(id).is_none() {
            tracing::warn!(
                member_id = id.to_string(),
                "rejecting member promote request: the learner is not connected"
            );
            return Err(status::LEARNER_NOT_READY);
        }
        let voters = Voters::seen_by(local.node(), None);
        voters.may_promote().inspect_err(|error| warn("promote", Some(id), error))?;
    }
    Ok(())
}

async fn propose_promotion(local: &Local, id: MemberId, deadline: Deadline) -> Result<Vec<Configured>, Status> {
    let promoted = Configured::new(id, Vec::new());
    let context = ConfChangeContext { is_promote: true, ..ConfChangeContext::new(promoted) };
    change(local, ConfChangeType::ConfChangeAddNode, id, Some(&context), deadline).await
}

/// Asks the leader to promote a learner; `None`: there is no leader, or no conclusive response.
async fn promote_at_leader(call: &Call, id: MemberId, give_up: Instant) -> Option<Result<Vec<Configured>, Status>> {
    let node = call.local.node();
    let members = node.members();
    let leader = members.members.get(&node.status().leader?).filter(|leader| leader.id != node.status().member_id)?;
    let (forwarder, urls) = (&call.local.server.forwarder, &leader.peer_urls);
    let token = call.caller.token.as_ref().and_then(|token| token.to_str().ok());
    if token.is_none() && node.auth().is_enabled() {
        return promote_from_here(&call.local, urls, id, give_up).await;
    }
    let (code, body) = timeout_at(give_up, forwarder.promote(urls, id, token)).await.ok()?.ok()?;
    if code == 200 { serde_json::from_slice(&body).ok().map(Ok) } else { refused(code, &body).map(Err) }
}

/// Promotes a learner for a caller that only this member can identify, by a certificate: the leader reports whether the
/// learner is ready, and the change is proposed here. `None` as for [`promote_at_leader`].
async fn promote_from_here(
    local: &Local,
    leader: &[String],
    id: MemberId,
    give_up: Instant,
) -> Option<Result<Vec<Configured>, Status>> {
    let asked = local.server.forwarder.may_promote(leader, id);
    let (code, body) = timeout_at(give_up, asked).await.ok()?.ok()?;
    match code {
        200 => Some(propose_promotion(local, id, Some(give_up)).await),
        // An etcd leader does not have this endpoint; it needs a token to identify the caller.
        404 => Some(Err(status::USER_EMPTY)),
        code => refused(code, &body).map(Err),
    }
}

/// The leader's reason for refusing a promotion; `None`: the response contains none.
fn refused(code: u16, body: &[u8]) -> Option<Status> {
    let text = String::from_utf8_lossy(body);
    let known = [status::LEARNER_NOT_READY, status::MEMBER_NOT_ENOUGH_STARTED, status::UNHEALTHY];
    match code {
        404 => Some(status::MEMBER_NOT_FOUND),
        408 => Some(status::TIMEOUT),
        412 => known
            .into_iter()
            .find(|status| text.contains(&*status.message))
            .or_else(|| text.contains(NOT_A_LEARNER).then_some(status::MEMBER_NOT_LEARNER))
            .or_else(|| text.contains(ID_NOT_FOUND).then_some(status::MEMBER_NOT_FOUND)),
        _ => None,
    }
}

/// The text for [`status::MEMBER_NOT_FOUND`] between etcd's members.
pub const ID_NOT_FOUND: &str = "membership: ID not found";
/// The text for [`status::MEMBER_NOT_LEARNER`] between etcd's members.
pub const NOT_A_LEARNER: &str = "membership: can only promote a learner member";

/// Proposes a membership change and returns the resulting members.
async fn change(
    local: &Local,
    kind: ConfChangeType,
    id: MemberId,
    context: Option<&ConfChangeContext>,
    deadline: Deadline,
) -> Result<Vec<Configured>, Status> {
    let context = context.map(ConfChangeContext::to_json).unwrap_or_default();
    let proposal = local.node().next_id();
    let change = ConfChange { id: proposal, r#type: kind as i32, node_id: id.get(), context };
    let answer = local.mailbox.call(local.node(), Request::ChangeMembers { change }).cancelling(proposal);
    match within(deadline, status::TIMEOUT, answer).await? {
        Reply::Applied(Ok(Response::Members(members))) => {
            let (kind, member) = (kind.as_str_name(), id.to_string());
            tracing::info!(
                raft_conf_change = kind,
                raft_conf_change_node_id = member,
                "applied a configuration change through raft"
            );
            Ok(members)
        }
        Reply::Applied(Ok(_)) => Err(unexpected_reply()),
        Reply::Applied(Err(error)) => Err(status::of(error)),
        other => Err(refusal(other)),
    }
}

fn peer_urls(texts: &[String]) -> Result<Vec<String>, Status> {
    normalize_peer_urls(texts).ok().filter(|urls| !urls.is_empty()).ok_or(status::MEMBER_BAD_URLS)
}

/// The member id of a request.
fn parse_member_id(id: u64) -> Result<MemberId, Status> {
    MemberId::new(id).ok_or(status::MEMBER_NOT_FOUND)
}

fn warn(what: &'static str, id: Option<MemberId>, error: &Status) {
    let id = id.map(|id| id.to_string());
    tracing::warn!(member_id = id, error = %error, "rejecting member {what} request");
}

fn voter_ids(local: &Local) -> Vec<MemberId> {
    local.node().members().voters().map(|voter| voter.id).collect()
}

/// Refuses a change after which a quorum of `voters` would depend on a member whose disk hangs. etcd's checks only see
/// connections.
fn check_disks(local: &Local, what: &str, voters: impl Iterator<Item = MemberId>) -> Result<(), Status> {
    let voters: Vec<_> = voters.map(|id| (id, local.node().voter(id))).collect();
    if let Some((stalled, _)) = voters.iter().find(|(_, voter)| voter.is_stalled)
        && local.config().strict_reconfig_check
        && !quorum::can_sync(voters.iter().map(|(_, voter)| *voter))
    {
        tracing::warn!(
            stalled_member_id = stalled.to_string(),
            "rejecting member {what} request; the quorum would need a member whose disk hangs: repair or remove \
             the stalled member first"
        );
        return Err(status::UNHEALTHY);
    }
    Ok(())
}

/// The voters as seen by this member, itself included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Voters {
    all: usize,
    /// Number of voters that have been healthy for a while.
    healthy: usize,
    /// Number of voters without the one to be removed.
    others: usize,
    others_started: usize,
}

impl Voters {
    fn seen_by(node: &Handle, removed: Option<MemberId>) -> Self {
        let own = node.status().member_id;
        let healthy = |id| id == own || node.connected_for(id).is_some_and(|time| time > HEALTHY_AFTER);
        Self::count(&node.members(), removed, healthy)
    }

    fn count(members: &Membership, removed: Option<MemberId>, healthy: impl Fn(MemberId) -> bool) -> Self {
        let mut voters = Self::default();
        for member in members.voters() {
            let other = removed != Some(member.id);
            voters.all += 1;
            voters.healthy += usize::from(healthy(member.id));
            voters.others += usize::from(other);
            voters.others_started += usize::from(other && !member.name.is_empty());
        }
        voters
    }

    /// Checks that adding a member keeps the quorum. The new member does not count as healthy. A single-member cluster
    /// may always grow.
    fn may_add(&self, learner: bool) -> Result<(), Status> {
        let quorum = majority(self.all + 1);
        let alone = self.all == 1;
        if !learner && self.others_started < quorum && !(alone && self.others_started == 1) {
            return Err(status::MEMBER_NOT_ENOUGH_STARTED);
        }
        if !alone && self.healthy < quorum {
            return Err(status::UNHEALTHY);
        }
        Ok(())
    }

    /// The last voter cannot be removed, whatever the flags say. A member that is not `connected` can: it does not
    /// contribute to the quorum.
    fn may_remove(&self, connected: bool, strict: bool) -> Result<(), Status> {
        if self.others == 0 || (strict && self.others_started < majority(self.others)) {
            return Err(status::MEMBER_NOT_ENOUGH_STARTED);
        }
        // The healthy members must form a quorum of the remaining ones, without the member to be removed.
        if strict && connected && self.healthy < 1 + majority(self.all - 1) {
            return Err(status::UNHEALTHY);
        }
        Ok(())
    }

    /// Checks that a promotion keeps the quorum. The learner counts as started.
    fn may_promote(&self) -> Result<(), Status> {
        match self.others_started + 1 < majority(self.all + 1) {
            true => Err(status::MEMBER_NOT_ENOUGH_STARTED),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `all` voters, of which the first `started` have started and the first `healthy` are healthy.
    fn voters(all: u64, started: u64, healthy: u64, removed: Option<u64>) -> Voters {
        let mut members = Membership::default();
        for id in 1..=all {
            let name = if id <= started { "m".to_owned() } else { String::new() };
            let id = parse_member_id(id).unwrap();
            members.members.insert(id, Configured { name, ..Configured::new(id, Vec::new()) });
        }
        let learner = parse_member_id(100).unwrap();
        let member = Configured { is_learner: true, name: "l".into(), ..Configured::new(learner, Vec::new()) };
        members.members.insert(learner, member);
        Voters::count(&members, removed.and_then(MemberId::new), |id| id.get() <= healthy)
    }

    #[test]
    fn adding_a_member_must_keep_the_quorum() {
        let add = |all, started, healthy, learner| voters(all, started, healthy, None).may_add(learner);
        assert_eq!(add(1, 1, 1, false), Ok(()));
        assert_eq!(add(2, 1, 2, false), Err(status::MEMBER_NOT_ENOUGH_STARTED));
        assert_eq!(add(2, 2, 2, false), Ok(()));
        assert_eq!(add(2, 2, 1, false), Err(status::UNHEALTHY));
        assert_eq!(add(3, 3, 2, false), Err(status::UNHEALTHY));
        assert_eq!(add(3, 3, 3, false), Ok(()));
        assert_eq!(add(2, 1, 2, true), Ok(()));
        assert_eq!(add(2, 1, 1, true), Err(status::UNHEALTHY));
    }

    #[test]
    fn removing_a_member_must_keep_the_quorum() {
        let remove = |all, started, healthy, id, connected, strict| {
            voters(all, started, healthy, Some(id)).may_remove(connected, strict)
        };
        for strict in [true, false] {
            assert_eq!(remove(1, 1, 1, 1, true, strict), Err(status::MEMBER_NOT_ENOUGH_STARTED));
        }
        assert_eq!(remove(3, 3, 3, 3, true, true), Ok(()));
        assert_eq!(remove(3, 3, 2, 1, true, true), Err(status::UNHEALTHY));
        assert_eq!(remove(3, 3, 2, 1, true, false), Ok(()));
        assert_eq!(remove(3, 3, 2, 3, false, true), Ok(()), "it is down");
        assert_eq!(remove(3, 1, 3, 3, true, true), Err(status::MEMBER_NOT_ENOUGH_STARTED));
        assert_eq!(remove(2, 2, 2, 2, true, true), Ok(()));
        assert_eq!(remove(3, 3, 3, 9, false, true), Ok(()), "the log says that nobody knows it");
    }

    #[test]
    fn a_promoted_learner_counts_as_started() {
        assert_eq!(voters(1, 1, 1, None).may_promote(), Ok(()));
        assert_eq!(voters(3, 1, 3, None).may_promote(), Err(status::MEMBER_NOT_ENOUGH_STARTED));
        assert_eq!(voters(3, 2, 3, None).may_promote(), Ok(()));
    }

    #[test]
    fn peer_urls_are_validated_locally() {
        let check = |texts: &[&str]| peer_urls(&texts.iter().map(|&text| text.into()).collect::<Vec<_>>());
        assert_eq!(check(&["http://b:1", " http://a:1 "]).unwrap(), ["http://a:1", "http://b:1"]);
        for bad in [&[][..], &[""], &["a:1"], &["http://a"], &["http://a:1/x"], &["http://a:1", "ftp://b:1"]] {
            assert_eq!(check(bad), Err(status::MEMBER_BAD_URLS), "{bad:?}");
        }
    }
}
