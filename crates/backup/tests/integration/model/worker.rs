//! The calls that a member's backup and archive services make, in their order, without their threads and timers.

use dolmen_backup::{Archive, Base, Catalog, Error, Extent, Live, Origin, Policy, Repository, Site};
use dolmen_machine::TableChanges;

use super::bugs::Bug;
use super::cluster::{Cluster, state_of};

/// What a member keeps in memory between turns.
#[derive(Default)]
pub struct Worker {
    archive: Option<Archive>,
}

/// One piece of work on a repository.
pub struct Turn<'t> {
    pub cluster: &'t Cluster,
    pub url: &'t str,
    pub policy: &'t Policy,
    pub now_ms: u64,
    /// The raft index of its newest base.
    pub base_index: u64,
    pub extent: Extent,
    pub prunes: bool,
    pub bug: Option<Bug>,
}

pub enum Job {
    /// A turn of the archive, and a base if that is due or needed.
    Poll,
    /// The last turn of the archive before a stop.
    Flush,
    /// The same, without a quorum.
    LoneFlush,
    Base {
        label: String,
    },
}

#[derive(Default)]
pub struct Done {
    /// Whether the archive has reached the cluster's state.
    pub has_archived: bool,
    /// The time that a new state got.
    pub written_ms: Option<u64>,
    pub base: Option<Base>,
    pub pruned_as_of_ms: Option<u64>,
}

impl Worker {
    pub fn work(&mut self, turn: &Turn<'_>, job: Job) -> Result<Done, Error> {
        let Turn { cluster: Cluster { id, machine, .. }, url, policy, now_ms, bug, .. } = *turn;
        let repository = Repository::open_or_create(&Repository::url_for(url, id)?, id)?;
        let known = repository.catalog_within(turn.extent)?;
        let (source, nothing) = (machine.snapshot_source().expect("readable"), TableChanges::default());
        let live = Live {
            source: &source,
            timeline: machine.timeline(),
            table_changes: Some(if bug == Some(Bug::TableChangesAreDropped) {
                &nothing
            } else {
                machine.table_changes()
            }),
            keys: Some(state_of(machine).keys.len() as u64),
            has_purged: false,
            first_copy: None,
            upstream: None,
        };
        let done = match self.archive(turn, &job, &repository, &known, &live) {
            Ok(written_ms) => Done { has_archived: true, written_ms, ..Done::default() },
            Err(Error::NeedsBase { .. }) => Done::default(),
            Err(error) => return Err(error),
        };
        let label = match job {
            Job::Base { label } => label,
            Job::Poll if !done.has_archived || is_base_due(turn, &repository, &known, &live)? => String::new(),
            Job::Poll | Job::Flush | Job::LoneFlush => return Ok(done),
        };
        let generation = repository.generation_for(&known, &live)?;
        let origin = Origin { member: "m1".into(), version: "3.7.3".into(), label, time_ms: now_ms, generation };
        let mut draft = repository.write(&source, &origin, &|_| ())?;
        draft.describe(&live);
        let base = draft.publish()?;
        if bug != Some(Bug::RecordsAreNotRenewed) {
            Site::renew_records(url, now_ms)?;
        }
        if !turn.prunes {
            return Ok(Done { written_ms: Some(now_ms), base: Some(base), ..done });
        }
        let before = known.of_generation(generation).newest().map(|before| before.time_ms);
        let as_of_ms = policy.retention_time(before, now_ms);
        let proven = (bug != Some(Bug::LossStopsAllPruning)).then_some(base.id.as_str());
        match repository.prune_generation(generation, &policy.retention, as_of_ms, proven) {
            // A member reports this, and goes on. It has pruned the archive all the same.
            Err(error) if error.is_damage() => {}
            pruned => drop(pruned?),
        }
        Ok(Done { written_ms: Some(now_ms), base: Some(base), pruned_as_of_ms: Some(as_of_ms), ..done })
    }

    /// Returns the time of a new state, if one was written.
    fn archive(
        &mut self,
        turn: &Turn<'_>,
        job: &Job,
        repository: &Repository,
        known: &Catalog,
        live: &Live<'_>,
    ) -> Result<Option<u64>, Error> {
        let mut archive = match self.archive.take().filter(|archive| archive.checkpoint().is_intact(known)) {
            Some(archive) => archive,
            None => Archive::open(repository, known, live)?,
        };
        if matches!(job, Job::Flush | Job::LoneFlush) {
            archive.before_stop();
        }
        let time_of = |revision| turn.cluster.machine.times().time_of(revision);
        let is_alone = matches!(job, Job::LoneFlush) && turn.bug != Some(Bug::StaleStateIsCalledFresh);
        let time_ms =
            if is_alone { live.time_without_quorum(archive.newest(), &time_of, turn.now_ms) } else { turn.now_ms };
        let written = archive.write(repository, live, &time_of, time_ms)?;
        self.archive = Some(archive);
        // A new writer repeats the tables, even if the newest base has that very state.
        Ok((written.segments > 0 && turn.base_index < turn.cluster.machine.applied().get()).then_some(time_ms))
    }
}

fn is_base_due(turn: &Turn<'_>, repository: &Repository, known: &Catalog, live: &Live<'_>) -> Result<bool, Error> {
    let generation = repository.continued_generation(known, live)?;
    let own = known.bases().iter().filter(|base| Some(base.generation) == generation);
    let newest_ms = own.map(|base| base.time_ms).min_by_key(|time_ms| time_ms.abs_diff(turn.now_ms));
    Ok(turn.policy.is_base_due(newest_ms, turn.now_ms, true))
}
