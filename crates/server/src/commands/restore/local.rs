//! `restore --local`: takes the flags that describe the member from its settings on this machine.

use dolmen_backup::{LATEST, Wanted, take_option};
use dolmen_cli::shell::Suggestion;
use dolmen_cli::{Call, Failure, escape, note};
use dolmen_host::Local;

use crate::connect;

/// The flags that the server and `restore` have in common.
const MEMBER_FLAGS: [&str; 6] =
    ["name", "data-dir", "wal-dir", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];

/// How to restore a member whose settings `--local` cannot choose.
const WITHOUT_LOCAL: &str = "in place of --local, give the member's --name, --data-dir, --initial-cluster and \
    --initial-advertise-peer-urls; add --wal-dir and --initial-cluster-token if it has them, and --repo to restore a backup";

/// The server's other ways to learn the members.
const DISCOVERY_FLAGS: [&str; 3] = ["discovery", "discovery-srv", "discovery-endpoints"];

/// Returns the call with the flags that `--local` stands for, and prints them.
pub fn complete(call: &Call) -> Result<Call, Failure> {
    if !is_given(call) {
        return Ok(call.clone());
    }
    let cluster = connect::local_cluster()?;
    let Some(member) = cluster.member.filter(|member| member.config_error.is_none()) else {
        return Err(Failure::new(2, format!("--local: cannot read a member's settings from {}", cluster.file))
            .hint("run `dolmen doctor`, or give the settings as flags in place of --local"));
    };
    connect::require_certain(&member)?;
    if let Some(unit) = dolmen_host::other_member_service(&member).as_deref().map(escape::name) {
        let problem = format!("one is set up in {}, and {unit}.service may run another", member.source);
        return Err(Failure::new(2, format!("--local: cannot tell which is the member: {problem}")).hint(WITHOUT_LOCAL));
    }
    if let Some(flag) = MEMBER_FLAGS.into_iter().find(|flag| !call.changed(flag) && is_unknown(&member, flag)) {
        return Err(Failure::new(2, format!("--local: {} does not tell the member's --{flag}", member.source))
            .hint(format!("add --{flag}")));
    }
    let mut flags = MEMBER_FLAGS.map(|flag| (flag, member.flag(flag).to_owned())).to_vec();
    flags.extend(repository(call, &member).map(|url| ("repo", url)));
    flags.retain(|(_, value)| !value.is_empty());
    let call = call.with_flags(&flags)?;
    let call = call.with_flags(&[("initial-cluster", single_member(&call))])?;
    note(format!("Using the settings of {} from {}", escape::name(call.text("name")), member.source));
    note(format!("  the data directory is {}", escape::line(call.text("data-dir"))));
    note(format!("  the new cluster's members are {}", escape::name(call.text("initial-cluster"))));
    note("  every member must be restored with this list; if another prints a different one, add --initial-cluster");
    Ok(call)
}

/// `ETCDCTL_LOCAL` does not count: it is about connections, and must not choose a directory to write to.
fn is_given(call: &Call) -> bool {
    call.changed("local") && call.boolean("local")
}

/// How to start the member whose settings `--local` has taken. It may run etcd, and has flags that `restore` does not know.
/// `None` if other flags have chosen another directory.
pub fn start_advice(call: &Call) -> Option<String> {
    let member = is_given(call).then(connect::local_cluster)?.ok()?.member?;
    if ["name", "data-dir", "wal-dir"].into_iter().any(|flag| !["", call.text(flag)].contains(&member.flag(flag))) {
        return None;
    }
    Some(match member.unit() {
        // A member is ready only once a quorum runs, so the command must not wait for it.
        Some(unit) => {
            format!("start this member with `{}`", Suggestion::elsewhere("systemctl start --no-block").arg(&unit.name))
        }
        None => format!("start this member as usual, with the settings from {}", member.source),
    })
}

/// Whether the member runs with a value of `flag` that its files do not show.
fn is_unknown(member: &Local, flag: &str) -> bool {
    let is_discovered = || DISCOVERY_FLAGS.iter().any(|flag| !member.flag(flag).is_empty());
    let is_missing = match flag {
        "data-dir" => member.path(flag).is_none(),
        "wal-dir" => !member.flag(flag).is_empty() && member.path(flag).is_none(),
        "initial-cluster" => member.flag(flag).is_empty() && is_discovered(),
        _ => false,
    };
    // A path that has a specifier is among the unresolved flags, unless it exists.
    let mut after_percent = member.flag(flag).split('%').skip(1);
    let has_specifier = !flag.ends_with("-dir") && after_percent.any(|rest| rest.starts_with(char::is_alphabetic));
    is_missing || has_specifier || member.unresolved.iter().any(|unresolved| unresolved == flag)
}

/// The member's first repository, unless the argument may be a snapshot file. A pod's paths are not this machine's.
/// A restore encrypts nothing, so it leaves out the public keys, whose files may be lost with the data.
fn repository(call: &Call, member: &Local) -> Option<String> {
    let word = call.args().first().map_or(LATEST, String::as_str);
    if member.pod().is_some() || matches!(Wanted::of_word(word), Ok(Wanted::Base(_))) {
        return None;
    }
    member.flag("backup-repo").split(',').next().map(|url| take_option(url.trim(), "encrypt-to").0)
}

/// The server's default for `--initial-cluster`.
fn single_member(call: &Call) -> String {
    let urls = call.text("initial-advertise-peer-urls").split(',');
    let entries: Vec<String> = urls.map(|url| format!("{}={url}", call.text("name"))).collect();
    entries.join(",")
}
