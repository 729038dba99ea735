//! The support bundle. It is made of the observations, which hold no value, password, token or private key.

use std::fmt::Debug;
use std::io::{self, Write};

use dolmen_cli::redact::strip_user_info;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::observations::{Cluster, Member, Observed};
use super::report::Report;

pub fn write(report: &Report, cluster: &Cluster, out: impl Write) -> io::Result<()> {
    let mut bundle = json!({
        "format": 1,
        "dolmen": env!("CARGO_PKG_VERSION"),
        "time_unix_millis": cluster.now,
        "report": report,
        "members": cluster.members.iter().map(member).collect::<Vec<_>>(),
        "usage": cluster.store.as_ref().map(|store| dump(&store.usage)),
    });
    redact(&mut bundle);
    let mut compressed = GzEncoder::new(out, Compression::default());
    compressed.write_all(&serde_json::to_vec_pretty(&bundle)?)?;
    compressed.finish()?.flush()
}

fn member(member: &Member) -> Value {
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "url": member.url,
        "settings": member.settings,
        "status": dump(&member.status),
        "member_list": dump(&member.list),
        "conditions": member.conditions.as_ref().ok(),
        "describe": dump(&member.describe),
        "recent": dump(&member.recent),
        "backups": dump(&member.backups),
        "history": dump(&member.coverage),
        "metrics": member.metrics.as_ref().map_or_else(|missing| json!(missing.to_string()), |metrics| json!(**metrics)),
    })
}

/// Formats a response as human-readable text.
fn dump(response: &Observed<impl Debug>) -> String {
    response.as_ref().map_or_else(ToString::to_string, |response| format!("{response:?}"))
}

fn redact(value: &mut Value) {
    match value {
        Value::String(text) => *text = strip_user_info(text),
        Value::Array(items) => items.iter_mut().for_each(redact),
        Value::Object(fields) => fields.values_mut().for_each(redact),
        _ => {}
    }
}
