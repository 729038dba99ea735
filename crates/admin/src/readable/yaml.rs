//! Writes JSON values as YAML in the layout of `kubectl get -o yaml`, without folding long lines.
//!
//! Text is quoted as in JSON unless it is certain to be read back as the same text, so it cannot forge lines.

use dolmen_cli::escape;
use serde_json::{Number, Value};

/// Words that YAML 1.1 reads as something other than text, in any case.
const RESERVED: &[&str] = &["null", "true", "false", "yes", "no", "on", "off", "y", "n"];

/// Characters that JSON allows as they are, and YAML does not.
const FORBIDDEN: [char; 3] = ['\u{feff}', '\u{fffe}', '\u{ffff}'];
/// Parsers look for the colon of a key within 1,024 characters, so a longer one needs a question mark.
const MAX_SIMPLE_KEY: usize = 1000;

/// The YAML of a value, with a newline at its end. `digits` gives the text of each number.
pub fn document(value: &Value, digits: &dyn Fn(&Number) -> String) -> String {
    let mut out = String::new();
    node(&mut out, value, 0, digits);
    out
}

/// Appends a value, beginning at the current position. Its further lines are indented by `level`.
fn node(out: &mut String, value: &Value, level: usize, digits: &dyn Fn(&Number) -> String) {
    let next_line = |out: &mut String, at: usize| out.push_str(&"  ".repeat(if at == 0 { 0 } else { level }));
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (at, (name, value)) in fields.iter().enumerate() {
                next_line(out, at);
                match one_line(name) {
                    name if name.len() > MAX_SIMPLE_KEY => out.push_str(&format!("? {name}\n{}", "  ".repeat(level))),
                    name => out.push_str(&name),
                }
                let (inner, starts_below) = match value {
                    Value::Array(items) => (level, !items.is_empty()),
                    Value::Object(fields) => (level + 1, !fields.is_empty()),
                    _ => (level + 1, false),
                };
                out.push_str(&if starts_below { format!(":\n{}", "  ".repeat(inner)) } else { ": ".to_owned() });
                node(out, value, inner, digits);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (at, item) in items.iter().enumerate() {
                next_line(out, at);
                out.push_str("- ");
                node(out, item, level + 1, digits);
            }
        }
        Value::String(text) if fits_block(text) => block(out, text, level),
        Value::String(text) => out.push_str(&(one_line(text) + "\n")),
        Value::Number(number) => out.push_str(&(digits(number) + "\n")),
        other => out.push_str(&format!("{other}\n")),
    }
}

/// Whether text has several lines that a literal block can hold unchanged.
fn fits_block(text: &str) -> bool {
    text.contains('\n')
        && !text.trim_start_matches('\n').starts_with([' ', '\t'])
        && text.contains(|c| c != '\n')
        && !text.contains(FORBIDDEN)
        && escape::text(text.as_bytes()) == text
}

fn block(out: &mut String, text: &str, level: usize) {
    out.push_str(match text.strip_suffix('\n') {
        None => "|-\n",
        Some(rest) if rest.ends_with('\n') => "|+\n",
        Some(_) => "|\n",
    });
    for line in text.lines() {
        out.push_str(&"  ".repeat(if line.is_empty() { 0 } else { level }));
        out.push_str(line);
        out.push('\n');
    }
}

fn one_line(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || " -_./:=@,".contains(c))
        && !text.ends_with([' ', ':'])
        && !text.contains(": ")
        && !RESERVED.iter().any(|word| word.eq_ignore_ascii_case(text));
    if is_plain {
        return text.to_owned();
    }
    let quoted = escape::text(Value::from(text).to_string().as_bytes());
    FORBIDDEN.into_iter().fold(quoted, |quoted, c| quoted.replace(c, &format!("\\u{:04x}", u32::from(c))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nesting_is_laid_out_as_kubectl_does() {
        let value = json!({"a": {"b": [{"c": 1, "d": [[true, null]]}, "e\nf"], "g": {}, "h": []}});
        let expected =
            "a:\n  b:\n  - c: 1\n    d:\n    - - true\n      - null\n  - |-\n    e\n    f\n  g: {}\n  h: []\n";
        assert_eq!(document(&value, &Number::to_string), expected);
    }

    #[test]
    fn a_long_key_is_marked_as_one() {
        let key = "k".repeat(2000);
        assert_eq!(document(&json!({"a": {&key: 1}}), &Number::to_string), format!("a:\n  ? {key}\n  : 1\n"));
    }

    #[test]
    fn text_is_quoted_unless_it_reads_back_the_same() {
        for (text, expected) in [
            ("registry.example.org/web:1.2", "registry.example.org/web:1.2"),
            ("", r#""""#),
            ("a\u{ffff}\nb", r#""a\uffff\nb""#),
            ("7", r#""7""#),
            ("No", r#""No""#),
            ("a: b", r#""a: b""#),
            ("#12", r##""#12""##),
            ("a\n\n b\n", "|\n  a\n\n   b"),
            ("a\n\n", "|+\n  a\n"),
            ("\n", r#""\n""#),
            (" a\nb", r#"" a\nb""#),
            ("a\x1b\u{202e}\nb: c", r#""a\u001b\u202e\nb: c""#),
        ] {
            assert_eq!(document(&json!({"k": text}), &Number::to_string), format!("k: {expected}\n"));
        }
    }
}
