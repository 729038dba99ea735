//! `dolmen serve`, also called `etcd`: reads the flags, variables and configuration file, and runs a member.

use std::process::ExitCode;

use dolmen_cli::{complain, print};
use dolmen_flags::SettingsError;
use dolmen_flags::help;
use dolmen_flags::values::{FlagError, Values};
use dolmen_member::config::{self, Config};
use dolmen_member::logging::{self, LogConfig};
use dolmen_member::process::systemd;

use crate::version;

/// The environment variables, with values encoded like arguments.
fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, dolmen_cli::words::from_os(value))))
}

/// Runs a member until it is stopped.
pub fn main(arguments: Vec<String>) -> ExitCode {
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
    if let Some(path) = values.config_file(&environment) {
        match dolmen_flags::file::read(&path) {
            Ok(read) => values.replace_by_file(read, &environment),
            Err(error) => return refuse_before_logging(&error),
        }
    } else if let Err(error) = values.add_environment(&environment) {
        return refuse(&error);
    }
    let logging = config::log_config(&values).map_err(SettingsError::from).and_then(|log| logging::init(&log));
    if let Err(error) = logging {
        complain(format!("{error}\n"));
        return wrong_settings(&error);
    }
    tracing::info!(args = ?dolmen_cli::redact::command_line(&words), "Running: ");
    values.log();
    match Config::new(&values) {
        Ok(config) => dolmen_member::run(config),
        Err(error) => {
            // A warning, as in etcd; but if only errors are logged, the reason must still be visible.
            if tracing::enabled!(tracing::Level::WARN) {
                tracing::warn!(error = error.text, "failed to verify flags");
            } else {
                tracing::error!(error = error.text, "failed to verify flags");
            }
            wrong_settings(&error)
        }
    }
}

/// An unreadable file may still be written or mounted later, so only other errors tell systemd to stop restarting.
fn wrong_settings(error: &SettingsError) -> ExitCode {
    if error.system.is_some() { ExitCode::FAILURE } else { systemd::exit_code_for_settings().into() }
}

/// For an error that is found before the settings of the log are known.
fn refuse_before_logging(error: &SettingsError) -> ExitCode {
    let _ = logging::init(&LogConfig::default());
    tracing::warn!(error = error.text, "failed to verify flags");
    wrong_settings(error)
}

fn refuse(error: &FlagError) -> ExitCode {
    match error {
        FlagError::Help => {
            print(help::text());
            ExitCode::SUCCESS
        }
        FlagError::Usage(text) => {
            complain(format!("{}\n{}\n", help::USAGE, dolmen_cli::redact::without_keys(text)));
            ExitCode::from(2)
        }
        FlagError::Shadowed(variable) => {
            let _ = logging::init(&LogConfig::default());
            tracing::error!(environment_variable = variable, "{error}");
            systemd::exit_code_for_settings().into()
        }
        FlagError::Invalid(text) => refuse_before_logging(&text.as_str().into()),
    }
}
