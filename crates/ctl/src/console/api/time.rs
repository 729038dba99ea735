//! Moments, the heat map of changes, and the deletions of a period.

use bytes::Bytes;
use dolmen_admin::browse::{prefix_range, versions};
use dolmen_admin::undo::history;
use dolmen_admin::undo::points::{self, Point};
use dolmen_admin::undo::request::Target;
use dolmen_cli::moment::Moment;
use dolmen_cli::shell::Suggestion;
use dolmen_client::history::{self as pb, ActivityRequest};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Outcome;
use crate::console::Settings;
use crate::console::session::{Session, TIMEOUT};
use crate::console::wire::{Kind, Problem, Raw, raw};

/// Maximum number of deletions to send, the newest first.
const DELETIONS: usize = 100;

#[derive(Deserialize)]
pub struct Typed {
    /// As for `--at`.
    text: String,
    /// The browser's time zone.
    zone: String,
}

/// Finds the revision and time of a moment.
pub async fn moment(session: &Session, Typed { text, zone }: Typed) -> Outcome {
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
            history::each_key(&client, (key, Bytes::new()), pb::Moment { revision: 0, time }, drop).await?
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
    let found = points::between(&session.history().await?, &settings.layout, from, to).await?;
    let deletion = |point: &Point| {
        let (before, target) = (point.before?, point.target(&settings.layout));
        let (kind, name, is_near) = match target {
            Target::Key(key) => ("key", key.clone(), key.starts_with(&prefix.0)),
            Target::Prefix(own) => ("prefix", own.clone(), own.starts_with(&prefix.0) || prefix.0.starts_with(&own)),
            Target::Namespace(name) => ("namespace", name, true),
            Target::Crd(name) => ("crd", name, true),
            Target::All => ("prefix", Vec::new(), true),
        };
        is_near.then(|| {
            json!({
                "time": point.time,
                "before": before.to_string(),
                "keys": point.deletes,
                "whole": point.container.is_some(),
                "kind": kind,
                "name": raw(name),
            })
        })
    };
    let mut all: Vec<Value> = found.iter().rev().filter_map(deletion).collect();
    let total = all.len();
    all.truncate(DELETIONS);
    let around = Timestamp::from_millisecond(from.midpoint(to) / 1000 * 1000).map(|time| time.to_string());
    let within = format!("{}s", to.saturating_sub(from) / 2000 + 1);
    let command = Suggestion::here("etcdctl restore points").flag("around", &around.unwrap_or_default());
    Ok(json!({"deletions": all, "total": total, "command": command.flag("within", &within).to_string()}))
}
