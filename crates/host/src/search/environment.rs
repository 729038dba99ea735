//! Reads a unit's `EnvironmentFile=` by the rules in systemd.exec(5), which are not a shell's: nothing is expanded, a
//! comment needs a line of its own, and quotes count only at the start of a value.

use std::fs::File;
use std::io::Read;
use std::str::Chars;

use dolmen_cli::golang::path_error;

const MAX_BYTES: u64 = 1 << 20;
const BLANKS: [char; 2] = [' ', '\t'];
const LINE_ENDS: [char; 2] = ['\n', '\r'];
const COMMENTS: [char; 2] = ['#', ';'];

#[derive(Debug, Default)]
pub struct EnvironmentFile {
    /// Also those with an invalid name, which systemd leaves out.
    pub assignments: Vec<(String, String)>,
    /// Why the assignments may not be those that the member gets, or those that were meant.
    pub doubts: Vec<String>,
}

impl EnvironmentFile {
    pub fn read(path: &str) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(|error| path_error("open", path, &error))?;
        file.take(MAX_BYTES + 1).read_to_end(&mut bytes).map_err(|error| path_error("read", path, &error))?;
        if bytes.len() as u64 > MAX_BYTES {
            return Err(format!("read {path}: larger than {MAX_BYTES} bytes"));
        }
        // A comment may have any encoding.
        let file = Self::parse(&String::from_utf8_lossy(&bytes), path);
        let is_invalid = |text: &String| text.contains(char::REPLACEMENT_CHARACTER);
        if bytes.contains(&0) || file.assignments.iter().any(|(name, value)| is_invalid(name) || is_invalid(value)) {
            return Err(format!("read {path}: systemd refuses a file that is not UTF-8 text"));
        }
        Ok(file)
    }

    fn parse(text: &str, path: &str) -> Self {
        let mut file = Self::default();
        let mut rest = text;
        loop {
            rest = rest.trim_start_matches(|letter| BLANKS.contains(&letter) || LINE_ENDS.contains(&letter));
            if rest.is_empty() {
                return file;
            }
            let before = &text[..text.len() - rest.len()];
            let place = || format!("line {} of {path}", before.matches('\n').count() + 1);
            let (line, after) = rest.split_at(rest.find(LINE_ENDS).unwrap_or(rest.len()));
            if line.starts_with(COMMENTS) {
                if may_hide_assignment(line, after) {
                    file.doubts.push(format!(
                        "the comment in {} ends with a backslash, so systemd before 254 ignores the next line",
                        place()
                    ));
                }
                rest = after;
            } else if let Some((at, _)) = line.match_indices('=').find(|(at, _)| *at > 0) {
                let (mut letters, mut value) = (rest[at + 1..].chars(), String::new());
                if read_value(&mut letters, &mut value).is_none() {
                    file.doubts.push(format!("a quote in the value that begins in {} is never closed", place()));
                }
                file.assignments.push((line[..at].trim_end_matches(BLANKS).to_owned(), value));
                rest = letters.as_str();
            } else {
                rest = after;
            }
        }
    }
}

/// Whether a comment is continued by a backslash, and the next line is an assignment, or is continued in turn.
fn may_hide_assignment(comment: &str, after: &str) -> bool {
    let backslashes = comment.chars().rev().take_while(|letter| *letter == '\\').count();
    let next = after.split(LINE_ENDS).nth(1).unwrap_or_default();
    backslashes % 2 == 1 && next.contains(['=', '\\']) && !next.trim_start().starts_with(COMMENTS)
}

/// Reads any number of quoted parts, and the rest of the line. `None` if the text ends inside quotes.
fn read_value(letters: &mut Chars<'_>, value: &mut String) -> Option<()> {
    loop {
        *letters = letters.as_str().trim_start_matches(BLANKS).chars();
        let Some(quote) = letters.clone().next().filter(|first| ['"', '\''].contains(first)) else {
            read_unquoted(letters, value);
            return Some(());
        };
        letters.next();
        read_quoted(letters, quote, value)?;
    }
}

fn read_quoted(letters: &mut Chars<'_>, quote: char, value: &mut String) -> Option<()> {
    loop {
        match letters.next()? {
            letter if letter == quote => return Some(()),
            '\\' if quote == '"' => match letters.next()? {
                '\n' => {}
                escaped @ ('"' | '\\' | '`' | '$') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            letter => value.push(letter),
        }
    }
}

/// Blanks at the end of the line are dropped, unless a backslash follows or escapes them.
fn read_unquoted(letters: &mut Chars<'_>, value: &mut String) {
    let mut kept = value.len();
    while let Some(letter) = letters.next().filter(|letter| !LINE_ENDS.contains(letter)) {
        match letter {
            '\\' => value.extend(letters.next().filter(|escaped| !LINE_ENDS.contains(escaped))),
            _ => value.push(letter),
        }
        if !BLANKS.contains(&letter) {
            kept = value.len();
        }
    }
    value.truncate(kept);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<EnvironmentFile, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        EnvironmentFile::read(file.path().to_str().unwrap())
    }

    /// The expected values are those of systemd 252.
    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("  A = b  c \t", "b  c"),
            ("A=", ""),
            ("A=b\r", "b"),
            ("A=b # c", "b # c"),
            ("A=b\"c d\" 'e'", "b\"c d\" 'e'"),
            ("A=b \\\n  c", "b   c"),
            ("A=b\\\n#c", "b#c"),
            (r"A=\\b\c\ ", r"\bc "),
            ("A=\"\n  b\n# c\n  D=e\n\"", "\n  b\n# c\n  D=e\n"),
            ("A='b\\\nc\"'  ", "b\\\nc\""),
            (r#"A="\"\\\`\$\n""#, r#""\`$\n"#),
            ("A=\"b\\\nc\"", "bc"),
            ("A=\"b \" 'c' d\"", "b cd\""),
            ("; B=1\n # C=1\nno assignment \\\nA=$b", "$b"),
            ("# B=1 \\\n# 2\nA=b", "b"),
        ] {
            let file = EnvironmentFile::parse(&format!("{text}\nZ=z"), "file");
            let assigned: Vec<(&str, &str)> =
                file.assignments.iter().map(|(name, value)| (&**name, &**value)).collect();
            assert_eq!(assigned, [("A", expected), ("Z", "z")], "{text:?}");
            assert_eq!(file.doubts, [""; 0], "{text:?}");
        }
    }

    #[test]
    fn an_open_quote_and_a_continued_comment_are_doubts() {
        for text in ["\nA=\"b\nC=d\n", "\nA='b", "\n# a \\\nB=c"] {
            let doubts = EnvironmentFile::parse(text, "file").doubts;
            assert!(matches!(&doubts[..], [doubt] if doubt.contains("line 2 of file")), "{text:?}: {doubts:?}");
        }
    }

    #[test]
    fn only_comments_may_have_another_encoding() {
        assert_eq!(read(b"# caf\xe9\nA=b").unwrap().assignments.len(), 1);
        assert!(read(b"A=caf\xe9").is_err());
        assert!(read(b"\xff\xfeA\0=\0b\0").is_err());
    }
}
