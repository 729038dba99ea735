//! Finds the end of a JSON value in a stream of bytes, and rejects invalid syntax. The error texts are those of Go's
//! `encoding/json`, with which etcd's gateway splits a body before it decodes messages.

use crate::Invalid;

/// Maximum nesting of arrays and objects.
const MAX_NESTING: usize = 10_000;

/// The role of a byte in a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scanned {
    /// Part of the value, or whitespace before it.
    More,
    /// The last byte of the value.
    Last,
    /// The value had already ended before this byte.
    Behind,
}

/// Finds the end of one value.
#[derive(Debug)]
pub struct Scanner {
    at: State,
    within: Vec<Container>,
}

/// The position of the next byte within a value.
#[derive(Clone, Copy, Debug)]
enum State {
    Value,
    /// After `[`.
    ValueOrEnd,
    /// After `{`.
    KeyOrEnd,
    Key,
    /// After a complete value or key.
    Behind,
    String,
    Escape,
    /// Within `\uNNNN`; this many digits are missing.
    Hex(u8),
    /// Within `true`, `false` or `null`, after this many letters.
    Word(&'static str, usize),
    Minus,
    /// After a leading zero.
    Zero,
    Digits,
    Point,
    Fraction,
    Exponent,
    ExponentSign,
    ExponentDigits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Container {
    /// In an object, at a key.
    Key,
    /// In an object, at the value of a key.
    Pair,
    Array,
}

impl Default for Scanner {
    fn default() -> Self {
        Self { at: State::Value, within: Vec::new() }
    }
}

impl Scanner {
    /// Processes the next byte. After the end of a value, the scanner starts over.
    ///
    /// # Errors
    /// The byte is not valid at this position.
    pub fn take(&mut self, byte: u8) -> Result<Scanned, Invalid> {
        let scanned = self.step(byte)?;
        if scanned != Scanned::More {
            self.at = State::Value;
        }
        Ok(scanned)
    }

    /// Ends the input. `Some` when a complete value was read, `None` when there was only whitespace.
    ///
    /// # Errors
    /// The value is incomplete.
    pub fn end(&mut self) -> Result<Option<()>, Invalid> {
        if self.within.is_empty() {
            if matches!(self.at, State::Value) {
                return Ok(None);
            }
            if matches!(self.take(b' '), Ok(Scanned::Behind)) {
                return Ok(Some(()));
            }
        }
        Err(Invalid("unexpected EOF".into()))
    }

    fn step(&mut self, byte: u8) -> Result<Scanned, Invalid> {
        let hex = byte.is_ascii_hexdigit();
        let digit = byte.is_ascii_digit();
        self.at = match self.at {
            State::Value | State::ValueOrEnd | State::KeyOrEnd | State::Key | State::Behind if is_blank(byte) => {
                let after_value = matches!(self.at, State::Behind) && self.within.is_empty();
                return Ok(if after_value { Scanned::Behind } else { Scanned::More });
            }
            State::ValueOrEnd if byte == b']' => return self.after_value(byte),
            State::Value | State::ValueOrEnd => return self.begin(byte),
            State::KeyOrEnd if byte == b'}' => {
                self.turn(Container::Pair);
                return self.after_value(byte);
            }
            State::KeyOrEnd | State::Key if byte == b'"' => State::String,
            State::KeyOrEnd | State::Key => return Err(invalid(byte, "looking for beginning of object key string")),
            State::Behind => return self.after_value(byte),
            State::String if byte == b'"' => {
                self.at = State::Behind;
                return Ok(if self.within.is_empty() { Scanned::Last } else { Scanned::More });
            }
            State::String if byte == b'\\' => State::Escape,
            State::String if byte < b' ' => return Err(invalid(byte, "in string literal")),
            State::String => State::String,
            State::Escape if b"bfnrt\\/\"".contains(&byte) => State::String,
            State::Escape if byte == b'u' => State::Hex(4),
            State::Escape => return Err(invalid(byte, "in string escape code")),
            State::Hex(1) if hex => State::String,
            State::Hex(left) if hex => State::Hex(left - 1),
            State::Hex(_) => return Err(invalid(byte, "in \\u hexadecimal character escape")),
            State::Word(word, letters) => {
                let expected = word.as_bytes()[letters];
                if byte != expected {
                    let context = format!("in literal {word} (expecting '{}')", char::from(expected));
                    return Err(invalid(byte, &context));
                }
                if letters + 1 < word.len() { State::Word(word, letters + 1) } else { State::Behind }
            }
            State::Minus if byte == b'0' => State::Zero,
            State::Minus | State::Digits if digit => State::Digits,
            State::Minus => return Err(invalid(byte, "in numeric literal")),
            State::Zero | State::Digits if byte == b'.' => State::Point,
            State::Zero | State::Digits | State::Fraction if matches!(byte, b'e' | b'E') => State::Exponent,
            State::Point | State::Fraction if digit => State::Fraction,
            State::Point => return Err(invalid(byte, "after decimal point in numeric literal")),
            State::Exponent if matches!(byte, b'+' | b'-') => State::ExponentSign,
            State::Exponent | State::ExponentSign | State::ExponentDigits if digit => State::ExponentDigits,
            State::Exponent | State::ExponentSign => return Err(invalid(byte, "in exponent of numeric literal")),
            State::Zero | State::Digits | State::Fraction | State::ExponentDigits => return self.after_value(byte),
        };
        Ok(Scanned::More)
    }

    fn begin(&mut self, byte: u8) -> Result<Scanned, Invalid> {
        self.at = match byte {
            b'{' => {
                self.enter(Container::Key, byte)?;
                State::KeyOrEnd
            }
            b'[' => {
                self.enter(Container::Array, byte)?;
                State::ValueOrEnd
            }
            b'"' => State::String,
            b'-' => State::Minus,
            b'0' => State::Zero,
            b'1'..=b'9' => State::Digits,
            b't' => State::Word("true", 1),
            b'f' => State::Word("false", 1),
            b'n' => State::Word("null", 1),
            _ => return Err(invalid(byte, "looking for beginning of value")),
        };
        Ok(Scanned::More)
    }

    fn enter(&mut self, within: Container, byte: u8) -> Result<(), Invalid> {
        self.within.push(within);
        if self.within.len() > MAX_NESTING { Err(invalid(byte, "exceeded max depth")) } else { Ok(()) }
    }

    fn turn(&mut self, within: Container) {
        if let Some(innermost) = self.within.last_mut() {
            *innermost = within;
        }
    }

    /// Processes a byte after a complete value or key.
    fn after_value(&mut self, byte: u8) -> Result<Scanned, Invalid> {
        self.at = State::Behind;
        let Some(within) = self.within.last() else { return Ok(Scanned::Behind) };
        match (within, byte) {
            _ if is_blank(byte) => {}
            (Container::Key, b':') => {
                self.turn(Container::Pair);
                self.at = State::Value;
            }
            (Container::Pair, b',') => {
                self.turn(Container::Key);
                self.at = State::Key;
            }
            (Container::Array, b',') => self.at = State::Value,
            (Container::Pair, b'}') | (Container::Array, b']') => {
                self.within.pop();
                if self.within.is_empty() {
                    return Ok(Scanned::Last);
                }
            }
            (Container::Key, _) => return Err(invalid(byte, "after object key")),
            (Container::Pair, _) => return Err(invalid(byte, "after object key:value pair")),
            (Container::Array, _) => return Err(invalid(byte, "after array element")),
        }
        Ok(Scanned::More)
    }
}

fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

fn invalid(byte: u8, context: &str) -> Invalid {
    // Quoted like Go quotes a character; Go treats a byte above ASCII as the Latin-1 character with that number.
    let quoted = match char::from(byte) {
        '\'' => "\\'".to_owned(),
        '"' => "\"".to_owned(),
        '\\' => "\\\\".to_owned(),
        '\n' => "\\n".to_owned(),
        '\r' => "\\r".to_owned(),
        '\t' => "\\t".to_owned(),
        '\u{7}' => "\\a".to_owned(),
        '\u{8}' => "\\b".to_owned(),
        '\u{b}' => "\\v".to_owned(),
        '\u{c}' => "\\f".to_owned(),
        c if c < ' ' || c == '\u{7f}' => format!("\\x{byte:02x}"),
        c if ('\u{80}'..='\u{a0}').contains(&c) || c == '\u{ad}' => format!("\\u{byte:04x}"),
        c => c.to_string(),
    };
    Invalid(format!("invalid character '{quoted}' {context}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values in `text`, and the result after the last one.
    fn values(text: &str) -> (Vec<&str>, Result<Option<()>, String>) {
        let (mut scanner, mut values, mut begin) = (Scanner::default(), Vec::new(), 0);
        let mut at = 0;
        while at < text.len() {
            match scanner.take(text.as_bytes()[at]) {
                Ok(Scanned::More) => at += 1,
                Ok(scanned) => {
                    at += usize::from(scanned == Scanned::Last);
                    values.push(text[begin..at].trim());
                    begin = at;
                }
                Err(invalid) => return (values, Err(invalid.0)),
            }
        }
        let end = scanner.end();
        if let Ok(Some(())) = end {
            values.push(text[begin..].trim());
        }
        (values, end.map_err(|invalid| invalid.0))
    }

    #[test]
    fn values_end_where_they_do_for_etcd() {
        for (text, expected) in [
            ("", &[][..]),
            (" \n", &[]),
            (r#"{"a":[1,{"b":"}"}],"c":{}}"#, &[r#"{"a":[1,{"b":"}"}],"c":{}}"#]),
            ("{}{} [] 12 true\n", &["{}", "{}", "[]", "12", "true"]),
            (r#""a\"b" -0.5e+3 7"#, &[r#""a\"b""#, "-0.5e+3", "7"]),
        ] {
            let (values, end) = values(text);
            assert_eq!(values, expected, "{text}");
            assert!(end.is_ok(), "{text}");
        }
    }

    #[test]
    fn syntax_errors_have_the_texts_of_go() {
        for (text, expected) in [
            ("x", "invalid character 'x' looking for beginning of value"),
            ("{x", "invalid character 'x' looking for beginning of object key string"),
            (r#"{"a" 1"#, "invalid character '1' after object key"),
            (r#"{"a":1 2"#, "invalid character '2' after object key:value pair"),
            (r#"{"a":1,}"#, "invalid character '}' looking for beginning of object key string"),
            ("[1 2", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("nil", "invalid character 'i' in literal null (expecting 'u')"),
            ("\"a\nb\"", "invalid character '\\n' in string literal"),
            (r#""\x""#, "invalid character 'x' in string escape code"),
            (r#""\u12g""#, "invalid character 'g' in \\u hexadecimal character escape"),
            ("-x", "invalid character 'x' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            ("1e'", "invalid character '\\'' in exponent of numeric literal"),
            ("\u{e9}", "invalid character '\u{c3}' looking for beginning of value"),
            (r#"{"a":"b""#, "unexpected EOF"),
            ("[", "unexpected EOF"),
            ("tru", "unexpected EOF"),
            ("-", "unexpected EOF"),
            (&"[".repeat(10_001), "invalid character '[' exceeded max depth"),
        ] {
            assert_eq!(values(text).1, Err(expected.into()), "{text:.20}");
        }
    }
}
