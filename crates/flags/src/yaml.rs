//! Reads YAML with the meaning that it has for etcd, which differs from YAML 1.2:
//!
//! * `yes`, `on`, `y` and their opposites are booleans; `010` is octal, and `1_000` is a number.
//! * `<<` merges mappings at the place where it stands: it overrides the keys above it, and those below it override it.
//!   In a list of merged mappings the first one wins.
//! * Of two equal keys the later one wins, and only the first document counts.
//!
//! What these rules discard is kept for the caller to warn about: [`Entry::overridden`], [`Document::ignored_from`].

use std::collections::BTreeMap;
use std::rc::Rc;

use base64::Engine as _;
use dolmen_cli::golang;

use crate::libyaml::{Event, Parser, SyntaxError};

/// Collections may be nested this deep, also by way of aliases; a deeper document is refused.
const MAX_DEPTH: usize = 128;
/// Aliases may stand for this many bytes together, where a node counts 16; a document with more is refused.
const MAX_ALIASED_BYTES: usize = 16 << 20;
const NODE_BYTES: usize = 16;

/// A node, with aliases and merges resolved.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    /// A boolean as it was written, and its value.
    Bool(Rc<str>, bool),
    /// A number as it was written, and its value if it is whole.
    Number(Rc<str>, Option<i128>),
    Text(Rc<str>),
    List(Rc<[Value]>),
    Map(Rc<Map>),
}

/// A mapping, in the order in which etcd applies its keys.
pub type Map = BTreeMap<String, Entry>;

/// The value of a key, and where it comes from.
#[derive(Clone, Debug)]
pub struct Entry {
    pub value: Value,
    /// The line of the key.
    pub line: usize,
    /// Whether the value defines an anchor. That is a valid reason for an otherwise unused key.
    pub has_anchor: bool,
    /// The line of the same key in the same mapping, if this entry discards a different value from there.
    pub overridden: Option<usize>,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

/// The first document of a text.
#[derive(Debug)]
pub struct Document {
    pub root: Value,
    /// The line at which further content follows.
    pub ignored_from: Option<usize>,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark.
///
/// # Errors
/// A description of the file's wrong encoding.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
        text.ok().filter(|_| rest.is_empty()).ok_or_else(|| "the file is not valid UTF-16".to_owned())
    };
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err("the file is UTF-32".into()),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0, 1..=255, 0, 1..=255, ..] | [1..=255, 0, 1..=255, 0, ..] => {
            Err("the file is UTF-16 without a byte order mark".into())
        }
        _ => str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
            let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            format!("line {line} is not valid UTF-8")
        }),
    }
}

/// Parses the first document.
///
/// # Errors
/// It is not valid YAML, or exceeds a limit.
pub fn parse(text: &str) -> Result<Document, SyntaxError> {
    // Files that were concatenated have a byte order mark at the start of each part.
    let text = text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n");
    let parser = Parser::new(&text);
    let mut loader =
        Loader { parser, anchors: BTreeMap::new(), anchor_count: 0, bytes: 0, aliased_bytes: 0, deepest: 0 };
    let root = loop {
        match loader.parser.event()? {
            (Event::StreamStart | Event::DocumentStart, _) => {}
            (Event::StreamEnd, _) => break Value::Null,
            (event, line) => break loader.node(event, line, 0)?,
        }
    };
    // The end of the first document must be valid, too.
    loader.parser.event()?;
    let ignored_from = loop {
        match loader.parser.event() {
            Ok((Event::DocumentStart | Event::DocumentEnd, _)) => {}
            Ok((Event::Scalar { text, .. }, _)) if text.is_empty() => {}
            Ok((Event::StreamEnd, _)) => break None,
            Ok((_, line)) | Err(SyntaxError { line, .. }) => break Some(line),
        }
    };
    Ok(Document { root, ignored_from })
}

struct Anchored {
    value: Value,
    bytes: usize,
    depth: usize,
}

struct Loader<'a> {
    parser: Parser<'a>,
    /// `None` while the node is being read.
    anchors: BTreeMap<String, Option<Anchored>>,
    anchor_count: usize,
    /// The size of the document so far if aliases were expanded, and how many of those bytes come from aliases.
    bytes: usize,
    aliased_bytes: usize,
    /// The greatest depth reached in the current node.
    deepest: usize,
}

impl Loader<'_> {
    /// Reads the node that begins with `event`.
    fn node(&mut self, event: Event, line: usize, depth: usize) -> Result<Value, SyntaxError> {
        let at = |problem| SyntaxError { line, problem };
        let anchor = match &event {
            Event::Alias(name) => return self.alias(name, depth).map_err(at),
            Event::Scalar { anchor, .. } | Event::SequenceStart { anchor } | Event::MappingStart { anchor } => {
                anchor.clone()
            }
            _ => None,
        };
        if let Some(name) = &anchor {
            self.anchors.insert(name.clone(), None);
            self.anchor_count += 1;
        }
        let (bytes_before, deepest_before) = (self.bytes, std::mem::take(&mut self.deepest));
        self.reach(depth).map_err(at)?;
        self.bytes += NODE_BYTES;
        let value = match event {
            Event::Scalar { tag, text, plain, .. } => {
                self.bytes += text.len();
                scalar(&text, tag.as_deref(), plain).map_err(at)?
            }
            Event::SequenceStart { .. } => self.sequence(depth + 1)?,
            Event::MappingStart { .. } => self.mapping(depth + 1)?,
            _ => return Err(at("did not find expected node content".into())),
        };
        // If the node has given the name to one of its children, that is the later definition.
        if let Some(slot @ None) = anchor.and_then(|name| self.anchors.get_mut(&name)) {
            *slot =
                Some(Anchored { value: value.clone(), bytes: self.bytes - bytes_before, depth: self.deepest - depth });
        }
        self.deepest = self.deepest.max(deepest_before);
        Ok(value)
    }

    fn reach(&mut self, depth: usize) -> Result<(), String> {
        self.deepest = self.deepest.max(depth);
        if depth > MAX_DEPTH { Err(format!("exceeded max depth of {MAX_DEPTH}")) } else { Ok(()) }
    }

    fn alias(&mut self, name: &str, depth: usize) -> Result<Value, String> {
        let anchored = self.anchors.get(name).ok_or_else(|| format!("unknown anchor '{name}' referenced"))?;
        let anchored = anchored.as_ref().ok_or_else(|| format!("anchor '{name}' value contains itself"))?;
        let (value, depth) = (anchored.value.clone(), depth + anchored.depth);
        self.bytes += anchored.bytes;
        self.aliased_bytes += anchored.bytes;
        if self.aliased_bytes > MAX_ALIASED_BYTES {
            return Err("document contains excessive aliasing".into());
        }
        self.reach(depth).map(|()| value)
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        let mut items = Vec::new();
        loop {
            match self.parser.event()? {
                (Event::End, _) => return Ok(Value::List(items.into())),
                (event, line) => items.push(self.node(event, line, depth)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, SyntaxError> {
        let mut map = Map::new();
        // The lines of the keys that are written here. To override a merged key is what merging is for.
        let mut written = BTreeMap::new();
        loop {
            let (event, line) = self.parser.event()?;
            let is_merge = match &event {
                Event::End => return Ok(Value::Map(map.into())),
                Event::Scalar { text, tag, plain, .. } => {
                    text == "<<" && tag.as_deref().map_or(*plain, |tag| matches!(tag, "!" | "tag:yaml.org,2002:merge"))
                }
                _ => false,
            };
            let at = |problem: &str| SyntaxError { line, problem: problem.into() };
            let key = self.node(event, line, depth)?;
            let (anchors_before, (event, value_line)) = (self.anchor_count, self.parser.event()?);
            let value = self.node(event, value_line, depth)?;
            if is_merge {
                let merged =
                    merge(&value).ok_or_else(|| at("map merge requires map or sequence of maps as the value"))?;
                for (key, entry) in merged {
                    let earlier = written.remove(&key);
                    insert(&mut map, key, entry, earlier);
                }
                continue;
            }
            let key = match key {
                Value::Text(text) | Value::Number(text, _) | Value::Bool(text, _) => text.to_string(),
                Value::Null => "null".to_owned(),
                Value::List(_) | Value::Map(_) => return Err(at("invalid map key: a list or mapping")),
            };
            let entry = Entry { value, line, has_anchor: self.anchor_count > anchors_before, overridden: None };
            let earlier = written.insert(key.clone(), line);
            insert(&mut map, key, entry, earlier);
        }
    }
}

/// `earlier`: the line on which the same mapping has written this key before.
fn insert(map: &mut Map, key: String, mut entry: Entry, earlier: Option<usize>) {
    if let Some(old) = map.get(&key) {
        entry.overridden = earlier.filter(|_| *old != entry).or(old.overridden).or(entry.overridden);
    }
    map.insert(key, entry);
}

/// The keys that `<<` brings in; `None` if its value is not a mapping or a list of them.
fn merge(value: &Value) -> Option<Map> {
    let sources = if let Value::List(list) = value { list } else { std::slice::from_ref(value) };
    let mut merged = Map::new();
    for source in sources.iter().rev() {
        let Value::Map(map) = source else { return None };
        merged.extend(Map::clone(map));
    }
    Some(merged)
}

fn scalar(text: &str, tag: Option<&str>, plain: bool) -> Result<Value, String> {
    let Some(tag) = tag else { return Ok(if plain { resolve(text) } else { Value::Text(text.into()) }) };
    match (tag.strip_prefix("tag:yaml.org,2002:"), resolve(text)) {
        (Some("null"), value @ Value::Null)
        | (Some("bool"), value @ Value::Bool(..))
        | (Some("int" | "float"), value @ Value::Number(..)) => Ok(value),
        (Some(tag @ ("null" | "bool" | "int" | "float")), _) => Err(format!("cannot decode the value as a !!{tag}")),
        (Some("binary"), _) => {
            let bytes = base64::engine::general_purpose::STANDARD.decode(text.replace(['\r', '\n'], ""));
            let bytes = bytes.map_err(|_| "!!binary value contains invalid base64 data")?;
            Ok(Value::Text(String::from_utf8_lossy(&bytes).into()))
        }
        _ => Ok(Value::Text(text.into())),
    }
}

/// The meaning of a scalar without quotes or a tag.
fn resolve(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => {
            Value::Bool(text.into(), true)
        }
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
            Value::Bool(text.into(), false)
        }
        _ => number(text).unwrap_or_else(|| Value::Text(text.into())),
    }
}

/// Reads a text as a number, if it is one.
pub fn number(text: &str) -> Option<Value> {
    if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
        return None;
    }
    let digits = text.replace('_', "");
    let integer = golang::parse_int(&digits, 0).map(i128::from).ok();
    let whole = match integer.or_else(|| golang::parse_uint(&digits, 0).map(i128::from).ok()) {
        Some(whole) => Some(whole),
        None => {
            let float = digits.parse().ok().filter(|float: &f64| float.is_finite())?;
            (float.fract() == 0.0 && float.abs() < 1e20).then_some(float as i128)
        }
    };
    Some(Value::Number(text.into(), whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn root(text: &str) -> Value {
        parse(text).expect(text).root
    }

    fn problem(text: &str) -> String {
        parse(text).expect_err(text).problem
    }

    #[test]
    fn merges_apply_where_they_stand() {
        let anchors = "a: &a {p: 1, q: 1}\nb: &b {q: 2, r: 2}\nc: &c {<<: *a, p: 3}\nv: ";
        for (written, meant) in [
            ("{<<: *a}", "{p: 1, q: 1}"),
            ("{<<: *a, p: 9}", "{p: 9, q: 1}"),
            ("{p: 9, <<: *a}", "{p: 1, q: 1}"),
            ("{<<: [*a, *b]}", "{p: 1, q: 1, r: 2}"),
            ("{<<: [*b, *a]}", "{p: 1, q: 2, r: 2}"),
            ("{<<: *a, <<: *b}", "{p: 1, q: 2, r: 2}"),
            ("{<<: *c}", "{p: 3, q: 1}"),
            ("{<<: {<<: *b, s: 4}}", "{q: 2, r: 2, s: 4}"),
            ("{<<: *a, p: ~}", "{p: ~, q: 1}"),
            ("{<<: {m: *a}, m: {s: 4}}", "{m: {s: 4}}"),
            ("{!!merge '<<': *a}", "{p: 1, q: 1}"),
            ("{! <<: *a}", "{p: 1, q: 1}"),
            ("{'<<': *a}", "{\"<<\": {p: 1, q: 1}}"),
        ] {
            let Value::Map(map) = root(&format!("{anchors}{written}")) else { panic!("{written}") };
            assert_eq!(map["v"].value, root(meant), "{written}");
        }
        for text in ["<<: a", "<<:", "<<: [[{a: 1}]]", "a: &a 1\n<<: *a"] {
            assert!(problem(text).starts_with("map merge requires map"), "{text}");
        }
    }

    #[test]
    fn scalars_have_the_types_of_yaml_1_1() {
        for (written, whole) in
            [("010", 8), ("0o10", 8), ("0x10", 16), ("0b11", 3), ("1_0", 10), ("089", 89), ("-1e3", -1000)]
        {
            assert_eq!(root(written), Value::Number(written.into(), Some(whole)));
        }
        for (written, text) in [
            ("'yes'", "yes"),
            ("oN", "oN"),
            ("!!str 1", "1"),
            ("1:30", "1:30"),
            ("2026-12-25", "2026-12-25"),
            ("+inf", "+inf"),
            ("!!binary YQ==", "a"),
            (">\r\n a,\r\n b\r\n", "a, b\n"),
            ("|-\n a\n b", "a\nb"),
        ] {
            assert_eq!(root(written), Value::Text(text.into()));
        }
        assert_eq!(root("!!bool 'y'"), Value::Bool("y".into(), true));
        assert_eq!((root("Off"), root("NULL")), (Value::Bool("Off".into(), false), Value::Null));
    }

    #[test]
    fn expansion_and_depth_are_bounded() {
        let chain = |link: &dyn Fn(usize) -> String| {
            (1..500).fold("a0: &a0 {k: v}\n".to_owned(), |text, n| format!("{text}a{n}: &a{n} {}\n", link(n - 1)))
        };
        let excessive = "document contains excessive aliasing";
        assert_eq!(problem(&chain(&|n| format!("[*a{n}, *a{n}]"))), excessive);
        assert_eq!(problem(&chain(&|n| format!("{{<<: [*a{n}, *a{n}]}}"))), excessive);
        assert_eq!(problem(&format!("a: &a {}\nb: [{}]", "x".repeat(1 << 16), "*a,".repeat(300))), excessive);
        assert_eq!(problem(&chain(&|n| format!("[*a{n}]"))), "exceeded max depth of 128");
        assert_eq!(problem(&"[".repeat(1 << 20)), "exceeded max depth of 128");
        assert_eq!(problem("a: &a {<<: *a}"), "anchor 'a' value contains itself");
        assert_eq!(problem("a: *b"), "unknown anchor 'b' referenced");
    }

    #[test]
    fn a_file_is_decoded_or_its_encoding_is_named() {
        let text = "\u{feff}name: \u{e9}\u{1f600}\r\n";
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = text.encode_utf16().flat_map(unit).collect();
            assert_eq!(root(&decode(&bytes).expect("UTF-16")), root("name: \u{e9}\u{1f600}"));
            assert_eq!(decode(&bytes[2..]).expect_err("no mark"), "the file is UTF-16 without a byte order mark");
            assert_eq!(decode(&bytes[..5]).expect_err("cut off"), "the file is not valid UTF-16");
        }
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0").expect_err("UTF-32"), "the file is UTF-32");
        assert_eq!(decode(b"a: b\n# caf\xe9\n").expect_err("Latin-1"), "line 2 is not valid UTF-8");
        assert_eq!(parse("a: b\n\x1a").expect_err("Ctrl-Z").line, 2);
    }
}
