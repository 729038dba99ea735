//! Decides whether the unit that was found may be left over, while another one runs the machine's member.
//!
//! A member is disabled for its restore, and its data directory may be lost, so neither rules a unit out.

use std::path::{Path, PathBuf};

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
        let own_dir = found.path("data-dir");
        let is_set_up = self.service(name).is_configured() && !self.is_masked(name);
        let is_in_use = is_set_up && (name == "dolmen" || self.is_enabled(name));
        let has_been_used = is_set_up || self.is_enabled(name) || own_dir.is_some_and(Path::exists);
        let may_be_member = |other: Service| {
            let is_job = other.unit.directive("Type") == "oneshot" || self.has_timer(&other.unit.name);
            if is_job {
                false
            } else if let Some(instance) = name.strip_prefix(&other.unit.name).filter(|_| other.is_template()) {
                self.has_files_of_another_instance(found, instance)
            } else if member_arguments(&other.start.arguments).is_some() {
                let is_wanted = other.is_configured() || self.is_enabled(&other.unit.name);
                let other_dir = self.data_dir(other);
                let is_same_member = own_dir.is_some() && other_dir.as_deref() == own_dir;
                let may_have_dir = other_dir.is_none_or(|dir| dir.try_exists().unwrap_or(true));
                !is_same_member && (is_wanted || may_have_dir || !has_been_used)
            } else {
                // This is a guess, which an exporter can match too.
                let seems_so = other.unit.name.contains("etcd") && seems_to_run_member(&other.start);
                seems_so && other.is_configured() && !is_in_use && !other.environment_files.contains(&found.source)
            }
        };
        let mut others = self.service_names().into_iter().filter(|other| other != name && !self.is_masked(other));
        others.find(|other| may_be_member(self.service(other)))
    }

    /// `None` if the service's settings are uncertain, or depend on an instance.
    fn data_dir(&self, service: Service) -> Option<PathBuf> {
        let is_template = service.is_template();
        let member = self.cluster_of_service(&service.start.file.clone(), service).member;
        member.filter(|member| member.doubts.is_empty() && !is_template)?.path("data-dir").map(Path::to_owned)
    }

    /// Whether a file of `found` that is named after its `instance` also exists under another name. Such files are all
    /// that a disabled instance leaves behind.
    fn has_files_of_another_instance(&self, found: &Local, instance: &str) -> bool {
        let files = found.unit().into_iter().flat_map(|unit| &unit.files).map(String::as_str);
        let files = files.chain([found.flag("config-file")]).filter_map(|file| file.strip_prefix(&self.root));
        files.filter(|file| file.contains(instance)).any(|file| {
            let parts: Vec<String> = file.split(instance).map(glob::Pattern::escape).collect();
            !self.matching(&parts.join("?*")).is_ok_and(|matches| matches.len() <= 1)
        })
    }
}

impl Service {
    fn is_template(&self) -> bool {
        self.unit.name.ends_with('@')
    }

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
            Some(arguments) => arguments.iter().any(is_own_flag) || self.is_template(),
            None => !is_packaged,
        };
        let has_own_drop_in =
            self.unit.files.iter().any(|file| file.contains(".service.d/") && !names_packaged_file(file));
        has_own_command || has_own_drop_in || self.start.variables.iter().any(is_own)
    }
}
