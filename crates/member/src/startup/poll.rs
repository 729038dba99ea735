//! Asks the other members what they know of this one, until their answers decide whether it may start.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dolmen_machine::Member;
use dolmen_net::Conditions;
use dolmen_node::first_start::{Answer, Newcomer, Roster, Verdict};
use dolmen_transport::ext::{self, FIRST_REVISION, MemberReport};
use dolmen_transport::{PeerClient, PeerUrl, RequestError, StartupPort};
use dolmen_types::conditions::{Condition, Kind, Reason};
use dolmen_types::{error_chain, hex_id};

use super::messages::{describe, refused, remedy_for_waiting};
use crate::config::Config;
use crate::process::failure::Failure;

/// A random id that distinguishes this process from earlier ones of the same member. A member that has lost its data
/// goes through a first start again.
static START: LazyLock<String> = LazyLock::new(|| hex_id(RandomState::new().hash_one(std::process::id())));

/// What the first start of this process waits for.
pub static WAITING: LazyLock<Arc<Conditions>> = LazyLock::new(Arc::default);

/// Time limit for a single request.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
/// A first start doubles that limit up to this one while requests exceed it, as over a slow link.
const MAX_ASK_TIMEOUT: Duration = Duration::from_secs(8);
/// The further time for a quorum to confirm the member that is asked.
const CONFIRM_TIME: Duration = Duration::from_secs(1);
/// Pause between two rounds. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
pub const MAX_PAUSE: Duration = Duration::from_millis(200);
/// Time before the first log line about waiting.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(2);
/// Time between further ones.
const LOG_INTERVAL: Duration = Duration::from_secs(15);

/// Why there is no answer from a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// Its process runs, and is still opening its data.
    #[error("is starting")]
    Starting,
    #[error("{0}")]
    TimedOut(String),
    #[error("{0}")]
    Failed(String),
}

impl NoAnswer {
    fn failed(reason: impl ToString) -> Self {
        Self::Failed(reason.to_string())
    }
}

/// Another member that is asked.
#[derive(Clone)]
pub struct PolledMember {
    name: String,
    pub urls: Vec<String>,
}

impl PolledMember {
    pub fn new(name: &str, urls: &[String]) -> Self {
        Self { name: name.to_owned(), urls: urls.to_vec() }
    }
}

/// The state of an initial member while it polls: it sends its own report, and receives those of the others.
pub struct Founding<'a> {
    pub own: &'a Newcomer,
    pub report: Arc<str>,
    pub startup_port: &'a StartupPort,
}

/// Polls the other members until their answers allow a decision.
pub async fn ask<T>(
    config: &Config,
    client: &PeerClient,
    asked: Vec<PolledMember>,
    founding: Option<&Founding<'_>>,
    decide: impl Fn(&[Answer]) -> Verdict<T>,
) -> Result<T, Failure> {
    let own = founding.map(|founding| founding.own);
    let ask_all = async |confirm, timeout| {
        let found = ask_all_within(client, &asked, founding.map(|founding| &founding.report), confirm, timeout).await;
        let heard = founding.map(|founding| founding.startup_port.peer_reports()).unwrap_or_default();
        with_received_reports(&asked, found, &heard)
    };
    let (mut pause, mut silent_until) = (FIRST_PAUSE, Instant::now() + FIRST_LOG_DELAY);
    let mut timeout = ASK_TIMEOUT;
    loop {
        let mut found = ask_all(false, timeout).await;
        let mut verdict = decide(&given(&found));
        let runs = |found: &Result<Answer, NoAnswer>| matches!(found, Ok(Answer::Running(_)));
        if matches!(verdict, Verdict::Wait) && found.iter().any(runs) {
            found = ask_all(true, timeout).await;
            verdict = decide(&given(&found));
        }
        match verdict {
            Verdict::Start(who) => return Ok(who),
            Verdict::Refuse(refusal) => return Err(Failure::of_bootstrap(refused(config, own, &refusal))),
            Verdict::Wait => {}
        }
        if Instant::now() >= silent_until {
            let waiting: Vec<String> = asked
                .iter()
                .zip(&found)
                .map(|(asked, found)| {
                    format!(
                        "{}: {}",
                        asked.name,
                        found.as_ref().map_or_else(NoAnswer::to_string, |answer| describe(config, own, answer))
                    )
                })
                .collect();
            let remedy = remedy_for_waiting(config.existing, &found);
            let condition = Condition::new(Kind::Starting, format!("{}; {remedy}", waiting.join("; ")));
            WAITING.set(&[Kind::Starting], [condition.because(Reason::WaitingForMembers)]);
            tracing::warn!(
                others = waiting.join("; "),
                remedy,
                "not started yet: waiting for other members to say whether this one has been in the cluster before"
            );
            silent_until = Instant::now() + LOG_INTERVAL;
        }
        if found.iter().any(|found| matches!(found, Err(NoAnswer::TimedOut(_)))) {
            timeout = MAX_ASK_TIMEOUT.min(2 * timeout);
        }
        tokio::time::sleep(pause).await;
        pause = MAX_PAUSE.min(2 * pause);
    }
}

pub fn given(found: &[Result<Answer, NoAnswer>]) -> Vec<Answer> {
    found.iter().filter_map(|found| found.clone().ok()).collect()
}

/// For each member that could not be reached, uses the report that it has sent to this one instead: connections may
/// work in one direction only. Reports and answers are equally valid, because both describe a state since this process
/// started, and this member has had no data since then.
fn with_received_reports(
    asked: &[PolledMember],
    found: Vec<Result<Answer, NoAnswer>>,
    heard: &[Bytes],
) -> Vec<Result<Answer, NoAnswer>> {
    let heard: Vec<MemberReport> = heard.iter().filter_map(|json| ext::decode(json)).collect();
    let sent_by = |asked: &PolledMember| heard.iter().rev().find_map(|report| answer_in(report, &asked.urls));
    asked.iter().zip(found).map(|(asked, found)| found.or_else(|error| sent_by(asked).ok_or(error))).collect()
}

/// The answer in a report that another member has sent, if it is the one with these peer URLs.
fn answer_in(report: &MemberReport, urls: &[String]) -> Option<Answer> {
    if !report.urls.iter().any(|url| urls.contains(url)) {
        return None;
    }
    if report.asking {
        return newcomer_of(report).ok();
    }
    // The report must be addressed to this process, which shows that a quorum confirmed it after this process started.
    // Otherwise it may date from before this member lost its data.
    if report.to.as_ref() != Some(&*START) {
        return None;
    }
    Some(Answer::Running(roster_of(urls, report.cluster_id()?, report.members.clone()?, report.confirmed)))
}

/// The member list reported by the member with these peer URLs.
fn roster_of(urls: &[String], cluster_id: u64, members: Vec<Member>, confirmed: bool) -> Roster {
    let same = |member: &&Member| member.peer_urls.iter().any(|url| urls.contains(url));
    Roster { from: members.iter().find(same).map(|member| member.id), cluster_id, members, confirmed }
}

fn newcomer_of(report: &MemberReport) -> Result<Answer, NoAnswer> {
    let cluster_id = report.cluster_id().ok_or_else(|| NoAnswer::failed("its response has no cluster ID"))?;
    Ok(Answer::Newcomer { cluster_id, revision: report.revision.unwrap_or(FIRST_REVISION) })
}

/// Polls all members concurrently. `own`: this member's report, which is sent along. `confirm`: whether a quorum must
/// confirm the answer of a running member.
pub async fn ask_all(
    client: &PeerClient,
    asked: &[PolledMember],
    own: Option<&Arc<str>>,
    confirm: bool,
) -> Vec<Result<Answer, NoAnswer>> {
    ask_all_within(client, asked, own, confirm, ASK_TIMEOUT).await
}

/// As [`ask_all`], with a time limit for each request.
async fn ask_all_within(
    client: &PeerClient,
    asked: &[PolledMember],
    own: Option<&Arc<str>>,
    confirm: bool,
    timeout: Duration,
) -> Vec<Result<Answer, NoAnswer>> {
    let tasks: Vec<_> = asked
        .iter()
        .cloned()
        .map(|asked| {
            let (client, own) = (client.clone(), own.cloned());
            tokio::spawn(async move { ask_one(&client, &asked, own.as_deref(), confirm, timeout).await })
        })
        .collect();
    let mut found = Vec::new();
    for task in tasks {
        found.push(task.await.unwrap_or_else(|error| Err(NoAnswer::failed(error))));
    }
    found
}

async fn ask_one(
    client: &PeerClient,
    asked: &PolledMember,
    own: Option<&str>,
    confirm: bool,
    timeout: Duration,
) -> Result<Answer, NoAnswer> {
    let mut last = NoAnswer::failed("it has no peer URL");
    for text in &asked.urls {
        let answer = match PeerUrl::parse(text) {
            Ok(url) => ask_at(client, &url, &asked.urls, own, confirm, timeout).await,
            Err(error) => Err(NoAnswer::failed(error)),
        };
        match answer {
            Ok(answer) => return Ok(answer),
            // A longer time limit may help, whatever the other URLs say.
            Err(NoAnswer::Failed(_)) if matches!(last, NoAnswer::TimedOut(_)) => {}
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn ask_at(
    client: &PeerClient,
    url: &PeerUrl,
    urls: &[String],
    own: Option<&str>,
    confirm: bool,
    timeout: Duration,
) -> Result<Answer, NoAnswer> {
    let failed = |error: RequestError| match error {
        error if error.is_not_started() => NoAnswer::Starting,
        RequestError::TimedOut { .. } => NoAnswer::TimedOut(error_chain(&error)),
        error => NoAnswer::Failed(error_chain(&error)),
    };
    if let Some(json) = client.get_member(url, own, timeout).await.map_err(failed)? {
        let report: MemberReport = serde_json::from_slice(&json).map_err(NoAnswer::failed)?;
        if report.asking {
            return newcomer_of(&report);
        }
    }
    // Confirmed before the request for the members, so that the list is not older than the confirmation.
    let confirmed = confirm && client.get_downgrade_enabled(url, timeout + CONFIRM_TIME).await.is_ok();
    let remote = client.get_members(url, timeout).await.map_err(failed)?;
    let members: Vec<Member> = serde_json::from_slice(&remote.json)
        .map_err(|error| NoAnswer::Failed(format!("cannot fetch cluster info from peer urls: {error}")))?;
    Ok(Answer::Running(roster_of(urls, remote.cluster_id, members, confirmed)))
}

/// The reports of those members that answer.
pub async fn reports(client: &PeerClient, asked: &[PolledMember]) -> Vec<MemberReport> {
    let urls = asked.iter().flat_map(|asked| &asked.urls).filter_map(|url| PeerUrl::parse(url).ok());
    let answers: tokio::task::JoinSet<_> = urls
        .map(|url| {
            let client = client.clone();
            async move { client.get_member(&url, None, ASK_TIMEOUT).await }
        })
        .collect();
    answers.join_all().await.into_iter().filter_map(|answer| ext::decode(&answer.ok()??)).collect()
}

/// What a founder reports before its first start, in responses and in its own requests.
pub fn founder_report(own: &Newcomer, restore_token: Option<&str>) -> String {
    ext::encode(&MemberReport {
        cluster: hex_id(own.cluster_id),
        member: Some(own.id.to_string()),
        urls: own.peer_urls.clone(),
        data: own.revision > FIRST_REVISION,
        asking: true,
        revision: Some(own.revision),
        start: Some(START.clone()),
        restore_token: restore_token.map(str::to_owned),
        ..MemberReport::default()
    })
}

#[cfg(test)]
mod tests {
    use dolmen_types::MemberId;

    use super::*;
    use crate::startup::bootstrap::newcomer;

    const CLUSTER: u64 = 0xc1;

    fn named(id: u64) -> Member {
        Member::new(MemberId::new(id).expect("not 0"), vec![format!("http://h:{id}")])
    }

    /// The answers that member 1 derives from received reports when it can reach neither member 2 nor 3.
    fn answers(heard: &[String]) -> Vec<Answer> {
        let asked = [2, 3].map(|id| PolledMember::new("", &named(id).peer_urls));
        let found = vec![Err(NoAnswer::failed("refused")), Err(NoAnswer::failed("refused"))];
        let heard: Vec<Bytes> = heard.iter().map(|word| word.clone().into()).collect();
        given(&with_received_reports(&asked, found, &heard))
    }

    #[test]
    fn a_received_report_replaces_the_answer_of_an_unreachable_member() {
        let founders: Vec<Member> = (1..=3).map(named).collect();
        let words =
            |id: usize| founder_report(&newcomer(founders[id - 1].id, CLUSTER, &founders, FIRST_REVISION), None);
        let new = Answer::Newcomer { cluster_id: CLUSTER, revision: FIRST_REVISION };
        assert_eq!(answers(&[words(2)]), std::slice::from_ref(&new));
        assert_eq!(answers(&[words(2), words(3)]), [new.clone(), new]);
        let others = [words(1), "junk".into(), "{}".into()];
        assert!(answers(&others).is_empty(), "of others than those that were asked");

        let list: Vec<&Member> = founders.iter().collect();
        let runs = |start: &str| {
            ext::encode(&MemberReport {
                cluster: hex_id(CLUSTER),
                urls: list[1].peer_urls.clone(),
                members: Some(founders.clone()),
                confirmed: true,
                to: Some(start.to_owned()),
                ..MemberReport::default()
            })
        };
        let roster = Roster { from: Some(list[1].id), cluster_id: CLUSTER, members: founders.clone(), confirmed: true };
        assert_eq!(answers(&[words(2), runs(&START)]), [Answer::Running(roster)], "the last word counts");
        assert!(answers(&[runs("of an earlier process")]).is_empty(), "this member may have served since");
    }

    #[test]
    fn a_direct_answer_overrides_a_received_report() {
        let founders: Vec<Member> = (1..=2).map(named).collect();
        let words = founder_report(&newcomer(founders[1].id, CLUSTER, &founders, FIRST_REVISION), None);
        let asked = [PolledMember::new("", &founders[1].peer_urls)];
        let other = Answer::Newcomer { cluster_id: 7, revision: FIRST_REVISION };
        assert_eq!(with_received_reports(&asked, vec![Ok(other.clone())], &[words.into()]), [Ok(other)]);
    }
}
