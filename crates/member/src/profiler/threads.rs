//! Shows what each thread is doing: `/debug/pprof/goroutine`. Threads are the closest equivalent of goroutines.
//!
//! Each thread is sent the signal of the CPU sampler, whose handler records its stack.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant, SystemTime};

use pprof::ProfilerGuardBuilder;

use super::format::{Builder, Frame, full};
use super::{EXCLUDED_LIBRARIES, stack_of};

/// Libraries in which the stack of a thread that sleeps in the kernel cannot be walked safely. Such a thread holds no
/// locks of the other libraries in [`EXCLUDED_LIBRARIES`].
const EXCLUDED_WHILE_SLEEPING: &[&str] = &["libgcc", "vdso"];
/// Time limit for a thread to handle its signal.
const SIGNAL_TIMEOUT: Duration = Duration::from_millis(100);
/// Interval at which that is checked.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_micros(100);

struct Thread {
    id: i32,
    name: String,
    /// The kernel's letter: `R` is running, `S` is sleeping.
    state: char,
    /// Processor time.
    seconds: f64,
    /// The innermost frame first; empty if walking the stack would have been unsafe.
    stack: Vec<Frame>,
}

/// Reports all threads except this one. `debug` is as in Go: 0 returns a profile for `go tool pprof`, 1 a text that
/// groups threads with the same stack, 2 a text with each thread separately.
///
/// # Errors
/// A CPU profile is being taken.
pub fn dump(debug: u64) -> Result<Vec<u8>, String> {
    let mut threads = listed();
    sample(&mut threads, EXCLUDED_LIBRARIES, false)?;
    sample(&mut threads, EXCLUDED_WHILE_SLEEPING, true)?;
    if debug > 0 {
        return Ok(text(&threads, debug > 1).into_bytes());
    }
    let mut builder = Builder::new(&[("goroutine", "count")], 1);
    for thread in threads {
        builder.add(thread.stack, vec![1], Some(&thread.name));
    }
    builder.finish().map_err(|error| error.to_string())
}

/// The threads, without their stacks.
fn listed() -> Vec<Thread> {
    let own = rustix::thread::gettid().as_raw_nonzero().get();
    let read = |entry: std::fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let (head, rest) = stat.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
        Some(Thread {
            id,
            name: head.split_once('(')?.1.to_owned(),
            state: fields.first()?.chars().next()?,
            seconds: (ticks(11) + ticks(12)) as f64 / rustix::param::clock_ticks_per_second() as f64,
            stack: Vec::new(),
        })
    };
    let all = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(read);
    all.filter(|thread| thread.id != own).collect()
}

/// Records the stacks of all sleeping threads, or of all others, one after the other.
fn sample(threads: &mut [Thread], left_out: &[&str], asleep: bool) -> Result<(), String> {
    let sampler = ProfilerGuardBuilder::default().frequency(1).blocklist(left_out).build();
    let sampler = sampler.map_err(|error| error.to_string())?;
    let mut asked = Vec::new();
    for (at, thread) in threads.iter().enumerate().filter(|(_, thread)| (thread.state != 'R') == asleep) {
        asked.push((SystemTime::now(), at));
        signal(thread.id);
        let since = Instant::now();
        while !has_answered(thread.id) && since.elapsed() < SIGNAL_TIMEOUT {
            std::thread::sleep(SIGNAL_POLL_INTERVAL);
        }
    }
    let report = sampler.report().build().map_err(|error| error.to_string())?;
    for frames in report.data.keys() {
        let last = asked.partition_point(|(when, _)| *when <= frames.sample_timestamp).checked_sub(1);
        let thread = last.and_then(|last| threads.get_mut(asked[last].1));
        // The sampler's timer may have interrupted another thread in the meantime. Only with glibc does it know their names.
        if let Some(thread) = thread.filter(|thread| !cfg!(target_env = "gnu") || thread.name == frames.thread_name) {
            thread.stack = stack_of(frames).collect();
        }
    }
    Ok(())
}

#[allow(unsafe_code)]
fn signal(thread: i32) {
    // SAFETY: the arguments are numbers. The sampler has a handler for this signal, and leaves it ignored when it ends.
    // The call fails for a thread that is gone.
    let _gone = unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, libc::SIGPROF) };
}

/// Whether the signal is neither pending for the thread nor being handled by it, during which it is blocked.
fn has_answered(thread: i32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/self/task/{thread}/status")).unwrap_or_default();
    let mut sets = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("SigBlk:")));
    !sets.any(|set| u64::from_str_radix(set.trim(), 16).is_ok_and(|set| set >> (libc::SIGPROF - 1) & 1 == 1))
}

/// Formats the threads, grouped by stack or each separately.
fn text(threads: &[Thread], each: bool) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    if each {
        for Thread { name, state, seconds, stack, .. } in threads {
            let _ = writeln!(text, "{name} [{state}] {seconds:.2}s:");
            for (function, file, line) in stack {
                let _ = writeln!(text, "{}\n\t{file}:{line}", full(function, file));
            }
            text.push('\n');
        }
        return text;
    }
    let mut alike = BTreeMap::<&[Frame], Vec<&str>>::new();
    for thread in threads {
        alike.entry(&thread.stack).or_default().push(&thread.name);
    }
    let _ = writeln!(text, "goroutine profile: total {}", threads.len());
    for (stack, names) in alike {
        let _ = writeln!(text, "{} @ {}", names.len(), names.join(" "));
        for (function, file, line) in stack {
            let _ = writeln!(text, "#\t{}\t{file}:{line}", full(function, file));
        }
        text.push('\n');
    }
    text
}
