//! API calls that convert between times and revisions, count changes for the heat map, and list deletions.

use bytes::Bytes;
use dolmen_admin::authors::RevisionAuthors;
use dolmen_admin::browse::{prefix_range, versions};
use dolmen_admin::history::each_key;
use dolmen_cli::moment::Moment;
use dolmen_cli::shell::Suggestion;
use dolmen_client::history::{self as pb, ActivityRequest};
use dolmen_kubernetes::Layout;
use dolmen_undo::deletion::{Deletion, Subject};
use dolmen_undo::find::finder;
use dolmen_undo::request::{Target, detect_layout};
use dolmen_undo::text::deletions;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use crate::Settings;
use crate::session::{Session, TIMEOUT};
use crate::wire::{Kind, Problem, Raw, raw};

/// Maximum number of deletions to send, the significant ones first.
const MAX_DELETIONS: usize = 100;

#[derive(Deserialize)]
pub struct MomentParams {
    /// A time or revision, in the syntax of `--at`.
    text: String,
    /// The browser's time zone.
    zone: String,
}

/// Resolves the time or revision that the user typed, and returns both the revision and its time.
pub async fn moment(session: &Session, MomentParams { text, zone }: MomentParams) -> Outcome {
    // With an unknown zone, a time of day cannot be read.
    let (zone, is_relative) = (TimeZone::get(&zone), text.starts_with('-') || text.starts_with("rev:"));
    let zone = zone.or_else(|_| {
        let unknown = Problem::new(Kind::Failed, "the console does not know your time zone: write -20m or rev:N");
        is_relative.then_some(TimeZone::UTC).ok_or(unknown)
    })?;
    let at = match Moment::read_past("at", &text, &Timestamp::now().to_zoned_datetime(zone))? {
        Moment::Revision(revision) => {
            let client = session.client_at(revision).await?.with_timeout(Some(TIMEOUT));
            let newest = client.status().await?.header.unwrap_or_default().revision;
            if revision > newest {
                return Err(Problem::new(Kind::Failed, format!("the newest revision is {newest}")));
            }
            pb::Moment { revision, time: versions::time_of(&client, revision).await.unwrap_or(0) }
        }
        Moment::Time(time) => {
            let (client, readable) = (session.history().await?, session.readable().await.clip(&prefix_range(b"")));
            let key = readable.first().map_or(Bytes::from_static(&[0]), |(start, _)| start.clone());
            each_key(&client, (key, Bytes::new()), pb::Moment { revision: 0, time }, drop).await?
        }
    };
    Ok(json!({"revision": at.revision.to_string(), "time": at.time}))
}

/// Milliseconds since 1970.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Period {
    prefix: Raw,
    from: i64,
    to: i64,
    intervals: i64,
}

pub async fn activity(session: &Session, Period { prefix, from, to, intervals }: Period) -> Outcome {
    let request = ActivityRequest { prefix: prefix.0, from, to, intervals, ..ActivityRequest::default() };
    let found = session.history().await?.inspect_activity(request).await?;
    let intervals = found.intervals.iter().map(|it| {
        json!({"from": it.from, "to": it.to, "first": it.first_revision.to_string(), "last": it.last_revision.to_string()})
    });
    let rows = found.rows.iter();
    let rows =
        rows.map(|it| json!({"key": raw(&it.key), "folder": it.folder, "puts": it.puts, "deletions": it.deletions}));
    Ok(
        json!({"intervals": intervals.collect::<Value>(), "rows": rows.collect::<Value>(), "truncated": found.truncated}),
    )
}

pub async fn deletions(settings: &Settings, session: &Session, Period { prefix, from, to, .. }: Period) -> Outcome {
    let client = session.history().await?;
    let layout = detect_layout(&client, Target::ANY_KEY, &settings.etcd_prefix).await.unwrap_or_default();
    let mut found = finder::list(&client, &layout, from, to).await?;
    found.deletions.retain(|deletion| deletion.members.keys().any(|key| key.starts_with(&prefix.0)));
    let authors =
        RevisionAuthors::read(&client, found.deletions.iter().take(MAX_DELETIONS).map(|it| it.id).collect()).await?;
    let row = |deletion: &Deletion| {
        let (kind, name) = subject(&layout, deletion);
        json!({
            "id": deletion.id.to_string(),
            "time": deletion.time,
            "author": authors.describe(deletion.id),
            "before": (deletion.id - 1).to_string(),
            "keys": deletion.keys(),
            "missing": deletion.missing(),
            "terminating": deletion.terminating(),
            "significant": deletion.is_significant(),
            "whole": matches!(deletion.subject, Subject::Container(_)),
            "kind": kind,
            "name": raw(name),
        })
    };
    let (all, total): (Value, _) =
        (found.deletions.iter().take(MAX_DELETIONS).map(row).collect(), found.deletions.len());
    let around = Timestamp::from_millisecond(from.midpoint(to) / 1000 * 1000).map(|time| time.to_string());
    let within = format!("{}s", to.saturating_sub(from) / 2000 + 1);
    let command = Suggestion::here("dolmen restore points").flag("at", &around.unwrap_or_default());
    let (command, routine) = (command.flag("within", &within).to_string(), deletions::routine(&found));
    Ok(json!({"deletions": all, "total": total, "routine": routine, "command": command}))
}

/// The kind and name of what was deleted, or of the narrowest scope that holds it.
pub fn subject<'a>(layout: &Layout, deletion: &'a Deletion) -> (&'static str, &'a [u8]) {
    let namespace = |key: &'a Bytes| layout.name(key)?.namespace;
    let keys = || deletion.members.iter().filter(|(_, member)| !member.is_generated).map(|(key, _)| key);
    match &deletion.subject {
        Subject::Release(release) => ("release", release.as_bytes()),
        Subject::Container(key) => (
            if namespace(key).is_some() { "namespace" } else { "crd" },
            layout.name(key).map_or(&key[..], |it| it.name),
        ),
        Subject::Keys(key) if deletion.keys() == 1 => ("key", &key[..]),
        _ => match keys().next().and_then(namespace) {
            Some(first) if keys().all(|key| namespace(key) == Some(first)) => ("namespace", first),
            _ => ("prefix", deletion.common_folder()),
        },
    }
}
