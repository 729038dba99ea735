//! Lets every member report what only the leader knows: how far the archive is, and what has failed there.

use std::sync::Arc;
use std::time::Duration;

use dolmen_backup::place;
use dolmen_proto::dolmen::v1::{BackupArchive, BackupRepository};
use dolmen_transport::ext::{ArchiveReport, BACKUPS_PATH, BackupReport};

use super::{Backups, RepositoryWorker};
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
        let reports: Vec<BackupReport> = answers.first().and_then(|(_, word)| word.decode()).unwrap_or_default();
        for worker in &backups.workers {
            *worker.of_leader.lock() = reports.iter().find(|one| one.repository == place(&worker.url)).cloned();
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Backups {
    /// The response at [`BACKUPS_PATH`].
    pub fn reports(&self) -> Vec<BackupReport> {
        let report = |worker: &Arc<RepositoryWorker>| {
            let BackupRepository { error, drill_error, damage, archive, .. } = worker.status();
            let archive = archive.map(|BackupArchive { revision, lag, failures, error }| ArchiveReport {
                revision,
                lag_seconds: lag,
                failures,
                error,
            });
            let survey = worker.state.lock().survey;
            BackupReport { repository: place(&worker.url).to_owned(), error, drill_error, damage, archive, survey }
        };
        self.workers.iter().map(report).collect()
    }
}

impl RepositoryWorker {
    /// The leader's report, if the repository is a bucket. A directory of the same name may be on another disk.
    pub(super) fn shared_report(&self) -> Option<BackupReport> {
        self.of_leader.lock().clone().filter(|_| dolmen_backup::folder(&self.url).is_none())
    }

    /// The last archived revision, if another member leads and archives to this bucket without errors.
    pub(in crate::services) fn archived_by_leader(&self) -> Option<i64> {
        self.shared_report()?.archive.filter(|archive| archive.error.is_empty()).map(|archive| archive.revision)
    }

    /// This member's own status of the repository, completed by the leader's report.
    pub(super) fn status_with_leader(&self) -> BackupRepository {
        let mut own = self.status();
        let report = self.of_leader.lock().clone();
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
