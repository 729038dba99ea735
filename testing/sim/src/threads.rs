//! The threads that the real driver runs beside a node, simulated as queues; the world determines their speed.
//!
//! The steps are those of `dolmen_node::wal_steps`: pending WAL jobs are written and synced together, the
//! store's jobs run one after another. A thread is busy for each sync that its work makes on the simulated disk, so jobs also
//! wait for the syncs of a new segment or a directory. The log's slots have a thread of their own.

use std::collections::VecDeque;

use dolmen_env::{Mono, SimDisk};
use dolmen_machine::InstallJob;
use dolmen_mvcc::CompactionHash;
use dolmen_node::wal_steps::{self, Schedule};
use dolmen_node::{HistoryJob, Input, WalJob};
use dolmen_proto::raftpb::{Entry, HardState, Message};
use dolmen_revlog::{Job, JobDone};
use dolmen_types::{Index, LogPosition, error_chain};
use dolmen_wal::{Wal, WalError};

use crate::mutants::Mutant;

/// Counts the syncs that a thread has made, and whose time has yet to pass.
pub(crate) struct Syncs {
    disk: SimDisk,
    pending: u64,
}

impl Syncs {
    fn count<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let before = self.disk.syncs();
        let result = work();
        self.pending += self.disk.syncs() - before;
        result
    }

    /// Takes one of them; false when none is left.
    pub fn take(&mut self) -> bool {
        let has_one = self.pending > 0;
        self.pending -= u64::from(has_one);
        has_one
    }
}

/// What the log's thread has done last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogStep {
    Idle,
    Written,
    Synced,
    /// Has staged the durable offset, or removed a segment.
    Upkeep,
}

/// The thread that writes the log.
pub(crate) struct LogThread {
    pub wal: Wal,
    waiting: Vec<WalJob>,
    /// Jobs that are written but not synced.
    unsynced: Vec<WalJob>,
    /// Answers that leave after the sync, besides those in its jobs.
    pub answers: Vec<Message>,
    pub step: LogStep,
    pub syncs: Syncs,
    /// When the work for idle periods is due.
    pub idle_at: Option<u64>,
    /// The time of the event that looks at that next. Events with other times were superseded.
    pub idle_event_at: Option<u64>,
    pub schedule: Schedule,
    has_staged: bool,
    writes_slot: bool,
    /// When the current jobs were written.
    begun: u64,
    /// The end of the log at its last sync.
    pub durable: Index,
    /// The last entry that this process has synced.
    pub synced: LogPosition,
}

impl LogThread {
    /// An idle thread.
    pub fn new(wal: Wal, disk: SimDisk, now: u64) -> Self {
        Self {
            durable: wal.last_index(),
            synced: LogPosition::default(),
            wal,
            waiting: Vec::new(),
            unsynced: Vec::new(),
            answers: Vec::new(),
            step: LogStep::Idle,
            syncs: Syncs { disk, pending: 0 },
            idle_at: None,
            idle_event_at: None,
            schedule: Schedule::new(Mono(now)),
            has_staged: false,
            writes_slot: false,
            begun: now,
        }
    }

    /// Queues jobs.
    pub fn hand(&mut self, jobs: Vec<WalJob>) {
        self.waiting.extend(jobs);
    }

    /// Whether jobs are queued.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the written jobs need a sync.
    pub fn must_sync(&self, mutant: Option<Mutant>) -> bool {
        wal_steps::needs_sync(&self.unsynced) || matches!(mutant, Some(Mutant::AckBeforeSync | Mutant::StoreBeforeLog))
    }

    /// Writes all queued jobs; false when there are none, or when the thread is busy.
    pub fn begin(&mut self, mutant: Option<Mutant>, now: u64) -> Result<bool, WalError> {
        if self.step != LogStep::Idle || self.waiting.is_empty() {
            return Ok(false);
        }
        self.unsynced = std::mem::take(&mut self.waiting);
        (self.step, self.begun) = (LogStep::Written, now);
        if mutant != Some(Mutant::VoteNotPersisted) {
            wal_steps::append_all(&mut self.wal, &self.unsynced)?;
            return Ok(true);
        }
        for job in &self.unsynced {
            if let Some(snapshot) = &job.snapshot {
                self.wal.append_snapshot(snapshot)?;
            }
            let forgetful = job.hard_state.map(|state| HardState { vote: 0, ..state });
            if forgetful.is_some() || !job.entries.is_empty() {
                self.wal.append(forgetful.as_ref(), &job.entries)?;
            }
        }
        Ok(true)
    }

    /// Removes and returns the jobs that are written but not synced.
    pub fn take_unsynced(&mut self) -> Vec<WalJob> {
        std::mem::take(&mut self.unsynced)
    }

    /// The same, but their answers to other members still wait for the sync.
    pub fn take_unsynced_without_answers(&mut self) -> Vec<WalJob> {
        let mut jobs = self.take_unsynced();
        self.answers.extend(jobs.iter_mut().flat_map(|job| std::mem::take(&mut job.answers)));
        jobs
    }

    /// Syncs the written jobs, after the time for one sync has passed.
    pub fn sync(&mut self, mutant: Option<Mutant>) -> Result<(), WalError> {
        self.step = LogStep::Synced;
        if self.must_sync(mutant) {
            self.syncs.count(|| self.wal.sync())?;
            self.syncs.take();
            self.durable = self.wal.last_index();
            let last = self.unsynced.iter().rev().find_map(|job| job.entries.last());
            self.synced = last.map_or(self.synced, Entry::position);
        }
        Ok(())
    }

    /// The time since the current jobs were written.
    pub fn busy_for(&self, now: u64) -> u64 {
        now - self.begun
    }

    /// Releases old segments and records the durable offset, after the jobs were returned to the node.
    pub fn after_sync(&mut self, release: Option<(Index, u64)>, now: u64) -> Result<(), WalError> {
        self.step = LogStep::Upkeep;
        self.has_staged |=
            self.syncs.count(|| self.schedule.after_jobs(&mut self.wal, release, Mono(now)))?.writes_slot;
        Ok(())
    }

    /// Whether the thread of the slots begins to write one. A request during a write waits for its end.
    pub fn begin_slot(&mut self) -> bool {
        let begins = !self.writes_slot && std::mem::take(&mut self.has_staged);
        self.writes_slot |= begins;
        begins
    }

    /// Makes that slot durable.
    pub fn finish_slot(&mut self) -> Result<(), WalError> {
        self.writes_slot = false;
        self.wal.slot_writer().flush().and_then(|()| self.wal.preallocator().run())
    }

    /// Does the work for idle periods, if there is any.
    pub fn idle(&mut self) -> Result<(), WalError> {
        self.step = LogStep::Upkeep;
        self.has_staged |= self.syncs.count(|| self.schedule.on_timeout(&mut self.wal))?.writes_slot;
        Ok(())
    }
}

/// Work for the store's thread.
enum StoreWork {
    Job(Job),
    Install(Box<InstallJob>),
    /// Already executed; the result will be returned to the node.
    Ran(Ran),
}

enum Ran {
    Job(Result<JobDone, String>),
    Install(Input),
}

/// The thread that writes the store.
pub(crate) struct StoreThread {
    pub syncs: Syncs,
    queue: VecDeque<StoreWork>,
    pub at_work: bool,
}

impl StoreThread {
    /// An idle thread.
    pub fn new(disk: SimDisk) -> Self {
        Self { syncs: Syncs { disk, pending: 0 }, queue: VecDeque::new(), at_work: false }
    }

    /// Queues the store's jobs, followed by the installation of a snapshot if there is one.
    pub fn hand(&mut self, jobs: Vec<Job>, install: Option<InstallJob>) {
        self.queue.extend(jobs.into_iter().map(StoreWork::Job));
        self.queue.extend(install.map(|job| StoreWork::Install(Box::new(job))));
    }

    /// Whether there is work and the thread is free.
    pub fn may_begin(&self) -> bool {
        !self.at_work && !self.queue.is_empty()
    }

    /// Starts the next work, and executes it now or later.
    pub fn begin(&mut self, at_once: bool) -> Result<(), String> {
        (self.at_work, self.syncs.pending) = (true, 0);
        if at_once { self.execute() } else { Ok(()) }
    }

    /// Executes the current work, unless that is done.
    pub fn execute(&mut self) -> Result<(), String> {
        let Some(work) = self.queue.pop_front() else { return Ok(()) };
        let work = StoreWork::Ran(self.syncs.count(|| run(work)));
        if let StoreWork::Ran(Ran::Job(Err(what))) = work {
            return Err(what);
        }
        self.queue.push_front(work);
        Ok(())
    }

    /// Completes the current work and returns its result for the node.
    pub fn finish(&mut self) -> Result<Input, String> {
        self.at_work = false;
        match self.queue.pop_front().map(run).ok_or("the store's thread ended nothing")? {
            Ran::Job(done) => done.map(Input::StoreDone),
            Ran::Install(input) => Ok(input),
        }
    }
}

fn run(work: StoreWork) -> Ran {
    match work {
        StoreWork::Job(job) => Ran::Job(job.run().map_err(|error| error_chain(&error))),
        StoreWork::Install(job) => Ran::Install(Input::Installed(job.run())),
        StoreWork::Ran(ran) => ran,
    }
}

/// The thread that computes hashes after compactions.
#[derive(Default)]
pub(crate) struct HashThread {
    queue: VecDeque<(u64, CompactionHash)>,
    at_work: bool,
}

impl HashThread {
    /// Queues hashes to compute.
    pub fn hand(&mut self, jobs: Vec<(u64, CompactionHash)>) {
        self.queue.extend(jobs);
    }

    /// Starts the next hash; false when there is none, or when the thread is busy.
    pub fn begin(&mut self) -> bool {
        let begins = !self.at_work && !self.queue.is_empty();
        self.at_work |= begins;
        begins
    }

    /// Completes the current hash and returns the notification for the node.
    pub fn finish(&mut self) -> Option<Input> {
        self.at_work = false;
        let (id, job) = self.queue.pop_front()?;
        let _hash = job.run();
        Some(Input::Hashed(id))
    }
}

/// The thread that reads history for watchers, one slice at a time.
#[derive(Default)]
pub(crate) struct HistoryThread {
    job: Option<HistoryJob>,
}

impl HistoryThread {
    /// Queues a read; there is only one at a time.
    pub fn hand(&mut self, job: HistoryJob) {
        self.job = Some(job);
    }

    /// Executes the read and returns its result for the node.
    pub fn finish(&mut self) -> Option<Input> {
        self.job.take().map(|job| Input::Scanned(job.run()))
    }
}
