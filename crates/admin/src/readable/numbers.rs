//! Keeps the numbers of stored JSON as they were written, for display.
//!
//! `serde_json` rounds numbers to 64 bits, and its `arbitrary_precision` feature would change parsing in the whole
//! program. So each number is replaced by its index in a table before parsing, and put back when the value is printed.

use std::collections::BTreeMap;

use serde_json::{Number, Value};

use crate::readable::yaml;

/// The original text of each number in a value. Empty if the value was not stored as JSON: its numbers are then real
/// values, not indices.
#[derive(Default)]
pub struct Numbers(Vec<String>);

impl Numbers {
    /// Replaces the numbers in `decoded`, which was decoded from `stored`, by indices. Afterwards `decoded` must be
    /// printed through the returned table.
    pub fn extract(stored: &[u8], decoded: &mut Value) -> Self {
        let plain = dolmen_kubernetes::decompress(stored).unwrap_or_default();
        let Ok(json) = str::from_utf8(&plain) else { return Self::default() };
        let mut texts = Vec::new();
        let indexed = replace_numbers(json, |number| {
            texts.push(number.to_owned());
            (texts.len() - 1).to_string()
        });
        let Ok(indexed) = serde_json::from_str(&indexed) else { return Self::default() };
        *decoded = indexed;
        Self(texts)
    }

    /// Indented JSON, without a newline at its end.
    pub fn json(&self, value: &Value) -> String {
        replace_numbers(&format!("{value:#}"), |number| self.text(number))
    }

    /// As [`yaml::document`].
    pub fn yaml(&self, value: &Value) -> String {
        yaml::document(value, &|number| self.text(&number.to_string()))
    }

    fn text(&self, number: &str) -> String {
        number.parse().ok().and_then(|at: usize| self.0.get(at)).map_or(number, String::as_str).to_owned()
    }
}

/// The YAML of a value that was decoded from `stored` and then edited. Parsing may have changed the last digit of a
/// fraction, so each gets its stored text back.
pub fn yaml_of_edited(stored: &[u8], edited: &Value) -> String {
    let Numbers(texts) = Numbers::extract(stored, &mut Value::Null);
    let texts: BTreeMap<String, String> =
        texts.into_iter().filter_map(|text| Some((text.parse::<Number>().ok()?.to_string(), text))).collect();
    yaml::document(edited, &|number| texts.get(&number.to_string()).cloned().unwrap_or_else(|| number.to_string()))
}

/// Replaces each number outside the strings of valid JSON.
fn replace_numbers(json: &str, mut replace: impl FnMut(&str) -> String) -> String {
    let (mut out, mut rest) = (String::with_capacity(json.len()), json);
    while let Some(start) = rest.find(|c| matches!(c, '"' | '-' | '0'..='9')) {
        out.push_str(&rest[..start]);
        let token;
        (token, rest) = rest[start..].split_at(token_len(&rest[start..]));
        if token.starts_with('"') { out.push_str(token) } else { out.push_str(&replace(token)) }
    }
    out + rest
}

/// The length of the string or number with which `json` begins.
fn token_len(json: &str) -> usize {
    let Some(content) = json.strip_prefix('"') else {
        return json.find(|c| !matches!(c, '0'..='9' | '-' | '+' | '.' | 'e' | 'E')).unwrap_or(json.len());
    };
    let mut is_escaped = false;
    let end = content.bytes().position(|byte| {
        let ends = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        ends
    });
    end.map_or(json.len(), |end| end + 2)
}
