//! `quota`: limits the bytes and keys under a prefix.

use bytes::Bytes;
use dolmen_admin::hints;
use dolmen_cli::json::{self, Object};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Args, Call, Command, Failure, Flag, escape, humanize, note, table, units};
use dolmen_ctl::output::{Format, write_stdout};
use dolmen_proto::dolmen::v1::{PrefixQuota, SetQuotaRequest};

use super::space::columns;
use crate::connect::{self, Limit, Link};

/// The command `quota`.
pub static COMMAND: Command = Command {
    usage: "quota <subcommand>",
    short: "Limit the bytes and keys under a prefix",
    example: "  dolmen quota set /app/ --bytes 500MB\n  \
              dolmen quota list\n  \
              dolmen quota remove /app/",
    commands: &[&SET, &LIST, &REMOVE],
    ..Command::NEW
};

static SET: Command = Command {
    usage: "set <prefix>",
    short: "Set the quota of a prefix; a limit that is not given stays as it is",
    flags: &[
        Flag::text("bytes", "", "Limit on the size of the current keys and values, such as 500MB, or 'none'"),
        Flag::text("keys", "", "Limit on the number of keys, or 'none'"),
    ],
    args: Args::Exactly(1),
    run: Some(set),
    ..Command::NEW
};

static LIST: Command = Command {
    usage: "list",
    aliases: &["ls"],
    short: "List the quotas of prefixes, and how much of them is used",
    args: Args::None,
    run: Some(|call| connect::run(call, Limit::Command, async |link| show(&link, &quotas(&link).await?))),
    ..Command::NEW
};

static REMOVE: Command = Command {
    usage: "remove <prefix>",
    aliases: &["rm"],
    short: "Remove the quota of a prefix; its keys stay",
    args: Args::Exactly(1),
    run: Some(remove),
    ..Command::NEW
};

const HEADINGS: [&str; 5] = ["prefix", "bytes", "max bytes", "keys", "max keys"];

/// The value of a limit's flag, if it is given; 0 for `none`.
fn limit(call: &Call, name: &str, parse: impl Fn(&str) -> Result<u64, String>) -> Result<Option<u64>, Failure> {
    match call.text(name) {
        _ if !call.changed(name) => Ok(None),
        "none" => Ok(Some(0)),
        text => match parse(text) {
            Ok(0) => Err(Failure::bad_args(format!(
                "--{name}=0 is ambiguous: use --{name}=none for no limit, or --bytes=1 to stop all growth"
            ))),
            Ok(limit) => Ok(Some(limit)),
            Err(error) => Err(Failure::bad_args(format!("invalid --{name} {text:?}: {error}"))),
        },
    }
}

fn set(call: &Call) -> Result<(), Failure> {
    let prefix = Bytes::from(call.arg_bytes(0));
    let bytes = limit(call, "bytes", |text| units::parse_size(text).map_err(|error| error.to_string()))?;
    let keys = limit(call, "keys", |text| text.parse().map_err(|_| "expected a whole number, or 'none'".to_owned()))?;
    if bytes.or(keys).is_none() {
        return Err(Failure::bad_args("give a limit with --bytes, --keys or both"));
    }
    let request = SetQuotaRequest {
        prefix,
        max_bytes: bytes.unwrap_or(0),
        max_keys: keys.unwrap_or(0),
        keep_bytes: bytes.is_none(),
        keep_keys: keys.is_none(),
    };
    connect::run(call, Limit::Command, async |link| change(&link, request).await)
}

fn remove(call: &Call) -> Result<(), Failure> {
    let request = SetQuotaRequest { prefix: call.arg_bytes(0).into(), ..SetQuotaRequest::default() };
    connect::run(call, Limit::Command, async |link| change(&link, request).await)
}

/// Changes a quota, and prints the result.
async fn change(link: &Link, request: SetQuotaRequest) -> Result<(), Failure> {
    // Rejects an unsupported format before the change.
    render(link, &[])?;
    let prefix = request.prefix.clone();
    let before = quota(link, &prefix).await?;
    // Sent even if there is nothing to remove here, because another member may have missed a removal.
    let response = link.client.set_quota(request).await.map_err(|error| refused(&error))?;
    for member in response.unreachable {
        let member = escape::name(member);
        note(format!(
            "Warning: {member} did not respond. It enforces the quota when it returns, if it runs this version of Dolmen."
        ));
    }
    let after = quota(link, &prefix).await?;
    match &after {
        Some(it) if (1..=it.bytes).contains(&it.max_bytes) || (1..=it.keys).contains(&it.max_keys) => {
            note(
                "Warning: the prefix has already reached a limit. Its keys stay, and writes that exceed it are refused.",
            );
        }
        Some(it) if it.keys == 0 => note(format!("No key begins with {} yet.", escape::name(&prefix))),
        None if before.is_none() => {
            let failure = Failure::new(1, format!("the prefix {} has no quota", escape::name(&prefix)));
            return Err(failure.hint(format!("`{}` shows the prefixes", Suggestion::here("dolmen quota list"))));
        }
        None if link.printer.format() != Format::Json => {
            return write_stdout(format!("{} has no quota now\n", escape::name(&prefix)).as_bytes());
        }
        _ => {}
    }
    show(link, after.as_slice())
}

fn refused(error: &dolmen_client::Error) -> Failure {
    hints::failure_of_ours(error, "has no quotas for prefixes")
}

async fn quotas(link: &Link) -> Result<Vec<PrefixQuota>, Failure> {
    Ok(link.client.list_quotas().await.map_err(|error| refused(&error))?.quotas)
}

async fn quota(link: &Link, prefix: &Bytes) -> Result<Option<PrefixQuota>, Failure> {
    Ok(quotas(link).await?.into_iter().find(|quota| quota.prefix == prefix))
}

fn show(link: &Link, quotas: &[PrefixQuota]) -> Result<(), Failure> {
    write_stdout(render(link, quotas)?.as_bytes())
}

fn render(link: &Link, quotas: &[PrefixQuota]) -> Result<String, Failure> {
    let rows: Vec<_> = quotas.iter().map(row).collect();
    Ok(match link.printer.format() {
        Format::Simple => columns(&HEADINGS, &rows),
        Format::Table => table::draw(&HEADINGS, &rows),
        Format::Json => json::list(quotas.iter().map(object)) + "\n",
        Format::Fields | Format::Protobuf => return Err(link.printer.unsupported()),
    })
}

fn row(quota: &PrefixQuota) -> Vec<String> {
    let limit = |limit: u64, text: String| if limit == 0 { "none".to_owned() } else { text };
    vec![
        escape::name(&quota.prefix),
        humanize::bytes(quota.bytes),
        limit(quota.max_bytes, humanize::bytes(quota.max_bytes)),
        quota.keys.to_string(),
        limit(quota.max_keys, quota.max_keys.to_string()),
    ]
}

fn object(quota: &PrefixQuota) -> String {
    let object = Object::new().raw("prefix", &json::text_of_bytes(&quota.prefix)).bytes("prefix_base64", &quota.prefix);
    let object = object.uint("bytes", quota.bytes).uint_or_none("max_bytes", quota.max_bytes);
    object.uint("keys", quota.keys).uint_or_none("max_keys", quota.max_keys).end()
}
