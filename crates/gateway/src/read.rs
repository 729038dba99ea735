//! Reads the tokens of a JSON value whose syntax [`Scanner`](crate::Scanner) has already checked. Only strings can
//! still be invalid: bytes that are not UTF-8, and incomplete surrogate pairs.

use std::borrow::Cow;

use crate::Invalid;

/// A token and its position.
#[derive(Clone, Debug)]
pub struct Token<'a> {
    pub kind: TokenKind<'a>,
    /// Offset of its first byte.
    pub at: usize,
    /// The token as written.
    pub raw: &'a [u8],
}

/// The kind of a token, with the decoded value of a string or boolean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind<'a> {
    Null,
    Bool(bool),
    Number,
    String(Cow<'a, str>),
    Object,
    ObjectEnd,
    Array,
    ArrayEnd,
    End,
}

impl Token<'_> {
    /// The token as written, for error messages.
    pub fn raw(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.raw)
    }
}

/// A position in the text of a JSON value.
#[derive(Clone)]
pub struct Reader<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// Starts at the beginning of `text`.
    pub fn new(text: &'a [u8]) -> Self {
        Self { text, at: 0 }
    }

    /// The next token.
    ///
    /// # Errors
    /// An invalid string.
    pub fn next(&mut self) -> Result<Token<'a>, Invalid> {
        // Commas and colons were already checked, and carry no information.
        let rest = &self.text[self.at..];
        let blank = rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | b',' | b':')).count();
        let at = self.at + blank;
        let rest = &self.text[at..];
        let (kind, len) = match rest.first() {
            None => (TokenKind::End, 0),
            Some(b'{') => (TokenKind::Object, 1),
            Some(b'}') => (TokenKind::ObjectEnd, 1),
            Some(b'[') => (TokenKind::Array, 1),
            Some(b']') => (TokenKind::ArrayEnd, 1),
            Some(b'n') => (TokenKind::Null, 4),
            Some(b't') => (TokenKind::Bool(true), 4),
            Some(b'f') => (TokenKind::Bool(false), 5),
            Some(b'"') => {
                let (string, len) = string(rest).map_err(|wrong| match wrong {
                    Some(text) => self.syntax_error(at, &text),
                    None => Invalid("proto: unexpected EOF".into()),
                })?;
                (TokenKind::String(string), len)
            }
            Some(_) => (TokenKind::Number, rest.iter().take_while(|byte| is_word(**byte)).count().max(1)),
        };
        let raw = &rest[..len.min(rest.len())];
        self.at = at + raw.len();
        Ok(Token { kind, at, raw })
    }

    /// Returns the next token without consuming it.
    ///
    /// # Errors
    /// As [`Reader::next`].
    pub fn peek(&self) -> Result<Token<'a>, Invalid> {
        self.clone().next()
    }

    /// Skips a complete value.
    ///
    /// # Errors
    /// As [`Reader::next`].
    pub fn skip(&mut self) -> Result<(), Invalid> {
        let mut depth = 0usize;
        loop {
            match self.next()?.kind {
                TokenKind::Object | TokenKind::Array => depth += 1,
                TokenKind::ObjectEnd | TokenKind::ArrayEnd => depth = depth.saturating_sub(1),
                TokenKind::End => return Ok(()),
                _ => {}
            }
            if depth == 0 {
                return Ok(());
            }
        }
    }

    /// An error with the position of the byte at `at`.
    pub fn error(&self, at: usize, text: &str) -> Invalid {
        Invalid(format!("proto: ({}): {text}", self.position(at)))
    }

    /// The syntax error for a token that is not allowed at its position.
    pub fn unexpected(&self, token: &Token<'_>) -> Invalid {
        self.syntax_error(token.at, &format!("unexpected token {}", token.raw()))
    }

    fn syntax_error(&self, at: usize, text: &str) -> Invalid {
        Invalid(format!("proto: syntax error ({}): {text}", self.position(at)))
    }

    /// Line and column, in characters, both from 1.
    fn position(&self, at: usize) -> String {
        let before = &self.text[..at];
        let lines = before.iter().filter(|byte| **byte == b'\n').count();
        let line = before.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        format!("line {}:{}", lines + 1, String::from_utf8_lossy(line).chars().count() + 1)
    }
}

/// Whether a byte can be part of a number or literal.
pub fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.' | b'_')
}

/// Decodes the string at the start of `text` and returns it with its encoded length. The error describes what is wrong;
/// it is `None` when the text ends too early.
fn string(text: &[u8]) -> Result<(Cow<'_, str>, usize), Option<String>> {
    let mut end = 1;
    let mut escapes = false;
    while let Some(byte) = text.get(end).filter(|byte| **byte != b'"') {
        escapes |= *byte == b'\\';
        end += if *byte == b'\\' { 2 } else { 1 };
    }
    let inside = text.get(1..end).unwrap_or_default();
    let inside = std::str::from_utf8(inside).map_err(|_| Some("invalid UTF-8 in string".to_owned()))?;
    if !escapes {
        return Ok((inside.into(), end + 1));
    }
    match unescape(inside) {
        Ok(string) => Ok((string.into(), end + 1)),
        // Go's error shows the text at that position, even beyond the end of the string.
        Err(at) => Err(text.get(1 + at..7 + at).map(|found| {
            let found = String::from_utf8_lossy(found);
            format!("invalid escape code {found:?} in string")
        })),
    }
}

/// Resolves escapes. The error is the position where the second half of a surrogate pair is missing.
fn unescape(text: &str) -> Result<String, usize> {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, behind)) = rest.split_once('\\') {
        plain.push_str(before);
        let (c, len) = match behind.chars().next().unwrap_or('\\') {
            'b' => ('\u{8}', 1),
            'f' => ('\u{c}', 1),
            'n' => ('\n', 1),
            'r' => ('\r', 1),
            't' => ('\t', 1),
            'u' => escaped(behind).ok_or(text.len() - behind.len() + 5)?,
            c => (c, c.len_utf8()),
        };
        plain.push(c);
        rest = behind.get(len..).unwrap_or_default();
    }
    plain.push_str(rest);
    Ok(plain)
}

/// Decodes `uNNNN`, or `uNNNN\uNNNN`, and returns the character with the number of bytes read.
fn escaped(text: &str) -> Option<(char, usize)> {
    let unit = |from: usize| u16::from_str_radix(text.get(from..from + 4)?, 16).ok();
    let first = unit(1)?;
    if let Some(c) = char::from_u32(first.into()) {
        return Some((c, 5));
    }
    let second = text.get(5..7).filter(|begin| *begin == "\\u").and_then(|_| unit(7))?;
    let pair = char::decode_utf16([first, second]).next()?.ok()?;
    Some((pair, 11))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &str) -> Vec<TokenKind<'_>> {
        let mut reader = Reader::new(text.as_bytes());
        let mut tokens = Vec::new();
        while let Ok(token) = reader.next()
            && token.kind != TokenKind::End
        {
            tokens.push(token.kind);
        }
        tokens
    }

    #[test]
    fn strings_are_unescaped() {
        for (text, expected) in [
            (r#""a\"\\\/\b\f\n\r\tz""#, "a\"\\/\u{8}\u{c}\n\r\tz"),
            (r#""\u00e9\ud83d\ude00!""#, "\u{e9}\u{1f600}!"),
            ("\"\u{e9}\"", "\u{e9}"),
        ] {
            assert_eq!(tokens(text), [TokenKind::String(expected.into())]);
        }
    }

    #[test]
    fn skip_consumes_a_whole_value() {
        let mut reader = Reader::new(br#"{"a":[{"b":"]"},2],"c":true}"#);
        reader.next().unwrap();
        reader.next().unwrap();
        reader.skip().unwrap();
        assert_eq!(reader.next().unwrap().kind, TokenKind::String("c".into()));
        reader.skip().unwrap();
        assert_eq!(reader.next().unwrap().kind, TokenKind::ObjectEnd);
    }
}
