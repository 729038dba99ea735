//! Follows the command of a service through `sh -c` and scripts to the member that it starts.

use std::path::Path;

use dolmen_flags::file;

use super::script::{self, Receiver};
use super::settings::{Start, Variable, needs_value};
use super::unit::{Service, assignments, file_name, words};
use super::wrapper::Wrapper;
use super::{Host, is_trusted};
use crate::processes::member_arguments;

const MAX_SCRIPT_BYTES: u64 = 64 << 10;
/// Of scripts that start one another, so many are followed.
const MAX_SCRIPTS: usize = 4;
/// The `PATH` that systemd gives to a service.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl Host {
    /// Finds the real command behind `sh -c` and a script's `exec`, and expands the variables that are known.
    pub(super) fn resolve_command(&self, service: &mut Service) {
        let start = &mut service.start;
        let Some(first) = start.arguments.first_mut() else { return };
        *first = first.trim_start_matches(['-', '+', '!', ':']).to_owned();
        service.unit.program = self.path(first);
        let (mut program, mut search_path) = (service.unit.program.clone(), Vec::new());
        let mut text = small_script(&program).unwrap_or_default();
        for _ in 0..MAX_SCRIPTS {
            let code = start.arguments.last().filter(|_| text.is_empty()).unwrap_or(&text);
            search_path.splice(..0, script::search_path(code));
            let receiver = match follow_wrapper(start, &program, &text) {
                true => Some(Receiver::Program(start.arguments[0].clone())),
                false => take_literal_command(start, &program, &text),
            };
            let name = match receiver {
                Some(Receiver::Program(name)) => name,
                Some(Receiver::Container) => return,
                None => break,
            };
            let found = self.find_program(&name, &search_path, start, service.unit.directive("WorkingDirectory"));
            let Some((inner_text, inner)) = found.and_then(|path| Some((small_script(&path)?, path))) else { return };
            (program, text) = (inner, inner_text);
            // Behind another program, the script's own arguments are not known.
            if member_arguments(&start.arguments).is_none() {
                break;
            }
        }
        service.doubts.push(format!("{program} may give the member other settings"));
    }

    /// The file that a shell runs for `name`. `search_path`: the directories that scripts have put into `PATH`.
    fn find_program(&self, name: &str, search_path: &[String], start: &Start, unit_dir: &str) -> Option<String> {
        let working_dir = Path::new("/").join(start.working_dir.as_deref().unwrap_or(unit_dir.trim_start_matches('-')));
        let of_unit = start.variable("PATH").unwrap_or(DEFAULT_PATH).split(':');
        let directories: Vec<&str> = match name.contains('/') {
            true => vec![""],
            false => search_path.iter().map(String::as_str).chain(of_unit).collect(),
        };
        let mut paths = directories.iter().map(|it| self.path(&working_dir.join(it).join(name).to_string_lossy()));
        paths.find(|path| Path::new(path).is_file())
    }
}

/// The text of a program, if it is a small script.
fn small_script(path: &str) -> Option<String> {
    std::fs::metadata(path).ok().filter(|file| file.is_file() && file.len() < MAX_SCRIPT_BYTES && is_trusted(path))?;
    file::text(path).ok().filter(|text| text.starts_with("#!"))
}

/// Replaces the start of a [`Wrapper`] by that of its member. Returns whether there is one. `program`: the path of the
/// start's first word. `text`: its content if it is a script, or else empty.
fn follow_wrapper(start: &mut Start, program: &str, text: &str) -> bool {
    let (wrapper, file) = match &start.arguments[..] {
        [shell, option, line] if is_shell(shell, option) => (Wrapper::parse(line, &[], start), &*start.file),
        [_, arguments @ ..] => (Wrapper::parse(text, &expand_all(arguments, start), start), program),
        [] => return false,
    };
    let (Some(wrapper), file) = (wrapper, file.to_owned()) else { return false };
    wrapper.unset.iter().for_each(|name| start.unset(name));
    start.variables.extend(Variable::all(wrapper.variables, &file));
    (start.arguments, start.working_dir) = (wrapper.command, wrapper.working_dir.or(start.working_dir.take()));
    if wrapper.has_own_flags {
        start.file = file;
    }
    true
}

/// Replaces a start that is no [`Wrapper`] by the member's command as it is written. `None` if the member's settings
/// are not certain. `program` and `text` are as for [`follow_wrapper`].
fn take_literal_command(start: &mut Start, program: &str, text: &str) -> Option<Receiver> {
    let is_unclear = |code: &str| script::has_shell_setup(code) || script::has_different_starts(code);
    let mut receiver = None;
    let (command, script, is_unclear) = match &start.arguments[..] {
        [shell, option, line] if is_shell(shell, option) => {
            let line = &for_shell(line, start);
            let (command, others) = script::split_off_start(line).unwrap_or_else(|| (words(line), String::new()));
            let is_unclear = is_unclear(line) || script::assigns_flags_of(&others, &command);
            (command, others, is_unclear)
        }
        arguments => {
            let (literal, arguments) = (script::literal_start(text), arguments.to_vec());
            match literal {
                Some(_) => program.clone_into(&mut start.file),
                None => receiver = script::receiver(text, start),
            }
            let is_unread = literal.is_none() && receiver.is_none() && !text.is_empty();
            let is_unclear = is_unread || is_unclear(text);
            (literal.unwrap_or(arguments), text.to_owned(), is_unclear)
        }
    };
    let is_assignment = |word: &str| word.contains('=') && !script::opens_substitution(word);
    let is_prefix = |word: &&String| is_assignment(word) || ["exec", "env"].contains(&file_name(word));
    let (prefix, command) = command.split_at(command.iter().take_while(is_prefix).count());
    start.arguments = expand_all(command, start);
    let prefix: Vec<String> = prefix.iter().flat_map(|word| expand(word, start)).collect();
    start.variables.extend(Variable::all(assignments(&prefix), &start.file));
    let is_computed = prefix.iter().any(|word| word.starts_with("ETCD_") && word.contains(['$', '`']));
    // The assignments in the prefix are known, so they are not searched.
    let is_changed = [script, command.join(" ")].iter().any(|code| script::may_change_essential_setting(code, start));
    match take_member(start).filter(|_| !(is_unclear || is_computed || is_changed))? {
        member @ Receiver::Program(_) => receiver.or(Some(member)),
        Receiver::Container => Some(Receiver::Container),
    }
}

/// The member that the arguments name, if they show all of its flags. Removes the options of its container from them.
fn take_member(start: &mut Start) -> Option<Receiver> {
    let arguments = &start.arguments;
    let is_member =
        |at: &usize| member_arguments(&arguments[*at..]).is_some() && !arguments[*at].contains([' ', '=', ':']);
    // A program such as `ionice` passes its last arguments on.
    let first = (0..arguments.len()).find(is_member)?;
    let is_computed = |word: &str| word.starts_with("$(") || word.starts_with('`');
    if arguments[first..].array_windows().any(|[previous, word]| is_computed(word) && !needs_value(previous)) {
        return None;
    }
    let Some(runtime) = arguments[..first].iter().position(|word| changes_root(word)) else {
        return Some(Receiver::Program(arguments[first].clone()));
    };
    // The container and its image may be named like a member too.
    let at = (first..arguments.len()).rfind(|at| is_member(at) && !needs_value(&arguments[at - 1]))?;
    let is_certain = script::is_container_with_same_settings(arguments, start);
    start.arguments.drain(runtime + 1..at);
    is_certain.then_some(Receiver::Container)
}

/// Whether a start has settings that only a member has, or runs a container that may be one.
pub fn seems_to_run_member(start: &Start) -> bool {
    let of_container: Vec<&String> = start.arguments.iter().skip_while(|word| !changes_root(word)).collect();
    // A container's own options have a name too.
    let has_name = start.variable("ETCD_NAME").is_some() || of_container.is_empty() && start.has_flag("name");
    let is_of_member =
        |flag: &String| flag.starts_with("initial-cluster") || flag.starts_with("listen-") && flag.ends_with("-urls");
    // These commands do not show what they run.
    let is_opaque = of_container.iter().any(|word| ["compose", "start"].contains(&word.as_str()));
    has_name
        || start.settings().keys().any(is_of_member)
        || is_opaque
        || of_container.iter().any(|word| names_member(word))
}

/// Whether a word of a container's command is a member's name, image or program.
fn names_member(word: &str) -> bool {
    let word = word.trim_start_matches("--name=");
    let is_volume = word.contains(":/");
    let without_tag = file_name(word).split([':', '@']).next().unwrap_or_default();
    !word.starts_with('-') && !is_volume && member_arguments(&[without_tag.to_owned()]).is_some()
}

/// Whether a program runs a command with other files than the machine's.
fn changes_root(program: &str) -> bool {
    ["chroot", "ctr", "docker", "nerdctl", "podman"].contains(&file_name(program))
}

/// Whether these words are followed by a line for a shell, as `sh -c` and `bash -ec` are.
fn is_shell(program: &str, option: &str) -> bool {
    program.ends_with("sh") && !program.ends_with(".sh") && option.starts_with('-') && option.ends_with('c')
}

/// The line of `sh -c` with its variables written as [`expand`] reads them. For systemd, `$$` is a dollar sign, and the
/// shell splits a `${NAME}` that has flags.
fn for_shell(line: &str, start: &Start) -> String {
    let with_flags = start.variables.iter().filter(|variable| variable.value.trim_start().starts_with('-'));
    let without_braces =
        |line: String, it: &Variable| line.replace(&format!(" ${{{}}}", it.name), &format!(" ${}", it.name));
    with_flags.fold(line.replace("$$", "$"), without_braces)
}

/// The words of a command, with the variables that are known.
fn expand_all(command: &[String], start: &Start) -> Vec<String> {
    let mut arguments: Vec<String> = Vec::new();
    for word in command {
        let expanded = expand(word, start);
        // A flag's value may be a variable that only systemd sets, such as STATE_DIRECTORY.
        let is_unknown_value = expanded.is_empty() && arguments.last().is_some_and(|flag| needs_value(flag));
        arguments.extend(if is_unknown_value { vec![word.clone()] } else { expanded });
    }
    arguments
}

/// `$NAME` as a word gives any number of words, and `${NAME}` a part of one.
fn expand(word: &str, start: &Start) -> Vec<String> {
    if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with(['{', '('])) {
        return words(start.variable(name).unwrap_or_default());
    }
    let replace = |word: String, it: &Variable| word.replace(&format!("${{{}}}", it.name), &it.value);
    vec![start.variables.iter().rev().fold(word.to_owned(), replace)]
}
