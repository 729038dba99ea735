//! `restore points`: shows when keys were changed and deleted, to find the moment to restore.

use dolmen_admin::undo::history::beginning;
use dolmen_admin::undo::layout::Layout;
use dolmen_admin::undo::points::{self, Point};
use dolmen_cli::json::{self, Object};
use dolmen_cli::{Args, Call, Command, Failure, Flag, ValueKind, escape, note};
use dolmen_client::history::{CoverageResponse, Moment};
use jiff::ZonedDateTime;

use super::undo::ETCD_PREFIX;
use crate::connect::{self, Limit};
use crate::output::{Format, write_stdout};
use crate::past;
use crate::tool::KV;
use crate::undo;

/// The command `restore`.
pub static COMMAND: Command = Command {
    usage: "restore <subcommand>",
    short: "Restore related commands",
    group: KV,
    // Hidden, because etcdctl does not have it and the help texts are compared.
    hidden: true,
    commands: &[&POINTS],
    ..Command::NEW
};

/// The command `restore points`.
static POINTS: Command = Command {
    usage: "points [options]",
    short: "Shows changes over time and the revision before each deletion",
    flags: &[
        Flag::text("around", "", "Time to look at (14:03, 14:03:11, -20m, a date and time); default: now"),
        Flag::new("within", ValueKind::OwnDuration, "10m", "Period to show before and after that time"),
        ETCD_PREFIX,
    ],
    args: Args::None,
    run: Some(run),
    ..Command::NEW
};

fn text(point: &Point) -> String {
    let Point { revision, puts, deletes, .. } = point;
    let what = match &point.container {
        Some(key) => format!("deletion of {}", escape::name(key)),
        None if point.is_mass_delete() => "mass delete".to_owned(),
        None => "deletion".to_owned(),
    };
    let hint = point.before.map_or_else(String::new, |before| format!("  <- {what}; before it: --at rev:{before}"));
    let (time, folder) = (past::shown(point.time), escape::name(point.most_changed()));
    format!("{time:<19}  {revision:<10}  {puts:>7}  {deletes:>7}  {folder}{hint}\n")
}

fn object(point: &Point) -> String {
    let object = Object::new()
        .int_or_none("time_unix_millis", point.time)
        .int("revision", point.revision)
        .uint("puts", point.puts as u64)
        .uint("deletes", point.deletes as u64)
        .raw("most_changed", &json::text_of_bytes(point.most_changed()))
        .boolean("mass_delete", point.is_mass_delete())
        .int_or_none("revision_before", point.before.unwrap_or(0));
    match &point.container {
        Some(key) => object.raw("deleted", &json::text_of_bytes(key)).end() + "\n",
        None => object.end() + "\n",
    }
}

fn run(call: &Call) -> Result<(), Failure> {
    let now = ZonedDateTime::now();
    let around = match call.text("around") {
        "" => now.timestamp().as_millisecond(),
        word => match past::moment("around", word, &now)? {
            Moment { revision: 0, time } => time,
            _ => return Err(Failure::bad_args("`--around` takes a time")),
        },
    };
    let within = call.duration("within") / 1_000_000;
    if within <= 0 {
        return Err(Failure::bad_args("`--within` must be above 0"));
    }
    let (layout, from, to) =
        (Layout::of(call.text("etcd-prefix")), around.saturating_sub(within), around.saturating_add(within));
    connect::run(call, Limit::IfGiven, async |link| {
        let lines = match link.printer.format() {
            Format::Simple => text,
            Format::Json => object,
            _ => return Err(link.printer.unsupported()),
        };
        let (client, coverage) = past::history_source(&link).await?;
        let points = points::between(&client, &layout, from, to).await.map_err(undo::failure)?;
        let mut shown: String = points.iter().map(lines).collect();
        let omissions: Vec<String> = omissions(&coverage, from).collect();
        if link.printer.format() == Format::Simple {
            let head = match (shown.is_empty(), omissions.is_empty()) {
                (false, _) => HEAD,
                (true, true) => "Nothing was changed.\n",
                (true, false) => "No changes are recorded for this period.\n",
            };
            shown.insert_str(0, head);
        }
        write_stdout(shown.as_bytes())?;
        omissions.into_iter().for_each(note);
        Ok(())
    })
}

/// Says what the history lacks of a period that begins at the time `from`.
fn omissions(coverage: &CoverageResponse, from: i64) -> impl Iterator<Item = String> {
    let before = move |moment: Moment, what: &str| {
        let is_reached = moment.revision > 1 && (from < moment.time || moment.time == 0);
        is_reached.then(|| format!("(before {}, {what})", past::revision_and_time(moment)))
    };
    let complete = coverage.thinned_from.and(coverage.first);
    let thinned = complete.and_then(|first| before(first, "keys that changed often had more puts than are counted"));
    before(beginning(coverage), "there is no history, so no changes are shown").into_iter().chain(thinned)
}

const HEAD: &str = "TIME                 REVISION       PUTS  DELETES  MOST CHANGED\n";
