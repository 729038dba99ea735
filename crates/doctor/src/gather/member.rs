//! Asks one member about itself.

use std::collections::BTreeMap;
use std::time::Duration;

use dolmen_admin::cluster::view::own_page;
use dolmen_admin::cluster::view::proof::write_nothing;
use dolmen_client::{Client, Page, Probe, get_page, text};
use dolmen_host::Local;
use dolmen_proto::dolmen::v1;
use dolmen_types::conditions::{HEALTH_KEY, Kind, Report};
use tokio::time::Instant;

use super::{CALL_TIMEOUT, Login, QUORUM_TIMEOUT, Session, now};
use crate::observations::{Clock, Contact, Identity, Member, Missing, Observed, is_from_dolmen, of_member};

const MAX_PAGE_BYTES: usize = 1 << 20;
/// Time limit for a write: longer than a member takes to report a stalled sync.
const WRITE_TIMEOUT: Duration = Duration::from_millis(7500);
/// The time before doctor's deadline that is set aside for fetching the member's conditions after the test write.
const AFTER_WRITE: Duration = Duration::from_millis(500);
const SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// The most reads that are timed, and the time limit for all of them.
const TIMED_READS: usize = 20;
const TIMED_READS_TIMEOUT: Duration = Duration::from_millis(1500);

/// The flags that are taken from a command line. It may also hold credentials, so nothing else of it is kept.
const SWITCHES: [&str; 3] = ["force-new-cluster", "peer-client-cert-auth", "unsafe-no-fsync"];
const VALUES: [&str; 12] = [
    "auto-compaction-retention",
    "client-cert-file",
    "election-timeout",
    "heartbeat-interval",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-peer-urls",
    "max-request-bytes",
    "max-txn-ops",
    "peer-trusted-ca-file",
];

/// A server that is not verified gets only reads.
pub async fn examine(
    session: Session,
    id: u64,
    name: String,
    contact: Contact,
    identity: Identity,
    is_verified: bool,
) -> Member {
    let public = Session { skipped: contact.starting().map(|_| Missing::NotServing), ..session };
    let Contact { url, probe, mut conditions, .. } = contact;
    let (session, root) = (public.as_user(&conditions), public.as_root(&conditions));
    let client = session.member_client(id, &url);
    let page = |path| {
        public.within(CALL_TIMEOUT, get_page(session.pages(&url), session.config.tls.as_ref(), path, MAX_PAGE_BYTES))
    };
    let describe = async {
        let asked = now();
        let describe =
            of_member(id, root.within(CALL_TIMEOUT, client.inspect_describe()).await, |answer| answer.header);
        if let Ok(described) = &describe {
            let settings = described.settings.iter().map(|one| (one.name.clone(), one.value.clone())).collect();
            let clock = Ok(clock(asked, described.time, 0));
            return (describe, settings, clock);
        }
        let asked = now();
        let variables = own_page(id, || page("/debug/vars"), |page| author(&page.body)).await;
        let variables = variables.and_then(|own| own.ok_or(Missing::OtherMember));
        let clock = variables.as_ref().map_err(Missing::from).and_then(|page| clock_of_page(asked, page));
        (describe, variables.map(|page| command_line(&page.body)).unwrap_or_default(), clock)
    };
    let has_peers = identity.list.as_ref().is_ok_and(|list| list.members.len() > 1);
    let reads = async {
        let read = session.within(QUORUM_TIMEOUT, client.get(HEALTH_KEY).count_only(true).into_future()).await;
        let is_timed = read.is_ok() && has_peers && !session.quick;
        (read, if is_timed { read_delays(&session, &client).await } else { Vec::new() })
    };
    // Without conditions, as behind a balancer for gRPC alone, only this shows the member's connections.
    let recent = async {
        let call = || session.repeated(|| client.inspect_recent(v1::RecentRequest::default()));
        own_page(id, call, |answer| Some(answer.header?.member_id)).await?.ok_or(Missing::OtherMember)
    };
    let quotas = async {
        identity.metrics.as_ref().ok()?.sum("dolmen_prefix_quota_limit", &[])?;
        root.within(CALL_TIMEOUT, client.list_quotas()).await.ok()
    };
    let write_end = (Instant::now() + WRITE_TIMEOUT).min(session.end - AFTER_WRITE);
    let (
        status,
        (describe, settings, clock),
        recent,
        backups,
        coverage,
        (read, read_delays),
        write,
        anonymous_read,
        profiles,
        quotas,
    ) = tokio::join!(
        // Request the status again, so that the indexes of all members are read at the same time.
        session.within(CALL_TIMEOUT, client.status()),
        describe,
        recent,
        root.within(CALL_TIMEOUT, client.backup_status(v1::BackupStatusRequest {})),
        session.within(QUORUM_TIMEOUT, client.history_coverage()),
        reads,
        write(&session, &client, &identity, is_verified, write_end),
        read_without_login(&public, &url, &probe),
        page("/debug/pprof/"),
        quotas,
    );
    if conditions.is_ok() && matches!(write, Ok(()) | Err(Missing::Timeout)) {
        conditions = conditions_once_synced(&session, id, &url, write_end).await.or(conditions);
    }
    let metrics = identity.metrics;
    Member {
        id,
        name,
        probe,
        status: of_member(id, status, |answer| answer.header).or(identity.status),
        list: of_member(id, identity.list, |answer| answer.header),
        // Where /metrics is not served, profiles are on another port as well.
        pprof: metrics.as_ref().map_err(Missing::from).and(profiles).map(|page| page.status == 200),
        metrics,
        conditions: conditions
            .and_then(|report| if report.member_id == id { Ok(report) } else { Err(Missing::OtherMember) }),
        write,
        describe,
        recent,
        backups: of_member(id, backups, |answer| answer.header),
        coverage,
        read: of_member(id, read, |answer| answer.header).map(drop),
        read_delays,
        quotas: quotas.unwrap_or_default().quotas,
        failed_calls: Err(Missing::Unsupported),
        anonymous_read,
        settings,
        clock,
        url,
    }
}

/// Finds out whether the member serves a read without a password or token. Doctor does not try that if it has been given
/// one, and the member would take the read for one by the user of the certificate.
async fn read_without_login(session: &Session, url: &str, probe: &Probe) -> Observed<()> {
    if probe.asks_for_certificate && session.has_certificate() && session.has_credentials() {
        let has_users = matches!(session.login, Login::Accepted | Login::Refused);
        return Err(if has_users { Missing::NeedsLogin } else { Missing::ReadOnly });
    }
    let client = session.anonymous.at(url);
    let read = client.get(HEALTH_KEY).count_only(true).serializable(true);
    session.within(CALL_TIMEOUT, read.into_future()).await.map(drop)
}

/// Adds the flags that the member on this machine does not show, such as those from variables.
pub fn add_local_flags(members: &mut [Member], local: &Local) {
    let Some(member) = members.iter_mut().find(|member| member.name == local.name()) else { return };
    for (name, value) in SWITCHES.iter().chain(&VALUES).filter_map(|name| local.flags.get_key_value(*name)) {
        member.settings.entry(name.clone()).or_insert_with(|| value.clone());
    }
}

/// Times reads that need the leader. A member reports its fastest recent round trip, which hides lost packets.
async fn read_delays(session: &Session, client: &Client) -> Vec<f64> {
    let session = Session { end: session.end.min(Instant::now() + TIMED_READS_TIMEOUT), ..session.clone() };
    let mut delays = Vec::new();
    while delays.len() < TIMED_READS && Instant::now() < session.end {
        let read = client.get(HEALTH_KEY).count_only(true).into_future();
        let ((read, ended), (_, baseline)) =
            tokio::join!(async { (session.within(TIMED_READS_TIMEOUT, read).await, Instant::now()) }, async {
                (session.within(TIMED_READS_TIMEOUT, client.member_list(false)).await, Instant::now())
            },);
        if !matches!(read, Ok(_) | Err(Missing::Timeout)) {
            break;
        }
        delays.push(ended.saturating_duration_since(baseline).as_secs_f64());
    }
    delays
}

/// Sends a request through the log that changes nothing: on an idle cluster, nothing else shows that writes would fail.
async fn write(
    session: &Session,
    client: &Client,
    identity: &Identity,
    is_verified: bool,
    end: Instant,
) -> Observed<()> {
    if session.read_only {
        return Err(Missing::ReadOnly);
    }
    if identity.status.as_ref()?.leader == 0 {
        return Err(Missing::Failed(text::NO_LEADER.to_owned()));
    }
    if !is_verified {
        return Err(Missing::Unverified);
    }
    let session = Session { end, ..session.clone() };
    let is_dolmen = identity.metrics.as_ref().ok().is_none_or(|metrics| is_from_dolmen(metrics));
    session.within(WRITE_TIMEOUT, write_nothing(client, is_dolmen)).await
}

/// Fetches the conditions once the member has synced the test request to its own disk, or at `end`. A quorum can commit
/// the request before this member syncs it.
async fn conditions_once_synced(session: &Session, id: u64, url: &str, end: Instant) -> Observed<Report> {
    let mut report = session.own_conditions(id, url).await?;
    let committed = report.committed;
    while report.synced < committed && report.of(Kind::SyncStalled).next().is_none() && Instant::now() < end {
        tokio::time::sleep(SYNC_INTERVAL).await;
        report = session.own_conditions(id, url).await?;
    }
    Ok(report)
}

/// The member's clock showed `time`, or up to `resolution` more, between `asked` and now.
fn clock(asked: i64, time: i64, resolution: i64) -> Clock {
    let answered = now();
    let offset = time.saturating_add(resolution / 2).saturating_sub(asked.midpoint(answered));
    Clock { offset, error: (answered - asked + resolution) / 2 }
}

fn clock_of_page(asked: i64, page: &Page) -> Observed<Clock> {
    let parser = jiff::fmt::rfc2822::DateTimeParser::new();
    let date = page.date.as_ref().and_then(|date| parser.parse_timestamp(date).ok()).ok_or(Missing::Unsupported)?;
    Ok(clock(asked, date.as_millisecond(), 1000))
}

/// The id of the member that has served `/debug/vars`.
fn author(variables: &[u8]) -> Option<u64> {
    let variables: serde_json::Value = serde_json::from_slice(variables).ok()?;
    u64::from_str_radix(variables["raft.status"]["id"].as_str()?, 16).ok()
}

/// The flags that `/debug/vars` shows. One that is absent may still be set by a variable.
fn command_line(variables: &[u8]) -> BTreeMap<String, String> {
    #[derive(Default, serde::Deserialize)]
    struct Variables {
        cmdline: Vec<String>,
    }
    let words = serde_json::from_slice::<Variables>(variables).unwrap_or_default().cmdline;
    let mut settings = BTreeMap::new();
    for (at, word) in words.iter().enumerate().filter(|(_, word)| word.starts_with('-')) {
        let word = word.trim_start_matches('-');
        let (name, inline) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        let value = match name {
            // The file replaces all flags.
            "config-file" => return BTreeMap::new(),
            _ if SWITCHES.contains(&name) => inline.or(Some("true")),
            _ if VALUES.contains(&name) => inline.or(words.get(at + 1).map(String::as_str)),
            _ => None,
        };
        settings.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_flags_are_taken_from_a_command_line() {
        let page = br#"{"cmdline": ["etcd", "--discovery-password", "pw", "-max-txn-ops", "9", "--unsafe-no-fsync",
            "--force-new-cluster=false"], "memstats": {}}"#;
        let found: Vec<String> = command_line(page).iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["force-new-cluster=false", "max-txn-ops=9", "unsafe-no-fsync=true"]);
        assert!(command_line(br#"{"cmdline": ["etcd", "--unsafe-no-fsync", "--config-file", "f"]}"#).is_empty());
        assert!(command_line(b"404 page not found").is_empty());
    }
}
