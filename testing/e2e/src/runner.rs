//! Makes scenarios the tests of a test program, and runs each in its own namespaces.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use libtest_mimic::{Arguments, Failed, Trial};

use crate::namespaces::{self, Network};
use crate::run::{self, Result};
use crate::{builds, member, options};

/// A scenario as nextest sees it.
pub struct Test {
    name: String,
    is_in_ci: bool,
    /// `None`: it gets no namespaces.
    network: Option<Network>,
    run: Box<dyn FnOnce(&Path) -> Result + Send>,
}

impl Test {
    /// `name` is `SUITE` or `SUITE::SCENARIO`. `run` takes the server under test.
    pub fn new(name: impl Into<String>, run: impl FnOnce(&Path) -> Result + Send + 'static) -> Self {
        Self { name: name.into(), is_in_ci: false, network: Some(Network::Own), run: Box::new(run) }
    }

    /// Like [`Test::new`], for a scenario that returns its measurements.
    pub fn measuring(name: impl Into<String>, run: impl FnOnce(&Path) -> Result<String> + Send + 'static) -> Self {
        Self::new(name, |server| run(server).map(|measured| println!("{measured}")))
    }

    /// CI runs it for every change. The test program lists all others as ignored.
    pub fn in_ci(self) -> Self {
        self.in_ci_if(true)
    }

    pub fn in_ci_if(self, is_in_ci: bool) -> Self {
        Self { is_in_ci, ..self }
    }

    /// No other test runs beside it, because it judges time or memory. `.config/nextest.toml` knows it by its name.
    pub fn alone(self) -> Self {
        Self { name: format!("{}::alone", self.name), ..self }
    }

    pub fn alone_if(self, is_alone: bool) -> Self {
        if is_alone { self.alone() } else { self }
    }

    /// It runs alone in the machine's network, because its programs look for a default route.
    pub fn in_shared_network(self) -> Self {
        Self { network: Some(Network::Shared), ..self.alone() }
    }

    /// It runs alone and starts a lab, which makes and removes its own namespaces.
    pub fn in_lab(self) -> Self {
        Self { network: None, ..self.alone() }
    }

    fn run_here(self) -> Result {
        let server = options::SERVER.get().unwrap_or_else(|| builds::path("dolmen"));
        member::with_health_checks(&server, || (self.run)(&server))
    }

    /// Starts this program again in new namespaces. Only root can make them.
    fn run_isolated(self) -> Result {
        // The runner has begun a line, and xtask reads whole lines.
        println!();
        let Some(network) = self.network.filter(|_| is_root()) else { return self.run_here() };
        let program = std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
        let mut child = run::spawn(namespaces::command(program, network).arg(&self.name))?;
        let status = child.wait().map_err(|error| error.to_string())?;
        if status.success() { Ok(()) } else { Err(format!("the scenario has failed ({status})")) }
    }

    fn into_trial(self) -> Trial {
        let is_ignored = !self.is_in_ci;
        Trial::test(self.name.clone(), || self.run_isolated().map_err(Failed::from)).with_ignored_flag(is_ignored)
    }
}

/// Lists or runs the tests that the command line selects.
pub fn main(tests: Vec<Test>) -> ExitCode {
    // Folders are named after the process, so only nextest can run several tests at once.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    let outcome = if namespaces::is_inside() {
        let test = tests.into_iter().find(|test| Some(&test.name) == arguments.filter.as_ref());
        test.ok_or_else(|| format!("no test {:?}", arguments.filter)).and_then(Test::run_here)
    } else {
        let conclusion = libtest_mimic::run(&arguments, tests.into_iter().map(Test::into_trial).collect());
        if arguments.list || conclusion.num_passed + conclusion.num_failed > 0 {
            return conclusion.exit_code();
        }
        Err("no test ran".to_owned())
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("FAILED: {why}");
            ExitCode::FAILURE
        }
    }
}

/// Whether the scenario runs as root, and so has its namespaces.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// What a scenario returns if it cannot run on this machine.
pub fn skip<T: Default>(why: &str) -> Result<T> {
    run::skip_test(why);
    Ok(T::default())
}

/// The path of `dolmen-load`.
pub fn load_program() -> PathBuf {
    options::LOAD.get().unwrap_or_else(|| builds::path("dolmen-load"))
}
