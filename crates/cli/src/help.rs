//! Help and usage, laid out like cobra's templates.

use crate::call::path_name;
use crate::command::Command;
use crate::completion;
use crate::flags::{FlagSet, usages};
use crate::tool::{Help, Tool, last};

const MIN_NAME_WIDTH: usize = 11;

/// Heading of the last paragraph of a help text: commands that etcd's tool does not have. The commands and flags before
/// it are those of etcd's tool, which `cargo xtask tools-diff` checks.
const OWN_COMMANDS: &str = "Only in Dolmen:";

impl Tool {
    /// The help of the last command of `path`; `flag`: `--help` is among its flags.
    pub(crate) fn help_text(&self, path: &[&'static Command], flag: bool) -> String {
        let command = last(path);
        let mut text = String::new();
        // In Dolmen's own commands, the examples follow the first paragraph. etcd's have them after the usage.
        let leads_with_examples = self.is_own(path) && !command.example.is_empty();
        if self.help == Help::Full || self.is_own(path) {
            let long = self.long(command);
            let mut long = long.trim_end().to_owned();
            if leads_with_examples {
                let end = long.find("\n\n").unwrap_or(long.len());
                long.insert_str(end, &format!("\n\nExamples:\n{}", command.example));
            }
            if !long.is_empty() {
                text.push_str(&long);
                text.push_str("\n\n");
            }
        }
        if let Some(present) = present_spelling(path) {
            text.push_str(&format!("This is an old spelling of `dolmen {present}`.\n\n"));
        }
        if self.help == Help::Usage || command.run.is_some() || !self.children(path).is_empty() {
            text.push_str(&self.usage_with(path, flag, if leads_with_examples { "" } else { command.example }));
        }
        if let Some(footer) = path.iter().rev().map(|one| one.footer).find(|footer| !footer.is_empty()) {
            text.push_str(footer);
            text.push('\n');
        }
        let mut own: Vec<_> = command.commands.iter().filter(|child| child.is_listed_apart()).collect();
        own.sort_by_key(|child| child.name());
        if !own.is_empty() {
            // All subcommands of Dolmen's own commands are only in Dolmen, so their heading need not say so.
            let title = if self.is_own(path) { "Commands:" } else { OWN_COMMANDS };
            text.push_str(&format!("\n{title}\n"));
            let lines = own.iter().map(|child| format!("  {:MIN_NAME_WIDTH$} {}\n", child.name(), child.short));
            text.extend(lines);
        }
        if !self.is_own(path) {
            text.push_str(&pointer_to_present_commands(command, own.is_empty()));
        }
        text
    }

    fn long(&self, command: &'static Command) -> String {
        if let Some(long) = completion::long_of(self, command) {
            return long;
        }
        let long = if command.long.is_empty() { command.short } else { command.long };
        long.to_owned()
    }

    /// The usage, including the final line feed; `flag`: `--help` is among its flags.
    pub(crate) fn usage_text(&self, path: &[&'static Command], flag: bool) -> String {
        self.usage_with(path, flag, last(path).example)
    }

    fn usage_with(&self, path: &[&'static Command], flag: bool, example: &str) -> String {
        let command = last(path);
        let name = path_name(path);
        let set = self.set(path, flag);
        let mut children = self.children(path);
        if !self.own {
            children.sort_by_key(|child| child.name());
        }
        let listed = children.iter().any(|child| child.available() && !completion::is_help(child));

        let mut text = String::from("Usage:");
        if command.run.is_some() {
            text.push_str(&format!("\n  {}", use_line(path, &set)));
        }
        if listed {
            text.push_str(&format!("\n  {name} [command]"));
        }
        if !command.aliases.is_empty() {
            let names: Vec<&str> = std::iter::once(command.name()).chain(command.aliases.iter().copied()).collect();
            text.push_str(&format!("\n\nAliases:\n  {}", names.join(", ")));
        }
        if !example.is_empty() {
            text.push_str(&format!("\n\nExamples:\n{example}"));
        }
        if listed {
            text.push_str(&self.lists(command, &children));
        }
        for (title, names) in command.flag_groups {
            let lines = usages(names.iter().filter_map(|name| set.entry(name)));
            text.push_str(&format!("\n\n{title}:\n{}", lines.trim_end()));
        }
        let is_grouped = |name| command.flag_groups.iter().any(|(_, names)| names.contains(&name));
        let rest = if command.flag_groups.is_empty() { "Flags:" } else { "Other flags:" };
        for (title, inherited) in [(rest, false), ("Global Flags:", true)] {
            let entries = set.entries().iter().filter(|entry| entry.inherited == inherited);
            let lines = usages(entries.filter(|entry| !is_grouped(entry.flag.name)));
            if !lines.is_empty() {
                text.push_str(&format!("\n\n{title}\n{}", lines.trim_end()));
            }
        }
        if listed {
            text.push_str(&format!("\n\nUse \"{name} [command] --help\" to see a command's arguments and flags."));
        }
        text.push('\n');
        text
    }

    /// The subcommands by group.
    fn lists(&self, command: &'static Command, children: &[&'static Command]) -> String {
        let width = children.iter().map(|child| child.name().len()).max().unwrap_or(0).max(MIN_NAME_WIDTH);
        let shown: Vec<&&'static Command> =
            children.iter().filter(|child| child.available() || child.name() == "help").collect();
        let group_of = |child: &'static Command| if completion::is_help(child) { self.help_group } else { child.group };
        let list = |title: &str, group: Option<&str>| {
            let mut text = format!("\n\n{title}");
            for child in shown.iter().filter(|child| group.is_none_or(|group| group_of(child) == group)) {
                text.push_str(&format!("\n  {:width$} {}", child.name(), child.short));
            }
            text
        };
        if command.groups.is_empty() {
            return list("Available Commands:", None);
        }
        let mut text: String = command.groups.iter().map(|(id, title)| list(title, Some(id))).collect();
        if shown.iter().any(|child| group_of(child).is_empty()) {
            text.push_str(&list("Additional Commands:", Some("")));
        }
        text
    }
}

/// The words with which `dolmen` runs the last command of `path`, if that was reached through an old spelling.
fn present_spelling(path: &[&'static Command]) -> Option<String> {
    let at = path.iter().rposition(|command| !command.old_spelling_of.is_empty())?;
    let below = path[at + 1..].iter().map(|command| command.name());
    Some(std::iter::once(path[at].old_spelling_of).chain(below).collect::<Vec<_>>().join(" "))
}

/// Names the commands of `dolmen` that have an old spelling below `command`, for users who look for them there.
fn pointer_to_present_commands(command: &Command, needs_heading: bool) -> String {
    let present = command.commands.iter().map(|child| child.old_spelling_of);
    let mut names: Vec<&str> = present.filter(|name| !name.is_empty()).collect();
    if names.is_empty() {
        return String::new();
    }
    names.sort_unstable();
    let heading = if needs_heading { format!("\n{OWN_COMMANDS}\n") } else { String::new() };
    format!("{heading}Use \"dolmen --help\" to see {}.\n", names.join(", "))
}

/// `etcdctl get [options] <key> [range_end] [flags]`
fn use_line(path: &[&'static Command], set: &FlagSet) -> String {
    let command = last(path);
    let mut line = match path.split_last() {
        Some((_, above)) if !above.is_empty() => format!("{} {}", path_name(above), command.usage),
        _ => command.usage.to_owned(),
    };
    let flags = set.entries().iter().any(|entry| !entry.hidden);
    if !command.no_flags_in_usage && flags && !line.contains("[flags]") {
        line.push_str(" [flags]");
    }
    line
}
