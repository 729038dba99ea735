//! Old spellings: further places in the command tables at which a command can be reached.

use crate::{Command, Tool};

/// One old spelling of a command, such as `etcdctl cluster rescue` for `dolmen rescue`.
pub struct Spelling {
    /// The name of the root that accepts it: `etcdctl`.
    pub program: &'static str,
    /// The words after the program: `cluster rescue`. All but the last must name a command of the program, or an
    /// earlier spelling.
    pub old: &'static str,
    /// The words of the present command: `rescue`.
    pub new: &'static str,
    /// What runs. Its name must be the last word of `old`.
    pub command: &'static Command,
}

impl Tool {
    /// This tool with those of `spellings` that belong to it. Suggested commands consult all of them. The extended
    /// command table is never freed, so call this once for a process.
    ///
    /// # Panics
    /// A spelling is below a command that does not exist.
    pub fn with_spellings(self, spellings: &'static [Spelling]) -> Tool {
        let mut root = self.root;
        for spelling in spellings.iter().filter(|spelling| spelling.program == self.root.name()) {
            let words: Vec<&str> = spelling.old.split(' ').collect();
            root = insert(root, &words[..words.len() - 1], spelling);
        }
        Tool { root, spellings, ..self }
    }
}

/// A copy of `parent` that has the spelling below the subcommand `path`, in place of a command of the same name.
fn insert(parent: &'static Command, path: &[&str], spelling: &Spelling) -> &'static Command {
    let child = match path.split_first() {
        Some((name, rest)) => {
            let child = parent.commands.iter().find(|child| child.name() == *name);
            insert(child.expect("a spelling follows the command above it"), rest, spelling)
        }
        None => Box::leak(Box::new(Command {
            old_spelling_of: spelling.new,
            // The first old word of a command line is neither listed nor abbreviated. Those below it are.
            hidden: parent.old_spelling_of.is_empty(),
            group: "",
            footer: "",
            ..*spelling.command
        })),
    };
    let mut commands = parent.commands.to_vec();
    match commands.iter_mut().find(|other| other.name() == child.name()) {
        Some(other) => *other = child,
        None => commands.push(child),
    }
    Box::leak(Box::new(Command { commands: commands.leak(), ..*parent }))
}

/// Whether `words` begin with the words of `command`.
pub(crate) fn begins_with(words: &[String], command: &str) -> bool {
    command.split(' ').enumerate().all(|(at, name)| words.get(at).is_some_and(|word| word == name))
}

/// The longest spelling that `words` begin with; of several, the first.
pub(crate) fn find<'a>(spellings: &'a [Spelling], words: &[String]) -> Option<&'a Spelling> {
    let matching = spellings.iter().filter(|spelling| begins_with(words, spelling.old));
    matching.min_by_key(|spelling| std::cmp::Reverse(spelling.old.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Failure;

    /// Its exit code tells how it was reached.
    static RESCUE: Command = Command {
        usage: "rescue",
        run: Some(|call| Err(Failure::silent(if call.is_old_spelling() { 7 } else { 8 }))),
        ..Command::NEW
    };
    static CLUSTER: Command = Command { usage: "cluster", ..Command::NEW };
    static SPELLINGS: &[Spelling] = &[
        Spelling { program: "old", old: "cluster", new: "rescue", command: &CLUSTER },
        Spelling { program: "old", old: "cluster rescue", new: "rescue", command: &RESCUE },
    ];

    fn run(root: &'static Command, line: &str) -> u8 {
        let tool = Tool { prefix_matching: true, ..Tool::new(root) }.with_spellings(SPELLINGS);
        tool.run(&line.split(' ').map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn a_spelling_belongs_to_one_program_and_its_first_word_cannot_be_abbreviated() {
        static OTHER: Command = Command { usage: "other", run: Some(|_| Ok(())), ..Command::NEW };
        static OLD: Command = Command { usage: "old", commands: &[&OTHER], ..Command::NEW };
        static NEW: Command = Command { usage: "new", commands: &[&RESCUE], ..Command::NEW };
        assert_eq!(run(&OLD, "cluster rescue"), 7);
        assert_eq!(run(&OLD, "cluster res"), 7);
        assert_eq!(run(&OLD, "clus rescue"), 1);
        assert_eq!(run(&OLD, "other"), 0);
        assert_eq!(run(&NEW, "rescue"), 8);
        assert_eq!(run(&NEW, "cluster rescue"), 1);
    }
}
