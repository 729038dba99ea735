//! The `--backup-*` flags.

use std::time::Duration;

use dolmen_backup::{Error, Repository, Retention, Schedule, with_options};
use dolmen_flags::SettingsError;

/// How long a repository may be unreachable without a gap in the archive, whatever the flags say about history.
const OUTAGE: Duration = Duration::from_secs(3600);

/// The settings for backups, from the flags.
#[derive(Clone, Debug)]
pub struct Settings {
    /// At least one URL.
    pub urls: Vec<String>,
    pub schedule: Schedule,
    /// `None`: drills are only made on demand.
    pub drills: Option<Schedule>,
    pub keep: Retention,
    /// How soon revisions are archived; zero: never.
    pub rpo: Duration,
}

/// The values of the flags.
#[derive(Clone, Copy, Debug)]
pub struct Flags<'f> {
    /// Recipients for all repositories, besides those in their URLs.
    pub encrypt_to: &'f [String],
    pub interval: Duration,
    /// A cron expression. It may be empty, and so may the drill schedule.
    pub schedule: &'f str,
    pub drill_schedule: &'f str,
    pub keep: &'f str,
    pub rpo: Duration,
}

impl Settings {
    /// Parses the flags; `None` if there is no repository. The other flags are then not checked: they may come from the
    /// variables of a backup script, which etcd ignores.
    ///
    /// # Errors
    /// An invalid URL, interval, schedule or retention rule.
    pub fn parse(mut urls: Vec<String>, flags: &Flags<'_>) -> Result<Option<Self>, SettingsError> {
        if urls.is_empty() {
            return Ok(None);
        }
        let keep = flags.keep.parse().map_err(|error| format!("--backup-keep: {error}"))?;
        for url in &mut urls {
            *url = with_options(url, "encrypt-to", flags.encrypt_to)
                .map_err(|error| format!("--backup-encrypt-to: {error}"))?;
            check_repository(url).map_err(|error| error.within("--backup-repo"))?;
        }
        if flags.interval.is_zero() {
            return Err("--backup-interval must be >0".into());
        }
        let cron = |name: &str, line: &str| {
            let line = Some(line).filter(|line| !line.is_empty());
            line.map(Schedule::cron).transpose().map_err(|error| format!("--{name}: {error}"))
        };
        let schedule = cron("backup-schedule", flags.schedule)?.unwrap_or(Schedule::Every(flags.interval));
        let drills = cron("backup-drill-schedule", flags.drill_schedule)?;
        Ok(Some(Self { urls, schedule, drills, keep, rpo: flags.rpo }))
    }

    /// How long members must keep superseded data so that the archive can still read it: also for the next leader, and
    /// after a repository was unreachable for a while. The limit on bytes is separate.
    pub fn history_keep(&self) -> Duration {
        if self.rpo.is_zero() { Duration::ZERO } else { OUTAGE.max(2 * self.rpo) }
    }
}

/// Checks the URL of a repository, and the files of keys and credentials that it needs.
pub(super) fn check_repository(url: &str) -> Result<(), SettingsError> {
    Repository::check_url(url).map_err(|error| {
        let system = match &error {
            Error::Url { why, .. } => why.system,
            _ => None,
        };
        SettingsError { text: error.to_string(), system }
    })
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    /// Only reads files: nothing is resolved or connected to.
    #[test]
    fn an_unreadable_file_is_told_from_a_wrong_setting() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = |name: &str| folder.path().join(name).display().to_string();
        let azure = "AZURE_TENANT_ID=t\nAZURE_CLIENT_ID=c\nAZURE_FEDERATED_TOKEN_FILE=";
        std::fs::write(path("azure"), format!("{azure}{}", path("missing"))).expect("written");
        std::fs::write(path("binary"), [0xff]).expect("written");
        let check = |url: &str, file: &str| {
            let url = format!("{}{}", url.replace('~', "endpoint=http://127.0.0.1:1"), path(file));
            check_repository(&url).expect_err(&url)
        };
        for url in [
            "/b?encrypt-to=",
            "/b?identity=",
            "s3://b?~&credentials-file=",
            "gs://b?~&credentials-file=",
            "gs://b?~&ca-file=",
            "az://b?~&credentials-file=",
        ] {
            let error = check(url, "missing");
            assert_eq!(error.system, Some(ErrorKind::NotFound), "{error}");
            assert!(error.text.contains(&format!(": cannot read {}: ", path("missing"))), "{error}");
            assert_eq!(check(url, "binary").system, None, "{url}");
        }
        assert_eq!(check("az://b?~&account=dummy&credentials-file=", "azure").system, Some(ErrorKind::NotFound));
        assert_eq!(check("/b?unknown=", "(os error 2)").system, None);
    }

    #[test]
    fn invalid_flags_are_refused() {
        let good = Flags {
            encrypt_to: &[],
            interval: Duration::from_secs(3600),
            schedule: "",
            drill_schedule: "",
            keep: "daily=3",
            rpo: Duration::ZERO,
        };
        let parse = |urls: &[&str], flags| Settings::parse(urls.iter().map(|url| (*url).to_owned()).collect(), &flags);
        assert!(parse(&[], good).expect("nothing to do").is_none());
        assert!(parse(&[], Flags { keep: "7", schedule: "daily", ..good }).expect("they have no effect").is_none());
        let two = parse(&["/backups", "s3://bucket/path"], good).expect("good").expect("two");
        assert_eq!(two.urls.len(), 2);
        let cron = Flags { schedule: "CRON_TZ=UTC 0 4,16 * * *", ..good };
        let line = parse(&["/backups"], cron).expect("good").expect("one").schedule;
        assert_eq!(line.interval(0), Duration::from_secs(12 * 3600));
        for (urls, flags, expected) in [
            (&["backups"][..], good, "--backup-repo: backups: a repository is a folder"),
            (&["/b"], Flags { keep: "all", ..good }, "--backup-keep: \"all\" is not a valid retention rule"),
            (&["/b"], Flags { interval: Duration::ZERO, ..good }, "--backup-interval must be >0"),
            (
                &["/b"],
                Flags { schedule: "daily", ..good },
                "--backup-schedule: \"daily\" is not a valid cron expression",
            ),
            (
                &["/b"],
                Flags { drill_schedule: "x", ..good },
                "--backup-drill-schedule: \"x\" is not a valid cron expression",
            ),
        ] {
            let error = parse(urls, flags).expect_err("wrong");
            assert!(error.text.starts_with(expected), "{error}");
        }
    }
}
