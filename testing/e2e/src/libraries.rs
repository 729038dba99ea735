//! Takes real client libraries through a leader's kill, a rolling restart and a compaction, and judges what they see.
//!
//! The same test runs on etcd, which shows that it asks nothing that etcd does not give. `testing/clients/README.md`
//! describes the client programs, and what is not judged.

mod application;
mod ledger;
mod programs;
mod store;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dolmen_harness::go::GoBinary;
use dolmen_harness::member::{self, Cluster};
use dolmen_harness::process::Process;
use dolmen_harness::run::{Result, Scratch};
use dolmen_harness::{ports, wait};

use self::application::Application;
use self::programs::Library;
use self::store::{PREFIX, Store};
use crate::runner::{self, Test};

const PATIENCE: Duration = Duration::from_secs(120);
const MEMBERS: usize = 3;
/// The watch that each client keeps from the start to the end.
const LASTING: &str = "lasting";

pub fn tests() -> Vec<Test> {
    vec![
        Test::new("libraries::dolmen", run).in_ci(),
        Test::new("libraries::etcd", |_| run(&GoBinary::Etcd37.path())).in_ci(),
    ]
}

fn run(server: &Path) -> Result {
    if let Some(tool) = programs::missing_tool() {
        return runner::skip(&format!("{tool} is missing: install Python, Node.js, a JDK and Maven"));
    }
    programs::install()?;
    let mut scratch = Scratch::new("libraries")?;
    let outcome = Trial::start(server, &scratch.tmp()).and_then(Trial::run);
    scratch.keep |= outcome.is_err();
    outcome
}

struct Trial {
    applications: Vec<Application>,
    _proxy: Process,
    cluster: Cluster,
    store: Store,
}

impl Trial {
    fn start(server: &Path, dir: &Path) -> Result<Self> {
        let cluster = Cluster::start(server, MEMBERS, dir, &["--watch-progress-notify-interval=1s"])?;
        let members = cluster.endpoints();
        let [address] = ports::free().map(|address| address.to_string());
        let mut command = Command::new(GoBinary::Etcd37.path());
        command.args(["grpc-proxy", "start", "--endpoints", &members, "--listen-addr", &address]);
        command.args(["--advertise-client-url", &address]).env_clear().current_dir(dir);
        let mut proxy = Process::spawn(&mut command, &dir.join("proxy.log"))?;
        proxy.wait_until(PATIENCE, || member::healthy(&address))?;
        let start =
            |library| Application::start(library, if library == Library::Go { &address } else { &members }, dir);
        let applications = Library::ALL.into_iter().map(start).collect::<Result<_>>()?;
        Ok(Self { applications, _proxy: proxy, cluster, store: Store::new(&members) })
    }

    fn run(mut self) -> Result {
        each(&mut self.applications, |application| {
            application.watch(LASTING, PREFIX, 1)?;
            application.call(&format!("lease {}", application.leased_key()))?;
            application.call_until("lock first", "held")?;
            application.check_lock_is_busy()
        })?;
        self.judge_watches(&[LASTING])?;
        self.interrupt("kill-leader", |cluster| {
            let leader = || (0..MEMBERS).find(|member| cluster.is_leader(*member)).ok_or("no member leads".into());
            let leader = wait::until(PATIENCE, leader)?;
            cluster.kill_one(leader);
            cluster.wait_one((leader + 1) % MEMBERS)
        })?;
        for member in 0..MEMBERS {
            self.interrupt(&format!("restart-{member}"), |cluster| {
                cluster.stop_one(member);
                Ok(())
            })?;
        }
        self.compact()?;
        self.judge_leases_and_locks()?;
        self.judge_watches(&[LASTING])?;
        self.applications.iter().for_each(|application| println!("{}", application.summary()));
        Ok(())
    }

    /// Takes a member away while every client writes, and replays a backlog with a new watch called `name`.
    fn interrupt(&mut self, name: &str, stop: impl FnOnce(&mut Cluster) -> Result) -> Result {
        println!("{name}");
        let first = self.store.write_backlog()?;
        each(&mut self.applications, |application| {
            application.watch(name, PREFIX, first)?;
            // Node's etcd3 and jetcd lose a replay that breaks before its first event, also on etcd.
            application.wait_for_event(name, first)
        })?;
        std::thread::scope(|scope| {
            let writers = scope.spawn(|| each(&mut self.applications, Application::write_some));
            stop(&mut self.cluster)?;
            self.cluster.restart()?;
            writers.join().expect("the writers do not panic")
        })?;
        self.judge_watches(&[LASTING, name])?;
        each(&mut self.applications, |application| application.call(&format!("cancel {name}")).map(drop))
    }

    /// A compaction ends a watch that starts below it, and no other.
    fn compact(&mut self) -> Result {
        println!("compaction");
        let revision = self.store.compact()?;
        each(&mut self.applications, |application| {
            application.watch("from-compaction", PREFIX, revision)?;
            application.check_compaction_is_reported(revision)
        })?;
        self.store.write_backlog()?;
        self.judge_watches(&[LASTING, "from-compaction"])
    }

    /// Writes a marker, waits until the watches have delivered it, and compares the ledgers with the store's history.
    fn judge_watches(&mut self, watches: &[&str]) -> Result {
        let (lowest_term, _) = self.store.terms()?;
        let marker = self.store.write_marker()?;
        each(&mut self.applications, |application| {
            watches.iter().try_for_each(|watch| application.wait_for_event(watch, marker.revision))?;
            // Patroni answers from its cache, which may be behind.
            application.call_until(&format!("get {}", marker.key), &marker.revision.to_string())
        })?;
        let (_, highest_term) = self.store.terms()?;
        each(&mut self.applications, |application| {
            application.judge(watches, self.store.history(), &(lowest_term..=highest_term))
        })
    }

    /// The lease and the lock have lasted, the lock can be handed over, and the library notices a revoked lease.
    fn judge_leases_and_locks(&mut self) -> Result {
        println!("leases and locks");
        each(&mut self.applications, |application| {
            application.wait_for_renewal()?;
            self.store.revoke_lease_of(&application.leased_key())?;
            application.check_lock_is_busy()?;
            application.call("unlock first")?;
            application.call_until("lock second", "held")?;
            application.wait_for_loss_of_lease()
        })
    }
}

/// Runs `step` for all clients at the same time, and returns the errors of all.
fn each(applications: &mut [Application], step: impl Fn(&mut Application) -> Result + Sync) -> Result {
    let named =
        |application: &mut Application| step(application).map_err(|why| format!("{}: {why}", application.name()));
    let errors: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = applications.iter_mut().map(|application| scope.spawn(|| named(application))).collect();
        threads.into_iter().filter_map(|thread| thread.join().expect("a step does not panic").err()).collect()
    });
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}
