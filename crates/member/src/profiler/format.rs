//! Writes profiles for `go tool pprof`: the necessary part of `profile.proto` from github.com/google/pprof, gzipped.

use std::collections::HashMap;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

/// A stack frame: function name, file and line.
pub type Frame = (String, String, i64);

/// In an optimised binary, some functions have only an unqualified name. This derives the module path from the source
/// file.
pub fn full(name: &str, file: &str) -> String {
    if name.contains("::") || name.starts_with("0x") {
        return plain(name);
    }
    let Some((folder, path)) = file.rsplit_once("/src/") else { return name.to_owned() };
    let package = folder.rsplit('/').next().unwrap_or_default();
    // Packages from a registry have a version after the name: `bytes-1.11.0`.
    let is_version = |at: usize| package[at + 1..].starts_with(|char: char| char.is_ascii_digit());
    let end = package.match_indices('-').map(|(at, _)| at).find(|at| is_version(*at)).unwrap_or(package.len());
    let module = path.trim_end_matches(".rs").trim_end_matches("/mod").replace('/', "::");
    let module = if matches!(module.as_str(), "lib" | "main" | "mod") { String::new() } else { module + "::" };
    format!("{}::{module}{name}", &package[..end])
}

/// Converts `<Type as Trait>::method` to `Type::method`, because the tool omits everything in angle brackets.
fn plain(name: &str) -> String {
    let Some(rest) = name.strip_prefix('<') else { return name.to_owned() };
    let (mut depth, mut end) = (1, None);
    for (at, char) in rest.char_indices() {
        match char {
            '<' => depth += 1,
            '>' if !rest[..at].ends_with('-') => depth -= 1,
            ' ' if depth == 1 && end.is_none() && rest[at..].starts_with(" as ") => end = Some(at),
            _ => {}
        }
        if depth == 0 {
            return plain(&rest[..end.unwrap_or(at)]) + &rest[at + 1..];
        }
    }
    name.to_owned()
}

/// Builds a profile.
pub struct Builder {
    profile: Profile,
    /// The index of each string in the string table.
    strings: HashMap<String, i64>,
    functions: HashMap<(i64, i64), u64>,
    locations: HashMap<(u64, i64), u64>,
}

impl Builder {
    /// `samples`: name and unit for each value of a sample. One sample was taken per `period` of the last of these
    /// units.
    pub fn new(samples: &[(&str, &str)], period: i64) -> Self {
        let mut builder = Self {
            profile: Profile { period, mapping: vec![Mapping::NAMED], ..Profile::default() },
            strings: HashMap::new(),
            functions: HashMap::new(),
            locations: HashMap::new(),
        };
        // The format requires that the first string is empty.
        builder.string("");
        for (kind, unit) in samples {
            let counted = ValueType { kind: builder.string(kind), unit: builder.string(unit) };
            builder.profile.sample_type.push(counted);
        }
        builder.profile.period_type = builder.profile.sample_type.last().cloned();
        builder
    }

    /// Sets when the profile began and how long it took.
    pub fn time(&mut self, begun_millis: u64, seconds: u64) {
        self.profile.time_nanos = (begun_millis * 1_000_000) as i64;
        self.profile.duration_nanos = (seconds * 1_000_000_000) as i64;
    }

    /// Adds a stack, innermost frame first, with its values in the order of `samples`.
    pub fn add(&mut self, stack: impl IntoIterator<Item = Frame>, value: Vec<i64>, thread: Option<&str>) {
        let location_id = stack.into_iter().map(|frame| self.location(&frame)).collect();
        let label = thread.map(|name| Label { key: self.string("thread"), text: self.string(name) });
        self.profile.sample.push(Sample { location_id, value, label: label.into_iter().collect() });
    }

    /// Returns the encoded profile. Compression in memory does not fail.
    pub fn finish(self) -> std::io::Result<Vec<u8>> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&self.profile.encode_to_vec())?;
        encoder.finish()
    }

    fn string(&mut self, text: &str) -> i64 {
        if let Some(place) = self.strings.get(text) {
            return *place;
        }
        let place = self.profile.string_table.len() as i64;
        self.profile.string_table.push(text.to_owned());
        self.strings.insert(text.to_owned(), place);
        place
    }

    fn location(&mut self, (name, file, line): &Frame) -> u64 {
        let (name, filename) = (self.string(&full(name, file)), self.string(file));
        let functions = &mut self.profile.function;
        let function_id = *self.functions.entry((name, filename)).or_insert_with(|| {
            let id = functions.len() as u64 + 1;
            functions.push(Function { id, name, system_name: name, filename });
            id
        });
        let locations = &mut self.profile.location;
        *self.locations.entry((function_id, *line)).or_insert_with(|| {
            let id = locations.len() as u64 + 1;
            locations.push(Location {
                id,
                mapping_id: Mapping::NAMED.id,
                line: vec![Line { function_id, line: *line }],
            });
            id
        })
    }
}

/// The top-level message of `profile.proto`.
#[derive(Clone, PartialEq, Message)]
pub struct Profile {
    #[prost(message, repeated, tag = "1")]
    pub sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    pub sample: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    pub mapping: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    pub location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    pub function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    pub string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    pub time_nanos: i64,
    #[prost(int64, tag = "10")]
    pub duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    pub period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    pub period: i64,
}

/// The type of a value. Here and below, numbers that stand for text are indexes into the string table.
#[derive(Clone, PartialEq, Message)]
pub struct ValueType {
    #[prost(int64, tag = "1")]
    pub kind: i64,
    #[prost(int64, tag = "2")]
    pub unit: i64,
}

/// A stack with its values.
#[derive(Clone, PartialEq, Message)]
pub struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    pub location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    pub value: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    pub label: Vec<Label>,
}

/// A key and value attached to a sample.
#[derive(Clone, PartialEq, Message)]
pub struct Label {
    #[prost(int64, tag = "1")]
    pub key: i64,
    #[prost(int64, tag = "2")]
    pub text: i64,
}

/// The program. The profile contains all names, so the tool need not look them up.
#[derive(Clone, PartialEq, Message)]
pub struct Mapping {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(bool, tag = "7")]
    pub has_functions: bool,
    #[prost(bool, tag = "8")]
    pub has_filenames: bool,
    #[prost(bool, tag = "9")]
    pub has_line_numbers: bool,
    #[prost(bool, tag = "10")]
    pub has_inline_frames: bool,
}

impl Mapping {
    /// Without these flags, the tool looks the addresses up in the program it is given, and finds wrong names.
    const NAMED: Self =
        Self { id: 1, has_functions: true, has_filenames: true, has_line_numbers: true, has_inline_frames: true };
}

/// A line of a function.
#[derive(Clone, PartialEq, Message)]
pub struct Location {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(uint64, tag = "2")]
    pub mapping_id: u64,
    #[prost(message, repeated, tag = "4")]
    pub line: Vec<Line>,
}

/// The function and line number of a [`Location`].
#[derive(Clone, PartialEq, Message)]
pub struct Line {
    #[prost(uint64, tag = "1")]
    pub function_id: u64,
    #[prost(int64, tag = "2")]
    pub line: i64,
}

/// A function and its file.
#[derive(Clone, PartialEq, Message)]
pub struct Function {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(int64, tag = "2")]
    pub name: i64,
    #[prost(int64, tag = "3")]
    pub system_name: i64,
    #[prost(int64, tag = "4")]
    pub filename: i64,
}

#[test]
fn method_names_include_their_type() {
    for (name, shown) in [
        ("main", "main"),
        ("<alloc::vec::Vec<T> as core::clone::Clone>::clone", "alloc::vec::Vec<T>::clone"),
        ("<<A as B>::C as D>::e", "A::C::e"),
        ("<fn(u8) -> u8 as F>::call", "fn(u8) -> u8::call"),
        ("<odd", "<odd"),
    ] {
        assert_eq!(plain(name), shown);
    }
    for (name, file, shown) in [
        ("put", "crates/mvcc/src/txn.rs", "mvcc::txn::put"),
        ("run", "/x/registry/src/index-1/tokio-util-0.7.1/src/io/mod.rs", "tokio-util::io::run"),
        ("main", "crates/server/src/main.rs", "server::main"),
        ("a::b", "crates/server/src/main.rs", "a::b"),
        ("clone3", "", "clone3"),
    ] {
        assert_eq!(full(name, file), shown);
    }
}

#[cfg(test)]
pub fn read(bytes: &[u8]) -> Profile {
    let mut plain = Vec::new();
    std::io::Read::read_to_end(&mut flate2::read::GzDecoder::new(bytes), &mut plain).expect("gzip");
    Profile::decode(&plain[..]).expect("a profile")
}
