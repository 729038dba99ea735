//! The `dolmen` binary. Called as `etcd`, or with flags alone, it is etcd's server; called as `etcdctl`, `etcdutl` or
//! `etcd-defrag`, it is that tool (also `dolmen ctl`, `dolmen utl`, `dolmen defrag`). [`commands`] has the other commands.
//!
//! Exit codes: 0 stopped on request; 1 invalid flags or a failed start; 2 a flag that Go's parser would reject; 65 damaged
//! data on disk; 74 a disk failure at run time; 78 wrong settings in `dolmen.service`.
//! A process ended by a signal reports that signal.

#![deny(unsafe_code)]
// This crate does real I/O, so it may use the system clock and the file system.
#![allow(clippy::disallowed_methods)]

mod commands;
mod config;
mod flags;
mod logging;
mod member;
mod peers;
mod ports;
mod process;
mod profiler;
mod services;
mod shadow;
mod startup;
mod statefulset;
mod version;

use std::path::Path;
use std::process::ExitCode;

use dolmen_cli::{complain, print};

use crate::config::Config;
use crate::flags::help;
use crate::flags::values::{FlagError, Values};
use crate::logging::LogConfig;
use crate::process::{memory, shutdown, systemd};

#[cfg_attr(not(feature = "system-allocator"), global_allocator)]
#[cfg_attr(feature = "system-allocator", expect(dead_code))]
static ALLOCATOR: memory::Allocator = memory::Allocator;

fn main() -> ExitCode {
    // This must happen before the memory contains any secrets.
    memory::keep_out_of_core_files();
    shutdown::ignore_harmless_signals();
    shutdown::abort_on_panic();
    let called_as = std::env::args_os().next().unwrap_or_default();
    let called_as = Path::new(&called_as).file_name().unwrap_or_default().to_string_lossy().into_owned();
    // Arguments need not be valid text: keys are bytes, and the server must report an invalid argument rather than
    // panic.
    let mut arguments = dolmen_cli::words::of_process();
    dolmen_ctl::commands::doctor::review_flags_with(config::review::file);
    dolmen_ctl::local::search_with(config::local::search);
    match called_as.as_str() {
        "etcd" => {}
        "etcdctl" => return dolmen_ctl::main(arguments),
        "etcdutl" => return dolmen_utl::main(arguments),
        "etcd-defrag" => return dolmen_ctl::defrag_main(arguments),
        _ if dolmen_ctl::tasks::accepts(&arguments) => return dolmen_ctl::tasks::main(arguments),
        _ => match arguments.first().map(String::as_str) {
            Some("ctl") => return dolmen_ctl::main(arguments.split_off(1)),
            Some("utl") => return dolmen_utl::main(arguments.split_off(1)),
            Some("defrag") => return dolmen_ctl::defrag_main(arguments.split_off(1)),
            Some("serve") => {
                arguments.remove(0);
            }
            Some("shadow") => {
                let code = commands::shadow::TOOL.main(arguments);
                logging::flush();
                return code;
            }
            Some("up") => return commands::TOOL.main(commands::up::wrap_server_flags(arguments)),
            Some("gateway" | "grpc-proxy") => {}
            // Flags without a command belong to the server, except those that ask for help.
            Some(flag) if flag.starts_with('-') && !matches!(flag, "-h" | "--help" | "-help") => {}
            _ => return commands::main(arguments),
        },
    }
    let code = match arguments.first().map(String::as_str) {
        Some("gateway") => commands::tcp_gateway::main(arguments),
        Some("grpc-proxy") => commands::grpc_proxy::TOOL.main(arguments),
        _ => server(arguments),
    };
    logging::flush();
    code
}

/// The environment variables, with values encoded like arguments.
fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, dolmen_cli::words::from_os(value))))
}

fn server(arguments: Vec<String>) -> ExitCode {
    let words = arguments.clone();
    let mut values = match Values::of_arguments(arguments) {
        Ok(values) => values,
        Err(error) => return refuse(&error),
    };
    if values.boolean("version") {
        print(version::text());
        return ExitCode::SUCCESS;
    }
    let environment: Vec<(String, String)> = environment().collect();
    let variables = environment.iter().filter(|(name, _)| name.starts_with("ETCD_")).map(|(_, value)| value.clone());
    if let Err(error) = dolmen_cli::words::require_utf8(&words.iter().cloned().chain(variables).collect::<Vec<_>>()) {
        return refuse(&FlagError::Invalid(error.to_string()));
    }
    let complete = match values.config_file(&environment) {
        Some(path) => {
            flags::file::read(&path).map(|read| values.replace_by_file(read, &environment)).map_err(FlagError::Invalid)
        }
        None => values.add_environment(&environment),
    };
    if let Err(error) = complete {
        return refuse(&error);
    }
    let logging = config::log_config(&values).and_then(|log| logging::init(&log));
    if let Err(error) = logging {
        complain(format!("{error}\n"));
        return wrong_settings(&error);
    }
    tracing::info!(args = ?flags::values::without_secrets(words), "Running: ");
    values.log();
    match Config::new(&values) {
        Ok(config) => member::run(config),
        Err(error) => {
            // A warning, as in etcd; but if only errors are logged, the reason must still be visible.
            if tracing::enabled!(tracing::Level::WARN) {
                tracing::warn!(error, "failed to verify flags");
            } else {
                tracing::error!(error, "failed to verify flags");
            }
            wrong_settings(&error)
        }
    }
}

/// An unreadable file may still be written or mounted later, so only other errors tell systemd to stop restarting.
fn wrong_settings(error: &str) -> ExitCode {
    let is_of_file = ["(os error ", "no such file", "permission denied"].iter().any(|cause| error.contains(cause));
    if is_of_file { ExitCode::FAILURE } else { systemd::exit_code_for_settings().into() }
}

fn refuse(error: &FlagError) -> ExitCode {
    match error {
        FlagError::Help => {
            print(help::text());
            ExitCode::SUCCESS
        }
        FlagError::Usage(text) => {
            complain(format!("{}\n{text}\n", help::USAGE));
            ExitCode::from(2)
        }
        FlagError::Shadowed(variable) => {
            let _ = logging::init(&LogConfig::default());
            tracing::error!(environment_variable = variable, "{error}");
            systemd::exit_code_for_settings().into()
        }
        FlagError::Invalid(text) => {
            let _ = logging::init(&LogConfig::default());
            tracing::warn!(error = text, "failed to verify flags");
            wrong_settings(text)
        }
    }
}
