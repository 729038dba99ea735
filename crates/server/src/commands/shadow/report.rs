//! `dolmen shadow report`.

use dolmen_admin::hints;
use dolmen_cli::{Args, Call, Command, Failure, escape, golang, humanize, moment, table};
use dolmen_client::Code;
use dolmen_ctl::output::say;
use dolmen_proto::dolmen::v1::{ShadowDifference, ShadowEndpoint, ShadowReport};

use crate::connect::{self, Limit};

pub(super) static COMMAND: Command = Command {
    usage: "report",
    short: "Show what a shadow has compared with etcd, and every difference",
    long: "Shows what this machine's shadow has compared with etcd, every difference, and the memory and store size of both.\n\
           Takes etcdctl's flags and ETCDCTL_ variables, including -w json. Exits with 1 if there is a difference, if comparisons\n\
           fail or have not begun, if backups fail, or if the shadow does not follow etcd or was promoted.",
    example: "  dolmen shadow report\n  dolmen shadow report --endpoints 10.0.0.9:12379   # on another machine",
    args: Args::None,
    run: Some(run),
    ..Command::NEW
};

const NO_SHADOW: &str = "check that the shadow runs, or give its client URL as --endpoints; its default port is 12379";

fn run(call: &Call) -> Result<(), Failure> {
    connect::block_on(async {
        let link = connect::options(call).await?.link(Limit::Command).await?;
        let report = match link.client.inspect_describe().await {
            Err(error) if error.code() == Code::Unimplemented => None,
            Err(error) if error.connection().is_some() => return Err(hints::failure(&error).hint(NO_SHADOW)),
            described => described.map_err(|error| hints::failure(&error))?.shadow,
        };
        let report = report.ok_or_else(|| Failure::error("this endpoint is no shadow").hint(NO_SHADOW))?;
        let problems = dolmen_admin::shadow::report::problems(&link.client, &report).await;
        match call.environment(&[])?.text("write-out") {
            "json" => say(dolmen_admin::shadow::report::json(&report, &problems))?,
            "simple" | "table" => say(text(&report).trim_end())?,
            _ => return Err(Failure::bad_feature("shadow report supports the output formats simple, table and json")),
        }
        if problems.is_empty() { Ok(()) } else { Err(Failure::error(escape::lines(problems).trim_end())) }
    })
}

fn text(report: &ShadowReport) -> String {
    let ShadowReport { first_time, last_time, rounds, revision, hashes, keys, events, .. } = *report;
    let size = |bytes: i64| if bytes > 0 { humanize::bytes(bytes.unsigned_abs()) } else { "-".to_owned() };
    let mut lines = Vec::new();
    if rounds > 0 {
        let period =
            golang::format_duration((last_time.saturating_sub(first_time) / 1000).saturating_mul(1_000_000_000));
        lines.push(format!("Period:      {period}, until {} (revision {revision})", moment::shown(last_time)));
    }
    let hashes = if report.is_client { String::new() } else { format!("{hashes} hashes, ") };
    let bytes = humanize::bytes(report.bytes.unsigned_abs());
    let keys = humanize::count(keys, "key");
    let events = humanize::count(events, "watch event");
    let rounds = humanize::count(rounds, "round");
    lines.push(format!("Compared:    {hashes}{keys} and {events} ({bytes}) in {rounds}"));
    lines.push(format!("Differences: {}", report.differences.len()));
    for ShadowDifference { kind, endpoint, key, revision, time, etcd, shadow } in &report.differences {
        let key = if key.is_empty() { String::new() } else { format!(" {}", escape::name(key)) };
        lines.push(format!("  {kind}{key}, at revision {revision}, {}", moment::shown(*time)));
        lines.extend([format!("    {endpoint}: {etcd}"), format!("    shadow: {shadow}")]);
    }
    lines.extend(dolmen_admin::shadow::report::notes(report));
    let row = |it: &ShadowEndpoint| {
        let sizes = [it.memory_bytes, it.store_bytes, it.history_bytes].map(size);
        [escape::line(&it.endpoint), escape::line(&it.version)].into_iter().chain(sizes).collect()
    };
    let rows: Vec<_> = report.endpoints.iter().map(row).collect();
    let table = table::draw(&["endpoint", "version", "memory", "store", "history"], &rows);
    format!("{}\n{table}", escape::lines(lines).trim_end())
}
