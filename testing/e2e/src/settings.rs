//! The suite `settings`: runs scenarios of the other suites in drawn [settings](Setting).
//!
//! [`scenarios`] lists them, each with the values that it cannot take. They get their clusters from a [`World`].

mod founding;
mod limits;
mod prefix;
mod scenarios;

use dolmen_harness::setting::{Setting, Value};

pub use self::limits::{Limit, Limits, ONLY_ETCD, SECURED};
use self::scenarios::{SCENARIOS, Scenario};
use crate::go::GoBinary;
use crate::run::Result;
use crate::runner::{self, Test};
use crate::world::World;
pub use crate::world::{PASSWORD, PAST_KEYS};
use crate::{doctor, hostile, options, upgrade};

pub fn tests() -> impl Iterator<Item = Test> {
    SCENARIOS.iter().flat_map(|scenario| {
        let name = scenario.name;
        let is_alone = name.strip_prefix("doctor-").map_or_else(|| hostile::runs_alone(name), doctor::runs_alone);
        settings_of(scenario).into_iter().map(move |setting| {
            let test = test("settings", name, &scenario.cannot, setting, scenario.run);
            test.in_ci_if(!scenario.ci_settings.is_empty()).alone_if(is_alone)
        })
    })
}

fn settings_of(scenario: &Scenario) -> Vec<Setting> {
    let mut excluded = scenario.cannot.values();
    if !scenario.draws_foundings {
        excluded.extend(Value::FOUNDINGS);
    }
    if options::QUICK.is_set() {
        // Building the previous release takes longer than all quick scenarios.
        excluded.push(Value::Upgraded);
    }
    let of_ci = if options::QUICK.is_set() && !options::SEED.is_set() { scenario.ci_settings } else { &[] };
    match (options::SETTING.get(), of_ci) {
        (Some(setting), _) => vec![setting],
        _ if options::PAIRS.is_set() => Setting::cover(options::seed(), scenario.name, &excluded),
        (None, []) => vec![Setting::draw(options::seed(), scenario.name, &excluded)],
        (None, texts) => texts.iter().map(|text| text.parse().expect("the table has valid settings")).collect(),
    }
}

/// The test of a scenario in one setting. `run` returns its measurements.
pub fn test(
    suite: &'static str,
    name: &'static str,
    cannot: &'static Limits,
    setting: Setting,
    run: impl FnOnce(&World) -> Result<String> + Send + 'static,
) -> Test {
    // A comma has a meaning in nextest's filters.
    let values = setting.to_string().replace(',', "-");
    Test::measuring(format!("{suite}::{name}::{values}"), move |server| {
        if let Some(why) = cannot.obstacle(setting) {
            return runner::skip(why);
        }
        if setting.needs_root() && !runner::is_root() {
            return runner::skip("this setting needs root");
        }
        println!("to repeat: cargo xtask scenarios {suite}::{name} --setting {setting}");
        let etcd = options::ETCD.get().map_or_else(|| etcd_of(setting).build(), Ok)?;
        let previous = setting.has(Value::Upgraded).then(upgrade::previous_server).transpose()?;
        run(&World::in_setting(server, &format!("{suite}-{name}"), setting, &etcd, previous.as_deref())?)
    })
}

fn etcd_of(setting: Setting) -> GoBinary {
    if setting.has(Value::Mixed35) {
        GoBinary::Etcd35
    } else if setting.has(Value::Mixed37) {
        GoBinary::Etcd37
    } else {
        GoBinary::Etcd36
    }
}
