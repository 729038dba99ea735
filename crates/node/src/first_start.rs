//! Decides whether a member without data may start under its id.
//!
//! A member whose directory is gone has forgotten its votes and what it acknowledged. Under its old id it would vote again,
//! and could form a majority that loses acknowledged entries. So before a first start, all other members are asked what they
//! know of this id: a member that has *published* itself (its client URLs are in the log) has served, and must not start
//! afresh. This module does no I/O: answers are passed in, and a verdict is returned.
//!
//! ```text
//!   anyone lists it as published                                refuse: remove it, and add it again
//!   a confirmed list is without it                              refuse: it does not belong there
//!   a confirmed list has it in a cluster of other founders      refuse: its flags are wrong
//!   a running cluster lists it as not published                 start
//!   a majority of the founders has no data, itself included     start   (only when founding)
//!   otherwise                                                   wait, and ask again
//! ```
//!
//! The list of a single member may be outdated. It is accepted as that of the cluster if a quorum confirmed that member
//! during the query, or if so many members agree that no quorum can have published this one without one of them.
//!
//! A member whose log never left the founding term has neither voted nor acknowledged anything, so its start counts as a
//! first one too. This is the case after restoring a snapshot, whose ids may be those of a cluster that still runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dolmen_env::Disk;
use dolmen_machine::Member;
use dolmen_types::{ClusterId, MemberId};
use dolmen_wal::Wal;

use crate::start::{Layout, StartError, is_initialized, lock, open_machine};

/// A member's earlier state, according to its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Past {
    /// There is no log.
    None,
    /// A new cluster was founded with these members, and nothing has happened since.
    Founding { members: Vec<Member>, revision: i64, restore_token: Option<String> },
    /// It has been part of a cluster, or may have been.
    Member,
}

/// Determines a member's past from its directory.
///
/// # Errors
/// See [`StartError`].
pub fn past(disk: &Arc<dyn Disk>, layout: &Layout, machine: &dolmen_machine::Config) -> Result<Past, StartError> {
    if !is_initialized(&**disk, layout)? {
        return Ok(Past::None);
    }
    if !Wal::is_founding(&**disk, &layout.wal)? {
        return Ok(Past::Member);
    }
    let _lock = lock(&**disk, layout)?;
    let machine = open_machine(disk, layout, machine)?;
    let members: Vec<Member> = machine.membership().members.values().cloned().collect();
    // A start that was interrupted before any member was known still left a log, which remembers the votes.
    Ok(if members.is_empty() {
        Past::Member
    } else {
        Past::Founding { members, revision: machine.store().revision(), restore_token: machine.restore_token() }
    })
}

/// The members that an initialized directory lists.
///
/// # Errors
/// See [`StartError`].
pub fn known_members(
    disk: &Arc<dyn Disk>,
    layout: &Layout,
    machine: &dolmen_machine::Config,
) -> Result<Vec<Member>, StartError> {
    let _lock = lock(&**disk, layout)?;
    let machine = open_machine(disk, layout, machine)?;
    Ok(machine.membership().members.values().cloned().collect())
}

/// A member before its first start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newcomer {
    pub id: MemberId,
    pub cluster_id: ClusterId,
    /// Revision of its store: higher than that of an empty one if it was restored from a snapshot.
    pub revision: i64,
    pub peer_urls: Vec<String>,
    /// The ids of all founders.
    pub founders: Vec<MemberId>,
}

impl Newcomer {
    /// Whether this member takes the place of another one in the running cluster of `roster`, which does not know it: the
    /// cluster is being replaced, member by member, by one with another token.
    pub fn succeeds(&self, roster: &Roster) -> bool {
        roster.cluster_id != self.cluster_id
            && roster.find(self.id).is_none()
            && roster.published_at(&self.peer_urls).is_some()
    }
}

/// The answer of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// It has not had its own first start yet.
    Newcomer {
        cluster_id: ClusterId,
        revision: i64,
    },
    Running(Roster),
}

/// The member list of a running member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roster {
    /// The member that sent the list, if known.
    pub from: Option<MemberId>,
    pub cluster_id: ClusterId,
    pub members: Vec<Member>,
    /// Whether a quorum confirmed the sender during the query, so that the list contains all earlier decisions.
    pub confirmed: bool,
}

/// The decision on a first start; `Wait` means to ask again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict<T> {
    Start(T),
    Refuse(Refusal),
    Wait,
}

/// Why a first start is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member has started before.
    Published { id: MemberId },
    /// A running cluster does not know the member.
    Unknown { cluster_id: ClusterId, members: Vec<MemberId> },
    /// A running cluster knows the member, but had other founders than the flags name.
    Founders { cluster_id: ClusterId, members: Vec<Member> },
    /// The cluster does not have as many members as the flags name.
    Count { cluster_id: ClusterId, members: Vec<Member> },
    /// The flags do not name the URLs of `unmatched`.
    NoMatch { cluster_id: ClusterId, members: Vec<Member>, unmatched: MemberId },
}

/// The cluster as described by the flags of a joining member.
pub struct Configured<'a> {
    /// Peer URLs of this member.
    pub own: &'a [String],
    /// The peer URLs of all members, including this one.
    pub all: &'a [Vec<String>],
    /// Whether two lists of URLs denote the same addresses, even if they are written differently.
    pub same: &'a dyn Fn(&[String], &[String]) -> bool,
}

impl Configured<'_> {
    fn own_in(&self, roster: &Roster) -> Option<MemberId> {
        let find = |same: &dyn Fn(&[String], &[String]) -> bool| {
            roster.members.iter().find(|member| same(&member.peer_urls, self.own)).map(|member| member.id)
        };
        find(&are_equal).or_else(|| find(self.same))
    }

    /// The first difference between a cluster and the flags.
    fn mismatch(&self, roster: &Roster) -> Option<Refusal> {
        let (cluster_id, members) = (roster.cluster_id, roster.members.clone());
        if members.len() != self.all.len() {
            return Some(Refusal::Count { cluster_id, members });
        }
        let named = |member: &&Member| {
            self.all.iter().any(|urls| are_equal(&member.peer_urls, urls))
                || self.all.iter().any(|urls| (self.same)(&member.peer_urls, urls))
        };
        let unmatched = members.iter().find(|member| !named(member))?.id;
        Some(Refusal::NoMatch { cluster_id, members, unmatched })
    }
}

/// The peer URLs of each member of `--initial-cluster`. `member add` prints all unstarted members under the empty name, so
/// only the running members can tell which of those URLs belong together.
pub fn urls_by_member(initial_cluster: &BTreeMap<String, Vec<String>>, answers: &[Answer]) -> Vec<Vec<String>> {
    let mut unnamed: BTreeMap<Option<MemberId>, Vec<String>> = BTreeMap::new();
    for url in initial_cluster.get("").into_iter().flatten() {
        let owner = rosters(answers).flat_map(|roster| &roster.members).find(|member| member.peer_urls.contains(url));
        unnamed.entry(owner.map(|member| member.id)).or_default().push(url.clone());
    }
    let named = initial_cluster.iter().filter(|(name, _)| !name.is_empty()).map(|(_, urls)| urls.clone());
    named.chain(unnamed.into_values()).collect()
}

/// Compares without regard to order.
fn are_equal(some: &[String], others: &[String]) -> bool {
    some.len() == others.len() && some.iter().all(|url| others.contains(url))
}

/// The identity of a joining member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joining {
    pub id: MemberId,
    pub cluster_id: ClusterId,
    pub members: Vec<Member>,
}

impl Roster {
    fn find(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The member that has served at these peer URLs.
    pub fn published_at(&self, urls: &[String]) -> Option<MemberId> {
        let is_it = |member: &&Member| member.is_published() && are_equal(&member.peer_urls, urls);
        self.members.iter().find(is_it).map(|member| member.id)
    }

    /// The member that was added with these peer URLs, and has not served yet.
    fn added_at(&self, urls: &[String]) -> Option<MemberId> {
        let is_it = |member: &&Member| !member.is_published() && are_equal(&member.peer_urls, urls);
        self.members.iter().find(is_it).map(|member| member.id)
    }

    /// Whether any member has ever served.
    fn has_served(&self) -> bool {
        self.members.iter().any(Member::is_published)
    }

    fn voters(&self) -> BTreeSet<MemberId> {
        self.members.iter().filter(|member| !member.is_learner).map(|member| member.id).collect()
    }
}

fn rosters(answers: &[Answer]) -> impl Iterator<Item = &Roster> {
    answers.iter().filter_map(|answer| match answer {
        Answer::Running(roster) => Some(roster),
        Answer::Newcomer { .. } => None,
    })
}

/// Whether the member lists in `rosters`, none of which has `id` as published, can be trusted as the cluster's current
/// one: a quorum has confirmed one of them, or every quorum includes a member that sent one.
fn is_cluster(id: MemberId, rosters: &[&Roster]) -> bool {
    if rosters.iter().any(|roster| roster.confirmed && roster.find(id).is_some()) {
        return true;
    }
    let Some(first) = rosters.first() else { return false };
    let voters = first.voters();
    if rosters.iter().any(|roster| roster.find(id).is_none() || roster.voters() != voters) {
        return false;
    }
    let agreeing: BTreeSet<MemberId> =
        rosters.iter().filter_map(|roster| roster.from).filter(|from| *from != id && voters.contains(from)).collect();
    let quorum = voters.len() / 2 + 1;
    voters.len() - agreeing.len() < quorum
}

/// Decides whether a founder may start. All other founders have been asked; `answers` has one entry for each that answered.
pub fn may_found(own: &Newcomer, answers: &[Answer]) -> Verdict<()> {
    let running: Vec<&Roster> = rosters(answers).collect();
    if running.iter().any(|roster| roster.find(own.id).is_some_and(Member::is_published)) {
        return Verdict::Refuse(Refusal::Published { id: own.id });
    }
    let is_stranger = |roster: &&&Roster| roster.confirmed && roster.find(own.id).is_none() && !own.succeeds(roster);
    let unknown_to = |roster: &Roster| {
        let members = roster.members.iter().map(|member| member.id).collect();
        Verdict::Refuse(Refusal::Unknown { cluster_id: roster.cluster_id, members })
    };
    if let Some(stranger) = running.iter().find(is_stranger) {
        return unknown_to(stranger);
    }
    // Member ids are derived from URLs, the cluster id from all members: under another cluster id it would hear from no
    // member.
    let has_others = |roster: &&&Roster| roster.cluster_id != own.cluster_id && roster.find(own.id).is_some();
    if let Some(other) = running.iter().find(has_others) {
        let (cluster_id, members) = (other.cluster_id, other.members.clone());
        return match is_cluster(own.id, &running) {
            true => Verdict::Refuse(Refusal::Founders { cluster_id, members }),
            false => Verdict::Wait,
        };
    }
    // This member was added, but its flags do not say that it joins. If the quorum depends on it, no other member can
    // confirm this.
    let was_added =
        |roster: &&&Roster| roster.added_at(&own.peer_urls).is_some_and(|id| id != own.id && is_cluster(id, &running));
    if let Some(roster) = running.iter().find(was_added) {
        return unknown_to(roster);
    }
    if running.iter().any(|roster| roster.has_served()) {
        return if is_cluster(own.id, &running) { Verdict::Start(()) } else { Verdict::Wait };
    }
    let holds_nothing = |answer: &&Answer| match answer {
        Answer::Newcomer { cluster_id, revision } => *cluster_id == own.cluster_id && *revision == own.revision,
        Answer::Running(roster) => roster.cluster_id == own.cluster_id && roster.find(own.id).is_some(),
    };
    let agreeing = 1 + answers.iter().filter(holds_nothing).count();
    if agreeing > own.founders.len() / 2 { Verdict::Start(()) } else { Verdict::Wait }
}

/// Decides whether a member that was added to a running cluster may start, and determines its identity from its peer URLs.
pub fn may_join(configured: &Configured<'_>, answers: &[Answer]) -> Verdict<Joining> {
    let running: Vec<&Roster> = rosters(answers).collect();
    let confirmed = running.iter().find(|roster| roster.confirmed);
    // Without confirmation by a quorum, all answers must agree.
    let Some(roster) = confirmed.or_else(|| running.first()) else { return Verdict::Wait };
    let id = configured.own_in(roster);
    if confirmed.is_none() && running.iter().any(|other| configured.own_in(other) != id) {
        return Verdict::Wait;
    }
    if let Some(id) = id
        && running.iter().any(|other| other.find(id).is_some_and(Member::is_published))
    {
        return Verdict::Refuse(Refusal::Published { id });
    }
    match (configured.mismatch(roster), id) {
        // The member list was confirmed by a quorum, so a mismatch means that the flags are wrong.
        (Some(refusal), _) if confirmed.is_some() => Verdict::Refuse(refusal),
        // No quorum has confirmed the list, as it may need this member, but enough members agree on it.
        (Some(refusal), Some(id)) if is_cluster(id, &running) => Verdict::Refuse(refusal),
        (None, Some(id)) if is_cluster(id, &running) => {
            Verdict::Start(Joining { id, cluster_id: roster.cluster_id, members: roster.members.clone() })
        }
        _ => Verdict::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = 0xc1;

    fn named(id: u64) -> MemberId {
        MemberId::new(id).expect("not 0")
    }

    /// Members 1, 2, ...; those in `published` have served.
    fn members(count: u64, published: &[u64]) -> Vec<Member> {
        let member = |id: u64| Member {
            client_urls: if published.contains(&id) { vec![format!("http://c:{id}")] } else { Vec::new() },
            ..Member::new(named(id), url(id))
        };
        (1..=count).map(member).collect()
    }

    fn roster(from: u64, count: u64, published: &[u64]) -> Roster {
        Roster { from: Some(named(from)), cluster_id: CLUSTER, members: members(count, published), confirmed: false }
    }

    fn runs(from: u64, count: u64, published: &[u64]) -> Answer {
        Answer::Running(roster(from, count, published))
    }

    fn confirmed(from: u64, count: u64, published: &[u64]) -> Answer {
        Answer::Running(Roster { confirmed: true, ..roster(from, count, published) })
    }

    const NEW: Answer = Answer::Newcomer { cluster_id: CLUSTER, revision: 1 };

    fn founder(id: u64, count: u64) -> Newcomer {
        let founders = (1..=count).map(named).collect();
        Newcomer { id: named(id), cluster_id: CLUSTER, revision: 1, peer_urls: url(id), founders }
    }

    fn url(id: u64) -> Vec<String> {
        vec![format!("http://h:{id}")]
    }

    /// The last of `count` members joins.
    fn join(count: u64, answers: &[Answer]) -> Verdict<Joining> {
        let all: Vec<Vec<String>> = (1..=count).map(url).collect();
        may_join(&Configured { own: &url(count), all: &all, same: &|_, _| false }, answers)
    }

    #[test]
    fn one_report_of_an_earlier_start_is_enough_to_refuse() {
        let refused = Verdict::Refuse(Refusal::Published { id: named(3) });
        // This holds even for an outdated list, and beside a majority without data.
        assert_eq!(may_found(&founder(3, 3), &[runs(2, 3, &[2, 3])]), refused);
        assert_eq!(may_found(&founder(3, 3), &[NEW, runs(2, 3, &[2, 3])]), refused);
        let refused = Verdict::Refuse(Refusal::Published { id: named(3) });
        assert_eq!(join(3, &[runs(2, 3, &[1, 2, 3])]), refused);
        assert_eq!(join(3, &[confirmed(1, 3, &[1, 2]), runs(2, 3, &[3])]), refused);
    }

    #[test]
    fn a_cluster_is_founded_by_a_majority_without_data() {
        let own = founder(1, 3);
        assert_eq!(may_found(&own, &[]), Verdict::Wait);
        assert_eq!(may_found(&own, &[NEW]), Verdict::Start(()));
        // One that has just been founded, including one of etcd.
        assert_eq!(may_found(&own, &[runs(2, 3, &[])]), Verdict::Start(()));
        assert_eq!(may_found(&founder(1, 5), &[NEW]), Verdict::Wait);
        assert_eq!(may_found(&founder(1, 5), &[NEW, NEW]), Verdict::Start(()));
        assert_eq!(may_found(&founder(1, 1), &[]), Verdict::Start(()));
        // Founders of another cluster, or with other data, do not count.
        assert_eq!(may_found(&own, &[Answer::Newcomer { cluster_id: 7, revision: 1 }]), Verdict::Wait);
        assert_eq!(may_found(&own, &[Answer::Newcomer { cluster_id: CLUSTER, revision: 9 }]), Verdict::Wait);
    }

    #[test]
    fn a_late_first_start_needs_confirmation_by_the_cluster() {
        let own = founder(3, 3);
        assert_eq!(may_found(&own, &[confirmed(1, 3, &[1, 2])]), Verdict::Start(()));
        // Member 2 may have missed that the other two served.
        assert_eq!(may_found(&own, &[runs(2, 3, &[1, 2])]), Verdict::Wait);
        assert_eq!(may_found(&own, &[runs(1, 3, &[1, 2]), runs(2, 3, &[1, 2])]), Verdict::Start(()));
        // A founder without data cannot speak for the others.
        assert_eq!(may_found(&own, &[NEW, runs(2, 3, &[1, 2])]), Verdict::Wait);
        assert!(matches!(
            may_found(&founder(4, 4), &[confirmed(1, 3, &[1])]),
            Verdict::Refuse(Refusal::Unknown { .. })
        ));
        assert_eq!(may_found(&founder(4, 4), &[runs(1, 3, &[1])]), Verdict::Wait);
    }

    #[test]
    fn a_founder_with_different_flags_is_refused() {
        let other = Newcomer { cluster_id: 0xc9, ..founder(3, 2) };
        let refused = may_found(&other, &[confirmed(1, 3, &[1, 2])]);
        assert!(matches!(refused, Verdict::Refuse(Refusal::Founders { cluster_id: CLUSTER, .. })), "{refused:?}");
        assert_eq!(may_found(&other, &[runs(1, 3, &[])]), Verdict::Wait, "it may have missed something");
    }

    /// In a cluster of two there is no quorum until the second member starts, so the list of the first cannot be confirmed.
    #[test]
    fn wrong_flags_are_reported_to_a_member_that_the_quorum_needs() {
        let all: Vec<Vec<String>> = (1..=3).map(url).collect();
        let joined = may_join(&Configured { own: &url(2), all: &all, same: &|_, _| false }, &[runs(1, 2, &[1])]);
        assert!(matches!(joined, Verdict::Refuse(Refusal::Count { .. })), "{joined:?}");
        // As a founder, with an id derived from its own flags.
        let own = Newcomer { id: named(77), peer_urls: url(2), cluster_id: 0xc9, ..founder(2, 2) };
        let founded = may_found(&own, &[runs(1, 2, &[1])]);
        let members = vec![named(1), named(2)];
        assert_eq!(founded, Verdict::Refuse(Refusal::Unknown { cluster_id: CLUSTER, members }));
    }

    /// As in a recovery, machine by machine: the old cluster may still hold data that the new one does not have.
    #[test]
    fn a_replacement_cluster_waits_until_the_old_one_is_gone() {
        let own =
            Newcomer { id: named(11), cluster_id: 0xc2, founders: [11, 12, 13].map(named).to_vec(), ..founder(1, 3) };
        let new = Answer::Newcomer { cluster_id: 0xc2, revision: 1 };
        assert_eq!(may_found(&own, &[confirmed(2, 3, &[1, 2, 3]), runs(3, 3, &[1, 2, 3])]), Verdict::Wait);
        assert_eq!(may_found(&own, &[new.clone(), runs(3, 3, &[1, 2, 3])]), Verdict::Wait);
        assert_eq!(may_found(&own, &[new.clone(), new]), Verdict::Start(()));
        // A member that was added there, and should have joined.
        let refused = may_found(&own, &[confirmed(2, 3, &[2, 3])]);
        assert!(matches!(refused, Verdict::Refuse(Refusal::Unknown { .. })), "{refused:?}");
    }

    #[test]
    fn an_added_member_joins_under_the_id_it_was_given() {
        let started = |count| {
            let published: Vec<u64> = (1..count).collect();
            Verdict::Start(Joining { id: named(3), cluster_id: CLUSTER, members: members(count, &published) })
        };
        assert_eq!(join(3, &[confirmed(1, 3, &[1, 2])]), started(3));
        // In a cluster of two there is no quorum before the second member has started.
        let second = join(2, &[runs(1, 2, &[1])]);
        assert!(matches!(second, Verdict::Start(Joining { id, .. }) if id == named(2)), "{second:?}");
        assert_eq!(join(3, &[runs(1, 3, &[1, 2])]), Verdict::Wait);
        assert_eq!(join(3, &[]), Verdict::Wait);
        assert_eq!(join(3, &[NEW]), Verdict::Wait);
        assert!(matches!(join(2, &[confirmed(1, 3, &[1])]), Verdict::Refuse(Refusal::Count { .. })));
        let mut elsewhere = roster(1, 3, &[1, 2]);
        elsewhere.members[2].peer_urls = url(9);
        let refused = |roster: Roster| join(3, &[Answer::Running(roster)]);
        assert_eq!(refused(elsewhere.clone()), Verdict::Wait, "the addition may not have come there");
        let refused = refused(Roster { confirmed: true, ..elsewhere });
        assert!(
            matches!(refused, Verdict::Refuse(Refusal::NoMatch { unmatched, .. }) if unmatched == named(3)),
            "{refused:?}"
        );
    }

    #[test]
    fn a_removed_id_does_not_block_a_new_member_with_the_same_url() {
        // Member 2 has missed that 3 was removed and added again as 9, with the same URL.
        let mut anew = roster(1, 3, &[1, 2]);
        anew.members[2].id = named(9);
        let old = runs(2, 3, &[1, 2, 3]);
        assert_eq!(join(3, &[Answer::Running(anew.clone()), old.clone()]), Verdict::Wait);
        anew.confirmed = true;
        assert!(matches!(join(3, &[old, Answer::Running(anew)]), Verdict::Start(Joining { id, .. }) if id == named(9)));
    }
}
