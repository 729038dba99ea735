//! Finds the history that a cluster loses together with one of its members.

use std::fmt;
use std::time::Duration;

use dolmen_client::history::CoverageResponse;
use tokio::time::timeout;

use super::beginning;
use super::sources::coverage;
use crate::cluster::view::{Member, View, all};

/// A member drops an eighth of a full history at a time, and each at its own moment. Histories that differ by no more than
/// that share of their revisions count as equal.
const USUAL_DIFFERENCE_SHARE: i64 = 8;

/// History that no remaining member is known to have.
#[derive(Debug, PartialEq, Eq)]
pub struct Loss {
    pub first_revision: i64,
    /// Where the longest remaining history begins; `None` if only etcd remains.
    pub remains_from: Option<i64>,
    /// Whether a remaining member is copying it.
    pub is_being_copied: bool,
    /// Whether every remaining member has answered.
    pub is_certain: bool,
}

impl Loss {
    /// How long a command with this timeout may spend on what is only a warning.
    pub fn time_limit(command_timeout: Duration) -> Duration {
        command_timeout / 5
    }

    /// Compares the history of the member `id` with that of the others. Those that do not answer within `limit` are left
    /// out.
    pub async fn without(view: &View, id: u64, limit: Duration) -> Option<Self> {
        let is_etcd = |member: &Member| member.verified().is_ok_and(|server| !server.is_dolmen);
        if view.member(id).is_none_or(is_etcd) {
            return None;
        }
        let asked = view.members.iter().filter(|member| !is_etcd(member)).map(|member| {
            let (is_leaving, server) = (member.listed.id == id, member.verified().ok().cloned());
            let answer = async move { Some(coverage(server?, limit).await.ok()?.1) };
            async move { (is_leaving, timeout(limit, answer).await.ok().flatten()) }
        });
        let (mut leaving, mut remaining, mut is_certain) = (None, Vec::new(), true);
        for answer in all(asked.collect()).await {
            match answer {
                (true, coverage) => leaving = coverage,
                (false, Some(coverage)) => remaining.push(coverage),
                (false, None) => is_certain = false,
            }
        }
        Self::of(leaving.as_ref(), &remaining, is_certain)
    }

    /// `leaving`: `None` if that member has not answered. Then only a running copy shows that there is more history.
    /// `is_certain`: no other member than those of `remaining` keeps a history.
    pub fn of(leaving: Option<&CoverageResponse>, remaining: &[CoverageResponse], is_certain: bool) -> Option<Self> {
        let remains_from = remaining.iter().map(|coverage| beginning(coverage).revision).min();
        let longest = remaining.iter().filter(|coverage| Some(beginning(coverage).revision) == remains_from);
        let copied_from = longest.filter_map(|coverage| Some(coverage.copy?.first_revision)).min();
        let first_revision = leaving.map(|coverage| beginning(coverage).revision).or(copied_from)?;
        let is_lost = match (leaving, remains_from) {
            (Some(leaving), Some(from)) if copied_from.is_none() => {
                let length = leaving.last.unwrap_or_default().revision.saturating_sub(first_revision);
                from.saturating_sub(first_revision) > length / USUAL_DIFFERENCE_SHARE
            }
            (_, Some(from)) => first_revision < from,
            (_, None) => is_certain && leaving.is_some_and(|leaving| leaving.history_bytes > 0),
        };
        let is_being_copied = remaining.iter().any(|coverage| coverage.copy.is_some());
        is_lost.then_some(Self { first_revision, remains_from, is_being_copied, is_certain })
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let others =
            if self.is_certain { "no other member" } else { "some members could not be asked, and none of the others" };
        write!(out, "{others} has the history from revision {}", self.first_revision)?;
        if let Some(end) = self.remains_from {
            write!(out, " to {end}")?;
        }
        out.write_str(if self.is_being_copied { ", and a new member is still copying it" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use dolmen_client::history::{HistoryCopy, Moment};

    use super::*;

    fn since(first: i64) -> CoverageResponse {
        let moment = |revision| Some(Moment { revision, time: 0 });
        CoverageResponse { first: moment(first), last: moment(900), history_bytes: 1, ..CoverageResponse::default() }
    }

    fn copying(first: i64) -> CoverageResponse {
        CoverageResponse { copy: Some(HistoryCopy { first_revision: 100, ..HistoryCopy::default() }), ..since(first) }
    }

    #[test]
    fn history_is_lost_only_if_no_remaining_member_has_it() {
        for (leaving, remaining, is_certain, expected) in [
            (Some(100), vec![since(800), since(201)], true, Some(Some(201))),
            (Some(100), vec![since(800), since(200)], true, None),
            (Some(100), vec![copying(110)], true, Some(Some(110))),
            (Some(100), vec![copying(800), since(110)], true, None),
            (Some(800), vec![copying(800)], false, None),
            (Some(100), vec![], true, Some(None)),
            (Some(100), vec![], false, None),
            (None, vec![copying(800)], false, Some(Some(800))),
            (None, vec![since(800)], true, None),
        ] {
            let loss = Loss::of(leaving.map(since).as_ref(), &remaining, is_certain);
            assert_eq!(loss.map(|loss| loss.remains_from), expected, "{leaving:?} and {remaining:?}");
        }
    }
}
