//! The `dolmen` binary: what a command line means, and Dolmen's own commands.
//!
//! * [`table`] lists every command, and says which one a command line runs. Under the name `etcd`, `etcdctl`, `etcdutl` or
//!   `etcd-defrag`, the binary is `dolmen serve`, `dolmen ctl`, `dolmen utl` or `dolmen defrag`.
//! * [`spellings`] has the old spellings, such as `etcdctl undo`, one to a row.
//! * [`commands`] has a file for each command: its flags, its help and what it prints. The work is done in libraries.
//! * [`connect`] chooses the cluster that a command works on.
//!
//! Exit codes of a member: 0 stopped on request; 1 invalid flags or a failed start; 2 a flag that Go's parser would
//! reject; 65 damaged data on disk; 74 a disk failure at run time; 78 wrong settings in `dolmen.service`.
//! A process ended by a signal reports that signal.

#![deny(unsafe_code)]
// This crate does real I/O, so it may use the system clock and the file system.
#![allow(clippy::disallowed_methods)]

mod commands;
mod connect;
#[cfg(test)]
mod flag_names;
mod musl;
mod spellings;
mod table;
mod version;

use std::process::ExitCode;

use dolmen_cli::{shell, words};
use dolmen_member::logging;
use dolmen_member::process::{memory, shutdown};

fn main() -> ExitCode {
    // This must happen before the memory contains any secrets.
    memory::keep_out_of_core_files();
    shutdown::ignore_harmless_signals();
    shutdown::abort_on_panic();
    // Arguments need not be valid text: keys are bytes, and the server must report an invalid argument rather than
    // panic.
    let code = table::run(&shell::started_as(), words::of_process());
    logging::flush();
    code
}
