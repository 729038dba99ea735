//! What can still be told about a shell script that is no [`Wrapper`](super::wrapper::Wrapper): the line that starts the
//! member, and signs that the line and the unit do not have all of its settings.

use super::settings::Start;
use super::unit::words;
use super::wrapper::is_name_letter;
use crate::processes::member_arguments;

/// The commands of a shell that change the variables or the working directory of the programs that it starts.
const SHELL_SETUP: [&str; 4] = [".", "source", "export", "cd"];
/// The variables that say who a member is and where its data is, each with the flag that overrides it.
const ESSENTIAL: [(&str, &str); 9] = [
    ("DOLMEN_DEFAULT_DATA_DIR", "data-dir"),
    ("ETCD_BACKUP_REPO", "backup-repo"),
    ("ETCD_CONFIG_FILE", "config-file"),
    ("ETCD_DATA_DIR", "data-dir"),
    ("ETCD_INITIAL_ADVERTISE_PEER_URLS", "initial-advertise-peer-urls"),
    ("ETCD_INITIAL_CLUSTER", "initial-cluster"),
    ("ETCD_INITIAL_CLUSTER_TOKEN", "initial-cluster-token"),
    ("ETCD_NAME", "name"),
    ("ETCD_WAL_DIR", "wal-dir"),
];

/// The lines of a script that start a member, except those that depend on the script's own arguments or variables.
pub fn starts(script: &str) -> Vec<Vec<String>> {
    let text = script.replace("\\\n", "");
    let lines = text.lines().filter(|line| !line.contains('$'));
    let commands = lines.map(|line| words(line.trim_start().trim_start_matches("exec ")));
    commands.filter(|command| command.len() > 1 && member_arguments(command).is_some()).collect()
}

/// Whether the script ends by giving its own arguments to one program, or to a container that has the data directory at
/// the same path, as Kubespray's does.
pub fn passes_arguments_on(script: &str, start: &Start) -> bool {
    let text = code(script).collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let last = words(text.trim_end().lines().last().unwrap_or_default().trim_start().trim_start_matches("exec "));
    let [launch @ .., _program, arguments] = &last[..] else { return false };
    let own_mount = start.settings().get("data-dir").map(|directory| format!("{directory}:{directory}:"));
    let has_own_mount = own_mount.is_some_and(|mount| launch.iter().any(|word| format!("{word}:").starts_with(&mount)));
    let changes_arguments =
        text.contains("set --") || words(&text).iter().any(|word| word == "shift" || word == "eval");
    arguments == "$@" && !changes_arguments && (launch.is_empty() || has_own_mount)
}

pub fn has_shell_setup(script: &str) -> bool {
    code(script).flat_map(|line| line.split([' ', '\t', ';', '&', '|'])).any(|word| SHELL_SETUP.contains(&word))
}

/// Whether the script names an essential variable other than to read it, as an assignment or `unset` does. `start` has the
/// member's arguments and the variables of its unit.
pub fn may_change_essential_setting(script: &str, start: &Start) -> bool {
    let lines = code(script).map(|line| line.split_once(" #").map_or(line, |(before_comment, _)| before_comment));
    let commands = lines.flat_map(|line| line.split([';', '&', '|'])).filter(|command| !only_prints(command));
    let names: Vec<&str> = commands.flat_map(names_not_read).collect();
    // Such as `unset ${!ETCD_@}` or `unset $(env | grep ^ETCD)`, but not a variable of the script that is named `ETCD`.
    let is_prefix_of = |name: &str, variable: &str| {
        let is_pattern = name.ends_with('_') || name == "ETCD" && names.contains(&"unset") && !script.contains("ETCD=");
        is_pattern && variable.starts_with(name) && start.variable(variable).is_some()
    };
    let is_named = |variable: &str| names.iter().any(|name| *name == variable || is_prefix_of(name, variable));
    // A configuration file replaces all variables.
    !start.has_flag("config-file")
        && ESSENTIAL.iter().any(|(variable, flag)| is_named(variable) && !start.has_flag(flag))
}

fn code(script: &str) -> impl Iterator<Item = &str> {
    script.lines().filter(|line| !line.trim_start().starts_with('#'))
}

fn only_prints(command: &str) -> bool {
    let mut words = command.split_whitespace().skip_while(|word| ["{", "do", "else", "then"].contains(word));
    matches!(words.next(), Some("echo" | "logger" | "printf")) && words.next() != Some("-v")
}

/// The names in a command that do not follow `$` or `${`.
fn names_not_read(command: &str) -> impl Iterator<Item = &str> {
    command.split('$').enumerate().flat_map(|(index, part)| {
        let follows_dollar = index > 0;
        let rest = if follows_dollar { part.trim_start_matches('{').trim_start_matches(is_name_letter) } else { part };
        rest.split(|letter| !is_name_letter(letter))
    })
}
