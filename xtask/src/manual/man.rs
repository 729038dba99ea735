//! Man pages, made of the binary's help: one for `dolmen`, and one for each of its commands with all subcommands.

use std::path::Path;
use std::process::Command;

use crate::reference::Help;
use crate::run::{self, Result};

/// The file name and the text of each page.
pub fn pages(binary: &Path) -> Result<Vec<(String, String)>> {
    let overview = help(binary, &[])?;
    let commands = subcommands(&overview);
    let names: Vec<String> = commands.iter().map(|(name, _)| format!("dolmen-{name}")).collect();
    let mut pages = vec![page("dolmen", "etcd v3 in one binary", &sections(&overview, ".SH"), &names)];
    for ((command, summary), name) in commands.iter().zip(&names) {
        let text = help(binary, &[command])?;
        let mut body = sections(&text, ".SH");
        if text.contains("ctl options") {
            let options = run::text(Command::new(binary).args(["ctl", "options"]))?;
            body += &format!(".SH \"GLOBAL OPTIONS\"\n{}", items(options.lines().skip(2)));
        }
        push_subcommands(binary, &[command], &text, &mut body)?;
        pages.push(page(name, summary, &body, &["dolmen".to_owned()]));
    }
    Ok(pages)
}

fn help(binary: &Path, words: &[&str]) -> Result<String> {
    // Variables could change the defaults that it shows.
    run::text(Command::new(binary).args(words).arg("--help").env_clear())
}

fn subcommands(help: &str) -> Vec<(String, String)> {
    // The server's help has another layout, and no commands.
    if help.contains("Usage:\n\n") {
        return Vec::new();
    }
    let mut commands = Help::parse(help).commands;
    commands.retain(|(name, _)| name != "help");
    commands
}

fn push_subcommands(binary: &Path, parent: &[&str], parent_help: &str, body: &mut String) -> Result {
    for (name, summary) in subcommands(parent_help) {
        let words = [parent, &[name.as_str()]].concat();
        let text = help(binary, &words)?;
        *body += &format!(".SH \"{}\"\n", escape(&words.join(" ").to_uppercase()));
        if text.starts_with("Usage:") {
            *body += &format!("{}\n", escape(&summary));
        }
        *body += &sections(&text, ".SS");
        push_subcommands(binary, &words, &text, body)?;
    }
    Ok(())
}

fn page(name: &str, summary: &str, body: &str, related: &[String]) -> (String, String) {
    let title = format!(".TH {} 1 \"\" \"Dolmen {}\"\n.nh\n.ad l", name.to_uppercase(), env!("CARGO_PKG_VERSION"));
    let related: Vec<String> = related.iter().map(|name| format!(".BR {} (1)", escape(name))).collect();
    let purpose = format!("{} \\- {}", escape(name), escape(summary));
    (format!("{name}.1"), format!("{title}\n.SH NAME\n{purpose}\n{body}.SH \"SEE ALSO\"\n{}\n", related.join(",\n")))
}

/// Converts a help text. `heading` is the macro for its headings.
fn sections(help: &str, heading: &str) -> String {
    let (description, rest) = help.split_once("Usage:\n").unwrap_or((help, ""));
    let (examples, description): (Vec<&str>, Vec<&str>) =
        description.split("\n\n").partition(|paragraph| paragraph.starts_with("Examples:\n"));
    let description = description.join("\n\n");
    let mut paragraphs = rest.trim_start_matches('\n').split("\n\n");
    let mut roff = format!("{heading} SYNOPSIS\n{}", prose(paragraphs.next().unwrap_or_default()));
    if !description.is_empty() {
        roff += &format!("{heading} DESCRIPTION\n{}", prose(description.trim_end()));
    }
    for paragraph in examples.into_iter().chain(paragraphs).filter(|paragraph| !paragraph.starts_with("Use \"")) {
        let titled =
            paragraph.split_once('\n').filter(|(title, body)| !title.starts_with(' ') && body.starts_with(' '));
        let Some((title, body)) = titled else {
            roff += &format!(".PP\n{}", prose(paragraph));
            continue;
        };
        let title = title.trim_end_matches(':').to_uppercase().replace("FLAGS", "OPTIONS");
        let body = if title == "EXAMPLES" || title == "ALIASES" { prose(body) } else { items(body.lines()) };
        roff += &format!("{heading} \"{title}\"\n{body}");
    }
    roff
}

/// Running text. Indented lines are examples, which keep their layout.
fn prose(text: &str) -> String {
    let convert = |line: &str| match line.strip_prefix("  ") {
        Some(example) => format!(".nf\n{}\n.fi\n", escape(example)),
        None if line.is_empty() => ".PP\n".to_owned(),
        None => format!("{}\n", escape(line)),
    };
    text.lines().map(convert).collect()
}

/// A list of flags or commands. A description may continue on lines that are indented further.
fn items<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let mut roff = String::new();
    for line in lines {
        let mut text = line.trim();
        let is_flag = text.starts_with('-');
        if is_flag || !line.starts_with("   ") {
            let (name, description) = text.split_once(if is_flag { "  " } else { " " }).unwrap_or((text, ""));
            roff += &format!(".TP\n\\fB{}\\fR\n", escape(name));
            text = description.trim();
        }
        if !text.is_empty() {
            roff += &format!("{}\n", escape(text));
        }
    }
    roff
}

/// Keeps roff from interpreting a line, and from replacing characters that a reader may paste.
fn escape(line: &str) -> String {
    let guard = if line.starts_with('.') { "\\&" } else { "" };
    let text = line.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq").replace('`', "\\(ga");
    format!("{guard}{}", text.replace('~', "\\(ti"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_have_their_section_wherever_the_help_has_them() {
        let first = "Reads.\n\nExamples:\n  a get b\n\nMore.\n\nUsage:\n  a get";
        let last = "Reads.\n\nMore.\n\nUsage:\n  a get\n\nExamples:\n  a get b";
        assert_eq!(sections(first, ".SH"), sections(last, ".SH"));
    }

    #[test]
    fn a_help_becomes_sections() {
        let help = "Reads.\n.db files too\n\nUsage:\n  a get\n\nExamples:\n  a get 'b'\n\nFlags:\n  -n, --limit int   At most\n";
        let expected = r#".SH SYNOPSIS
.nf
a get
.fi
.SH DESCRIPTION
Reads.
\&.db files too
.SH "EXAMPLES"
.nf
a get \(aqb\(aq
.fi
.SH "OPTIONS"
.TP
\fB\-n, \-\-limit int\fR
At most
"#;
        assert_eq!(sections(help, ".SH"), expected);
    }
}
