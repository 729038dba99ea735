//! Reads commands from the pages of the manual, so that a test runs what a reader would paste. A [`Terminal`] runs them.

mod terminal;

pub use self::terminal::Terminal;
use crate::run::{self, Result};

/// The text of a page from one heading to the next.
#[derive(Debug, Default)]
pub struct Section {
    /// Page and heading, for errors.
    name: String,
    /// All that is not in a block.
    prose: String,
    blocks: Vec<Block>,
}

/// Code that is fenced or indented.
#[derive(Debug, Default)]
pub struct Block {
    language: String,
    /// Without the block's own indentation.
    pub text: String,
}

/// A command, and the output that the page shows for it.
#[derive(Debug, PartialEq, Eq)]
pub struct Example {
    pub command: String,
    pub output: Vec<String>,
}

impl Section {
    /// Reads a section of `page`, which is a path in the repository. The page's title is a heading too.
    pub fn read(page: &str, heading: &str) -> Result<Self> {
        let found = sections(&run::read(&run::root().join(page))?).into_iter().find(|found| found.name == heading);
        let section = found.ok_or_else(|| format!("{page} has no heading {heading:?}"))?;
        Ok(Self { name: format!("{page}, {heading:?}"), ..section })
    }

    /// All blocks. Their number must be `N`, so that a test cannot overlook a new one.
    pub fn blocks<const N: usize>(&self) -> Result<&[Block; N]> {
        let wrong = |_| format!("{} has {} blocks, and its test expects {N}", self.name, self.blocks.len());
        self.blocks.as_slice().try_into().map_err(wrong)
    }

    /// The first inline code with this beginning.
    pub fn span(&self, begins: &str) -> Result<&str> {
        let found = self.prose.split('`').skip(1).step_by(2).find(|span| span.starts_with(begins));
        found.ok_or_else(|| format!("{} has no code that begins with {begins:?}", self.name))
    }
}

impl Block {
    /// The commands, each with its continuation lines and its here-document. In a `console` block, they follow `$ `, and
    /// the other lines are output.
    pub fn examples(&self) -> Vec<Example> {
        let prompt = if self.language == "console" { "$ " } else { "" };
        let mut examples: Vec<Example> = Vec::new();
        for line in self.text.lines() {
            match (examples.last_mut(), line.strip_prefix(prompt)) {
                (Some(last), _) if is_unfinished(&last.command) => last.command += &format!("\n{line}"),
                _ if line.is_empty() => {}
                (_, Some(command)) => examples.push(Example { command: command.into(), output: Vec::new() }),
                (Some(last), None) => last.output.push(line.into()),
                (None, None) => {}
            }
        }
        examples
    }

    /// As [`Block::examples`], for a test that acts between the commands. Their number must be `N`.
    pub fn steps<const N: usize>(&self) -> Result<[Example; N]> {
        self.examples().try_into().map_err(|_| format!("the test expects {N} commands in:\n{}", self.text))
    }
}

impl Example {
    /// The command with `flags` added, and without its comment. No output is expected of it.
    pub fn with_flags(&self, flags: &str) -> Self {
        let command = self.command.split('#').next().unwrap_or_default().trim_end();
        Self { command: format!("{command} {flags}"), output: Vec::new() }
    }
}

fn is_unfinished(command: &str) -> bool {
    command.ends_with(['\\', '|']) || (command.contains("<<'EOF'") && !command.ends_with("\nEOF"))
}

fn sections(page: &str) -> Vec<Section> {
    let (mut sections, mut section) = (Vec::new(), Section::default());
    let (mut lines, mut follows_gap) = (page.lines().peekable(), false);
    while let Some(line) = lines.next() {
        if let Some((margin, language)) = line.split_once("```").filter(|(margin, _)| margin.trim().is_empty()) {
            let code = lines.by_ref().take_while(|line| line.trim() != "```");
            section.blocks.push(Block { language: language.into(), text: without_margin(code, margin) });
        } else if follows_gap && line.starts_with("    ") {
            let code = std::iter::successors(Some(line), |_| lines.next_if(|line| line.starts_with("    ")));
            section.blocks.push(Block { language: String::new(), text: without_margin(code, "    ") });
        } else if line.starts_with('#') {
            sections.push(std::mem::take(&mut section));
            section.name = line.trim_start_matches(['#', ' ']).into();
        } else {
            section.prose += &format!("{} ", line.trim());
        }
        follows_gap = line.is_empty();
    }
    sections.push(section);
    sections
}

fn without_margin<'a>(lines: impl Iterator<Item = &'a str>, margin: &str) -> String {
    lines.flat_map(|line| [line.strip_prefix(margin).unwrap_or(line), "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_is_found_in_fences_lists_margins_and_sentences() -> Result {
        let page = "# One\n\n    a\n    b\n\n## Two\n1. Run `c\n   d`:\n\n   ```console\n   $ e \\\n     f\n   # said\n   \
                    $ g <<'EOF'\n   $ h\n   EOF\n   ```\n";
        let sections = sections(page);
        let [indented] = sections[1].blocks()?;
        assert_eq!(indented.steps()?.map(|step| step.command), ["a", "b"]);
        assert_eq!(sections[2].span("c")?, "c d");
        let [fenced] = sections[2].blocks()?;
        let [continued, document] = fenced.steps()?;
        assert_eq!(continued, Example { command: "e \\\n  f".into(), output: vec!["# said".into()] });
        assert_eq!(document.command, "g <<'EOF'\n$ h\nEOF");
        assert!(sections[2].blocks::<2>().is_err());
        Ok(())
    }
}
