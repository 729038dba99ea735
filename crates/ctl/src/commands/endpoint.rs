//! `endpoint`: requests health, status and hashes from individual members.

use std::time::Instant;

use dolmen_admin::hints;
use dolmen_cli::{Call, Command, Failure, Flag, complain, golang, note};
use dolmen_client::{Client, Config, Error, text};
use dolmen_proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use crate::connect::{self, Options};
use crate::output::cluster::{EndpointHash, EndpointHealth, EndpointStatus};
use crate::tool::CLUSTER_MAINTENANCE;

/// The command `endpoint`.
pub static COMMAND: Command = Command {
    usage: "endpoint <subcommand>",
    short: "Query the health, status or hash of members",
    group: CLUSTER_MAINTENANCE,
    persistent: &[Flag::boolean("cluster", "Include every member, not only those in --endpoints")],
    commands: &[&HEALTH, &STATUS, &HASHKV],
    ..Command::NEW
};

static HEALTH: Command =
    Command { usage: "health", short: "Test whether each endpoint serves requests", run: Some(health), ..Command::NEW };

static STATUS: Command = Command {
    usage: "status",
    short: "Show each endpoint's version, size and raft state",
    long: "Shows each endpoint's version, size and raft state on one line. Add -w table to see the names of the columns.",
    run: Some(status),
    ..Command::NEW
};

static HASHKV: Command = Command {
    usage: "hashkv",
    short: "Hash each endpoint's keys and their revisions, to compare members",
    persistent: &[Flag::int64("rev", "0", "Hash up to this revision; 0: the newest")],
    run: Some(hashkv),
    ..Command::NEW
};

fn health(call: &Call) -> Result<(), Failure> {
    connect::block_on(async {
        let options = Options::read(call).await?;
        let mut configs = Vec::new();
        for endpoint in endpoints(call, &options).await? {
            configs.push((at(&options, &endpoint).config()?, endpoint));
        }
        let limit = options.command_timeout;
        let mut probes = JoinSet::new();
        for (config, endpoint) in configs {
            probes.spawn(async move {
                let (outcome, took) = probe(config, Some(limit)).await;
                health_of(endpoint, took, outcome)
            });
        }
        // In the order of the responses, as in etcdctl.
        let mut list = Vec::new();
        while let Some(one) = probes.join_next().await {
            list.push(one.map_err(Failure::error)?);
        }
        options.printer.endpoint_health(&list)?;
        if list.iter().any(|one| !one.error.is_empty()) {
            return Err(Failure::error("unhealthy cluster"));
        }
        Ok(())
    })
}

/// The result of testing a member.
pub(crate) enum HealthProbe {
    /// No client could be created, the read failed, or the member reports a stall.
    Failed(Error),
    /// The read succeeded, but the alarms could not be listed.
    NoAlarmList,
    /// The read succeeded; the active alarms of all members.
    Read(Vec<pb::AlarmMember>),
}

/// Tests a member with a linearizable read and a request for the alarms, together within `limit`. The string is the
/// duration of the read; empty if no client could be created.
pub(crate) async fn probe(config: Config, limit: Option<std::time::Duration>) -> (HealthProbe, String) {
    let client = match Client::connect(config).await {
        Ok(client) => client,
        Err(e) => return (HealthProbe::Failed(e), String::new()),
    };
    let start = Instant::now();
    // Any key will do, because only the response matters.
    let read = client.with_timeout(limit).get("health").await;
    let spent = start.elapsed();
    let took = golang::format_duration(i64::try_from(spent.as_nanos()).unwrap_or(i64::MAX));
    // The member confirms the read with a quorum before it checks permissions, so "permission denied" counts as
    // healthy.
    if let Err(e) = read
        && !e.is(text::PERMISSION_DENIED)
    {
        return (HealthProbe::Failed(e), took);
    }
    let rest = client.with_timeout(limit.map(|limit| limit.saturating_sub(spent)));
    match rest.alarms().await {
        Ok(response) => (HealthProbe::Read(response.alarms), took),
        Err(e) if dolmen_types::conditions::Kind::of_error(e.message()).is_some() => (HealthProbe::Failed(e), took),
        Err(_) => (HealthProbe::NoAlarmList, took),
    }
}

/// `Active Alarm(s): NOSPACE CORRUPT `, with a trailing space.
pub(crate) fn active_alarms(alarms: &[pb::AlarmMember]) -> String {
    let mut text = "Active Alarm(s): ".to_owned();
    for alarm in alarms {
        text.push_str(match pb::AlarmType::try_from(alarm.alarm) {
            Ok(pb::AlarmType::Nospace) => "NOSPACE ",
            Ok(pb::AlarmType::Corrupt) => "CORRUPT ",
            _ => "UNKNOWN ",
        });
    }
    text
}

pub(crate) const NO_ALARM_LIST: &str = "Unable to fetch the alarm list";

fn health_of(endpoint: String, took: String, probe: HealthProbe) -> EndpointHealth {
    let error = match probe {
        HealthProbe::Failed(e) => e.to_string(),
        HealthProbe::NoAlarmList => NO_ALARM_LIST.to_owned(),
        HealthProbe::Read(alarms) if alarms.is_empty() => String::new(),
        HealthProbe::Read(alarms) => active_alarms(&alarms),
    };
    EndpointHealth { endpoint, health: error.is_empty(), took, error }
}

fn status(call: &Call) -> Result<(), Failure> {
    connect::block_on(async {
        let options = Options::read(call).await?;
        let (mut list, mut failed) = (Vec::new(), false);
        for endpoint in endpoints(call, &options).await? {
            let client = at(&options, &endpoint).connect().await?;
            match client.with_timeout(Some(options.command_timeout)).status().await {
                Ok(status) => list.push(EndpointStatus { endpoint, status }),
                Err(e) => {
                    failed = true;
                    complain(format!("Failed to get the status of endpoint {endpoint} ({e})\n"));
                    print_hints(&e);
                }
            }
        }
        options.printer.endpoint_status(&list)?;
        if failed { Err(Failure::silent(1)) } else { Ok(()) }
    })
}

fn hashkv(call: &Call) -> Result<(), Failure> {
    let revision = call.int("rev");
    connect::block_on(async {
        let options = Options::read(call).await?;
        let (mut list, mut last_error) = (Vec::new(), None);
        for endpoint in endpoints(call, &options).await? {
            let client = at(&options, &endpoint).connect().await?;
            let client = client.with_timeout(Some(options.command_timeout));
            match client.hash_kv(revision).await {
                Ok(hash) => list.push(EndpointHash { endpoint, hash }),
                Err(e) => {
                    complain(format!("Failed to get the hash of endpoint {endpoint} ({e})\n"));
                    last_error = Some(e);
                }
            }
        }
        options.printer.endpoint_hashkv(&list)?;
        last_error.map_or(Ok(()), |e| Err(hints::failure(&e)))
    })
}

/// Prints advice for an error that has already been reported.
fn print_hints(error: &Error) {
    for hint in hints::hints(error) {
        note(format!("hint: {hint}"));
    }
}

/// The global flags with a single endpoint.
pub(crate) fn at(options: &Options, endpoint: &str) -> Options {
    Options { endpoints: vec![endpoint.to_owned()], ..options.clone() }
}

/// The endpoints to use: the ones given, or with `--cluster` the client URLs of all members, including learners.
///
/// # Errors
/// The members cannot be listed (always exit code 1).
pub async fn endpoints(call: &Call, options: &Options) -> Result<Vec<String>, Failure> {
    if !call.boolean("cluster") {
        return Ok(options.endpoints.clone());
    }
    // The limits on message sizes do not apply to this call.
    let asking = Options { max_request_bytes: 0, max_recv_bytes: 0, ..options.clone() };
    let general = |failure: Failure| Failure::error(failure.text().unwrap_or_default());
    let config = asking.config().map_err(general)?;
    let client = Client::connect(config).await.map_err(|e| hints::failure(&e))?;
    let client = client.with_timeout(Some(options.command_timeout));
    let members = client.member_list(true).await.map_err(|e| {
        let text = format!("failed to fetch endpoints from etcd cluster member list: {e}");
        hints::advise(Failure::error(text), &e)
    })?;
    Ok(members.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dolmen_client::Code;

    #[test]
    fn an_endpoint_is_healthy_when_it_reads_and_no_alarm_is_raised() {
        let alarm = |alarm: i32| pb::AlarmMember { member_id: 1, alarm };
        let table = [
            (HealthProbe::Read(vec![]), ""),
            (HealthProbe::Read(vec![alarm(1), alarm(2), alarm(7)]), "Active Alarm(s): NOSPACE CORRUPT UNKNOWN "),
            (HealthProbe::NoAlarmList, "Unable to fetch the alarm list"),
            (HealthProbe::Failed(Error::status(Code::Unavailable, text::NO_LEADER)), "etcdserver: no leader"),
        ];
        for (probe, error) in table {
            let found = health_of("e".to_owned(), "1ms".to_owned(), probe);
            assert_eq!((found.health, &found.error[..]), (error.is_empty(), error));
        }
    }
}
