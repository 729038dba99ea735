//! A getter returns a zero value for an undeclared flag, so the names in the sources are checked against the tables.

use std::path::Path;

use dolmen_cli::{Command, ValueKind};

use crate::commands::{grpc_proxy, tcp_gateway};
use crate::table;

const GETTERS: [&str; 9] = ["boolean", "text", "text_bytes", "int", "uint", "float", "duration", "list", "changed"];

fn declares(command: &Command, getter: &str, name: &str) -> bool {
    let reads = |kind| match kind {
        ValueKind::Bool => "boolean",
        ValueKind::Int | ValueKind::Int64 => "int",
        ValueKind::Uint64 => "uint",
        ValueKind::Float64 => "float",
        ValueKind::Text => "text",
        ValueKind::Duration | ValueKind::OwnDuration => "duration",
        ValueKind::List => "list",
    };
    let mut flags = command.flags.iter().chain(command.persistent);
    flags.any(|flag| flag.name == name && (getter == "changed" || getter.starts_with(reads(flag.kind))))
        || command.commands.iter().any(|child| declares(child, getter, name))
}

/// Checks the sources below `path`, and returns the number of flag names in them.
fn check(roots: &[&Command], path: &Path) -> usize {
    // etcd-defrag has its own table, and reads all of it on every run.
    if path.ends_with("etcd_defrag") || path.ends_with("flag_names.rs") {
        return 0;
    }
    if path.is_dir() {
        return path.read_dir().expect("a directory").map(|entry| check(roots, &entry.expect("an entry").path())).sum();
    }
    let source: String = std::fs::read_to_string(path).unwrap_or_default().split_whitespace().collect();
    let mut count = 0;
    for getter in GETTERS {
        for start in [format!("call.{getter}(\""), format!("{getter}(call,\"")] {
            for name in source.split(&start).skip(1).filter_map(|rest| rest.split('"').next()) {
                let is_declared = roots.iter().any(|root| declares(root, getter, name));
                assert!(is_declared, "{}: no flag for {getter}({name:?})", path.display());
                count += 1;
            }
        }
    }
    count
}

#[test]
fn every_flag_that_is_read_is_declared_with_that_type() {
    let own = [&table::ROOT, table::etcdutl().root, grpc_proxy::TOOL.root, tcp_gateway::TOOL.root];
    for (roots, sources) in
        [(&[&dolmen_ctl::tool::ROOT][..], "../ctl/src"), (&[&dolmen_utl::ROOT], "../utl/src"), (&own, "src")]
    {
        assert!(check(roots, Path::new(sources)) > 20, "the flags are no longer read as this test expects");
    }
}
