//! Records backups that were made or have failed, and damage of the store.

use std::sync::Arc;

use dolmen_proto::dolmen::v1::BackupRepository;

use crate::state::server::Server;
use crate::telemetry::recent::{EventKind, SAMPLE_INTERVAL};

pub async fn record(server: Arc<Server>) {
    let (mut repositories, mut damaged, mut damaged_reads) = (Vec::new(), 0, 0);
    let unread = BackupRepository::default();
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let now = server.backups.as_ref().map(|backups| backups.status().repositories).unwrap_or_default();
        for (at, repository) in now.iter().enumerate() {
            for text in backup_changes(repositories.get(at).unwrap_or(&unread), repository, server.recent.started) {
                server.recent.add_event(EventKind::Backup, &text);
            }
        }
        repositories = now;

        let (known, reads) = (server.damage.known(), server.damage.reads.get());
        if let Some(text) = damage_change(damaged, known, reads > damaged_reads) {
            server.recent.add_event(EventKind::Damage, &text);
        }
        (damaged, damaged_reads) = (known, reads);
    }
}

/// Describes what has changed in a repository. Base backups made before `started` are not reported.
fn backup_changes(before: &BackupRepository, now: &BackupRepository, started: i64) -> Vec<String> {
    let url = &now.url;
    let mut texts = Vec::new();
    if let Some(base) = now.newest.as_ref().filter(|base| base.time >= started)
        && before.newest.as_ref().is_none_or(|known| known.id != base.id)
    {
        texts.push(format!("a backup of revision {} was made in {url}", base.revision));
    }
    if now.failures > before.failures {
        texts.push(format!("a backup to {url} failed: {}", now.error));
    }
    // Archiving, drills and verification are retried often, so only the first of consecutive failures is reported.
    let lasting = |repository: &BackupRepository| {
        let archive = repository.archive.as_ref().map(|archive| archive.error.clone()).unwrap_or_default();
        [archive, repository.drill_error.clone(), repository.damage.clone()]
    };
    let works = ["archiving to", "a drill of", "verifying"];
    for ((work, before), error) in works.into_iter().zip(lasting(before)).zip(lasting(now)) {
        if before.is_empty() && !error.is_empty() {
            texts.push(format!("{work} {url} failed: {error}"));
        }
    }
    texts
}

/// Describes a change in the number of damaged records. `was_read`: a read has found damage between the two counts.
fn damage_change(before: usize, now: usize, was_read: bool) -> Option<String> {
    match (before, now) {
        _ if now > before => Some(format!("the store has damaged records: {now}")),
        (0, 0) if was_read => Some("a read of the store found a damaged record".to_owned()),
        (1.., 0) => Some("the damaged records were repaired, or compacted".to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use dolmen_proto::dolmen::v1::BackupBase;

    use super::*;

    #[test]
    fn a_backup_or_a_failure_is_reported_once() {
        let with = |time: i64| BackupRepository {
            url: "/b".into(),
            newest: Some(BackupBase { id: time.to_string(), revision: 7, time, ..BackupBase::default() }),
            ..BackupRepository::default()
        };
        assert_eq!(backup_changes(&BackupRepository::default(), &with(99), 100), [""; 0]);
        assert_eq!(backup_changes(&with(99), &with(101), 100), ["a backup of revision 7 was made in /b"]);
        let failed = BackupRepository { failures: 1, error: "full".into(), damage: "torn".into(), ..with(101) };
        let texts = backup_changes(&with(101), &failed, 100);
        assert_eq!(texts, ["a backup to /b failed: full", "verifying /b failed: torn"]);
        assert_eq!(backup_changes(&failed, &failed, 100), [""; 0]);
    }

    #[test]
    fn damage_is_reported_when_it_grows_and_when_it_ends() {
        let cases = [(0, 0, false), (0, 2, true), (2, 2, true), (2, 1, false), (1, 0, false), (0, 0, true)];
        let reported = cases.map(|(before, now, was_read)| damage_change(before, now, was_read).is_some());
        assert_eq!(reported, [false, true, false, false, true, true]);
    }
}
