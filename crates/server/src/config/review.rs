//! Tells `doctor --migration` whether the server would start with an etcd member's manifest or configuration file.

use dolmen_backup::without_keys;
use dolmen_ctl::commands::doctor::FlagReview;
use dolmen_net::{Port, TlsInfo};
use dolmen_types::error_chain;

use super::Config;
use crate::flags::manifest::{self, Invocation};
use crate::flags::values::{FlagError, Values};

/// Variables that etcd ignores and Dolmen reads.
const OWN_VARIABLES: [&str; 2] = ["ETCD_BACKUP_", "ETCD_HISTORY_"];

/// Reads the settings as a start would. Writes nothing and opens no port.
///
/// # Errors
/// The file cannot be read, or is neither of the two kinds.
pub fn file(path: &str) -> Result<FlagReview, String> {
    let mut review = FlagReview { file: path.to_owned(), ..FlagReview::default() };
    let values = match manifest::read(path)? {
        Some(invocation) => of_manifest(invocation, &mut review),
        None => crate::flags::file::read(path),
    };
    let checked = values.and_then(|values| {
        review.notes.extend(values.remarks().iter().map(|remark| without_keys(remark)));
        // Flags that depend on each other cannot be judged while one of them is missing.
        if review.unchecked.is_empty() { check(&values, &mut review) } else { Ok(()) }
    });
    Ok(FlagReview { refusal: checked.err().map(|why| without_keys(&why)), ..review })
}

fn of_manifest(invocation: Invocation, review: &mut FlagReview) -> Result<Values, String> {
    let Invocation { arguments, environment, unresolved } = invocation;
    review.unchecked.extend(unresolved.iter().map(|name| format!("{name} gets its value when the pod starts")));
    let names = environment.iter().map(|(name, _)| name).chain(&unresolved);
    for name in names.filter(|name| OWN_VARIABLES.iter().any(|own| name.starts_with(own))) {
        review.unchecked.push(format!("Dolmen may read {name} as its own setting: rename it if it is a script's"));
    }
    let mut values = Values::of_arguments(arguments).map_err(|error| error.to_string())?;
    if let Some(file) = values.config_file(&environment) {
        review.unchecked.push(format!("the settings are in {file}: give that file instead"));
        return Ok(Values::default());
    }
    values.add_environment(&environment).map_err(|error| match error {
        FlagError::Shadowed(variable) => format!("both {variable} and its flag are set"),
        error => error.to_string(),
    })?;
    Ok(values)
}

fn check(values: &Values, review: &mut FlagReview) -> Result<(), String> {
    super::log_config(values)?;
    let config = Config::new(values)?;
    for (info, port) in [(&config.client_tls, Port::Client), (&config.peer_tls, Port::Peer)] {
        let TlsInfo { cert_file, key_file, client_cert_file, client_key_file, trusted_ca_file, crl_file, .. } = info;
        let files = [cert_file, key_file, client_cert_file, client_key_file, trusted_ca_file, crl_file];
        if let Some(file) = files.into_iter().flatten().find(|file| std::fs::File::open(file).is_err()) {
            review.unchecked.push(format!("{} cannot be read here", file.display()));
        } else if !info.is_empty() {
            info.server(port).map_err(|error| error_chain(&error))?;
        }
    }
    Ok(())
}
