//! Runs programs: starts them, reads their output, counts their tests, and cleans up after them.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Output, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::namespaces;

/// The result of every command; the error is the line to print.
pub type Result<T = ()> = std::result::Result<T, String>;

/// The root folder of the repository.
pub fn root() -> PathBuf {
    // `cargo run` sets the package's current folder; the binary may have been built elsewhere.
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let manifest = manifest.unwrap_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")));
    manifest.ancestors().find(|dir| dir.join("Cargo.lock").is_file()).unwrap_or(&manifest).to_owned()
}

/// Cargo's target folder.
pub fn target() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(dir) => root().join(dir),
        None => root().join("target"),
    }
}

/// A call of the Cargo that runs this program, in the repository.
pub fn cargo<I: AsRef<OsStr>>(arguments: impl IntoIterator<Item = I>) -> Command {
    let mut command = namespaces::downloader(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(arguments).current_dir(root()).stdin(Stdio::null());
    // These describe this program. Some build scripts watch them, and would run again after a plain `cargo`.
    let is_own = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_own)) {
        command.env_remove(name);
    }
    command
}

/// A command as a user would type it.
pub fn shown(command: &Command) -> String {
    let mut text = command.get_program().to_string_lossy().into_owned();
    if let Some(name) = Path::new(&text).file_name() {
        text = name.to_string_lossy().into_owned();
    }
    for argument in command.get_args() {
        text.push(' ');
        text.push_str(&argument.to_string_lossy());
    }
    text
}

/// Numbers of checks by outcome. A check that could not run is skipped, never passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub passed: u64,
    pub failed: u64,
    pub skipped: u64,
}

static TOTAL: Mutex<Tally> = Mutex::new(Tally { passed: 0, failed: 0, skipped: 0 });

impl Tally {
    /// All that this process has counted so far.
    pub fn now() -> Self {
        *TOTAL.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What was counted after `earlier`.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            passed: self.passed - earlier.passed,
            failed: self.failed - earlier.failed,
            skipped: self.skipped - earlier.skipped,
        }
    }

    /// Adds these numbers to those of the process.
    pub fn record(self) {
        TOTAL.lock().unwrap_or_else(PoisonError::into_inner).add(self);
    }

    fn add(&mut self, more: Self) {
        self.passed += more.passed;
        self.failed += more.failed;
        self.skipped += more.skipped;
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} passed, {} failed, {} skipped", self.passed, self.failed, self.skipped)
    }
}

/// Counts checks that ran.
pub fn count(passed: u64, failed: u64) {
    Tally { passed, failed, skipped: 0 }.record();
}

/// Stands between a skipped check and the reason.
pub const SKIPPED: &str = ": SKIPPED: ";
/// Stands between a repeated check and the reason.
pub const REPEATED: &str = ": REPEATED: ";

static NOTES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The lines of [`skip`] and [`repeat`] since the last call.
pub fn take_notes() -> Vec<String> {
    std::mem::take(&mut NOTES.lock().unwrap_or_else(PoisonError::into_inner))
}

fn print_and_note(line: &str) {
    println!("{line}");
    NOTES.lock().unwrap_or_else(PoisonError::into_inner).extend(line.lines().next().map(str::to_owned));
}

/// Reports and counts a check that could not run. xtask looks up `what` in `.ci/skips.txt`.
pub fn skip(what: &str, why: &str) {
    print_and_note(&format!("{what}{SKIPPED}{why}"));
    Tally { skipped: 1, ..Tally::default() }.record();
}

/// Reports that a check runs again. The gate's report lists these.
pub fn repeat(what: &str, why: &str) {
    print_and_note(&format!("{what}{REPEATED}{why}"));
}

/// Ends a program: prints the number of tests, and the error if there is one.
pub fn conclude(name: &str, outcome: Result) -> ExitCode {
    let total @ Tally { passed, failed, skipped } = Tally::now();
    if total != Tally::default() {
        let word = if outcome.is_ok() { "ok" } else { "FAILED" };
        println!("test result: {word}. {passed} passed; {failed} failed; {skipped} ignored");
    }
    flush();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("{name}: {why}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a program to its end, prints its output, and counts the tests that Cargo's test runner reports.
///
/// # Errors
/// The program cannot be started, or fails.
pub fn run(command: &mut Command) -> Result {
    run_within(command, None)
}

/// Like [`run`], and kills the program after `limit`.
///
/// # Errors
/// Also if the time is up.
pub fn run_within(command: &mut Command, limit: Option<Duration>) -> Result {
    let mut results = TestResults::default();
    let ended = watch(command, limit, &mut |line| {
        println!("{line}");
        results.see(line);
    })?;
    results.tally().record();
    ended.ok(command)
}

/// What a test writes to stderr, before its reason, if it finds that it cannot run. The test runner has no way to skip
/// a test that has started, and reports it as passed.
pub const SKIP_MARKER: &str = "SKIPPED TEST: ";

/// Reports that the whole running test cannot run here. It should then return without an error.
pub fn skip_test(why: &str) {
    eprintln!("{SKIP_MARKER}{why}");
}

/// The results in the output of Cargo's test runner.
#[derive(Default)]
struct TestResults {
    reported: Tally,
    marked: u64,
    /// The ignored tests that the stage `go-tests` runs and counts.
    needing_go: u64,
}

impl TestResults {
    fn see(&mut self, line: &str) {
        self.reported.add(test_result(line).unwrap_or_default());
        self.marked += u64::from(line.contains(SKIP_MARKER));
        self.needing_go += u64::from(line.contains("ignored, needs Go"));
    }

    fn tally(&self) -> Tally {
        let Tally { passed, failed, skipped } = self.reported;
        let skipped = skipped.saturating_sub(self.needing_go);
        Tally { passed: passed.saturating_sub(self.marked), failed, skipped: skipped + self.marked }
    }
}

/// Parses `test result: ok. 12 passed; 0 failed; 0 ignored; ...`.
fn test_result(line: &str) -> Option<Tally> {
    let rest = line.trim_start().strip_prefix("test result: ")?.split_once(". ")?.1;
    let number = |word: &str| {
        let part = rest.split("; ").find(|part| part.ends_with(word))?;
        part.split(' ').next()?.parse().ok()
    };
    Some(Tally { passed: number(" passed")?, failed: number(" failed")?, skipped: number(" ignored")? })
}

/// How a program run by [`watch`] ended.
pub struct Ended {
    /// `None`: killed by a signal, or after the time limit.
    pub code: Option<i32>,
    pub timed_out: bool,
}

impl Ended {
    /// Returns an error unless the program succeeded.
    ///
    /// # Errors
    /// The exit code is not 0.
    pub fn ok(&self, command: &Command) -> Result {
        match (self.timed_out, self.code) {
            (true, _) => Err(format!("`{}` took too long", shown(command))),
            (false, Some(0)) => Ok(()),
            (false, Some(code)) => Err(format!("`{}` failed with exit code {code}", shown(command))),
            (false, None) => Err(format!("`{}` was killed", shown(command))),
        }
    }
}

/// Runs a program and passes each line of its output to `see` as it comes, from stdout and stderr alike. The program is
/// killed after `limit`.
///
/// # Errors
/// The program cannot be started.
pub fn watch(command: &mut Command, limit: Option<Duration>, see: &mut dyn FnMut(&str)) -> Result<Ended> {
    let mut child = spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let (lines, queue) = channel::<String>();
    let ends: [Option<Box<dyn std::io::Read + Send>>; 2] =
        [child.stdout.take().map(|end| Box::new(end) as _), child.stderr.take().map(|end| Box::new(end) as _)];
    for end in ends.into_iter().flatten() {
        let lines = lines.clone();
        std::thread::spawn(move || {
            let mut reader = BufReader::new(end);
            let mut line = Vec::new();
            while reader.read_until(b'\n', &mut line).is_ok_and(|n| n > 0) {
                let text = String::from_utf8_lossy(&line).trim_end_matches(['\n', '\r']).to_owned();
                if lines.send(text).is_err() {
                    return;
                }
                line.clear();
            }
        });
    }
    drop(lines);
    let begin = Instant::now();
    let mut timed_out = false;
    // A grandchild may keep the pipe open after the child has exited, so the child's exit is checked as well.
    let mut ended = None;
    loop {
        match queue.recv_timeout(Duration::from_millis(100)) {
            Ok(line) => see(&line),
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {
                if ended.is_some() {
                    break;
                }
                ended = child.try_wait().map_err(|error| error.to_string())?;
            }
        }
        if !timed_out && limit.is_some_and(|limit| begin.elapsed() > limit) {
            timed_out = true;
            child.kill().map_err(|error| error.to_string())?;
        }
    }
    let status = child.wait().map_err(|error| error.to_string())?;
    Ok(Ended { code: status.code(), timed_out })
}

/// Starts a program.
///
/// # Errors
/// The program cannot be started; the error names it.
pub fn spawn(command: &mut Command) -> Result<Child> {
    command.spawn().map_err(|error| format!("cannot start `{}`: {error}", shown(command)))
}

/// Runs a program to its end and returns what it printed.
///
/// # Errors
/// The program cannot be started.
pub fn output(command: &mut Command) -> Result<Output> {
    command.stdin(Stdio::null()).output().map_err(|error| format!("cannot start `{}`: {error}", shown(command)))
}

/// Runs a program that must succeed and returns its standard output.
///
/// # Errors
/// The program fails; the error has the end of its output.
pub fn text(command: &mut Command) -> Result<String> {
    let output = output(command)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said).trim().to_owned();
    let tail: Vec<&str> = said.lines().rev().take(8).collect();
    let tail: Vec<&str> = tail.into_iter().rev().collect();
    Err(format!("`{}` failed ({}): {}", shown(command), output.status, tail.join("\n")))
}

/// Runs a stage of a command, between a headline and its duration.
///
/// # Errors
/// The error of the stage, after its name.
pub fn stage(name: &str, work: impl FnOnce() -> Result) -> Result {
    println!("\n=== {name}");
    flush();
    let begin = Instant::now();
    let outcome = work();
    let word = if outcome.is_ok() { "ok" } else { "FAILED" };
    println!("=== {name}: {word} in {:.1} s", begin.elapsed().as_secs_f64());
    flush();
    outcome.map_err(|why| format!("{name}: {why}"))
}

/// Flushes stdout, to keep the order with the output of other programs.
pub fn flush() {
    // A reader that has closed the pipe is not an error.
    let _closed = std::io::stdout().flush();
}

/// A folder below `target/` for one run. Dropping it removes the folder and kills all processes started from programs
/// in it.
///
/// The suites start servers without our control, some of them in separate sessions. Their programs are always in
/// this folder (a copy of the server, or a link in a temporary folder below), which is how they are found.
pub struct Scratch {
    pub dir: PathBuf,
    /// Whether the folder stays after the run.
    pub keep: bool,
}

impl Scratch {
    /// Creates an empty folder for this run of `what`. It is kept afterwards if `XTASK_KEEP` is set.
    ///
    /// # Errors
    /// The folder cannot be created.
    pub fn new(what: &str) -> Result<Self> {
        let dir = target().join("xtask").join(format!("{what}-{}", namespaces::unique_id()));
        if dir.exists() {
            remove(&dir)?;
        }
        make_dir(&dir.join("tmp"))?;
        Ok(Self { dir, keep: std::env::var_os("XTASK_KEEP").is_some() })
    }

    /// The folder for temporary files.
    pub fn tmp(&self) -> PathBuf {
        self.dir.join("tmp")
    }

    /// Makes a program put its temporary files here.
    pub fn home<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.env("TMPDIR", self.tmp())
    }

    /// Kills all processes started from this folder and waits up to 10 s for their end, which frees their ports.
    /// Returns how many there were.
    pub fn sweep(&self) -> usize {
        let found = self.kill();
        let begin = Instant::now();
        while found > 0 && self.kill() > 0 && begin.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(10));
        }
        found
    }

    fn kill(&self) -> usize {
        let mut killed = 0;
        // The system names programs by their real paths.
        let dir = self.dir.canonicalize().unwrap_or_else(|_| self.dir.clone());
        for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Ok(id) = entry.file_name().to_string_lossy().parse::<u32>() else { continue };
            // Not the command line: a shell that finds a program on its path calls it by its bare name.
            let Ok(program) = std::fs::read_link(entry.path().join("exe")) else { continue };
            if id != std::process::id() && program.starts_with(&dir) && signal(id, Signal::KILL) {
                killed += 1;
            }
        }
        killed
    }

    /// Kills the processes as [`Scratch::sweep`] does, and empties the folder for temporary files.
    pub fn clear(&self) {
        self.sweep();
        // Leftovers are removed at the end.
        let _stays = std::fs::remove_dir_all(self.tmp());
        let _exists = std::fs::create_dir_all(self.tmp());
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.sweep();
        if self.keep {
            println!("kept: {}", self.dir.display());
        } else {
            // Leftovers do no harm: the next run creates its own folder.
            let _stays = std::fs::remove_dir_all(&self.dir);
        }
    }
}

/// Sends a signal; false if the process is gone.
pub fn signal(id: u32, signal: Signal) -> bool {
    Pid::from_raw(id as i32).is_some_and(|pid| kill_process(pid, signal).is_ok())
}

/// Waits until no other process holds the lock file `path`, and holds it while the returned file is open.
///
/// # Errors
/// The file cannot be created; the error names it.
pub fn lock(path: &Path) -> Result<File> {
    make_dir(&path.with_file_name(""))?;
    let locked = File::options().create(true).append(true).open(path).and_then(|file| file.lock().map(|()| file));
    locked.map_err(|error| format!("cannot lock {}: {error}", path.display()))
}

/// Reads a text file.
///
/// # Errors
/// The file cannot be read; the error names it.
pub fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

/// Writes a text file.
///
/// # Errors
/// The file cannot be written; the error names it.
pub fn write(path: &Path, text: &str) -> Result {
    std::fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Creates a folder and its parents.
///
/// # Errors
/// The folder cannot be created; the error names it.
pub fn make_dir(path: &Path) -> Result {
    std::fs::create_dir_all(path).map_err(|error| format!("cannot make {}: {error}", path.display()))
}

/// Removes a folder and everything in it.
///
/// # Errors
/// The folder cannot be removed; the error names it.
pub fn remove(path: &Path) -> Result {
    std::fs::remove_dir_all(path).map_err(|error| format!("cannot remove {}: {error}", path.display()))
}

/// Copies a folder recursively and makes the copy writable.
///
/// # Errors
/// A file cannot be read or written; the error names it.
pub fn copy_tree(from: &Path, to: &Path) -> Result {
    make_dir(to)?;
    let entries = std::fs::read_dir(from).map_err(|error| format!("cannot read {}: {error}", from.display()))?;
    for entry in entries.flatten() {
        let (source, copy) = (entry.path(), to.join(entry.file_name()));
        if source.is_dir() {
            copy_tree(&source, &copy)?;
        } else {
            let bytes = std::fs::read(&source).map_err(|error| format!("cannot read {}: {error}", source.display()))?;
            std::fs::write(&copy, bytes).map_err(|error| format!("cannot write {}: {error}", copy.display()))?;
        }
    }
    Ok(())
}

/// Puts a program at the path `at`, as a hard link or a copy, and replaces what is there.
///
/// # Errors
/// The program cannot be placed; the error names both paths.
pub fn place(program: &Path, at: &Path) -> Result {
    if at.exists() {
        std::fs::remove_file(at).map_err(|error| format!("cannot replace {}: {error}", at.display()))?;
    }
    std::fs::hard_link(program, at)
        .or_else(|_| std::fs::copy(program, at).map(|_| ()))
        .map_err(|error| format!("cannot put {} at {}: {error}", program.display(), at.display()))
}

/// Parses `--name value`, `--name=value`, and switches without a value.
pub struct Arguments<'a> {
    rest: std::slice::Iter<'a, String>,
    inline: Option<&'a str>,
}

impl<'a> Arguments<'a> {
    /// Parses arguments without the name of the program.
    pub fn new(arguments: &'a [String]) -> Self {
        Self { rest: arguments.iter(), inline: None }
    }

    /// The name of the next argument; `None` at the end.
    pub fn next_name(&mut self) -> Option<&'a str> {
        let argument = self.rest.next()?;
        match argument.split_once('=') {
            Some((name, value)) if name.starts_with("--") => {
                self.inline = Some(value);
                Some(name)
            }
            _ => {
                self.inline = None;
                Some(argument)
            }
        }
    }

    /// The value of the argument that [`Arguments::next_name`] returned last.
    ///
    /// # Errors
    /// The value is missing.
    pub fn value(&mut self, name: &str) -> Result<&'a str> {
        let value = self.inline.take().or_else(|| self.rest.next().map(String::as_str));
        value.ok_or_else(|| format!("{name} needs a value"))
    }

    /// Like [`Arguments::value`], parsed.
    ///
    /// # Errors
    /// The value is missing or cannot be parsed.
    pub fn parsed<T: std::str::FromStr>(&mut self, name: &str) -> Result<T> {
        let value = self.value(name)?;
        value.parse().map_err(|_| format!("{name}: {value:?} does not fit"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_results_are_read() {
        let line = "test result: ok. 12 passed; 3 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.01s";
        assert_eq!(test_result(line), Some(Tally { passed: 12, failed: 3, skipped: 1 }));
        assert_eq!(test_result("test foo ... ok"), None);
        let mut results = TestResults::default();
        results.see(&format!("{SKIP_MARKER}no IPv6"));
        results.see(line);
        assert_eq!(results.tally(), Tally { passed: 11, failed: 3, skipped: 2 });
        results.see("test scripts ... ignored, needs Go");
        assert_eq!(results.tally().skipped, 1);
    }

    #[test]
    fn arguments_come_in_both_forms() {
        let given: Vec<String> = ["--a=1", "--b", "two", "--c"].map(str::to_owned).into();
        let mut arguments = Arguments::new(&given);
        assert_eq!(arguments.next_name(), Some("--a"));
        assert_eq!(arguments.parsed::<u32>("--a"), Ok(1));
        assert_eq!(arguments.next_name(), Some("--b"));
        assert_eq!(arguments.value("--b"), Ok("two"));
        assert_eq!(arguments.next_name(), Some("--c"));
        assert!(arguments.value("--c").is_err());
    }

    /// A member that a script leaves in the background is called by its bare name.
    #[test]
    fn programs_found_on_a_path_are_swept_too() {
        let scratch = Scratch::new("sweep").expect("a folder");
        place(Path::new("/bin/sleep"), &scratch.dir.join("sleep")).expect("a program");
        let mut left = Command::new("sleep").arg("60").env("PATH", &scratch.dir).spawn().expect("a process");
        assert_eq!(scratch.sweep(), 1);
        assert!(left.wait().is_ok_and(|status| status.code().is_none()));
    }

    #[test]
    fn a_watched_program_is_seen_and_timed() {
        let mut lines = Vec::new();
        let ended = watch(Command::new("echo").arg("hello"), None, &mut |line| lines.push(line.to_owned()));
        assert_eq!((lines, ended.map(|e| e.code)), (vec!["hello".to_owned()], Ok(Some(0))));
        let ended = watch(Command::new("sleep").arg("30"), Some(Duration::from_millis(50)), &mut |_| ());
        assert!(ended.is_ok_and(|ended| ended.timed_out));
    }
}
