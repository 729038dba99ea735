//! Lets every member report what only the leader knows: how far the archive is, and what has failed there.

use std::sync::Arc;
use std::time::Duration;

use dolmen_backup::place;
use dolmen_proto::dolmen::v1::{BackupArchive, BackupRepository};
use dolmen_transport::ext::{ArchiveReport, BACKUPS_PATH, BackupReport};

use super::Backups;
use crate::peers::requests;
use crate::services::Services;

/// Pause between two requests to the leader.
const INTERVAL: Duration = Duration::from_secs(2);

/// Fetches the leader's reports until the member stops.
pub(super) async fn follow(backups: Arc<Backups>, services: Services) {
    loop {
        let leader = services.node.status().leader;
        let others: Vec<_> = services.others().into_iter().filter(|(id, _)| Some(*id) == leader).collect();
        let answers = requests::get(&services.client, &others, BACKUPS_PATH).await;
        *backups.of_leader.lock() = answers.first().and_then(|(_, word)| word.decode()).unwrap_or_default();
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Backups {
    /// The response at [`BACKUPS_PATH`].
    pub fn reports(&self) -> Vec<BackupReport> {
        let report = |worker: &Arc<super::RepositoryWorker>| {
            let BackupRepository { error, drill_error, damage, archive, .. } = worker.status();
            let archive = archive.map(|BackupArchive { revision, lag, failures, error }| ArchiveReport {
                revision,
                lag_seconds: lag,
                failures,
                error,
            });
            BackupReport { repository: place(&worker.url).to_owned(), error, drill_error, damage, archive }
        };
        self.workers.iter().map(report).collect()
    }

    /// Whether another member leads, and archives to the bucket at `url` without errors.
    pub(in crate::services) fn is_archived_by_leader(&self, url: &str) -> bool {
        let archives = |report: &BackupReport| report.archive.as_ref().is_some_and(|archive| archive.error.is_empty());
        let reports = self.of_leader.lock();
        dolmen_backup::folder(url).is_none() && reports.iter().any(|one| one.repository == place(url) && archives(one))
    }

    /// Adds the leader's report about the repository at `url` to this member's own status of it.
    pub(super) fn with_leader(&self, url: &str, mut own: BackupRepository) -> BackupRepository {
        let report = self.of_leader.lock().iter().find(|report| report.repository == place(url)).cloned();
        let Some(BackupReport { error, drill_error, damage, archive, .. }) = report else { return own };
        for (own, theirs) in [(&mut own.error, error), (&mut own.drill_error, drill_error), (&mut own.damage, damage)] {
            if own.is_empty() && !theirs.is_empty() {
                *own = format!("on the leader: {theirs}");
            }
        }
        own.archive = own.archive.or_else(|| {
            let ArchiveReport { revision, lag_seconds, failures, error } = archive?;
            Some(BackupArchive { revision, lag: lag_seconds, failures, error })
        });
        own
    }
}
