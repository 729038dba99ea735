//! `etcdutl bbolt`: the read-only commands of bbolt's own tool, for inspecting a database, even a damaged one.
//!
//! Pages are accessed unchecked ([`dolmen_bolt::raw`]), and each command validates what it needs, so that it can show a
//! page of a file that nothing else can open. The output is that of bbolt 1.5.0; where that crashes on a damaged page,
//! these commands name the page and the fault.

mod check;
mod compact;
mod file;
mod inspect;
mod page;
mod stats;
mod text;

use dolmen_cli::{Args, Call, Command, Failure, Flag, golang, print, words};

use dolmen_types::hex;
use file::Db;
use text::{format_bytes, parse_bytes};

/// Help text for `--format` with its values.
const FORMATS: &str = "Print as auto, ascii-encoded, hex, bytes or redacted";

pub(crate) static COMMAND: Command = Command {
    usage: "bbolt",
    short: "Examine a bbolt file, such as a snapshot, even if it is damaged",
    commands: &[
        &VERSION, &INSPECT, &CHECK, &BUCKETS, &INFO, &COMPACT, &STATS, &PAGES, &KEYS, &DUMP, &PAGE_ITEM, &PAGE, &GET,
    ],
    ..Command::NEW
};

static VERSION: Command = Command {
    usage: "version",
    short: "Show which bbolt release these commands match",
    run: Some(|_| {
        print("bbolt Version: 1.5.0\n");
        Ok(())
    }),
    ..Command::NEW
};

static INSPECT: Command = Command {
    usage: "inspect <bbolt-file>",
    short: "Show the tree of buckets, with their numbers of keys",
    args: Args::Exactly(1),
    run: Some(inspect::run),
    ..Command::NEW
};

static CHECK: Command = Command {
    usage: "check <bbolt-file>",
    short: "Look for damaged pages",
    flags: &[Flag::uint64("from-page", "0", "Check only the tree below this page")],
    args: Args::Exactly(1),
    run: Some(check::run),
    ..Command::NEW
};

static BUCKETS: Command = Command {
    usage: "buckets <bbolt-file>",
    short: "List the top-level buckets",
    args: Args::Exactly(1),
    run: Some(buckets),
    ..Command::NEW
};

static INFO: Command = Command {
    usage: "info <bbolt-file>",
    short: "Show the page size",
    args: Args::Exactly(1),
    run: Some(info),
    ..Command::NEW
};

static COMPACT: Command = Command {
    usage: "compact [options] -o <dst-bbolt-file> <src-bbolt-file>",
    short: "Copy a file without its free pages",
    long: "Copies a file without its free pages, and does not change the source. Nested buckets are not supported.",
    flags: &[
        Flag::text("output", "", "File to create").short('o').required(),
        Flag::int64("tx-max-size", "65536", "No effect: the copy is written in one pass"),
        Flag::boolean("no-sync", "Do not wait for the copy to reach the disk"),
    ],
    args: Args::AtLeast(1),
    run: Some(compact::run),
    ..Command::NEW
};

static STATS: Command = Command {
    usage: "stats <bbolt-file>",
    short: "Show how full the pages are",
    args: Args::Between(1, 2),
    run: Some(stats::run),
    ..Command::NEW
};

static PAGES: Command = Command {
    usage: "pages <bbolt-file>",
    short: "List every page with its type",
    args: Args::Exactly(1),
    run: Some(page::pages),
    ..Command::NEW
};

static KEYS: Command = Command {
    usage: "keys <bbolt-file> <buckets>",
    short: "List a bucket's keys",
    flags: &[Flag::text("format", "auto", FORMATS).short('f')],
    args: Args::AtLeast(2),
    run: Some(keys),
    ..Command::NEW
};

static DUMP: Command = Command {
    usage: "dump <bbolt-file> pageid [pageid...]",
    short: "Show the bytes of pages in hexadecimal",
    args: Args::AtLeast(2),
    run: Some(page::dump),
    ..Command::NEW
};

static PAGE: Command = Command {
    usage: "page <bbolt-file> [pageid...]",
    short: "Decode pages",
    flags: &[
        Flag::boolean("all", "Decode every page"),
        Flag::text("format-value", "auto", "Print values as auto, ascii-encoded, hex, bytes or redacted"),
    ],
    args: Args::AtLeast(1),
    run: Some(page::page),
    ..Command::NEW
};

static PAGE_ITEM: Command = Command {
    usage: "page-item [options] <bbolt-file> pageid itemid",
    short: "Show one entry of a leaf page",
    flags: &[
        Flag::boolean("key-only", "Leave out the value"),
        Flag::boolean("value-only", "Leave out the key"),
        Flag::text("format", "auto", FORMATS),
    ],
    args: Args::Exactly(3),
    run: Some(page::item),
    ..Command::NEW
};

static GET: Command = Command {
    usage: "get PATH [BUCKET..] KEY",
    short: "Read one value",
    flags: &[
        Flag::text("parse-format", "ascii-encoded", "How KEY is written: ascii-encoded or hex"),
        Flag::text("format", "auto", FORMATS),
    ],
    args: Args::AtLeast(3),
    run: Some(get),
    ..Command::NEW
};

/// An error that the Go command returns: prints text and usage, exit code 1.
fn usage_error(text: impl std::fmt::Display) -> Failure {
    Failure::with_usage(text)
}

/// Prints bytes unchanged.
fn print_bytes(bytes: Vec<u8>) {
    print(words::from_bytes(bytes));
}

/// Collects lines, so that stdout is not written line by line.
#[derive(Default)]
struct Output(Vec<u8>);

impl Output {
    const FULL: usize = 64 << 10;

    fn line(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        self.0.push(b'\n');
        if self.0.len() >= Self::FULL {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if !self.0.is_empty() {
            print_bytes(std::mem::take(&mut self.0));
        }
    }
}

fn buckets(call: &Call) -> Result<(), Failure> {
    let db = Db::open(&call.args()[0], call).map_err(usage_error)?;
    let mut output = Output::default();
    let outcome = db.for_each(&db.root(), &mut |leaf| {
        if leaf.is_bucket() {
            output.line(leaf.key);
        }
        Ok(())
    });
    output.flush();
    outcome.map_err(usage_error)
}

fn info(call: &Call) -> Result<(), Failure> {
    let db = Db::open(&call.args()[0], call).map_err(usage_error)?;
    print(format!("Page Size: {}\n", db.page_size()));
    Ok(())
}

fn keys(call: &Call) -> Result<(), Failure> {
    let db = Db::open(&call.args()[0], call).map_err(usage_error)?;
    let names: Vec<Vec<u8>> = (1..call.args().len()).map(|at| call.arg_bytes(at)).collect();
    let bucket = db.bucket(&names).map_err(usage_error)?;
    let format = call.text("format");
    let mut output = Output::default();
    let outcome = db.for_each(&bucket, &mut |leaf| {
        output.line(&format_bytes(leaf.key, format)?);
        Ok(())
    });
    output.flush();
    outcome.map_err(usage_error)
}

fn get(call: &Call) -> Result<(), Failure> {
    let last = call.args().len() - 1;
    if call.args()[0].is_empty() {
        return Err(usage_error("path required"));
    }
    let key = parse_bytes(&call.arg_bytes(last), call.text("parse-format")).map_err(usage_error)?;
    if key.is_empty() {
        return Err(usage_error("key is required: key required"));
    }
    let db = Db::open(&call.args()[0], call).map_err(usage_error)?;
    let names: Vec<Vec<u8>> = (1..last).map(|at| call.arg_bytes(at)).collect();
    let bucket = db.bucket(&names).map_err(usage_error)?;
    let Some(value) = db.get(&bucket, &key).map_err(usage_error)? else {
        return Err(usage_error(format_args!(
            "Error key not found for key: {} hex: \"{}\"",
            golang::quote_bytes(&key),
            hex(&key)
        )));
    };
    let mut line = format_bytes(&value, call.text("format")).map_err(usage_error)?;
    line.push(b'\n');
    print_bytes(line);
    Ok(())
}
