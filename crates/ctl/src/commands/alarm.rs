//! `alarm`: lists and clears the cluster's alarms.

use dolmen_admin::{check, hints};
use dolmen_cli::{Call, Command, Failure, note};
use dolmen_client::{Client, Error};
use dolmen_proto::etcdserverpb as pb;

use crate::connect::{self, Limit};
use crate::tool::CLUSTER_MAINTENANCE;

/// The command `alarm`.
pub static COMMAND: Command = Command {
    usage: "alarm <subcommand>",
    short: "List and clear alarms",
    group: CLUSTER_MAINTENANCE,
    commands: &[&DISARM, &LIST],
    ..Command::NEW
};

static DISARM: Command = Command { usage: "disarm", short: "Clear every alarm", run: Some(disarm), ..Command::NEW };

static LIST: Command = Command { usage: "list", short: "Show the raised alarms", run: Some(list), ..Command::NEW };

fn disarm(call: &Call) -> Result<(), Failure> {
    if !call.args().is_empty() {
        return Err(Failure::bad_args("alarm disarm command accepts no arguments"));
    }
    connect::run(call, Limit::Command, async |link| {
        let response = disarm_all(&link.client).await.map_err(|e| hints::failure(&e))?;
        link.printer.alarm(&response)
    })
}

/// Clears every alarm with a separate call. The response lists the cleared alarms; it has no header, because it
/// combines several responses.
async fn disarm_all(client: &Client) -> Result<pb::AlarmResponse, Error> {
    let mut all = pb::AlarmResponse::default();
    for alarm in client.alarms().await?.alarms {
        all.alarms.extend(client.disarm(&alarm).await?.alarms);
    }
    Ok(all)
}

fn list(call: &Call) -> Result<(), Failure> {
    if !call.args().is_empty() {
        return Err(Failure::bad_args("alarm list command accepts no arguments"));
    }
    connect::run(call, Limit::Command, async |link| {
        let response = link.client.alarms().await.map_err(|e| hints::failure(&e))?;
        link.printer.alarm(&response)?;
        let member = if response.alarms.is_empty() { None } else { link.client.status().await.ok() };
        for hint in explain(&response.alarms, member.as_ref()) {
            note(format!("hint: {hint}"));
        }
        Ok(())
    })
}

/// Explains why these alarms are raised, and how to resolve them. `member`: the status of one member.
fn explain(alarms: &[pb::AlarmMember], member: Option<&pb::StatusResponse>) -> Vec<String> {
    check::alarms(alarms, member).into_iter().flat_map(hints::advice).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_distinguished_from_a_full_quota() {
        let alarm = |alarm: pb::AlarmType| pb::AlarmMember { member_id: 1, alarm: alarm as i32 };
        let full = pb::StatusResponse { db_size_in_use: 9, db_size_quota: 8, ..Default::default() };
        let disk = pb::StatusResponse { errors: vec!["the disk of this member is nearly full".into()], ..full.clone() };
        let nospace = [alarm(pb::AlarmType::Nospace)];
        assert!(explain(&nospace, Some(&full))[0].contains("9 bytes in use of 8"));
        assert_eq!(explain(&nospace, Some(&disk))[0], "NOSPACE: the disk of this member is nearly full");
        assert_eq!(explain(&[alarm(pb::AlarmType::Corrupt)], None).len(), 1);
        assert!(explain(&[], Some(&disk)).is_empty());
    }
}
