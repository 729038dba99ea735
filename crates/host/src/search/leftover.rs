//! Decides whether the unit that was found may be left over, while another one runs the machine's member.
//!
//! A member is disabled for its restore, so that says nothing. Its data directory usually stays.

use super::Host;
use super::command::seems_to_run_member;
use super::settings::Variable;
use super::unit::{Service, names_packaged_file};
use crate::Local;
use crate::processes::member_arguments;

/// The values in the untouched `/etc/etcd/etcd.conf` of Red Hat's package. Older units repeat them as flags.
const RED_HAT_DEFAULTS: [&str; 3] = ["default", "/var/lib/etcd/default.etcd", "http://localhost:2379"];

impl Host {
    /// A service that may run the real member in place of `found`.
    pub(super) fn other_member_service(&self, found: &Local) -> Option<String> {
        let name = &found.unit()?.name;
        let is_set_up = self.service(name).is_configured() && !self.is_masked(name);
        let is_in_use = is_set_up && (name == "dolmen" || self.is_enabled(name));
        let may_be_member = |other: Service| {
            let is_job = other.unit.directive("Type") == "oneshot" || self.has_timer(&other.unit.name);
            if is_job {
                false
            } else if member_arguments(&other.start.arguments).is_some() {
                let is_likely = other.is_configured() || !is_set_up;
                self.has_used_another_directory(other, found).unwrap_or(is_likely)
            } else {
                // This is a guess, which an exporter can match too.
                let seems_so = other.unit.name.contains("etcd") && seems_to_run_member(&other.start);
                seems_so && other.is_configured() && !is_in_use && !other.environment_files.contains(&found.source)
            }
        };
        let is_own_unit = |other: &str| other == name || other.ends_with('@') && name.starts_with(other);
        let mut others = self.service_names().into_iter().filter(|other| !is_own_unit(other) && !self.is_masked(other));
        others.find(|other| may_be_member(self.service(other)))
    }

    /// Whether the data directory of `other` exists in place of that of `found`. `None` if the directories do not tell.
    fn has_used_another_directory(&self, other: Service, found: &Local) -> Option<bool> {
        let is_template = other.unit.name.ends_with('@');
        let member = self.cluster_of_service(&other.start.file.clone(), other).member;
        let member = member.filter(|member| member.doubts.is_empty() && !is_template)?;
        let (own, other) = (found.path("data-dir")?, member.path("data-dir")?);
        if own == other {
            return Some(false);
        }
        let (own_exists, other_exists) = (own.try_exists().ok()?, other.try_exists().ok()?);
        (own_exists != other_exists).then_some(other_exists)
    }
}

impl Service {
    /// Whether it has more than the default settings of a package, which may be installed only for its tools.
    fn is_configured(&self) -> bool {
        let is_packaged = names_packaged_file(&self.start.file);
        let is_default = |value: &str| is_packaged && RED_HAT_DEFAULTS.contains(&value);
        let is_own = |Variable { name, value, file, .. }: &Variable| {
            name.starts_with("ETCD_") && !is_default(value) && (name.ends_with("_URLS") || !names_packaged_file(file))
        };
        let is_own_flag = |argument: &String| !argument.split_once('=').is_some_and(|(_, value)| is_default(value));
        let has_own_command = match member_arguments(&self.start.arguments) {
            // The settings of a template's instances are not known.
            Some(arguments) => arguments.iter().any(is_own_flag) || self.unit.name.ends_with('@'),
            None => !is_packaged,
        };
        has_own_command || self.start.variables.iter().any(is_own)
    }
}
