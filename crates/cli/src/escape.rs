//! Keeps text from users, servers and files from acting on a terminal or forging lines of output.
//!
//! While one of Dolmen's own commands runs, everything it prints goes through [`output`], which escapes all control
//! characters except newline and tab, even if the command forgets to. The command must escape newlines itself: it
//! builds its output with [`lines`], a table, [`crate::note`] or [`crate::Failure`], which all apply [`line`]. [`name`]
//! is for keys and values, which the reader must be able to distinguish and to type.

use std::borrow::Cow;
use std::fmt::Write;

use crate::{golang, running, shell, words};

/// Whether a character controls a terminal, breaks a line, or reorders the text around it.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes unsafe characters, except those in `kept`. Characters that may appear unescaped in a JSON string get JSON
/// escapes, so that JSON stays valid.
fn escape(bytes: &[u8], kept: &[char]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            // Writing to a string cannot fail.
            let _ = match c {
                _ if !is_unsafe(c) || kept.contains(&c) => out.write_char(c),
                '\n' | '\r' | '\t' => write!(out, "{}", c.escape_default()),
                '\0'..='\x1f' => write!(out, "\\x{:02x}", u32::from(c)),
                _ => write!(out, "\\u{:04x}", u32::from(c)),
            };
        }
        for byte in chunk.invalid() {
            let _ = write!(out, "\\x{byte:02x}");
        }
    }
    out
}

/// Escapes a text so that it is safe to print as one line; adds no newline. Applying it twice changes nothing.
pub fn line(text: impl AsRef<str>) -> String {
    escape(&words::bytes(text.as_ref()), &[])
}

/// Escapes each text with [`line`], and ends it with a newline.
pub fn lines(texts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    texts.into_iter().map(|text| line(text) + "\n").collect()
}

/// Escapes all control characters except newlines and tabs. JSON stays valid and keeps its value.
pub fn text(bytes: &[u8]) -> String {
    escape(bytes, &['\n', '\t'])
}

/// What to write to stdout or stderr: [`text`] in Dolmen's own commands, the bytes themselves in etcd's.
pub fn output(bytes: &[u8]) -> Cow<'_, [u8]> {
    if running::is_own() { text(bytes).into_bytes().into() } else { bytes.into() }
}

/// A key, value or name: as it is if all of it is visible, otherwise as `$'a\nb'`, which bash reads as those bytes.
/// Different bytes never give the same result.
pub fn name(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    match std::str::from_utf8(bytes) {
        Ok(text) if text.chars().all(golang::printable) && text.trim() == text && !text.starts_with("$'") => {
            text.to_owned()
        }
        _ => shell::escaped(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::captured;
    use crate::{Call, Command, Failure, Tool, complain, print, table};

    #[test]
    fn a_line_has_no_control_characters() {
        let typed = words::from_bytes(b"a\x1b[2K\n\r\t\0\x7f\xc2\x9b\xe2\x80\xae\xff\\ gr\xc3\xb6\xc3\x9fe".to_vec());
        let shown = r"a\x1b[2K\n\r\t\x00\u007f\u009b\u202e\xff\ größe";
        assert_eq!((line(typed).as_str(), line(shown).as_str()), (shown, shown));
        assert_eq!(text(b"a\tb\r\n"), "a\tb\\r\n");
    }

    #[test]
    fn names_that_differ_look_different() {
        assert_eq!(name("/app/größe {\"a\": 1} \\n"), "/app/größe {\"a\": 1} \\n");
        assert_eq!(name("a\n"), r"$'a\n'");
        assert_eq!(name(r"$'a\n'"), r"$'$\x27a\\n\x27'");
        assert_eq!(name("a "), "$'a '");
        assert_eq!(name("a\u{200b}"), r"$'a\xe2\x80\x8b'");
        assert_eq!(name(b"\xff"), r"$'\xff'");
    }

    #[test]
    fn only_the_output_of_dolmen_commands_is_escaped_automatically() {
        fn careless(_: &Call) -> Result<(), Failure> {
            print("\x1b\n");
            print(table::draw(&["a"], &[vec!["b\nc".to_owned()]]));
            complain("\x1b\n");
            Err(Failure::error("d\ne").hint("f\ng"))
        }
        static OWN: Command = Command { usage: "own", hidden: true, run: Some(careless), ..Command::NEW };
        static ETCDS: Command = Command { usage: "etcds", run: Some(careless), ..Command::NEW };
        static ROOT: Command = Command { usage: "tool", commands: &[&OWN, &ETCDS], ..Command::NEW };
        let run = |name: &str| captured(|| Tool::new(&ROOT).run(&[name.to_owned()]));
        let (_, out, errors) = run("own");
        assert!(out.starts_with("\\x1b\n") && out.contains("│ b\\nc │"), "{out}");
        assert_eq!(errors, "\\x1b\nError: d\\ne\nhint: f\\ng\n");
        let (_, _, errors) = captured(|| Tool::new(&ROOT).run(&["own", "--\x1b"].map(String::from)));
        assert!(errors.starts_with("Error: unknown flag: --\\x1b\n"), "{errors:?}");
        let (_, out, errors) = run("etcds");
        assert!(out.starts_with("\x1b\n") && out.contains("b\nc"), "{out}");
        assert_eq!(errors, "\x1b\nError: d\ne\nhint: f\\ng\n");
    }
}
