//! A shadow's report, as the command line and the console show it.

use dolmen_cli::escape;
use dolmen_client::{Client, Code};
use dolmen_proto::dolmen::v1::{BackupStatusRequest, Gap, ShadowReport};
use serde_json::{Value, json};

/// What needs the operator's attention, as sentences.
pub async fn problems(shadow: &Client, report: &ShadowReport) -> Vec<String> {
    let cut_off = format!("The shadow does not follow etcd: {}", report.follow_error);
    let general = [
        (!report.follow_error.is_empty(), &*cut_off),
        (
            report.promoted,
            "The shadow was promoted, and counts towards the quorum. Remove it with `dolmen shadow leave`.",
        ),
        (!report.differences.is_empty(), "The shadow and etcd have answered differently."),
        (report.unlisted_differences > 0, "The shadow's log has more differences than the report can hold."),
        (report.rounds == 0, "No round of comparisons is complete yet."),
    ];
    // The first endpoint is the shadow's own.
    let failed = report.endpoints.iter().enumerate().filter(|(_, it)| !it.error.is_empty()).map(|(at, it)| match at {
        0 => format!("The shadow has a problem: {}", it.error),
        _ => format!("etcd at {} did not answer the last comparison: {}", it.endpoint, it.error),
    });
    let general = general.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned());
    let own: Vec<String> = general.chain(failed).collect();
    if !report.follow_error.is_empty() {
        // Backups fail for the same reason.
        return own;
    }
    [own, backup_problems(shadow).await].concat()
}

/// What the operator should know, although nothing is wrong.
pub fn notes(report: &ShadowReport) -> Vec<String> {
    let gaps = report.gaps.iter().map(|Gap { after, before, .. }| {
        format!(
            "Gap: the changes after revision {after} up to {before} were missed. Deleted keys are kept as last seen."
        )
    });
    let earlier = report.earlier_timelines.iter();
    let earlier = earlier.map(|dir| format!("etcd was restored or replaced. The history before that is in {dir}."));
    let passwords = report.lacks_passwords.then(|| "The shadow and its backups lack passwords of etcd's users.".into());
    gaps.chain(earlier).chain(passwords).collect()
}

async fn backup_problems(shadow: &Client) -> Vec<String> {
    let repositories = match shadow.backup_status(BackupStatusRequest {}).await {
        Ok(status) => status.repositories,
        // The shadow has no backup repository.
        Err(error) if error.code() == Code::FailedPrecondition => Vec::new(),
        Err(error) => return vec![format!("The state of the backups is unknown: {error}")],
    };
    let failed = repositories.into_iter().filter_map(|it| {
        let errors = [it.error, it.archive.unwrap_or_default().error, it.drill_error, it.damage];
        let error = errors.into_iter().find(|error| !error.is_empty())?;
        Some(format!("The backups in {} need attention: {error}", it.url))
    });
    failed.collect()
}

/// The report with its [`problems`]. Keys are escaped for display; revisions are strings, because they may exceed 2^53.
pub fn json(report: &ShadowReport, problems: &[String]) -> Value {
    let differences = report.differences.iter().map(|it| {
        json!({
            "kind": it.kind,
            "endpoint": it.endpoint,
            "key": (!it.key.is_empty()).then(|| escape::name(&it.key)),
            "revision": it.revision.to_string(),
            "time": it.time,
            "etcd": it.etcd,
            "shadow": it.shadow,
        })
    });
    let endpoints = report.endpoints.iter().map(|it| {
        json!({
            "endpoint": it.endpoint,
            "version": it.version,
            "memory_bytes": it.memory_bytes,
            "store_bytes": it.store_bytes,
            "history_bytes": it.history_bytes,
        })
    });
    let gaps = report.gaps.iter().map(|it| json!({"after": it.after.to_string(), "before": it.before.to_string()}));
    json!({
        "first_time": report.first_time,
        "last_time": report.last_time,
        "rounds": report.rounds,
        "revision": report.revision.to_string(),
        "hashes": report.hashes,
        "keys": report.keys,
        "events": report.events,
        "bytes": report.bytes,
        "differences": differences.collect::<Value>(),
        "endpoints": endpoints.collect::<Value>(),
        "problems": problems,
        "notes": notes(report),
        "mode": if report.is_client { "client" } else { "learner" },
        "gaps": gaps.collect::<Value>(),
        "earlier_timelines": report.earlier_timelines,
        "lacks_passwords": report.lacks_passwords,
    })
}
