//! Backups: makes a base backup of the whole store in each repository of `--backup-repo`, every `--backup-interval` or
//! by `--backup-schedule`.
//!
//! A base backup is due when the newest one in the repository is old enough, whichever member made it. The leader
//! checks first; the others check a tenth of the interval later, and find it done if they share the repository. Thus a
//! folder on a member's own disk gets that member's bases, and a bucket gets bases from a follower if the leader cannot
//! reach it.
//!
//! Drills, by `--backup-drill-schedule` or on demand, run in a separate process: `dolmen utl backup drill`.
//!
//! Clients are not affected: the pinned store is read on a separate thread with low priority. A failed backup is
//! reported in the log, the metrics (`dolmen_backup_...`) and `etcdctl backup status`, and retried a little later.

mod answers;
mod error;
mod leader;
mod seen;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use dolmen_api::{BackupError, Mailbox};
use dolmen_backup::{Schedule, Upstream};
use dolmen_env::RealClock;
use dolmen_node::Handle;

pub use self::answers::families;
pub(super) use self::error::WorkerError;
use self::seen::Seen;
pub use self::worker::on_normal_thread;
pub(super) use self::worker::{Pinned, RepositoryWorker};
use crate::config::Config;
use crate::services::Services;

/// All backup repositories of a member.
pub struct Backups {
    schedule: Schedule,
    pub(super) rpo: Duration,
    pub(super) workers: Vec<Arc<RepositoryWorker>>,
}

impl Backups {
    /// `None`: no backups are configured.
    pub fn new(
        config: &Config,
        node: &Handle,
        mailbox: &Arc<Mailbox>,
        upstream: Option<Arc<dyn Upstream + Send + Sync>>,
    ) -> Option<Arc<Self>> {
        let settings = config.backup.clone()?;
        let seen = Arc::new(Seen::read(&config.data_dir));
        let worker = |url: &String| {
            let (node, mailbox, upstream) = (node.clone(), mailbox.clone(), upstream.clone());
            Arc::new(RepositoryWorker::new(url.clone(), &settings, config, seen.clone(), node, mailbox, upstream))
        };
        let workers = settings.urls.iter().map(worker).collect();
        Some(Arc::new(Self { schedule: settings.schedule, rpo: settings.rpo, workers }))
    }

    /// The time between the next two base backups.
    fn interval(&self) -> Duration {
        self.schedule.interval(RealClock::unix_millis())
    }

    /// The repository with the given URL; the first one if the URL is empty.
    fn worker(&self, url: &str) -> Result<Arc<RepositoryWorker>, BackupError> {
        let is_meant =
            |worker: &&Arc<RepositoryWorker>| url.is_empty() || worker.url == url || worker.state.lock().own_url == url;
        let found = self.workers.iter().find(is_meant);
        let known = || self.workers.iter().map(|worker| worker.url.clone()).collect();
        found.cloned().ok_or_else(|| BackupError::UnknownRepository { url: url.to_owned(), known: known() })
    }
}

/// Makes base backups until the member stops, independently for each repository.
pub fn start(backups: &Arc<Backups>, services: &Services) {
    tokio::spawn(leader::follow(backups.clone(), services.clone()));
    for worker in &backups.workers {
        tokio::spawn(worker.clone().run());
    }
}
