//! Diagnoses settings that the member rejects or never receives. Only the server knows which flags its release
//! supports, so the diagnosis rests on its error. The local configuration shows where the setting is and what it should
//! be.

use super::member::{Host, State};
use crate::observations::is_tls;
use crate::report::Verdict;

/// What is wrong, and the step that corrects it.
type Correction = (String, String);

pub fn files(host: &Host) -> Option<Verdict> {
    if let Some(error) = &host.setup.config_error {
        let step = format!(
            "Correct that file, or its path ({}). It must be YAML without tabs, with flags as keys, and with lists of \
             URLs as one string",
            host.setting("config-file")
        );
        return Some(host.fail(format!("cannot use its configuration file: {error}")).fix(host.then_start(step)));
    }
    // A configuration mistake can be harmless for years, so it is reported only if it can explain the failure.
    let is_plausible = host.state == State::Refusing
        || !host.error.is_empty() && host.local.data.lacks_log
        || host.error.contains('#')
        || refused(host).is_some();
    let mistake = host.setup.mistakes.first().filter(|_| is_plausible)?;
    Some(host.fail(format!("gets the wrong settings: {}", mistake.problem)).fix(host.then_start(mistake.fix)))
}

pub fn refused(host: &Host) -> Option<Verdict> {
    let (problem, step) = syntax(host).or_else(|| combination(host)).or_else(|| value(host))?;
    Some(host.fail(format!("cannot start, because {problem}")).fix(host.then_start(step)))
}

/// Extracts the flag or variable name that follows `pattern` in the error, and returns it as a flag name.
fn name_after(error: &str, pattern: &str) -> Option<String> {
    let rest = error.split_once(pattern)?.1.trim_start_matches('-');
    let name = rest.split([' ', ':', '"', '=']).next()?;
    Some(if pattern.ends_with("ETCD_") { name.to_lowercase().replace('_', "-") } else { name.to_owned() })
}

fn syntax(host: &Host) -> Option<Correction> {
    let error = &host.error;
    if let Some(flag) = name_after(error, "not defined: ") {
        let setting = host.setting(&flag);
        let step = match host.setup.successors.get(&flag) {
            _ if !host.setup.flags.contains_key(&flag) => format!(
                "{} does not have it now: remove it from any script, drop-in or copy that still has it",
                host.setup.source
            ),
            Some(successor) => format!("Replace {setting} with {successor}"),
            None => format!("Remove {setting}"),
        };
        let others = host.setup.successors.iter().filter(|(other, _)| **other != flag);
        let others: String =
            others.map(|(other, successor)| format!("; --{other} may need to be {successor}")).collect();
        return Some((format!("its release has no flag --{flag}"), step + &others));
    }
    if host.exited_with(&["conflicting environment variable"]) {
        let flag = name_after(error, "ETCD_")?;
        let others: Vec<String> =
            host.setup.repeated.iter().filter(|it| **it != flag).map(|it| format!("--{it}")).collect();
        let others = if others.is_empty() { String::new() } else { format!(", and likewise {}", others.join(", ")) };
        let variable = format!("ETCD_{}", flag.to_uppercase().replace('-', "_"));
        return Some((
            format!("both the variable {variable} and the flag --{flag} are set"),
            format!("Remove {} or the variable{others}", host.setting(&flag)),
        ));
    }
    let word = error.split_once(" is not a valid flag")?.0.split_once("flags")?.1.trim_start_matches([':', ',', ' ']);
    Some((
        format!("its command line has the unexpected argument {word}"),
        format!(
            "Correct it in {}: write each flag as --name=value, without spaces or comments in it or after a \\",
            host.file()
        ),
    ))
}

fn combination(host: &Host) -> Option<Correction> {
    let (setup, has) = (host.setup, |pattern| host.exited_with(&[pattern]));
    let initial = host.setting("initial-cluster");
    Some(if has("couldn't find local name") {
        let own = setup.initial_cluster().into_iter().find(|(_, url)| *url == host.peer_url());
        let step = match own {
            Some((name, _)) => format!("Set {} to {name}, which that list has for its peer URL", host.setting("name")),
            None => format!("Add {} to {initial}, or correct its name", host.initial_cluster(&[])),
        };
        (format!("its name is not in its initial cluster, {}", setup.flag("initial-cluster")), step)
    } else if has("but missing from") || has("--initial-cluster must include") {
        (
            format!(
                "it advertises the peer URL {}, and its entry in the initial cluster has a different URL",
                host.peer_url()
            ),
            format!(
                "Write the same scheme, host and port in {} and in {initial}",
                host.setting("initial-advertise-peer-urls")
            ),
        )
    } else if has("duplicate url") {
        (
            "two members of its initial cluster have the same peer URL".to_owned(),
            format!("Give each member its own peer URL in {initial}"),
        )
    } else if has("--advertise-client-urls is required") {
        (
            "it has client URLs to listen on, but none to advertise".to_owned(),
            format!("Set {} to the URL at which clients reach this machine", host.setting("advertise-client-urls")),
        )
    } else if has("expected IP in URL for binding") {
        let is_meant = |flag: &&String| flag.starts_with("listen-") && setup.urls(flag).iter().any(|url| has(url));
        (
            "it can only listen on an IP address, and is given a host name".to_owned(),
            format!("Write this machine's address or 0.0.0.0 in {}", host.setting(setup.flags.keys().find(is_meant)?)),
        )
    } else if has("--election-timeout[") {
        (
            "its election timeout is invalid for its heartbeat interval".to_owned(),
            format!("Set {} to ten times the heartbeat interval, and at most 50000", host.setting("election-timeout")),
        )
    } else if has("KeyFile and CertFile") || has("TLS key/cert") {
        let is_peer = setup.urls("listen-peer-urls").into_iter().any(is_tls)
            && [setup.flag("peer-cert-file"), setup.flag("peer-key-file")].contains(&"");
        let (port, prefix) = if is_peer { ("peer", "peer-") } else { ("client", "") };
        let (certificate, key) =
            (host.setting_name(&format!("{prefix}cert-file")), host.setting(&format!("{prefix}key-file")));
        (
            format!("its {port} URL has https, but it is given no certificate and key for that"),
            format!("Set {certificate} and {key}, or use http"),
        )
    } else if has("multiple discovery or bootstrap flags") {
        (
            "it has both an initial cluster and a discovery setting".to_owned(),
            format!("Remove one from {}", host.file()),
        )
    } else {
        return None;
    })
}

fn value(host: &Host) -> Option<Correction> {
    const TOPICS: [(&str, &str); 9] = [
        ("CipherSuites", "cipher-suites"),
        ("ompactionRetention", "auto-compaction-retention"),
        ("compaction-mode", "auto-compaction-mode"),
        ("cipher suite", "cipher-suites"),
        ("feature gate", "feature-gates"),
        ("nrecognized level", "log-level"),
        ("setting up initial cluster", "initial-cluster"),
        ("clusterState", "initial-cluster-state"),
        ("auth options", "auth-token"),
    ];
    let error = &host.error;
    let named =
        [" for flag -", "\" for -", " for ETCD_", "needs an argument: "].iter().find_map(|it| name_after(error, it));
    let flag = named.or_else(|| Some(TOPICS.iter().find(|(pattern, _)| error.contains(pattern))?.1.to_owned()));
    let Some(flag) = flag else {
        // The error may be about a file that a flag names.
        let is_refused =
            host.exited_with(&["verify flags", "verifying flags", "flag syntax"]) && !error.contains("open ");
        return is_refused
            .then(|| (format!("it refuses its settings: {error}"), format!("Correct that in {}", host.file())));
    };
    let form = match flag.as_str() {
        "initial-cluster" => "NAME=SCHEME://HOST:PORT for each member, with commas and no spaces",
        "initial-cluster-state" => "new or existing",
        "heartbeat-interval" | "election-timeout" => "a number of milliseconds, without a unit",
        "auto-compaction-retention" => "a number, or a duration in hours or minutes such as 24h",
        "auto-compaction-mode" => "periodic or revision",
        "cipher-suites" => "names from Go's crypto/tls, among them TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "log-level" => "debug, info, warn or error",
        _ if flag.ends_with("-bytes") => "a number of bytes in digits, such as 8589934592 for 8 GiB",
        _ if flag.ends_with("-urls") => {
            "SCHEME://HOST:PORT, with commas between several, and no path, quotes or spaces"
        }
        _ => "a value that its release accepts (see `etcd --help`)",
    };
    Some((format!("the value of {} is invalid", host.setting(&flag)), format!("Change it to {form}")))
}
