//! The flags of etcd's server: one table for the command line, the `ETCD_` variables, the configuration file, the help
//! and shell completion.
//!
//! [`FLAGS`] has every flag that etcd 3.7 registers. [`values`] reads them from the command line and the environment,
//! [`mod@file`] from the configuration file, and [`manifest`] from a pod. The member interprets them, in
//! `crates/member/src/config`.

// This crate reads configuration files.
#![allow(clippy::disallowed_methods)]

mod error;
pub mod file;
pub mod help;
mod libyaml;
pub mod manifest;
pub mod old;
mod review;
pub mod values;
pub mod yaml;

use dolmen_cli::golang;
use dolmen_cli::units::{self, DurationError};
use dolmen_types::url::Url;

pub use self::error::SettingsError;
pub use self::review::FlagReview;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    /// Never takes the next argument.
    Bool,
    Text,
    /// Comma-separated words; a list in the configuration file.
    List,
    Int,
    Uint,
    /// A number of bytes, such as `4GiB`, `4 GB` or `4096`.
    Size,
    /// Go's form, `1h2m3.5s`; in a file nanoseconds.
    Duration,
    /// A duration of a flag that etcd lacks: also `7d` or `90 min`, in a file as well.
    OwnDuration,
    /// Comma-separated URLs, in the configuration file as well.
    Urls,
}

/// Whether a flag has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    Full,
    /// Accepted without effect; the text says why the flag is not needed.
    NoEffect(&'static str),
}

/// The definition of a flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub name: &'static str,
    pub kind: FlagKind,
    pub default: &'static str,
    /// The description in the help.
    pub what: &'static str,
    pub support: Support,
}

/// Related flags, under a title in the help.
#[derive(Debug)]
pub struct Group {
    pub title: &'static str,
    pub flags: &'static [Flag],
}

const fn flag(name: &'static str, kind: FlagKind, default: &'static str, what: &'static str) -> Flag {
    Flag { name, kind, default, what, support: Support::Full }
}

/// `why`: the reason why the flag is not needed.
const fn no_effect(
    name: &'static str,
    kind: FlagKind,
    default: &'static str,
    what: &'static str,
    why: &'static str,
) -> Flag {
    Flag { name, kind, default, what, support: Support::NoEffect(why) }
}

const NO_BBOLT: &str = "the store is not bbolt";
const NO_PAUSE: &str = "Skipping defragmentation: space is reclaimed in the background";

/// All flags, in the order of the help. [`old`] has those of older releases.
pub const FLAGS: &[Group] = &[
    Group {
        title: "Member",
        flags: &[
            flag("name", FlagKind::Text, "default", "This member's name, as listed in --initial-cluster."),
            flag(
                "config-file",
                FlagKind::Text,
                "",
                "Read all settings from this YAML file; ignore flags and variables.",
            ),
            flag(
                "data-dir",
                FlagKind::Text,
                "",
                "Data directory; if not given, $DOLMEN_DEFAULT_DATA_DIR or else NAME.etcd.",
            ),
            flag("wal-dir", FlagKind::Text, "", "Directory of the write-ahead log, if not below --data-dir."),
            flag(
                "keep-imported",
                FlagKind::Bool,
                "true",
                "Keep etcd's files after importing its data directory. The files of a freshly restored snapshot \
                 are kept only if this flag is set explicitly.",
            ),
            flag("listen-client-urls", FlagKind::Urls, "http://localhost:2379", "URLs to listen on for clients."),
            flag("listen-client-http-urls", FlagKind::Urls, "", "URLs for client HTTP requests, separate from gRPC."),
            flag("listen-metrics-urls", FlagKind::Urls, "", "Additional URLs that serve only health and metrics."),
            flag("listen-peer-urls", FlagKind::Urls, "http://localhost:2380", "URLs to listen on for peers."),
            flag("heartbeat-interval", FlagKind::Uint, "100", "Milliseconds between two heartbeats of a leader."),
            flag("election-timeout", FlagKind::Uint, "1000", "Milliseconds without a leader before an election."),
            flag(
                "initial-election-tick-advance",
                FlagKind::Bool,
                "true",
                "Shorten the wait for the first election after a restart; needs --pre-vote.",
            ),
            flag("snapshot-count", FlagKind::Uint, "10000", "Entries of the log between two snapshots."),
            flag(
                "snapshot-catchup-entries",
                FlagKind::Uint,
                "5000",
                "Entries kept after a snapshot for slow followers.",
            ),
            flag(
                "quota-backend-bytes",
                FlagKind::Int,
                "0",
                "Live data size above which writes are refused; 0 is 2 GiB.",
            ),
            flag(
                "quota-protection",
                FlagKind::Text,
                "auto",
                "Compact early and refuse only the keys that fill the quota: always, never, auto (for Kubernetes).",
            ),
            flag("auto-disarm", FlagKind::Bool, "true", "Clear this member's NOSPACE alarm when space is available."),
            flag("max-txn-ops", FlagKind::Uint, "128", "Maximum number of operations in a transaction."),
            flag("max-request-bytes", FlagKind::Uint, "1572864", "Maximum size of a request, in bytes."),
            flag(
                "client-threads",
                FlagKind::Uint,
                "0",
                "Threads that serve clients; 0: one fewer than the cores, at most 8.",
            ),
            flag(
                "max-in-flight-bytes",
                FlagKind::Size,
                "0",
                "Memory limit for requests and responses in flight; 0: a quarter of memory.",
            ),
            flag(
                "scrub-interval",
                FlagKind::OwnDuration,
                "24h0m0s",
                "Period in which the whole store is read once to find damage; 0 disables it.",
            ),
            flag(
                "history-keep",
                FlagKind::OwnDuration,
                "24h0m0s",
                "How long overwritten and deleted keys are kept for history and undo; 0 keeps none.",
            ),
            flag(
                "history-max-bytes",
                FlagKind::Size,
                "0",
                "Maximum disk space of the history kept for undo; 0: a tenth of the disk, up to 4 GiB.",
            ),
            flag(
                "backup-repo",
                FlagKind::List,
                "",
                "Where backups are kept: /folder, s3://bucket/path, gs://bucket/path or az://container/path; \
                 separate several with commas.",
            ),
            flag(
                "backup-encrypt-to",
                FlagKind::List,
                "",
                "Public age keys, or files of them, to which the backups in every repository are encrypted.",
            ),
            flag("backup-interval", FlagKind::OwnDuration, "6h0m0s", "Interval between two backups."),
            flag(
                "backup-schedule",
                FlagKind::Text,
                "",
                "Cron schedule of backups, instead of --backup-interval: '0 */6 * * *', 'CRON_TZ=Europe/Berlin 30 4 * * *'.",
            ),
            flag(
                "backup-drill-schedule",
                FlagKind::Text,
                "",
                "Cron schedule of drills, which restore the newest backup to test it; empty: on demand.",
            ),
            flag(
                "restore-from",
                FlagKind::Text,
                "",
                "Backup repository from which a member without data restores: URL?to=latest, rev:N, base:ID, a time or a token; also timeline=ID, practice=true.",
            ),
            flag(
                "backup-rpo",
                FlagKind::OwnDuration,
                "10s",
                "Longest delay before a change is archived in the backup repositories; 0: until the next backup.",
            ),
            flag(
                "backup-keep",
                FlagKind::Text,
                "within=48h,daily=14,weekly=8,monthly=12",
                "Retention policy for backups; also hourly=N, max-bytes=200GiB.",
            ),
            flag("max-concurrent-streams", FlagKind::Uint, "4294967295", "Maximum streams per client connection."),
            no_effect(
                "grpc-keepalive-min-time",
                FlagKind::Duration,
                "5s",
                "Minimum interval between a client's pings.",
                "clients are never disconnected for frequent pings",
            ),
            flag(
                "grpc-keepalive-interval",
                FlagKind::Duration,
                "2h0m0s",
                "Interval between pings to an idle client; 0 is 2h.",
            ),
            flag("grpc-keepalive-timeout", FlagKind::Duration, "20s", "Time limit for a client to answer a ping."),
            flag(
                "watch-progress-notify-interval",
                FlagKind::Duration,
                "0s",
                "Interval between progress notifications to a watch; 0 is 10m.",
            ),
            no_effect(
                "max-snapshots",
                FlagKind::Uint,
                "5",
                "Number of snapshot files to keep.",
                "received snapshots are removed once installed",
            ),
            no_effect(
                "max-wals",
                FlagKind::Uint,
                "5",
                "Number of write-ahead log files to keep.",
                "the write-ahead log is limited by size, to 256 MiB or half the live data, whichever is larger",
            ),
            no_effect("memory-mlock", FlagKind::Bool, "false", "Keep the store in memory.", NO_BBOLT),
            flag("socket-reuse-port", FlagKind::Bool, "false", "Let several processes listen on one port."),
            no_effect(
                "socket-reuse-address",
                FlagKind::Bool,
                "false",
                "Listen on a port that is in TIME_WAIT.",
                "address reuse is always enabled",
            ),
            no_effect(
                "raft-read-timeout",
                FlagKind::Duration,
                "5s",
                "How long a read from a peer may take.",
                "peer streams use etcd's defaults",
            ),
            no_effect(
                "raft-write-timeout",
                FlagKind::Duration,
                "5s",
                "How long a write to a peer may take.",
                "peer streams use etcd's defaults",
            ),
        ],
    },
    Group {
        title: "Cluster",
        flags: &[
            flag("initial-cluster", FlagKind::Text, "", "The cluster's initial members: NAME=PEER_URL,..."),
            flag("initial-cluster-state", FlagKind::Text, "new", "new, or existing to join a cluster that runs."),
            flag(
                "initial-cluster-token",
                FlagKind::Text,
                "etcd-cluster",
                "Makes the ids of a new cluster differ from those of others with the same peer URLs.",
            ),
            flag(
                "initial-advertise-peer-urls",
                FlagKind::Urls,
                "http://localhost:2380",
                "Where other members reach this one.",
            ),
            flag("advertise-client-urls", FlagKind::Urls, "http://localhost:2379", "Where clients reach this member."),
            flag("pre-vote", FlagKind::Bool, "true", "Ask whether an election could be won before calling it."),
            flag("strict-reconfig-check", FlagKind::Bool, "true", "Refuse member changes that would cost the quorum."),
            flag("max-learners", FlagKind::Int, "1", "Maximum number of learners in the cluster."),
            flag("read-replica", FlagKind::Bool, "false", "Serve all calls while this member is a learner."),
            flag(
                "leader-priority",
                FlagKind::Int,
                "0",
                "A leader hands over to a healthy voter whose priority is higher. Give a distant or small member a negative one.",
            ),
            flag(
                "auto-compaction-mode",
                FlagKind::Text,
                "periodic",
                "How --auto-compaction-retention is read: periodic or revision.",
            ),
            flag("auto-compaction-retention", FlagKind::Text, "0", "What auto-compaction keeps: a time, or revisions."),
            flag("force-new-cluster", FlagKind::Bool, "false", "Start a one-member cluster from this member's data."),
            flag("discovery-token", FlagKind::Text, "", "Token of the discovery service."),
            flag("discovery-endpoints", FlagKind::List, "", "Endpoints of the discovery service."),
            flag("discovery-dial-timeout", FlagKind::Duration, "2s", "Connection timeout for the discovery service."),
            flag("discovery-request-timeout", FlagKind::Duration, "5s", "Request timeout for the discovery service."),
            flag("discovery-keepalive-time", FlagKind::Duration, "2s", "Interval of pings to the discovery service."),
            flag("discovery-keepalive-timeout", FlagKind::Duration, "6s", "Ping timeout for the discovery service."),
            flag(
                "discovery-insecure-transport",
                FlagKind::Bool,
                "true",
                "Use no TLS for the discovery service, unless one of its TLS flags is set.",
            ),
            flag(
                "discovery-insecure-skip-tls-verify",
                FlagKind::Bool,
                "false",
                "Do not verify the certificate of the discovery service.",
            ),
            flag("discovery-cert", FlagKind::Text, "", "Client certificate for the discovery service."),
            flag("discovery-key", FlagKind::Text, "", "Private key of --discovery-cert."),
            flag("discovery-cacert", FlagKind::Text, "", "CA certificates that verify the discovery service."),
            flag("discovery-user", FlagKind::Text, "", "User name for the discovery service."),
            flag("discovery-password", FlagKind::Text, "", "Password for the discovery service."),
            flag(
                "discovery-fallback",
                FlagKind::Text,
                "exit",
                "What to do if discovery fails; only exit is supported.",
            ),
            flag("discovery-srv", FlagKind::Text, "", "Domain whose SRV records name the members."),
            flag("discovery-srv-name", FlagKind::Text, "", "Suffix of the SRV service name for --discovery-srv."),
        ],
    },
    Group {
        title: "StatefulSet",
        flags: &[
            flag(
                "statefulset",
                FlagKind::Text,
                "",
                "NAMESPACE/NAME of the StatefulSet whose pods manage the members themselves.",
            ),
            flag(
                "statefulset-peer-url",
                FlagKind::Text,
                "",
                "Peer URL of each pod, with {ordinal} in place of its number.",
            ),
            flag("statefulset-record", FlagKind::Text, "", "ConfigMap for the cluster record; empty: NAME-cluster."),
            flag(
                "statefulset-peer-ca",
                FlagKind::Text,
                "",
                "Secret in which the pods create and share a CA for their peer certificates.",
            ),
            flag(
                "statefulset-insecure-peers",
                FlagKind::Bool,
                "false",
                "Allow a peer port that requires no client certificate.",
            ),
            flag(
                "statefulset-stop-timeout",
                FlagKind::OwnDuration,
                "100s",
                "Longest delay after SIGTERM while the cluster needs this member.",
            ),
            flag(
                "statefulset-api-url",
                FlagKind::Text,
                "",
                "URL of the Kubernetes API, used without a token; empty: that of the pod's cluster.",
            ),
        ],
    },
    Group {
        title: "TLS for clients",
        flags: &[
            flag("cert-file", FlagKind::Text, "", "Certificate of this server."),
            flag("key-file", FlagKind::Text, "", "Private key of --cert-file."),
            flag("client-cert-auth", FlagKind::Bool, "false", "Require certificates from clients."),
            flag(
                "trusted-ca-file",
                FlagKind::Text,
                "",
                "CA certificates that verify clients; makes client certificates required.",
            ),
            flag("client-crl-file", FlagKind::Text, "", "Certificates of clients that are revoked."),
            flag("client-cert-allowed-hostname", FlagKind::List, "", "Allowed host names in client certificates."),
            flag("client-cert-file", FlagKind::Text, "", "Certificate this server shows when it is a client itself."),
            flag("client-key-file", FlagKind::Text, "", "Private key of --client-cert-file."),
            flag("auto-tls", FlagKind::Bool, "false", "Create a self-signed certificate if --cert-file is not set."),
            flag("cors", FlagKind::Text, "*", "Allowed origins of browser requests (CORS); * is any."),
            flag("host-whitelist", FlagKind::Text, "*", "Hosts that plain HTTP requests may name; * is any."),
        ],
    },
    Group {
        title: "TLS between members",
        flags: &[
            flag("peer-cert-file", FlagKind::Text, "", "Certificate shown to other members."),
            flag("peer-key-file", FlagKind::Text, "", "Private key of --peer-cert-file."),
            flag("peer-client-cert-auth", FlagKind::Bool, "false", "Require certificates from other members."),
            flag(
                "peer-trusted-ca-file",
                FlagKind::Text,
                "",
                "CA certificates that verify other members; makes their certificates required.",
            ),
            flag("peer-crl-file", FlagKind::Text, "", "Certificates of members that are revoked."),
            flag("peer-cert-allowed-cn", FlagKind::List, "", "Allowed common names in peer certificates."),
            flag("peer-cert-allowed-hostname", FlagKind::List, "", "Allowed host names in peer certificates."),
            flag("peer-client-cert-file", FlagKind::Text, "", "Certificate shown when dialling other members."),
            flag("peer-client-key-file", FlagKind::Text, "", "Private key of --peer-client-cert-file."),
            flag(
                "peer-skip-client-san-verification",
                FlagKind::Bool,
                "false",
                "Do not check that a member's certificate names the address it connects from.",
            ),
            flag("peer-auto-tls", FlagKind::Bool, "false", "Create a self-signed peer certificate if none is given."),
            flag("self-signed-cert-validity", FlagKind::Uint, "1", "Validity of self-signed certificates, in years."),
        ],
    },
    Group {
        title: "TLS of both",
        flags: &[
            flag(
                "cipher-suites",
                FlagKind::List,
                "",
                "TLS 1.2 cipher suites, by their Go names; default: all secure suites.",
            ),
            flag("tls-min-version", FlagKind::Text, "TLS1.2", "Lowest TLS version: TLS1.2 or TLS1.3."),
            flag("tls-max-version", FlagKind::Text, "", "Highest TLS version: TLS1.2 or TLS1.3; any if not given."),
        ],
    },
    Group {
        title: "Users",
        flags: &[
            flag("auth-token", FlagKind::Text, "simple", "Type of login tokens: simple, or jwt with its options."),
            flag("auth-token-ttl", FlagKind::Uint, "300", "Seconds that a simple token lasts."),
            flag(
                "initial-users",
                FlagKind::Text,
                "",
                "Folder with a password file for each user, root among them. If authentication is off, create them and enable it.",
            ),
            flag(
                "initial-users-sync",
                FlagKind::Bool,
                "false",
                "Keep applying new users, passwords and prefixes from the folder of --initial-users. Deletes no user.",
            ),
            flag("bcrypt-cost", FlagKind::Uint, "10", "bcrypt cost for hashing passwords, 4 to 31."),
        ],
    },
    Group {
        title: "Logs, metrics, traces",
        flags: &[
            flag("logger", FlagKind::Text, "zap", "Logging library; only zap is accepted."),
            flag("log-outputs", FlagKind::List, "default", "Where to log: stderr, stdout, systemd/journal, or files."),
            flag("log-level", FlagKind::Text, "info", "Lowest level to log: debug, info, warn or error."),
            flag("log-format", FlagKind::Text, "json", "Log format: json or console."),
            flag(
                "audit-log",
                FlagKind::Text,
                "",
                "Where to log changes, logins and denied requests as JSON lines: a file, stderr, stdout or systemd/journal.",
            ),
            flag("enable-log-rotation", FlagKind::Bool, "false", "Rotate log files when they reach a size limit."),
            flag(
                "log-rotation-config-json",
                FlagKind::Text,
                r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
                "When log files are rotated, and how many are kept.",
            ),
            flag("metrics", FlagKind::Text, "basic", "Detail of metrics: basic, or extensive with request histograms."),
            flag("enable-pprof", FlagKind::Bool, "false", "Serve profiles below /debug/pprof."),
            flag("warning-apply-duration", FlagKind::Duration, "100ms", "Log applies that take longer."),
            flag("warning-unary-request-duration", FlagKind::Duration, "300ms", "Log requests that take longer."),
            flag("enable-distributed-tracing", FlagKind::Bool, "false", "Send traces to a collector of OpenTelemetry."),
            flag(
                "distributed-tracing-address",
                FlagKind::Text,
                "localhost:4317",
                "OTLP/gRPC address of the trace collector.",
            ),
            flag("distributed-tracing-service-name", FlagKind::Text, "etcd", "Service name in traces."),
            flag("distributed-tracing-instance-id", FlagKind::Text, "", "Instance id of this member in traces."),
            flag(
                "distributed-tracing-sampling-rate",
                FlagKind::Int,
                "0",
                "Requests traced per million, in addition to those that their client traces.",
            ),
        ],
    },
    Group {
        title: "Rare and dangerous",
        flags: &[
            flag("feature-gates", FlagKind::Text, "", "Turn features on or off: NAME=true,..."),
            flag(
                "corrupt-check-time",
                FlagKind::Duration,
                "0s",
                "Interval of etcd's periodic corruption check; 0 disables it.",
            ),
            flag(
                "compact-hash-check-time",
                FlagKind::Duration,
                "1m0s",
                "Interval between comparisons of compaction hashes, with the gate CompactHashCheck.",
            ),
            flag("enable-grpc-gateway", FlagKind::Bool, "true", "Serve JSON below /v3."),
            flag("unsafe-no-fsync", FlagKind::Bool, "false", "Do not sync to disk: loses data."),
            flag("downgrade-check-time", FlagKind::Duration, "5s", "Interval of checks whether a downgrade is done."),
            no_effect("backend-batch-interval", FlagKind::Duration, "0s", "How long bbolt gathers writes.", NO_BBOLT),
            no_effect("backend-batch-limit", FlagKind::Int, "0", "How many writes bbolt gathers.", NO_BBOLT),
            no_effect("backend-bbolt-freelist-type", FlagKind::Text, "", "How bbolt keeps free pages.", NO_BBOLT),
            no_effect(
                "bootstrap-defrag-threshold-megabytes",
                FlagKind::Uint,
                "0",
                "Free space above which a start defragments.",
                NO_PAUSE,
            ),
            no_effect(
                "compaction-batch-limit",
                FlagKind::Int,
                "0",
                "Revisions that a compaction deletes at once.",
                "compaction only advances the compact revision",
            ),
            no_effect(
                "compaction-sleep-interval",
                FlagKind::Duration,
                "0s",
                "Pause between the batches of a compaction.",
                "compaction only advances the compact revision",
            ),
            flag("version", FlagKind::Bool, "false", "Print the versions and exit."),
        ],
    },
];

/// A setting that etcd has only in the configuration file, as `allowed-cn` of `client-transport-security`.
pub const CLIENT_ALLOWED_CN: Flag =
    flag("client-cert-allowed-cn", FlagKind::List, "", "Allowed common names in client certificates.");

/// All flags without their groups.
pub fn all() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().flat_map(|group| group.flags)
}

/// Finds a flag by its name.
pub fn find(name: &str) -> Option<&'static Flag> {
    all().find(|flag| flag.name == name)
}

impl Flag {
    /// Checks that a value can be parsed.
    ///
    /// # Errors
    /// The reason in Go's words, and the expected format.
    pub fn check(&self, value: &str) -> Result<(), String> {
        let fine = match self.kind {
            FlagKind::Bool => golang::parse_bool(value).is_ok(),
            FlagKind::Int => golang::parse_int(value, 0).is_ok(),
            FlagKind::Uint => golang::parse_uint(value, 0).is_ok(),
            FlagKind::Size => return units::parse_size(value).map(drop).map_err(|error| error.to_string()),
            FlagKind::OwnDuration => return own_duration(value).map(drop).map_err(|error| error.to_string()),
            FlagKind::Duration => golang::parse_duration(value).is_ok(),
            FlagKind::Urls => return Url::parse_list(value).map(drop).map_err(|error| error.to_string()),
            FlagKind::Text | FlagKind::List => match self.name {
                "initial-cluster-state" => return one_of(value, &["new", "existing"]),
                "discovery-fallback" => return one_of(value, &["exit", "proxy"]),
                _ => true,
            },
        };
        let form = match self.kind {
            FlagKind::Duration => ": write 24h, 90m or 30s",
            FlagKind::Int | FlagKind::Uint => ": write a whole number",
            _ => "",
        };
        if fine { Ok(()) } else { Err(format!("parse error{form}")) }
    }
}

/// Parses a [`FlagKind::OwnDuration`] into nanoseconds. Go's negative durations pass, for [`dolmen_member::config`] to refuse.
///
/// # Errors
/// It is not a duration.
pub fn own_duration(value: &str) -> Result<i64, DurationError> {
    let nanos = |duration: std::time::Duration| i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
    golang::parse_duration(value).or_else(|_| units::parse_duration(value).map(nanos))
}

fn one_of(value: &str, allowed: &[&str]) -> Result<(), String> {
    if allowed.contains(&value) { Ok(()) } else { Err("invalid value".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_is_there_once_and_takes_its_default() {
        let mut names: Vec<&str> = all().map(|flag| flag.name).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        for flag in all() {
            assert_eq!(flag.check(flag.default), Ok(()), "{}", flag.name);
            assert!(flag.what.ends_with('.'), "{} has its line in the help", flag.name);
        }
    }
}
