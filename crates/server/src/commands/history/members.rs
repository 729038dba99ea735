//! `history status` and `history purge`: show the history kept by each member, and remove keys from all of them.

use std::time::Duration;

use bytes::Bytes;
use dolmen_admin::cluster::view::{Server, cause, is_same_address};
use dolmen_admin::history::sources::{HistorySource, history_sources};
use dolmen_admin::history::{beginning, copy_progress};
use dolmen_admin::shadow::membership::is_at_shadow;
use dolmen_cli::humanize::{self, size};
use dolmen_cli::json::{self, Object};
use dolmen_cli::{Call, Command, Failure, Flag, escape, note, table};
use dolmen_client::history::CoverageResponse;
use dolmen_client::{Code, Error, text};
use dolmen_ctl::commands::get::range;
use dolmen_ctl::output::{Format, write_stdout};
use dolmen_ctl::past;
use dolmen_undo::purge::{Superseded, has_forgotten};

use crate::commands::space::{columns, member_label};
use crate::commands::undo::errors as undo_errors;
use crate::connect::{self, Limit, Link};

/// The command `history status`.
pub static STATUS: Command = Command {
    usage: "status",
    short: "Shows how far back each member's history reaches",
    long: "Shows how far back each member's history reaches.\n\n\
           All members are asked, not only the endpoints. A new member needs some time to copy the history.\n\
           Before EVERY VERSION SINCE, keys that changed often lack intermediate versions.\n",
    // Hidden subcommands have to be typed in full, so that keys are not mistaken for them.
    hidden: true,
    run: Some(status),
    ..Command::NEW
};

const HEADINGS: [&str; 6] = ["endpoint", "since revision", "since", "now", "history", "every version since"];

fn status(call: &Call) -> Result<(), Failure> {
    connect::run(call, Limit::Command, async |link| {
        let (mut found, mut failed, mut learner) = (Vec::new(), None, None);
        let view = link.view().await?;
        let mut sources = history_sources(&view, link.options.command_timeout).await;
        // A member without a URL is a shadow, or has not started.
        sources.retain(|source| !source.endpoint.is_empty());
        let urls: Vec<String> = sources.iter().map(|source| source.endpoint.clone()).collect();
        let others = view.failed_endpoints.iter().filter(|it| !urls.iter().any(|url| is_same_address(url, &it.url)));
        let others = others.map(|it| HistorySource {
            endpoint: it.url.clone(),
            name: String::new(),
            answer: Err(it.error.clone()),
        });
        for HistorySource { endpoint, name, answer } in sources.into_iter().chain(others) {
            let label = member_label(&endpoint, &name, &urls);
            match answer {
                Ok((_, coverage)) => found.push(Row { endpoint, label, coverage }),
                Err(error) if error.is(text::NOT_SUPPORTED_FOR_LEARNER) => {
                    note(format!("({label} is a learner, which shows its history once it is promoted)"));
                    learner = Some(error);
                }
                Err(error) => {
                    note(format!("Failed to get the history of endpoint {label} ({})", cause(&error)));
                    failed = Some(error);
                }
            }
        }
        if let Some(error) = view.list_error {
            note(format!("Failed to list the members ({error})"));
            failed = Some(error);
        }
        if found.is_empty()
            && let Some(error) = failed.as_ref().or(learner.as_ref())
        {
            return Err(past::refused(error));
        }
        let text = match link.printer.format() {
            Format::Simple => columns(&HEADINGS, &rows(&found)),
            Format::Table => table::draw(&HEADINGS, &rows(&found)),
            Format::Json => json::list(found.iter().map(|row| object(&row.endpoint, &row.coverage).end())) + "\n",
            Format::Fields | Format::Protobuf => return Err(link.printer.unsupported()),
        };
        write_stdout(text.as_bytes())?;
        for Row { label, coverage, .. } in &found {
            if let Some(progress) = copy_progress(coverage) {
                note(format!("({label} is still copying the history: {progress})"));
            }
        }
        failed.map_or(Ok(()), |error| Err(past::refused(&error)))
    })
}

/// The history of one member.
struct Row {
    endpoint: String,
    label: String,
    coverage: CoverageResponse,
}

fn rows(found: &[Row]) -> Vec<Vec<String>> {
    let row = |Row { label, coverage, .. }: &Row| {
        let (first, last) = (beginning(coverage), coverage.last.unwrap_or_default());
        let (since, complete) = (past::shown(first.time), coverage.first.unwrap_or_default());
        vec![
            label.clone(),
            first.revision.to_string(),
            if since.is_empty() { "unknown".to_owned() } else { since },
            last.revision.to_string(),
            size(coverage.history_bytes),
            format!("rev:{} {}", complete.revision, past::shown(complete.time)).trim_end().to_owned(),
        ]
    };
    found.iter().map(row).collect()
}

fn object(endpoint: &str, coverage: &CoverageResponse) -> Object {
    let (first, last) = (coverage.first.unwrap_or_default(), coverage.last.unwrap_or_default());
    let thinned = coverage.thinned_from.unwrap_or_default();
    let member = coverage.header.as_ref().map_or(0, |header| header.member_id);
    let object = Object::new()
        .text("endpoint", endpoint)
        .raw("member_id", &member.to_string())
        .int("first_revision", first.revision)
        .int_or_none("first_time_unix_millis", first.time)
        .int("revision", last.revision)
        .int("history_bytes", coverage.history_bytes)
        .int_or_none("thinned_from_revision", thinned.revision)
        .int_or_none("thinned_from_time_unix_millis", thinned.time);
    let Some(copy) = coverage.copy else { return object };
    let copy = Object::new()
        .int("first_revision", copy.first_revision)
        .int("next_revision", copy.next_revision)
        .int("copied_bytes", copy.copied_bytes);
    object.raw("copy", &copy.end())
}

/// The command `history purge`.
pub static PURGE: Command = Command {
    usage: "purge [options] <key>",
    short: "Deletes the old values of a key or a prefix from all members",
    long: "Deletes the old values of a key or a prefix from all members.\n\n\
           Current values and backups are kept. The cluster is compacted up to the last change of these keys. This cannot be\n\
           undone. A member that is down purges when it returns.\n",
    hidden: true,
    flags: &[Flag::boolean("prefix", "Purge all keys with this prefix")],
    run: Some(purge),
    ..Command::NEW
};

/// Maximum number of keys listed individually.
const MAX_LISTED: usize = 20;

/// Whether a member has purged.
struct Confirmation {
    endpoint: String,
    name: String,
    /// Why it is not known to have done so.
    why: Option<String>,
}

fn purge(call: &Call) -> Result<(), Failure> {
    if call.args().len() != 1 {
        return Err(Failure::bad_args("history purge command needs one argument as key"));
    }
    let (key, range_end) = range(call.arg_bytes(0), None, call.boolean("prefix"), false);
    let keys: (Bytes, Bytes) = (key.into(), range_end.into());
    connect::run(call, Limit::IfGiven, async |link| {
        if !matches!(link.printer.format(), Format::Simple | Format::Json) {
            return Err(link.printer.unsupported());
        }
        let (source, _) = past::history_source(&link).await?;
        // Checked first: etcd would accept the journal entry and the compaction, but not the purge.
        for client in [&source, &link.client] {
            if is_at_shadow(client).await.map_err(|error| past::refused(&error))? {
                return Err(Failure::error("a shadow cannot purge its history: nothing was changed").hint(
                    "to drop all of its history, compact etcd, run `dolmen shadow leave`, and delete its data directory",
                ));
            }
        }
        let superseded = Superseded::find(&source, &keys).await.map_err(undo_errors::failure)?;
        // The members are counted even if there is nothing to purge here: one that was down may still have the values.
        if !superseded.keys.is_empty() {
            superseded.purge(&link.client, &keys).await.map_err(undo_errors::failure)?;
        }
        let (view, timeout) = (link.view().await?, link.options.command_timeout);
        let sources = history_sources(&view, timeout).await;
        let mut members = Vec::new();
        for HistorySource { endpoint, name, answer } in sources {
            let why = match answer {
                Ok(member) => confirm(&superseded, member, &keys, timeout).await.err(),
                Err(error) => Some(unconfirmed(&error)),
            };
            members.push(Confirmation { endpoint, name, why });
        }
        write_stdout(shown(&superseded, &link, &members).as_bytes())?;
        for Confirmation { endpoint, name, why } in &members {
            let place = if endpoint.is_empty() { String::new() } else { format!(" at {}", escape::line(endpoint)) };
            why.iter().for_each(|why| note(format!("{name}{place} has not confirmed the purge: {why}")));
        }
        if let Some(error) = &view.list_error {
            note(format!("Other members have not confirmed the purge, because they cannot be listed: {error}"));
        }
        let is_confirmed = view.list_error.is_none() && members.iter().all(|member| member.why.is_none());
        if is_confirmed { Ok(()) } else { Err(Failure::silent(3)) }
    })
}

/// Waits until a member has none of the values, or else says why that is not known.
async fn confirm(
    superseded: &Superseded,
    member: (Server, CoverageResponse),
    keys: &(Bytes, Bytes),
    timeout: Duration,
) -> Result<(), String> {
    let (is_done, otherwise) = if superseded.keys.is_empty() {
        let is_done = has_forgotten(member, keys, timeout).await.map_err(|error| error.to_string())?;
        (is_done, "it still has earlier values; purge again, with only this member in --endpoints")
    } else {
        let is_done = superseded.wait(member, keys, timeout).await.map_err(|error| unconfirmed(&error))?;
        (is_done, "its version does not support purging; upgrade the member, and purge again")
    };
    if is_done { Ok(()) } else { Err(otherwise.to_owned()) }
}

fn shown(superseded: &Superseded, link: &Link, members: &[Confirmation]) -> String {
    let (values, bytes) = superseded.keys.values().fold((0, 0), |sum, key| (sum.0 + key.0, sum.1 + key.1));
    if link.printer.format() == Format::Json {
        let key = |(key, (values, bytes)): (&Bytes, &(u64, u64))| {
            Object::new().bytes("key", key).uint("values", *values).uint("bytes", *bytes).end()
        };
        let member = |Confirmation { endpoint, name, why }: &Confirmation| {
            Object::new().text("endpoint", endpoint).boolean("forgotten", why.is_none()).text("member", name).end()
        };
        let object =
            Object::new().uint("values", values).uint("bytes", bytes).list("keys", superseded.keys.iter().map(key));
        return object.list("members", members.iter().map(member)).end() + "\n";
    }
    let counted = |count: u64, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let done = members.iter().filter(|member| member.why.is_none()).count();
    if superseded.keys.is_empty() && done == members.len() {
        return "Nothing to forget: the history has no earlier values of these keys.\n".to_owned();
    }
    if superseded.keys.is_empty() {
        let all = counted(members.len() as u64, "member");
        return format!("No earlier values of these keys on {done} of {all}. The others may still have some.\n");
    }
    let mut out = String::new();
    for (key, (values, bytes)) in superseded.keys.iter().take(MAX_LISTED) {
        let key = escape::name(key);
        out.push_str(&format!("- {key}  {}, {}\n", counted(*values, "value"), humanize::bytes(*bytes)));
    }
    if superseded.keys.len() > MAX_LISTED {
        out.push_str(&format!("  and {} more\n", superseded.keys.len() - MAX_LISTED));
    }
    let (values, keys) = (counted(values, "value"), counted(superseded.keys.len() as u64, "key"));
    let (bytes, all) = (humanize::bytes(bytes), counted(members.len() as u64, "member"));
    out + &format!("Forgotten: {values} of {keys}, {bytes}, by {done} of {all}.\n")
}

/// Explains the state of the purge on a member that failed to report its history.
fn unconfirmed(error: &Error) -> String {
    match error.code() {
        _ if error.is(text::NOT_SUPPORTED_FOR_LEARNER) => {
            "it is a learner, which purges like the others but cannot confirm it".to_owned()
        }
        Code::Unimplemented => {
            "it is etcd and keeps no history; run `etcdctl defrag` on it to remove compacted values from its file"
                .to_owned()
        }
        Code::Unavailable | Code::DeadlineExceeded => {
            format!("{}; to confirm, purge again when it runs and can be reached from here", cause(error))
        }
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use dolmen_client::history::Moment;

    use super::*;

    #[test]
    fn only_an_unreachable_member_can_confirm_later() {
        let learner = Error::status(Code::FailedPrecondition, text::NOT_SUPPORTED_FOR_LEARNER);
        let errors = [Error::deadline(), Error::status(Code::Unimplemented, "unknown service"), learner];
        assert_eq!(errors.map(|error| unconfirmed(&error).contains("purge again")), [true, false, false]);
    }

    #[test]
    fn a_member_is_formatted_as_a_row() {
        let coverage = |first: i64| CoverageResponse {
            first: Some(Moment { revision: first, time: 0 }),
            last: Some(Moment { revision: 9_670_131, time: 0 }),
            history_bytes: 2_100_000_000,
            ..CoverageResponse::default()
        };
        let thinned = CoverageResponse { thinned_from: Some(Moment { revision: 5, time: 0 }), ..coverage(9_662_972) };
        let row = |(endpoint, coverage): (&str, _)| Row { endpoint: endpoint.into(), label: endpoint.into(), coverage };
        let found = [("a:1", coverage(1)), ("b:22", thinned)].map(row);
        let wanted = "\
ENDPOINT  SINCE REVISION  SINCE    NOW      HISTORY  EVERY VERSION SINCE
a:1       1               unknown  9670131  2.1 GB   rev:1
b:22      5               unknown  9670131  2.1 GB   rev:9662972
";
        assert_eq!(columns(&HEADINGS, &rows(&found)), wanted);
        let json = object("a:1", &found[0].coverage).end();
        assert!(json.contains(r#""first_revision":1,"revision":9670131,"history_bytes":2100000000"#), "{json}");
    }
}
