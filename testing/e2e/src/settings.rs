//! `cargo xtask settings`: runs scenarios of the other suites in drawn [settings](Setting).
//!
//! [`scenarios`] lists them, each with the values that it cannot take. They get their clusters from [`setup`].

mod http;
mod options;
mod past;
mod scenarios;
mod setup;

use dolmen_harness::setting::{Setting, Value};

pub use self::options::{Limit, Limits, ONLY_ETCD, Options, SECURED};
pub use self::past::PAST_KEYS;
use self::scenarios::SCENARIOS;
pub use self::setup::{PASSWORD, Setup};
use crate::run::{Arguments, Result};

/// Runs `cargo xtask settings` with the given arguments.
pub fn run(arguments: &[String]) -> Result {
    let mut options = Options::new("settings");
    let mut is_cover = false;
    let mut arguments = Arguments::new(arguments);
    while let Some(name) = arguments.next_name() {
        match name {
            "--pairs" => is_cover = true,
            "--list" => {
                SCENARIOS.iter().for_each(|scenario| scenario.cannot.print(scenario.name));
                return Ok(());
            }
            _ => options.take(name, &mut arguments)?,
        }
    }
    let wanted = options.select(SCENARIOS, |scenario| (scenario.name, scenario.quick))?;
    let mut runner = options.runner()?;
    for scenario in wanted {
        let mut excluded = scenario.cannot.values();
        if options.quick {
            // Building the previous release takes longer than all quick scenarios.
            excluded.push(Value::Upgraded);
        }
        let settings = match options.setting {
            Some(setting) => vec![setting],
            None if is_cover => Setting::cover(options.seed, scenario.name, &excluded),
            None => vec![Setting::draw(options.seed, scenario.name, &excluded)],
        };
        for setting in settings {
            runner.run(scenario.name, &scenario.cannot, setting, |world| (scenario.run)(world));
        }
    }
    runner.finish()
}
