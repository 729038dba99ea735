//! A cluster of three members with its clock and its bucket, and what happens to it over the years.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;

use super::bucket::Bucket;
use super::clock::{Clock, DAY};
use super::store::BusyPeriod;
use super::traffic::{ROUND_KEY, State, Traffic};
use crate::member::Cluster;
use crate::recovery::deployment::{Deployment, poll};
use crate::recovery::tools::{Tools, outcome};
use crate::run::{self, Result};

pub const MEMBERS: usize = 3;
pub const ROUNDS_IN_STEP: u64 = 2;
/// Longer than a step, so that only the test asks for bases.
const BACKUP_INTERVAL: &str = "3000h";
/// A retention that is full after a month.
const BACKUP_KEEP: &str = "within=48h,daily=4";
/// Between a [`Moment`] and the writes around it, since those are dated to the second.
const PAUSE: Duration = Duration::from_secs(2);
/// Number of writes after a busy period. A member thins out the times of a day and a half with each.
const WRITES_AFTER_BUSY_DAYS: usize = 100;

/// How the cluster's clients use it.
#[derive(Clone, Copy, PartialEq)]
pub enum Habits {
    /// They compact in each round.
    Kubernetes,
    /// Nobody compacts, which is etcd's default.
    Uncompacted,
}

pub struct Life {
    pub bucket: Bucket,
    deployment: Deployment,
    habits: Habits,
    clock: Arc<Clock>,
    tools: Tools,
    dir: PathBuf,
    round: i64,
    /// Two for each step since the cluster was founded or restored: one between its bases, and one at its base.
    moments: Vec<Moment>,
}

/// The cluster at a time without writes.
struct Moment {
    time: Timestamp,
    revision: i64,
    round: i64,
    state: State,
}

impl Life {
    pub fn begin(server: &Path, habits: Habits, dir: &Path) -> Result<Self> {
        let clock = Arc::new(Clock::install(server, &dir.join("bin"))?);
        let bucket = Bucket::start(Arc::clone(&clock), dir)?;
        let tools = Tools { dir: dir.join("bin"), repository: bucket.url.clone() };
        let mut deployment = configure(&tools, habits, &dir.join("founded"))?;
        deployment.cluster.restart()?;
        Ok(Self { bucket, deployment, habits, clock, tools, dir: dir.to_owned(), round: 0, moments: Vec::new() })
    }

    /// Its first member is the oldest.
    pub fn cluster(&mut self) -> &mut Cluster {
        &mut self.deployment.cluster
    }

    pub fn traffic(&self, member: usize) -> Traffic {
        Traffic::to(self.deployment.cluster.client(member))
    }

    /// One round of the clients' requests.
    pub fn write(&mut self) -> Result {
        if self.habits == Habits::Kubernetes {
            self.traffic(0).compact()?;
        }
        self.round += 1;
        self.traffic(0).write_round(self.round)
    }

    /// Lets days pass, writes, and makes a base.
    pub fn step(&mut self, days: u64) -> Result {
        self.clock.advance(DAY * days as u32)?;
        for _ in 0..ROUNDS_IN_STEP {
            self.write()?;
            self.note_moment()?;
        }
        self.back_up()
    }

    fn note_moment(&mut self) -> Result {
        let traffic = self.traffic(0);
        self.clock.advance(PAUSE)?;
        let time = self.clock.now();
        self.moments.push(Moment { time, revision: traffic.revision()?, round: self.round, state: traffic.state()? });
        self.clock.advance(PAUSE)
    }

    pub fn back_up(&self) -> Result {
        poll(|| run::text(self.ctl().args(["backup", "now"]))).map(drop)
    }

    /// Lets days with a write in each second pass. Their times remain only if nobody compacts.
    pub fn pass_busy_days(&mut self, days: u64) -> Result {
        let period = DAY * days as u32;
        if self.habits == Habits::Kubernetes {
            return self.clock.advance(period);
        }
        // A read waits until its member has applied all writes.
        let revisions = (0..MEMBERS).map(|member| self.traffic(member).revision()).collect::<Result<Vec<_>>>()?;
        self.cluster().stop();
        let first_time = self.clock.now().as_millisecond() as u64;
        let busy = BusyPeriod { first_revision: revisions[0] + 1, first_time, seconds: period.as_secs() as i64 };
        for member in 0..MEMBERS {
            busy.add_to(self.cluster().data(member)).map_err(|error| format!("cannot seed the times: {error:?}"))?;
        }
        self.clock.advance(period)?;
        self.cluster().restart()?;
        (0..WRITES_AFTER_BUSY_DAYS).try_for_each(|_| self.traffic(0).put("/busy", "over"))?;
        self.back_up()
    }

    pub fn replace_a_member(&mut self) -> Result {
        let cluster = self.cluster();
        let learner = cluster.add_learner()?;
        cluster.wait_one(learner)?;
        cluster.promote(learner)?;
        cluster.remove(1)
    }

    /// Destroys all members and restores them. The operator then removes the old timeline, which nothing else does.
    pub fn restore_after_total_loss(&mut self) -> Result {
        let expected = self.traffic(0).state()?;
        self.deployment.destroy()?;
        self.deployment = configure(&self.tools, self.habits, &self.dir.join("restored"))?;
        (0..MEMBERS).try_for_each(|member| self.deployment.restore(member, "latest"))?;
        self.cluster().restart()?;
        expect_state("latest", &self.traffic(0).state()?, &expected)?;
        self.moments.clear();
        self.back_up()?;
        let timelines = poll(|| self.tools.expect_timelines(&["replaced", "latest"]))?;
        run::text(&mut self.tools.backup(&format!("timeline remove {} --apply", timelines[0]))).map(drop)
    }

    /// Restores a time in the archive of the last step, and the base of the step before.
    pub fn check_restores(&self) -> Result {
        let [.., based, archived, _] = &self.moments[..] else { return Err("there are too few steps".into()) };
        self.check_restore(&format!("--to-time={}", archived.time), archived)?;
        self.check_restore(&format!("--to-rev={}", based.revision), based)
    }

    fn check_restore(&self, request: &str, expected: &Moment) -> Result {
        let mut alone = Deployment::new(&self.tools, 1, &self.dir.join("sample"))?;
        // The archive is written in the background.
        poll(|| alone.restore(0, request))?;
        alone.cluster.restart()?;
        expect_state(request, &Traffic::to(alone.cluster.client(0)).state()?, &expected.state)?;
        alone.destroy()
    }

    /// `get --at` gives the value of each moment, or refuses an old one and names revisions instead.
    pub fn check_reads_at_times(&self) -> Result {
        let newest = self.moments.iter().rev().take(2);
        for (at, moment) in newest.chain(self.moments.iter().step_by(9)).enumerate() {
            let time = moment.time.to_string();
            let (code, said) = outcome(self.ctl().args(["get", ROUND_KEY, "--print-value-only", "--at", &time]))?;
            let is_exact = code == 0 && said.lines().next() == Some(&moment.round.to_string());
            let is_refused = code != 0 && at >= 2 && said.contains("revision");
            if !is_exact && !is_refused {
                return Err(format!("get --at {time}: expected {}, but it exits with {code}: {said}", moment.round));
            }
        }
        Ok(())
    }

    fn ctl(&self) -> Command {
        let mut command = Command::new(self.tools.dir.join("etcdctl"));
        command.args(["--endpoints", self.deployment.cluster.client(0), "--dial-timeout=60s", "--command-timeout=60s"]);
        command
    }
}

fn configure(tools: &Tools, habits: Habits, dir: &Path) -> Result<Deployment> {
    let mut deployment = Deployment::with_backups(tools, MEMBERS, dir, BACKUP_INTERVAL)?;
    deployment.cluster.leave_unhealthy("its clock is years away from doctor's");
    deployment.set_flag("--backup-keep", BACKUP_KEEP);
    deployment.set_flag("--heartbeat-interval", "250");
    deployment.set_flag("--election-timeout", "2500");
    if habits == Habits::Kubernetes {
        // A member expires history once its clock has been stable for a hundredth of this, in real time.
        deployment.set_flag("--history-keep", "1h");
    }
    Ok(deployment)
}

fn expect_state(request: &str, found: &State, expected: &State) -> Result {
    if found == expected { Ok(()) } else { Err(format!("restore {request}: found {found:?}, expected {expected:?}")) }
}
