//! `history`: shows every change of a key or a prefix in the server's history, compacted or not, and the differences
//! between two values.

mod members;
mod revisions;
mod status;

use std::time::Duration;

use bytes::Bytes;
use dolmen_admin::authors::{self, FieldManagers, with_author};
use dolmen_admin::history::purged::confirm_absence;
use dolmen_admin::history::{Filter, beginning, changes, each_key, revision_and_time};
use dolmen_admin::readable;
use dolmen_cli::json::{self, Object};
use dolmen_cli::{Call, Command, Failure, Flag, escape, humanize, note};
use dolmen_client::Client;
use dolmen_client::history::{Change, ChangesRequest, Gap, Moment};
use dolmen_ctl::commands::get::range;
use dolmen_ctl::output::{Format, write_stdout};
use dolmen_ctl::past::{self, Past};
use dolmen_kubernetes::Layout;
use dolmen_types::KeyRange;
use dolmen_undo::UndoError;
use dolmen_undo::request::{Target, detect_layout};
use dolmen_undo::source::history;
use jiff::ZonedDateTime;
use similar::TextDiff;

use super::undo::{ETCD_PREFIX, errors};
use crate::commands::authors::authors_hidden;
use crate::connect::{self, Limit, Link};

/// After this time, `--diff` settles for a diff that is correct but may be longer than necessary.
const DIFF_TIMEOUT: Duration = Duration::from_secs(5);

/// If a read takes longer, the well-known prefixes of API servers are assumed. That of a user's permissions needs a quorum.
pub(crate) const DETECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of gaps in the history (ranges of discarded versions) that are listed individually.
const MAX_LISTED_GAPS: usize = 10;

/// The command `history`.
pub static COMMAND: Command = Command {
    usage: "history [options] [key]",
    short: "Show what changed, when, and who changed it",
    long: "Shows the changes of a key or a prefix and their authors, including compacted changes.\n\n\
           On etcd, it shows the revisions since the last compaction, which have neither times nor authors.",
    example: "  dolmen history --prefix /app/ --since -1h\n  dolmen history --namespace shop\n  dolmen history /app/flags --diff 9670101 9670131",
    commands: &[&status::STATUS, &members::PURGE],
    flags: &[
        Flag::boolean("prefix", "Show all keys with this prefix"),
        Flag::text(
            "namespace",
            "",
            "Show a Kubernetes namespace and its objects; with --prefix, only those below the key; may be repeated",
        )
        .repeatable(),
        ETCD_PREFIX,
        Flag::text("since", "", "Show changes since this time or revision (rev:N, 14:03, -20m, a date and time)"),
        Flag::text("until", "", "Show changes up to this time or revision; also --at").alias("at"),
        Flag::text("author", "", "Show only changes by this user, certificate name, address, cause or field manager"),
        Flag::boolean(
            "field-managers",
            "Read the values to show Kubernetes' field managers; the default for one object and with --author",
        ),
        Flag::boolean("values", "Also print the values"),
        Flag::text(
            "diff",
            "",
            "Compare the value at this time or revision with the current one, or with a second time or revision",
        ),
    ],
    run: Some(run),
    ..Command::NEW
};

fn run(call: &Call) -> Result<(), Failure> {
    let now = ZonedDateTime::now();
    let namespaces = call.texts("namespace");
    if call.changed("namespace") && call.text("namespace").is_empty()
        || namespaces.iter().any(|name| name.is_empty() || name.contains('/') || call.changed("diff"))
    {
        return Err(Failure::bad_args("--namespace takes the name of a namespace, and cannot be combined with --diff"));
    }
    if !call.text("diff").is_empty() {
        return run_diff(call, &now);
    }
    let target = match call.args() {
        [_] if call.boolean("prefix") => Target::Prefix(call.arg_bytes(0).into()),
        [_] => Target::Keys(vec![call.arg_bytes(0).into()]),
        [] if !namespaces.is_empty() => Target::Namespaces(namespaces.iter().cloned().map(Bytes::from).collect()),
        _ => {
            return Err(Failure::bad_args("history command needs one argument as key")
                .hint("or give --namespace NAME; --prefix '' shows all keys"));
        }
    };
    let moment = |flag: &str| call.changed(flag).then(|| past::moment(flag, call.text(flag), &now)).transpose();
    let (from, to) = (moment("since")?, moment("until")?);
    if from.zip(to).is_some_and(|(from, to)| is_reversed(from, to)) {
        return Err(Failure::bad_args("--since is later than --until").hint(
            "give the earlier time or revision as --since; a time of day without a date is its most recent occurrence",
        ));
    }
    connect::run(call, Limit::IfGiven, async |link| {
        let lines = match link.printer.format() {
            Format::Simple => text,
            Format::Json => object,
            _ => return Err(link.printer.unsupported()),
        };
        let past = past::readable_past(&link).await?;
        let client = past.client.with_timeout(Some(DETECTION_TIMEOUT));
        let layout = match detect_layout(&client, target, call.text("etcd-prefix")).await {
            Err(error @ (UndoError::SeveralPrefixes(_) | UndoError::UncertainPrefix(_))) => {
                return Err(errors::failure(error));
            }
            detected => detected.unwrap_or_default(),
        };
        let (key, range_end) = keys(call, &layout);
        let view = View::of(call, &layout, &namespaces, (&key, &range_end));
        let keys_only = !view.values && !view.field_managers;
        let request = ChangesRequest { key: key.into(), range_end: range_end.into(), from, to, keys_only };
        show(&link, &past, request, view, lines).await
    })
}

/// The range to read.
fn keys(call: &Call, layout: &Layout) -> (Vec<u8>, Vec<u8>) {
    if !call.args().is_empty() {
        return range(call.arg_bytes(0), None, call.boolean("prefix"), false);
    }
    // Requesting a single range that spans all prefixes returns the changes in revision order.
    let (starts, ends): (Vec<_>, Vec<_>) = layout.ranges().into_iter().unzip();
    (starts.into_iter().min().unwrap_or_default().into(), ends.into_iter().max().unwrap_or_default().into())
}

/// Whether keys with this prefix can be Kubernetes objects.
fn may_have_objects(layout: &Layout, prefix: &[u8]) -> bool {
    layout.ranges().iter().any(|(root, _)| root.starts_with(prefix) || prefix.starts_with(root))
}

/// Which changes `history` prints, and which details of each.
#[derive(Clone, Copy)]
struct View<'a> {
    values: bool,
    field_managers: bool,
    author: Option<&'a str>,
    has_objects: bool,
    layout: &'a Layout,
    /// If there are any, only their objects are shown.
    namespaces: &'a [String],
}

impl<'a> View<'a> {
    fn of(call: &'a Call, layout: &'a Layout, namespaces: &'a [String], (key, range_end): (&[u8], &[u8])) -> Self {
        let is_object = range_end.is_empty() && layout.name(key).is_some();
        let author = Some(call.text("author")).filter(|author| !author.is_empty());
        let has_objects = is_object || !range_end.is_empty() && may_have_objects(layout, &call.arg_bytes(0));
        let by_default = is_object || has_objects && author.is_some();
        Self {
            values: call.boolean("values"),
            field_managers: if call.changed("field-managers") { call.boolean("field-managers") } else { by_default },
            author,
            has_objects,
            layout,
            namespaces,
        }
    }

    fn includes(&self, key: &[u8]) -> bool {
        let namespace = self.layout.name(key).and_then(|it| it.namespace);
        self.namespaces.is_empty() || self.namespaces.iter().any(|wanted| namespace == Some(wanted.as_bytes()))
    }
}

/// A change with what is known of its origin.
#[derive(Default)]
struct Row {
    change: Change,
    is_author_hidden: bool,
    field_manager: Option<String>,
    audit_filter: Option<String>,
    may_be_behind: bool,
}

impl Row {
    fn is_by(&self, wanted: &str) -> bool {
        let suffix = self.field_manager.as_ref().map(|manager| format!(" (field manager {})", escape::name(manager)));
        let wanted = suffix.and_then(|suffix| wanted.strip_suffix(&suffix)).unwrap_or(wanted);
        self.field_manager.as_deref() == Some(wanted) || authors::matches(self.change.author.as_ref(), wanted)
    }
}

/// Whether a period of two times or two revisions ends before it begins. `rev:N+1` to `rev:N` is merely empty.
fn is_reversed(from: Moment, to: Moment) -> bool {
    match (from.revision, to.revision) {
        (0, 0) => from.time > to.time,
        (0, _) | (_, 0) => false,
        (first, last) => first - 1 > last,
    }
}

/// Prints the changes of a request with `lines`.
async fn show(
    link: &Link,
    past: &Past,
    request: ChangesRequest,
    view: View<'_>,
    lines: fn(&Row, bool) -> String,
) -> Result<(), Failure> {
    let Some(coverage) = &past.coverage else { return revisions::show(link, past, request, view, lines).await };
    let first = beginning(coverage);
    // The server refuses a time before its history, but returns an empty result for such a revision, so check that
    // here.
    if let Some(to) = request.to.filter(|to| (1..first.revision).contains(&to.revision)) {
        let begins = revision_and_time(first);
        let text = format!("revision {} is before the server's history, which begins at {begins}", to.revision);
        return Err(Failure::error(text).hint("a backup may have the older changes"));
    }
    let (one_key, mut is_empty) = (request.range_end.is_empty(), true);
    let all = request.from.is_none_or(|from| from.revision == 0 && from.time < first.time);
    let Moment { revision: from, time: since } = request.from.unwrap_or_default();
    let keys = KeyRange::parse(request.key.clone(), request.range_end.clone());
    let key_contains = if let [name] = view.namespaces { format!("/{name}").into() } else { Bytes::new() };
    let filter = Filter { key_contains, ..Filter::default() };
    let mut pages = changes(&past.client, request, filter).await.map_err(|error| past::refused(&error))?;
    let (mut named, mut gaps) = (Vec::new(), 0);
    let (mut managers, mut last_filter) = (FieldManagers::default(), None);
    while let Some(page) = pages.next().await {
        let mut page = page.map_err(|error| past::refused(&error))?;
        page.changes.retain(|change| change.kv.as_ref().is_none_or(|kv| view.includes(&kv.key)));
        // A gap with `after == 0` applies to a whole prefix, not to one key.
        page.gaps.retain(|gap| gap.after == 0 || view.includes(&gap.key));
        if page.authors_hidden && view.author.is_some() {
            return Err(authors_hidden());
        }
        let rows = page.changes.into_iter().map(|change| Row {
            is_author_hidden: page.authors_hidden,
            field_manager: view.field_managers.then(|| managers.observe(&change)).flatten(),
            audit_filter: authors::audit_filter_of(view.layout, &change),
            may_be_behind: past.may_be_behind,
            change,
        });
        let rows = rows.filter(|row| !history::is_before(&row.change, since));
        let rows: Vec<Row> = rows.filter(|row| view.author.is_none_or(|wanted| row.is_by(wanted))).collect();
        last_filter = rows.iter().rev().find_map(|row| row.audit_filter.clone()).or(last_filter);
        is_empty &= rows.is_empty() && page.gaps.is_empty();
        gaps += page.gaps.len();
        named.extend(page.gaps.iter().take(MAX_LISTED_GAPS - named.len()).map(thinned));
        let shown: String = rows.iter().map(|row| lines(row, view.values)).collect();
        // A pager may block the write for long. This thread must go on reading and answering the connection's pings.
        tokio::task::spawn_blocking(move || write_stdout(shown.as_bytes())).await.map_err(Failure::error)??;
    }
    let others = gaps - named.len();
    named.into_iter().for_each(note);
    if others > 0 {
        note(format!("(and {others} more gaps like these)"));
    }
    // A purge can remove a deletion of its own revision, so those at the first listed revision count too.
    past::warn_of_purges(&past.client, coverage, &keys, from.max(first.revision) - 1, "changes").await?;
    if is_empty && link.printer.format() == Format::Simple {
        let more = if one_key { "; --prefix includes all keys that begin with this one" } else { "" };
        note(format!("(no changes{})", if view.author.is_some() { " by this author" } else { more }));
        if view.author.is_some() && view.has_objects {
            note(
                "hint: Kubernetes' users are only in its audit log; without --author, this command prints a search for the last deletion",
            );
        }
    }
    if let Some(filter) = last_filter.filter(|_| link.printer.format() == Format::Simple) {
        note("To find who requested the last deletion, search Kubernetes' audit log:");
        note(format!("  {}", authors::audit_command(&filter)));
    }
    if all && first.revision > 1 {
        note(format!("(the server's history begins at {})", revision_and_time(first)));
    }
    Ok(())
}

fn thinned(Gap { key, after, before }: &Gap) -> String {
    if *after == 0 {
        let key = escape::name(key);
        return format!("({key}: Events and controllers' pods deleted before revision {before} were thinned out)");
    }
    let key = escape::name(key);
    format!(
        "(the versions of {key} between revisions {after} and {before} were thinned out, or are missing on this member)"
    )
}

/// `--diff FROM [TO]`: shows the differences between two values of a key by line.
fn run_diff(call: &Call, now: &ZonedDateTime) -> Result<(), Failure> {
    // Plain numbers are revisions, as in the list of changes.
    let moment = |word: &str| match word.parse() {
        Ok(revision) if revision > 0 => Ok(Moment { revision, time: 0 }),
        _ => past::moment("diff", word, now),
    };
    let (from, to) = match call.args() {
        [_] => (moment(call.text("diff"))?, Moment::default()),
        [_, to] => (moment(call.text("diff"))?, moment(to)?),
        _ => return Err(Failure::bad_args("history --diff needs a key, and takes at most two times or revisions")),
    };
    if let Some(flag) =
        ["prefix", "since", "until", "values", "author", "field-managers"].iter().find(|flag| call.changed(flag))
    {
        return Err(Failure::bad_args(format!("`--diff` and `--{flag}` cannot be set at the same time, choose one")));
    }
    connect::run(call, Limit::IfGiven, async |link| {
        let Past { client, coverage, may_be_behind } = past::readable_past(&link).await?;
        let read = async |at| match coverage {
            Some(_) => value_at(&client, call.arg_bytes(0), at).await,
            None => revisions::value_at(&client, call.arg_bytes(0), at).await,
        };
        let (from, before) = read(from).await?;
        let (to, after) = read(to).await?;
        let named = |at: Moment| format!("revision {} {}", at.revision, past::shown(at.time));
        let (old, new) = (readable::text(&before), readable::text(&after));
        if old == new && before != after {
            note("(the stored values differ, but only in their encoding or in metadata.managedFields)");
        }
        let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&old, &new);
        let diff = diff.unified_diff().header(&named(from), &named(to)).missing_newline_hint(false).to_string();
        match link.printer.format() {
            Format::Simple => write_stdout(diff.as_bytes()),
            Format::Json => {
                let object = Object::new().int("from", from.revision).int("to", to.revision).text("diff", &diff);
                write_stdout((object.boolean_or_none("may_be_behind", may_be_behind).end() + "\n").as_bytes())
            }
            _ => Err(link.printer.unsupported()),
        }
    })
}

/// The value of a key at a moment; empty if it did not exist.
async fn value_at(client: &Client, key: Vec<u8>, at: Moment) -> Result<(Moment, Bytes), Failure> {
    let (key, mut value) = (Bytes::from(key), None);
    let read = each_key(client, (key.clone(), Bytes::new()), at, |kv| value = Some(kv.value));
    let at = read.await.map_err(past::failure)?;
    if value.is_none() {
        confirm_absence(client, &key, at.revision).await.map_err(|error| past::refused(&error))?;
    }
    Ok((at, value.unwrap_or_default()))
}

/// `9670131  2026-12-20 14:03:11  deleted  ada@10.0.0.7  /registry/...`
fn text(Row { change, is_author_hidden, field_manager, .. }: &Row, values: bool) -> String {
    let kv = change.kv.clone().unwrap_or_default();
    let time = past::shown(change.time);
    let what = if change.deleted {
        "deleted".to_owned()
    } else if kv.create_revision == kv.mod_revision {
        format!("created, {}", humanize::count(change.value_size, "byte"))
    } else {
        format!("version {}, {}", kv.version, humanize::count(change.value_size, "byte"))
    };
    let key = escape::name(&kv.key);
    let author = if *is_author_hidden { "hidden".to_owned() } else { authors::describe(change.author.as_ref()) };
    let author = match field_manager {
        Some(manager) => format!("{author} (field manager {})", escape::name(manager)),
        None => author,
    };
    let mut line = format!("{:<10} {time:<19}  {what:<24} {author:<23}  {key}\n", kv.mod_revision);
    if values && !change.deleted {
        line.push_str(&escape::name(&kv.value));
        line.push('\n');
    }
    line
}

/// One object per line, so that a long history can be processed as a stream.
fn object(Row { change, field_manager, audit_filter, may_be_behind, .. }: &Row, values: bool) -> String {
    let kv = change.kv.clone().unwrap_or_default();
    let object = Object::new()
        .int("revision", kv.mod_revision)
        .int_or_none("time_unix_millis", change.time)
        .raw("key", &json::bytes(&kv.key))
        .boolean("deleted", change.deleted)
        .int_or_none("create_revision", kv.create_revision)
        .int_or_none("version", kv.version)
        .int("value_size", change.value_size)
        .text_or_none("field_manager", field_manager.as_deref().unwrap_or_default())
        .text_or_none("audit_filter", audit_filter.as_deref().unwrap_or_default())
        .boolean_or_none("may_be_behind", *may_be_behind);
    let object = with_author(object, change.author.as_ref());
    let object = if values && !change.deleted { object.bytes("value", &kv.value) } else { object };
    object.end() + "\n"
}

#[cfg(test)]
mod tests {
    use dolmen_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn a_prefix_above_or_below_that_of_kubernetes_may_have_objects() {
        assert_eq!(
            ["", "/reg", "/registry/pods/", "/app/"].map(|it| may_have_objects(&Layout::default(), it.as_bytes())),
            [true, true, true, false]
        );
    }

    #[test]
    fn a_change_is_formatted_as_one_line() {
        let kv =
            KeyValue { key: "k".into(), value: "v".into(), create_revision: 5, mod_revision: 7, version: 3, lease: 0 };
        let change = Row { change: Change { kv: Some(kv), value_size: 1, ..Change::default() }, ..Row::default() };
        assert_eq!(
            text(&change, true),
            "7                               version 3, 1 byte        unknown                  k\nv\n"
        );
        let gone = KeyValue { key: "k".into(), mod_revision: 9, ..KeyValue::default() };
        let gone = Change { kv: Some(gone), deleted: true, ..Change::default() };
        let gone = Row { change: gone, is_author_hidden: true, ..Row::default() };
        assert_eq!(
            text(&gone, true),
            "9                               deleted                  hidden                   k\n"
        );
        assert_eq!(object(&gone, false), "{\"revision\":9,\"key\":\"aw==\",\"deleted\":true,\"value_size\":0}\n");
    }
}
