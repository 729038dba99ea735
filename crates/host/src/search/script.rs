//! What can still be told about a shell script that is no [`Wrapper`](super::wrapper::Wrapper): the command that starts
//! the member, and signs that the command and the unit do not have all of its settings.

use std::collections::BTreeSet;
use std::path::Path;

use super::settings::{Settings, Start, Variable, needs_value, of_arguments};
use super::unit::{file_name, words};
use super::wrapper::is_name_letter;
use crate::processes::member_arguments;

/// The commands of a shell that change the variables or the working directory of the programs that it starts.
const SHELL_SETUP: [&str; 6] = [".", "source", "eval", "export", "cd", "pushd"];
/// The words of a shell that may precede a command.
const KEYWORDS: [&str; 9] = ["!", "{", "do", "elif", "else", "if", "then", "until", "while"];
/// The variables that say who a member is and where its data is, each with the flag that overrides it.
const ESSENTIAL: [(&str, &str); 12] = [
    ("DOLMEN_DEFAULT_DATA_DIR", "data-dir"),
    ("ETCD_BACKUP_REPO", "backup-repo"),
    ("ETCD_CONFIG_FILE", "config-file"),
    ("ETCD_DATA_DIR", "data-dir"),
    ("ETCD_DISCOVERY", "discovery"),
    ("ETCD_DISCOVERY_ENDPOINTS", "discovery-endpoints"),
    ("ETCD_DISCOVERY_SRV", "discovery-srv"),
    ("ETCD_INITIAL_ADVERTISE_PEER_URLS", "initial-advertise-peer-urls"),
    ("ETCD_INITIAL_CLUSTER", "initial-cluster"),
    ("ETCD_INITIAL_CLUSTER_TOKEN", "initial-cluster-token"),
    ("ETCD_NAME", "name"),
    ("ETCD_WAL_DIR", "wal-dir"),
];

/// The last command that starts a member with arguments which the shell does not compute.
pub fn literal_start(script: &str) -> Option<Vec<String>> {
    let is_literal = |word: &String| !word.contains(['$', '`', '~', '(', ')']);
    let mut starts = starts(script).into_iter();
    starts.rfind(|start| start.len() > 1 && start.iter().all(is_literal) && member_arguments(start).is_some())
}

/// Whether the script has several starts that may differ in an essential setting.
pub fn has_different_starts(script: &str) -> bool {
    let starts = starts(script);
    let differences = starts.iter().map(|start| {
        let is_other_program = member_arguments(start).is_none() && !start[0].starts_with('$');
        let flags = of_arguments(start).filter(|(name, _)| ESSENTIAL.iter().any(|(_, flag)| flag == name));
        let computed = start[1..].iter().filter(|word| word.contains(['$', '`']));
        (is_other_program, flags.collect::<Settings>(), computed.collect::<Vec<_>>())
    });
    differences.collect::<BTreeSet<_>>().len() > 1
}

/// Splits the line of `sh -c` into the last command that may start the member, and a script of the others.
pub fn split_off_start(line: &str) -> Option<(Vec<String>, String)> {
    let mut commands = commands(line);
    let start = commands.remove(commands.iter().rposition(|command| as_start(command).is_some())?);
    let others: Vec<String> = commands.iter().map(|command| command.join(" ")).collect();
    Some((start.into_iter().skip_while(|word| KEYWORDS.contains(&word.as_str())).collect(), others.join("\n")))
}

/// Whether `command` takes flags from a variable that the script assigns.
pub fn assigns_flags_of(script: &str, command: &[String]) -> bool {
    let assigned: Vec<&str> = names_not_read(script).collect();
    let no_values = command.array_windows().filter(|[previous, _]| !needs_value(previous));
    let mut names = no_values.filter_map(|[_, word]| Some(word.strip_prefix('$')?.trim_matches(['{', '}'])));
    names.any(|name| assigned.contains(&name))
}

fn starts(script: &str) -> Vec<Vec<String>> {
    let text = script.replace("\\\n", "");
    text.lines().flat_map(commands).filter_map(|command| as_start(&command).map(<[String]>::to_vec)).collect()
}

/// A command from its program on, if it may start the member: it names one, or it replaces the shell.
fn as_start(command: &[String]) -> Option<&[String]> {
    let mut is_in_substitution = false;
    let is_prefix = |word: &&String| {
        // A word that ends with a parenthesis is a pattern of `case`.
        let is_prefix =
            is_in_substitution || KEYWORDS.contains(&word.as_str()) || word.ends_with(')') || word.contains('=');
        is_in_substitution = if is_in_substitution { !word.contains([')', '`']) } else { opens_substitution(word) };
        is_prefix
    };
    match &command[command.iter().take_while(is_prefix).count()..] {
        [exec, start @ ..] if exec == "exec" => (!start.first()?.contains(['<', '>'])).then_some(start),
        start => member_arguments(start).map(|_| start),
    }
}

/// Whether the next words belong to a command substitution that begins in this one.
pub fn opens_substitution(word: &str) -> bool {
    word.contains("$(") && !word.contains(')') || word.matches('`').count() == 1
}

/// The words of each command in a line, without its comment.
fn commands(line: &str) -> Vec<Vec<String>> {
    // `quote` is the letter that ends a quoted text, a command substitution or a comment.
    let (mut quote, mut previous) = (None, ' ');
    let is_separator = |letter: char| {
        match (letter, quote) {
            ('"' | '\'', None) => quote = Some(letter),
            ('(', None) if previous == '$' => quote = Some(')'),
            ('#', None) if previous.is_whitespace() => quote = Some('\n'),
            _ if quote == Some(letter) => quote = None,
            _ => {}
        }
        previous = letter;
        quote.is_none() && [';', '&', '|'].contains(&letter)
    };
    let before_comment = |command| words(command).into_iter().take_while(|word| !word.starts_with('#')).collect();
    line.split(is_separator).map(before_comment).collect()
}

/// What gets the member's arguments next.
pub enum Receiver {
    /// The program with this name, which may be another script.
    Program(String),
    /// One that has the member's settings, as Kubespray's has.
    Container,
}

/// The receiver of the script's arguments, if the script ends by passing them on unchanged.
pub fn receiver(script: &str, start: &Start) -> Option<Receiver> {
    let text = code(script).collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let last = words(text.trim_end().lines().last()?.trim_start().trim_start_matches("exec "));
    let [launch @ .., program, arguments] = &last[..] else { return None };
    if arguments != "$@" || text.contains("set --") || words(&text).iter().any(|word| word == "shift") {
        return None;
    }
    if let Some(previous) = launch.last() {
        let has_own_flags = program.starts_with('-') || needs_value(previous);
        return (!has_own_flags && is_container_with_same_settings(launch, start)).then_some(Receiver::Container);
    }
    // A program with a computed path cannot be read, so it must not be named like another script.
    let may_be_member = ["$", "etcd", "dolmen"].iter().any(|it| file_name(program).starts_with(it));
    (!program.contains('$') || may_be_member && !program.ends_with(".sh")).then(|| Receiver::Program(program.clone()))
}

/// Whether the command of a container gives it the essential variables of the unit, no other file of variables, and the
/// data directory at the same path.
pub fn is_container_with_same_settings(command: &[String], start: &Start) -> bool {
    let Some(directory) = start.settings().remove("data-dir") else { return false };
    let is_own_mount = |word: &String| {
        let paths: Vec<&str> = word.split([':', ',', '=']).filter(|part| part.starts_with(['/', '$'])).collect();
        let has_data = |path: &str| Path::new(&directory).starts_with(path) || path.contains("ETCD_DATA_DIR");
        matches!(paths[..], [host, inside] if host == inside && has_data(host))
    };
    let files: Vec<String> = of_arguments(command).filter(|(name, _)| name == "env-file").map(|it| it.1).collect();
    let is_of_unit = |file: &String| start.variables.iter().any(|variable| variable.file.ends_with(file));
    let is_forwarded = |it: &Variable| command.contains(&it.name) || files.iter().any(|file| it.file.ends_with(file));
    let mut essential = ESSENTIAL.iter().filter_map(|(name, _)| start.variables.iter().rfind(|it| it.name == *name));
    command.iter().any(is_own_mount) && files.iter().all(is_of_unit) && essential.all(is_forwarded)
}

/// The directories that a script assigns to `PATH`, those of later assignments first.
pub fn search_path(script: &str) -> Vec<String> {
    let words: Vec<String> = script.lines().flat_map(commands).flatten().collect();
    let values = words.iter().rev().filter_map(|word| word.strip_prefix("PATH="));
    values.flat_map(|value| value.split(':')).map(str::to_owned).collect()
}

pub fn has_shell_setup(script: &str) -> bool {
    // A command substitution runs in a shell of its own.
    let script = script.replace("$(", "$");
    code(&script).flat_map(|line| line.split([' ', '\t', ';', '&', '|', '('])).any(|word| SHELL_SETUP.contains(&word))
}

/// Whether the script names an essential variable other than to read it, as an assignment or `unset` does. `start` has the
/// member's arguments and the variables of its unit.
pub fn may_change_essential_setting(script: &str, start: &Start) -> bool {
    // A container gets such a variable unchanged.
    let forwarded = ESSENTIAL.iter().flat_map(|(name, _)| [format!(" -e {name} "), format!(" --env {name} ")]);
    let script = &forwarded.fold(script.to_owned(), |script, option| script.replace(&option, " "));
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
