//! `top`: shows which keys use the most space, and which are written most.

use dolmen_admin::browse::usage::{has_kubernetes, rate};
use dolmen_admin::browse::watchers;
use dolmen_admin::hints;
use dolmen_cli::humanize::size;
use dolmen_cli::json::{self, Object};
use dolmen_cli::{Call, Command, Failure, Flag, escape, note, table};
use dolmen_ctl::output::{Format, write_stdout};
use dolmen_proto::dolmen::v1::usage_request::Grouping;
use dolmen_proto::dolmen::v1::{KeyGroup, UsageRequest, UsageResponse};

use super::space::{columns, refused};
use crate::connect::{self, Limit};

/// The command `top`.
pub static COMMAND: Command = Command {
    usage: "top [options]",
    short: "Show which keys fill the store",
    long: "Shows which keys take the space, and which are written and watched: grouped by Kubernetes resource or namespace, or by\n\
           key prefix, the default without Kubernetes objects. WRITES/S are puts and deletions of the last minute,\n\
           WATCHERS the watches on all members. SUPERSEDED are old versions, which count for the quota until compacted.\n\
           Rows are ordered by BYTES plus SUPERSEDED.\n",
    example: "  dolmen top\n  \
              dolmen top --by namespace\n  \
              dolmen top --by prefix --depth 2",
    flags: &[
        Flag::text("by", "resource", "Group keys by resource, namespace or prefix").choices(&[
            "resource",
            "namespace",
            "prefix",
        ]),
        Flag::int("depth", "1", "With --by=prefix, the number of path segments to group by"),
        Flag::int("limit", "20", "Number of rows, largest first; 0 for all"),
    ],
    run: Some(run),
    ..Command::NEW
};

fn run(call: &Call) -> Result<(), Failure> {
    let mut by = match call.text("by") {
        "resource" => Grouping::Resource,
        "namespace" => Grouping::Namespace,
        "prefix" => Grouping::Prefix,
        _ => return Err(Failure::bad_args("--by must be resource, namespace or prefix")),
    };
    let depth = Some(call.int("depth")).filter(|depth| *depth > 0);
    let depth = depth.ok_or_else(|| Failure::bad_args("--depth must be 1 or more"))?;
    let limit = usize::try_from(call.int("limit")).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let mut headings = [call.text("by"), "keys", "bytes", "writes/s", "watchers", "superseded"];
    connect::run(call, Limit::Command, async |link| {
        if !call.changed("by") && !has_kubernetes(&link.client).await.map_err(|error| hints::failure(&error))? {
            (by, headings[0]) = (Grouping::Prefix, "prefix");
        }
        let request = UsageRequest { by: by as i32, depth };
        let mut usage = link.client.space_usage(request).await.map_err(|error| refused(&error))?;
        let view = link.view().await.and_then(|view| match &view.list_error {
            Some(error) => Err(hints::failure(error)),
            None => Ok(view),
        });
        match view {
            Ok(view) => match watchers::add_other_members(&mut usage, request, &view, link.limit).await {
                0 => {}
                uncounted => note(format!(
                    "(watchers are not counted on {uncounted} of the members: they did not respond, or run etcd)"
                )),
            },
            Err(why) => note(format!("(watchers are counted on one member only: {})", why.text().unwrap_or_default())),
        }
        usage.groups.truncate(limit);
        let text = match link.printer.format() {
            Format::Simple => columns(&headings, &rows(&usage)),
            Format::Table => table::draw(&headings, &rows(&usage)),
            Format::Json => json::list(usage.groups.iter().map(|group| object(group, usage.window).end())) + "\n",
            Format::Fields | Format::Protobuf => return Err(link.printer.unsupported()),
        };
        write_stdout(text.as_bytes())
    })
}

fn rows(usage: &UsageResponse) -> Vec<Vec<String>> {
    let row = |group: &KeyGroup| {
        let name = if group.name.is_empty() { "(others)".to_owned() } else { escape::name(&group.name) };
        let rate = rate(group, usage.window).map_or_else(|| "-".to_owned(), |rate| format!("{rate:.1}"));
        vec![
            name,
            group.keys.to_string(),
            size(group.bytes),
            rate,
            group.watchers.to_string(),
            size(group.superseded_bytes),
        ]
    };
    usage.groups.iter().map(row).collect()
}

fn object(group: &KeyGroup, window: i64) -> Object {
    let object = Object::new().text("name", &group.name).int("keys", group.keys).int("bytes", group.bytes);
    let object = match rate(group, window) {
        Some(rate) => object.float("writes_per_second", rate),
        None => object.null("writes_per_second"),
    };
    object.int("watchers", group.watchers).int("superseded_bytes", group.superseded_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_formatted_as_a_row() {
        let group = |name: &str, changes| KeyGroup {
            name: name.into(),
            keys: 2,
            bytes: 2500,
            changes,
            watchers: 3,
            superseded_bytes: 4500,
            ..KeyGroup::default()
        };
        let usage =
            UsageResponse { window: 60_000, groups: vec![group("pods", 90), group("", 0)], ..UsageResponse::default() };
        let shown = columns(&["resource", "keys", "bytes", "writes/s", "watchers", "superseded"], &rows(&usage));
        assert_eq!(
            shown,
            "RESOURCE  KEYS  BYTES   WRITES/S  WATCHERS  SUPERSEDED\n\
             pods      2     2.5 kB  1.5       3         4.5 kB\n\
             (others)  2     2.5 kB  0.0       3         4.5 kB\n"
        );
        let printed = object(&usage.groups[0], 0).end();
        assert_eq!(
            printed,
            r#"{"name":"pods","keys":2,"bytes":2500,"writes_per_second":null,"watchers":3,"superseded_bytes":4500}"#
        );
    }
}
