//! Reads a shell script that only prepares the environment, and then starts a member.
//!
//! A script is not understood if the member's settings depend on a condition, on another file, or on a computed value.

use std::collections::BTreeSet;
use std::mem::take;

use super::settings::Start;
use super::unit::{file_name, words};
use crate::processes::member_arguments;

/// The shell's own words that can change variables, arguments or the working directory in ways that are not followed here.
const NOT_UNDERSTOOD: [&str; 19] = [
    ".", "alias", "builtin", "case", "command", "declare", "eval", "exec", "for", "function", "getopts", "local",
    "popd", "pushd", "read", "readonly", "shift", "source", "typeset",
];
/// The shell's own commands whose effect on the member is followed here.
const CHANGE_THE_SHELL: [&str; 3] = ["cd", "export", "unset"];
/// Programs that run their last arguments, with the same variables and files.
const LAUNCHERS: [&str; 5] = ["chrt", "ionice", "nice", "numactl", "taskset"];
/// The words that stand for all of a script's arguments, without their quotes.
const ALL_ARGUMENTS: [&str; 3] = ["$@", "${@}", "$*"];

/// How a script starts a member.
#[derive(Default)]
pub struct Wrapper {
    /// The first word is the program.
    pub command: Vec<String>,
    /// The script has flags of its own for the member, beside those that it passes on.
    pub has_own_flags: bool,
    /// The member's variables that the script sets.
    pub variables: Vec<(String, String)>,
    /// The member's variables that the script removes. Those in `variables` are set after that.
    pub unset: Vec<String>,
    pub working_dir: Option<String>,
    /// The names of all variables that the script sets or removes.
    assigned: BTreeSet<String>,
}

/// A simple command of a script.
struct Command {
    words: Vec<String>,
    is_conditional: bool,
}

impl Wrapper {
    /// `arguments`: those of the script. `start` has its variables. `None` if it starts no member, or the member's settings
    /// are not certain.
    pub fn parse(script: &str, arguments: &[String], start: &Start) -> Option<Self> {
        let (mut wrapper, mut commands) = (Self::default(), commands(script)?);
        let last = commands.pop().filter(|last| !last.is_conditional)?.words;
        for Command { words, is_conditional } in &commands {
            let before = wrapper.effects();
            wrapper.prepare(words)?;
            if *is_conditional && before != wrapper.effects() {
                return None;
            }
        }
        for word in wrapper.apply_prefix(&last)? {
            let expanded = match ALL_ARGUMENTS.contains(&word.as_str()) {
                true => arguments.to_vec(),
                false => wrapper.expand(word, script, start)?,
            };
            wrapper.has_own_flags |= word.starts_with("--");
            wrapper.command.extend(expanded);
        }
        let member = (0..wrapper.command.len()).find(|at| member_arguments(&wrapper.command[*at..]).is_some())?;
        let launch = &wrapper.command[..member];
        let is_launcher = |word: &String| LAUNCHERS.contains(&file_name(word));
        // An option of a launcher, a priority or a list of processors.
        let is_option = |word: &String| word.starts_with(|it: char| it == '-' || it.is_ascii_digit()) || word == "all";
        if !launch.first().is_none_or(is_launcher) || !launch.iter().all(|word| is_launcher(word) || is_option(word)) {
            return None;
        }
        wrapper.command.drain(..member);
        Some(wrapper)
    }

    /// Notes the effect of the assignments and of `env` at the beginning of the member's command, and returns its rest.
    fn apply_prefix<'w>(&mut self, mut command: &'w [String]) -> Option<&'w [String]> {
        loop {
            command = match command {
                [program, rest @ ..] if ["exec", "env"].contains(&file_name(program)) && !program.contains('=') => rest,
                [option, name, rest @ ..] if option == "-u" => self.remove(name).map(|()| rest)?,
                [assignment, rest @ ..] if assignment.contains('=') => self.export(assignment).map(|()| rest)?,
                _ => return Some(command),
            };
        }
    }

    /// Differs after each command that changes the member's settings.
    fn effects(&self) -> (usize, usize, Option<String>) {
        (self.variables.len(), self.unset.len(), self.working_dir.clone())
    }

    /// Notes the effect of a command that runs before the member.
    fn prepare(&mut self, command: &[String]) -> Option<()> {
        let (first, rest) = command.split_first()?;
        match (first.as_str(), rest) {
            ("export", _) => rest.iter().try_for_each(|word| self.export(word)),
            ("unset", _) => {
                let before_redirection = rest.iter().take_while(|word| !word.contains('>'));
                before_redirection.filter(|word| *word != "-v").try_for_each(|name| self.remove(name))
            }
            // Without a program, it redirects the output of all later commands.
            ("exec", [redirection, ..]) if redirection.trim_start_matches(['1', '2']).starts_with('>') => {
                (1..command.len()).all(|at| member_arguments(&command[at..]).is_none()).then_some(())
            }
            ("cd", [directory]) if directory.starts_with('/') => {
                self.working_dir = Some(literal(directory)?.to_owned());
                Some(())
            }
            // Other words would replace the script's arguments.
            ("set", _) => rest.iter().all(|it| it == "pipefail" || it.starts_with('-') && it != "--").then_some(()),
            // Whether the member gets such a variable depends on whether it is exported already.
            (_, []) if first.contains('=') => self.export(first).filter(|()| !is_setting(first)),
            (program, _) => {
                let is_plain = program.chars().all(|it| it.is_alphanumeric() || "/._-[:".contains(it));
                let is_known = program != "cd" && !NOT_UNDERSTOOD.contains(&program);
                // `${NAME:=value}` assigns in any command.
                let assigns = rest.iter().any(|word| word.split_once("${").is_some_and(|(_, rest)| rest.contains('=')));
                (is_plain && is_known && !assigns && member_arguments(command).is_none()).then_some(())
            }
        }
    }

    /// `word`: a name or an assignment. Only the value of a member's variable has to be known.
    fn export(&mut self, word: &str) -> Option<()> {
        let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
        if !name.chars().all(is_name_letter) {
            return None;
        }
        if is_setting(name) {
            self.variables.push((name.to_owned(), literal(value?)?.to_owned()));
        }
        self.assigned.insert(name.to_owned());
        Some(())
    }

    fn remove(&mut self, name: &str) -> Option<()> {
        if !name.chars().all(is_name_letter) {
            return None;
        }
        if is_setting(name) {
            self.variables.retain(|(set, _)| set != name);
            self.unset.push(name.to_owned());
        }
        self.assigned.insert(name.to_owned());
        Some(())
    }

    /// The arguments that a word of the member's command gives. It may have one variable that the script has not changed.
    fn expand(&self, word: &str, script: &str, start: &Start) -> Option<Vec<String>> {
        let Some((before, rest)) = word.split_once('$') else { return Some(vec![literal(word)?.to_owned()]) };
        let (name, after) = match rest.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => rest.split_at(rest.find(|it| !is_name_letter(it)).unwrap_or(rest.len())),
        };
        let value = start.variable(name).filter(|_| !self.assigned.contains(name) && !script.contains("'$"))?;
        let expanded = [before, value, after].concat();
        let parts: Vec<String> = literal(&expanded)?.split_whitespace().map(str::to_owned).collect();
        // The word has lost its quotes, which decide whether it is split.
        let is_unquoted = || script.split_whitespace().any(|raw| raw == word) && !value.contains(['"', '\'']);
        (parts == [expanded.as_str()] || is_unquoted()).then_some(parts)
    }
}

pub fn is_name_letter(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// Whether a word begins with the name of a variable that a member reads.
fn is_setting(word: &str) -> bool {
    word.starts_with("ETCD_") || word.starts_with("DOLMEN_")
}

/// A word, unless the shell may expand it.
fn literal(word: &str) -> Option<&str> {
    (!word.contains(['$', '`', '~', '*', '?', '{'])).then_some(word)
}

/// The commands of a script, without the keywords of its conditions and loops.
fn commands(script: &str) -> Option<Vec<Command>> {
    let (mut commands, mut depth) = (Vec::new(), 0_usize);
    for (text, follows_condition) in split(script)? {
        let mut words = words(&text);
        while let Some(first) = words.first() {
            match first.as_str() {
                "if" | "while" | "until" => depth += 1,
                "fi" | "done" => depth = depth.checked_sub(1)?,
                "then" | "elif" | "else" | "do" | "!" => {}
                _ => break,
            }
            words.remove(0);
        }
        if !words.is_empty() {
            commands.push(Command { words, is_conditional: follows_condition || depth > 0 });
        }
    }
    Some(commands)
}

/// The text of each command, and whether it depends on the result of the previous one. Of a pipeline, only the first
/// command counts. `None` if there is a here-document or a command in the background.
fn split(script: &str) -> Option<Vec<(String, bool)>> {
    let (mut commands, mut text, mut quote, mut is_conditional) = (Vec::new(), String::new(), None, false);
    let mut pipe_at: Option<usize> = None;
    let mut letters = script.chars().peekable();
    while let Some(letter) = letters.next() {
        match (letter, quote) {
            ('\\', _) if letters.next_if_eq(&'\n').is_some() => {}
            ('\\', _) => text.extend([letter].into_iter().chain(letters.next())),
            ('#', None) if text.is_empty() || text.ends_with(char::is_whitespace) => {
                while letters.next_if(|it| *it != '\n').is_some() {}
            }
            // A line may end with `&&` or `||`.
            ('\n', None) if text.trim().is_empty() => {}
            ('\n' | ';', None) => commands.push((take_command(&mut text, &mut pipe_at)?, take(&mut is_conditional))),
            ('&' | '|', None) if letters.next_if_eq(&letter).is_some() => {
                // These commands are not meant to fail.
                let is_sequence = letter == '&' && CHANGE_THE_SHELL.contains(&text.split_whitespace().next()?);
                commands.push((take_command(&mut text, &mut pipe_at)?, is_conditional));
                is_conditional |= !is_sequence;
            }
            ('|', None) => {
                pipe_at.get_or_insert(text.len());
                text.push(' ');
            }
            ('&', None) if !text.ends_with('>') => return None,
            ('<', None) if letters.peek() == Some(&'<') => return None,
            _ => {
                text.push(letter);
                if quote == Some(letter) {
                    quote = None;
                } else if quote.is_none() && ['"', '\''].contains(&letter) {
                    quote = Some(letter);
                }
            }
        }
    }
    commands.push((take_command(&mut text, &mut pipe_at)?, is_conditional));
    quote.is_none().then_some(commands)
}

/// Empties `text`, and returns what it had before its first pipe. `None` for a pipeline with more than plain programs,
/// because it depends on the shell which of its parts run in a subshell.
fn take_command(text: &mut String, pipe_at: &mut Option<usize>) -> Option<String> {
    let command = take(text);
    let Some(at) = pipe_at.take() else { return Some(command) };
    let (first, readers) = command.split_at(at);
    let has_any = |text: &str, names: &[&str]| text.split_whitespace().any(|word| names.contains(&word));
    let is_plain =
        !command.contains(['(', '`']) && !has_any(&command, &CHANGE_THE_SHELL) && !has_any(readers, &NOT_UNDERSTOOD);
    is_plain.then(|| first.to_owned())
}
