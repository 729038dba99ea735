//! Shell completion: the `help`, `__complete` and `completion` commands.
//!
//! A completion script calls `tool __complete WORDS...` at each press of the tab key; the last word is the one being
//! typed. The output has one choice per line, optionally with a tab and a description, then `:N`, a bit set of
//! `Directive`s.

mod scripts;

use crate::command::{Args, Command, Complete, Flag};
use crate::flags::{Entry, FlagSet, Refused};
use crate::tool::{Found, Tool, last};
use crate::{Call, Failure, golang, output};

/// `help [command]`
pub(crate) static HELP: Command =
    Command { usage: "help [command]", short: "Show the help of a command", run: Some(run_help), ..Command::NEW };

static COMPLETE: Command = Command {
    usage: "__complete [command-line]",
    aliases: &["__completeNoDesc"],
    short: "List the completions of a command line's last word",
    long: "Lists the completions of the last word, one on each line. The scripts of `completion` call it.",
    args: Args::AtLeast(1),
    no_flags_in_usage: true,
    hidden: true,
    raw: true,
    run: Some(run_complete),
    ..Command::NEW
};

/// `completion SHELL`, for the table of a tool that has commands.
pub const COMMAND: Command = Command {
    usage: "completion [bash|zsh|fish|powershell]",
    short: "Print a shell completion script",
    long: SETUP,
    args: Args::ExactlyValid(1),
    valid_args: &["bash", "zsh", "fish", "powershell"],
    no_flags_in_usage: true,
    run: Some(run),
    ..Command::NEW
};

/// Stands for the tool's name in [`SETUP`] and in the scripts.
const PROGRAM: &str = "PROGRAM";

const SETUP: &str = "\
Prints a script with which the Tab key completes commands and flags. Add one line to your shell's startup file:

  ~/.bashrc                    source <(PROGRAM completion bash)
  ~/.zshrc, after compinit     source <(PROGRAM completion zsh)
  ~/.config/fish/config.fish   PROGRAM completion fish | source
  PowerShell's $PROFILE        PROGRAM completion powershell | Out-String | Invoke-Expression";

fn run(call: &Call) -> Result<(), Failure> {
    let shell = call.args().first().map_or("", String::as_str);
    output::print(scripts::render(shell, call.tool.root.name(), true).unwrap_or_default());
    Ok(())
}

pub(crate) fn is_help(command: &'static Command) -> bool {
    std::ptr::eq(command, &HELP)
}

/// Long texts that contain the tool's name.
pub(crate) fn long_of(tool: &Tool, command: &'static Command) -> Option<String> {
    (command.long == SETUP).then(|| SETUP.replace(PROGRAM, tool.root.name()))
}

/// Whether this is cobra's own `completion`, or one of its subcommands.
fn is_own_completion(command: &'static Command) -> bool {
    std::ptr::eq(command, &COMPLETION) || COMPLETION.commands.iter().any(|one| std::ptr::eq(*one, command))
}

/// Root commands that are found only when called by name.
pub(crate) fn hidden(tool: &Tool) -> Vec<&'static Command> {
    // A root with commands of its own declares its own completion.
    if tool.root.commands.is_empty() { vec![&COMPLETE, &COMPLETION] } else { vec![&COMPLETE] }
}

/// `ETCD_DEFRAG` for `etcd-defrag`.
fn variable_prefix(name: &str) -> String {
    name.to_uppercase().replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "_")
}

/// cobra's own `completion`, which a tool without commands has, but does not list.
static COMPLETION: Command = Command {
    usage: "completion",
    short: "Print a shell completion script",
    long: SETUP,
    args: Args::None,
    commands: &[
        &Command { usage: "bash", short: "Print the script for Bash", no_flags_in_usage: true, ..SHELL },
        &Command { usage: "zsh", short: "Print the script for Zsh", ..SHELL },
        &Command { usage: "fish", short: "Print the script for fish", ..SHELL },
        &Command { usage: "powershell", short: "Print the script for PowerShell", ..SHELL },
    ],
    ..Command::NEW
};

const SHELL: Command = Command {
    long: SETUP,
    run: Some(run_shell),
    args: Args::None,
    flags: &[Flag::boolean("no-descriptions", "Offer the choices without their descriptions")],
    ..Command::NEW
};

fn run_shell(call: &Call) -> Result<(), Failure> {
    let script = scripts::render(call.command().name(), call.tool.root.name(), !call.boolean("no-descriptions"));
    output::print(script.unwrap_or_default());
    Ok(())
}

fn run_help(call: &Call) -> Result<(), Failure> {
    let tool = &call.tool;
    let Found { path, unknown, .. } = tool.find(call.args());
    if unknown.is_none() {
        output::print(tool.help_text(&path, true));
        return Ok(());
    }
    let words: Vec<String> = call.args().iter().map(|word| golang::quote_raw(word)).collect();
    let usage = tool.usage_text(&[tool.root], false);
    output::complain(format!("Unknown help topic [{}]\n{usage}", words.join(" ")));
    Ok(())
}

/// Hints to the shell besides the choices; their sum follows the colon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Directive {
    Default,
    NoFiles,
    Dirs,
}

impl Directive {
    fn number(self) -> u8 {
        match self {
            Directive::Default => 0,
            Directive::NoFiles => 4,
            Directive::Dirs => 16,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Directive::Default => "ShellCompDirectiveDefault",
            Directive::NoFiles => "ShellCompDirectiveNoFileComp",
            Directive::Dirs => "ShellCompDirectiveFilterDirs",
        }
    }
}

fn run_complete(call: &Call) -> Result<(), Failure> {
    let answer = choices(&call.tool, call.args());
    if let Some(why) = answer.error {
        output::complain(format!("[Debug] [Error] {why}\n"));
    }
    let prefix = variable_prefix(call.tool.root.name());
    let setting = [prefix.as_str(), "COBRA"].iter().find_map(|prefix| {
        std::env::var(format!("{prefix}_COMPLETION_DESCRIPTIONS")).ok().filter(|value| !value.is_empty())
    });
    let unwanted = setting.is_some_and(|value| golang::parse_bool(&value) == Ok(false));
    let plain = unwanted || call.called_as == "__completeNoDesc";
    let mut out = String::new();
    for choice in &answer.choices {
        let choice = if plain { choice.split('\t').next().unwrap_or_default() } else { choice };
        out.push_str(choice.split('\n').next().unwrap_or_default().trim());
        out.push('\n');
    }
    output::print(format!("{out}:{}\n", answer.directive.number()));
    output::complain(format!("Completion ended with directive: {}\n", answer.directive.name()));
    Ok(())
}

struct Completions {
    choices: Vec<String>,
    directive: Directive,
    error: Option<String>,
}

impl Completions {
    fn of(choices: Vec<String>, directive: Directive) -> Completions {
        Completions { choices, directive, error: None }
    }

    fn error(why: String) -> Completions {
        Completions { choices: Vec::new(), directive: Directive::Default, error: Some(why) }
    }
}

/// Completions of the last of `words`.
fn choices(tool: &Tool, words: &[String]) -> Completions {
    let Some((typed, before)) = words.split_last() else { return Completions::of(Vec::new(), Directive::Default) };
    let Found { path, rest, unknown, .. } = tool.find(before);
    if unknown.is_some() {
        return Completions::error(format!("unable to find a command for arguments: [{}]", before.join(" ")));
    }
    let command = last(&path);
    let mut set = tool.set(&path, true);
    let asked = which_flag(&set, &rest, typed);
    // After `--` nothing is a flag any more: another `--` is then an argument.
    let counted = |words: &[String]| match set.clone().parse(words) {
        Ok(found) => found.words.len(),
        Err(_) => 0,
    };
    let mut extended = asked.rest.clone();
    extended.push("--".to_owned());
    let with_dash = counted(&extended);
    let positional = match set.parse(&asked.rest) {
        Ok(found) => found.words,
        Err(Refused::Help) => return Completions::of(Vec::new(), Directive::NoFiles),
        Err(Refused::Error(why)) => {
            return Completions::error(format!(
                "Error while parsing flags from args [{}]: {why}",
                asked.rest.join(" ")
            ));
        }
    };
    let flags_possible = with_dash <= positional.len();
    if asked.unknown.is_some() && flags_possible {
        let name = asked.unknown.unwrap_or_default();
        return Completions::error(format!("Subcommand '{}' does not support flag '{name}'", command.name()));
    }
    if set.entry("help").is_some_and(|help| help.automatic && help.changed) {
        return Completions::of(Vec::new(), Directive::NoFiles);
    }
    if let Some(flag) = asked.flag.filter(|_| flags_possible) {
        return match flag.complete {
            Complete::Dirs => Completions::of(Vec::new(), Directive::Dirs),
            Complete::Choices(words) => {
                Completions::of(words.iter().map(|word| (*word).to_owned()).collect(), Directive::Default)
            }
            Complete::Files => Completions::of(Vec::new(), Directive::Default),
        };
    }
    if asked.flag.is_none() && typed.starts_with('-') && !typed.contains('=') && flags_possible {
        let mut found = flag_names(tool, &set, typed, |entry| entry.flag.required && !entry.changed);
        if found.is_empty() {
            found = flag_names(tool, &set, typed, |entry| !entry.changed || entry.flag.kind == crate::ValueKind::List);
        }
        return Completions::of(found, Directive::NoFiles);
    }
    words_for(tool, &path, &set, &positional, &asked.typed)
}

/// Commands, required flags and fixed arguments that begin with `typed`.
fn words_for(tool: &Tool, path: &[&'static Command], set: &FlagSet, positional: &[String], typed: &str) -> Completions {
    let command = last(path);
    let mut directive = Directive::Default;
    let mut found = Vec::new();
    let own_flag_given = set.entries().iter().any(|entry| !entry.inherited && !entry.persistent && entry.changed);
    let mut children = tool.children(path);
    children.sort_by_key(|child| child.name());
    children.retain(|child| child.available() || child.is_listed_apart() && tool.is_own(path));
    if positional.is_empty() && !own_flag_given {
        for child in children {
            directive = Directive::NoFiles;
            if child.name().starts_with(typed) {
                found.push(format!("{}\t{}", child.name(), child.short));
            }
        }
    }
    found.extend(flag_names(tool, set, typed, |entry| entry.flag.required && !entry.changed));
    if !command.valid_args.is_empty() {
        if positional.is_empty() {
            directive = Directive::NoFiles;
            found.extend(
                command.valid_args.iter().filter(|word| word.starts_with(typed)).map(|word| (*word).to_owned()),
            );
        }
        return Completions::of(found, directive);
    }
    if is_own_completion(command) {
        directive = Directive::NoFiles;
    }
    if is_help(command) {
        let below = tool.find(positional);
        directive = Directive::NoFiles;
        if below.unknown.is_none() {
            let mut children = tool.children(&below.path);
            children.sort_by_key(|child| child.name());
            let fitting = children.iter().filter(|child| child.available() && child.name().starts_with(typed));
            found.extend(fitting.map(|child| format!("{}\t{}", child.name(), child.short)));
        }
    }
    Completions::of(found, directive)
}

/// Names and letters of flags that begin with `typed`: inherited ones first.
fn flag_names(tool: &Tool, set: &FlagSet, typed: &str, wanted: impl Fn(&Entry) -> bool) -> Vec<String> {
    // The connection flags are hidden only to keep the help short.
    let offered = |entry: &Entry| !entry.hidden || tool.own && entry.inherited;
    let mut found = Vec::new();
    for inherited in [true, false] {
        for entry in
            set.entries().iter().filter(|entry| entry.inherited == inherited && offered(entry) && wanted(entry))
        {
            let name = format!("--{}", entry.flag.name);
            if name.starts_with(typed) {
                found.push(format!("{name}\t{}", entry.usage));
            }
            if let Some(letter) =
                entry.flag.short.map(|letter| format!("-{letter}")).filter(|name| name.starts_with(typed))
            {
                found.push(format!("{letter}\t{}", entry.usage));
            }
        }
    }
    found
}

/// What is being completed: possibly the value of a flag.
struct CompletionTarget {
    flag: Option<&'static Flag>,
    /// The words to parse, without the flag whose value is being typed.
    rest: Vec<String>,
    typed: String,
    /// A flag that does not exist.
    unknown: Option<String>,
}

fn which_flag(set: &FlagSet, rest: &[String], typed: &str) -> CompletionTarget {
    let asked = |flag, rest: &[String], typed: &str| CompletionTarget {
        flag,
        rest: rest.to_vec(),
        typed: typed.to_owned(),
        unknown: None,
    };
    let flag_word = |word: &str| {
        (word.len() >= 3 && word.starts_with("--"))
            || (word.len() >= 2 && word.starts_with('-') && !word.starts_with("--"))
    };
    let (name, value, shorter, with_equals) = if typed.starts_with('-') {
        let Some((name, value)) = typed.split_once('=') else { return asked(None, rest, typed) };
        let name = name.strip_prefix("--").unwrap_or_else(|| last_letter(name));
        (name, value, rest, true)
    } else {
        match rest.split_last().filter(|(word, _)| flag_word(word) && !word.contains('=')) {
            Some((word, shorter)) => {
                (word.strip_prefix("--").unwrap_or_else(|| last_letter(word)), typed, shorter, false)
            }
            None => return asked(None, rest, typed),
        }
    };
    if name.is_empty() {
        return asked(None, shorter, value);
    }
    let mut letters = name.chars();
    let entry = match (letters.next(), letters.next()) {
        (Some(letter), None) => set.short(letter),
        _ => set.entry(name),
    };
    match entry {
        None => CompletionTarget { unknown: Some(name.to_owned()), ..asked(None, rest, typed) },
        Some(entry) if !with_equals && entry.switch() => asked(None, rest, value),
        Some(entry) => asked(Some(entry.flag), shorter, value),
    }
}

fn last_letter(word: &str) -> &str {
    word.char_indices().next_back().map_or("", |(at, _)| &word[at..])
}
