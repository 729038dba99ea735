//! The heap profile at `/debug/pprof/heap`: shows which code holds memory, with Go's sampling method.
//!
//! The process's allocator reports every block. Before [`start`], that only costs checking a flag. Afterwards, a thread
//! records its stack after about every [`PERIOD`] bytes allocated, and when such a block is freed.

use std::cell::Cell;
use std::collections::HashMap;
use std::ffi::c_void;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use parking_lot::Mutex;

use super::format::{Builder, Frame};

/// Mean number of bytes between two samples of a thread; the same as in Go.
const PERIOD: i64 = 512 * 1024;
/// Maximum number of frames kept of a stack, starting with the innermost.
const FRAMES: usize = 48;
/// Maximum number of different stacks; allocations from further ones are counted together. They take at most 8 MiB.
const STACKS: usize = 16_384;
/// Determines the size of [`MARKS`].
const MARK_BITS: u32 = 16;

static ON: AtomicBool = AtomicBool::new(false);
static SAMPLES: Mutex<Option<Samples>> = Mutex::new(None);
/// The number of sampled blocks for each hash of an address, so that freeing a block that was not sampled takes no
/// lock. A counter that reaches the maximum stays there.
static MARKS: [AtomicU8; 1 << MARK_BITS] = [const { AtomicU8::new(0) }; 1 << MARK_BITS];

thread_local! {
    static COUNTDOWN: Countdown = const { Countdown { left: Cell::new(0), seed: Cell::new(0), within: Cell::new(false) } };
}

/// Whether sampling is enabled.
#[inline]
pub fn is_on() -> bool {
    ON.load(Ordering::Relaxed)
}

/// Enables sampling until the process ends.
pub fn start() {
    SAMPLES.lock().get_or_insert_default();
    ON.store(true, Ordering::Relaxed);
}

/// Reports an allocated block; null if the allocation failed.
#[cold]
pub fn allocated(block: *mut u8, size: usize) {
    if !block.is_null() && COUNTDOWN.with(|countdown| countdown.is_due(size)) {
        let stack = stack();
        with_samples(|samples| samples.add(block.addr(), size, &stack));
    }
}

/// Reports a block that is about to be freed. Must be called before, because another thread may get the same address at
/// once.
#[cold]
pub fn freed(block: *mut u8) {
    if mark(block.addr()).load(Ordering::Relaxed) > 0 {
        with_samples(|samples| samples.remove(block.addr()));
    }
}

fn mark(address: usize) -> &'static AtomicU8 {
    // Addresses are aligned; the multiplication moves the differing bits to the top.
    &MARKS[((address as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - MARK_BITS)) as usize]
}

/// Accesses the samples. Allocations during the access are not sampled.
fn with_samples<T>(look: impl FnOnce(&mut Samples) -> T) -> Option<T> {
    COUNTDOWN.with(|countdown| {
        if countdown.within.replace(true) {
            return None;
        }
        let result = SAMPLES.lock().as_mut().map(look);
        countdown.within.set(false);
        result
    })
}

/// Counts the bytes that a thread may still allocate before its next sample.
struct Countdown {
    left: Cell<i64>,
    /// The state of the random generator for distances; 0 before the first.
    seed: Cell<u64>,
    /// Whether this thread is accessing the samples.
    within: Cell<bool>,
}

impl Countdown {
    fn is_due(&self, size: usize) -> bool {
        if self.seed.get() == 0 {
            self.seed.set(std::ptr::from_ref(self).addr() as u64 | 1);
            self.left.set(self.distance());
        }
        let left = self.left.get() - size as i64;
        self.left.set(if left > 0 { left } else { self.distance() });
        left <= 0 && !self.within.get()
    }

    /// A random distance. The exponential distribution ensures that no pattern of allocations is missed.
    fn distance(&self) -> i64 {
        let mut seed = self.seed.get();
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        self.seed.set(seed);
        let uniform = ((seed >> 11) + 1) as f64 / (1u64 << 53) as f64;
        (-uniform.ln() * PERIOD as f64) as i64 + 1
    }
}

/// The current call stack, innermost frame first.
#[allow(unsafe_code)]
fn stack() -> Vec<usize> {
    COUNTDOWN.with(|countdown| {
        let outer = countdown.within.replace(true);
        let mut frames = Vec::with_capacity(FRAMES);
        // SAFETY: only the lookup of names must not run concurrently, and that does not happen here.
        unsafe {
            backtrace::trace_unsynchronized(|frame| {
                let address = frame.ip().addr();
                frames.extend((address != 0).then_some(address));
                frames.len() < FRAMES
            });
        }
        countdown.within.set(outer);
        frames
    })
}

#[derive(Default)]
struct Samples {
    stacks: HashMap<Arc<[usize]>, Counts>,
    /// Sampled blocks by address. Their number is about the size of the heap divided by [`PERIOD`].
    live: HashMap<usize, (Arc<[usize]>, usize)>,
}

/// Counts of the sampled blocks with the same stack.
#[derive(Clone, Copy, Default)]
struct Counts {
    allocated: i64,
    allocated_bytes: i64,
    freed: i64,
    freed_bytes: i64,
}

impl Samples {
    fn add(&mut self, address: usize, size: usize, stack: &[usize]) {
        let stack = match self.stacks.get_key_value(stack) {
            Some((known, _)) => known.clone(),
            None if self.stacks.len() < STACKS => stack.into(),
            None => [].into(),
        };
        let counts = self.stacks.entry(stack.clone()).or_default();
        counts.allocated += 1;
        counts.allocated_bytes += size as i64;
        if self.live.insert(address, (stack, size)).is_none() {
            let _full = mark(address).try_update(Ordering::Relaxed, Ordering::Relaxed, |count| count.checked_add(1));
        }
    }

    fn remove(&mut self, address: usize) {
        let Some((stack, size)) = self.live.remove(&address) else { return };
        let one_less = |count: u8| (count < u8::MAX).then(|| count - 1);
        let _full = mark(address).try_update(Ordering::Relaxed, Ordering::Relaxed, one_less);
        let counts = self.stacks.entry(stack).or_default();
        counts.freed += 1;
        counts.freed_bytes += size as i64;
    }
}

/// Returns the current memory, and that allocated since [`start`], by stack. Takes a second if names have to be read
/// from a large binary.
///
/// # Errors
/// Only errors of compressing in memory, which does not fail.
pub fn profile() -> std::io::Result<Vec<u8>> {
    let stacks = with_samples(|samples| samples.stacks.clone()).unwrap_or_default();
    let kinds =
        [("alloc_objects", "count"), ("alloc_space", "bytes"), ("inuse_objects", "count"), ("inuse_space", "bytes")];
    let mut builder = Builder::new(&kinds, PERIOD);
    let mut names = HashMap::new();
    for (stack, counts) in stacks {
        let held = (counts.allocated - counts.freed, counts.allocated_bytes - counts.freed_bytes);
        let ((allocated, allocated_bytes), held) =
            (scale(counts.allocated, counts.allocated_bytes), scale(held.0, held.1));
        let frames = stack.iter().flat_map(|address| names.entry(*address).or_insert_with(|| frames(*address)).clone());
        let mut frames: Vec<Frame> = frames.collect();
        // The innermost frames belong to the allocator.
        let own = |(name, file, _): &Frame| {
            let name = name.rsplit("::").next().unwrap_or_default();
            let allocator = file.ends_with("profiler/heap.rs") || file.ends_with("member/src/process/memory.rs");
            allocator && matches!(name, "allocated" | "alloc" | "alloc_zeroed" | "realloc")
        };
        let own = frames.iter().rposition(own).map_or(0, |last| last + 1);
        frames.drain(..own);
        builder.add(frames, vec![allocated, allocated_bytes, held.0, held.1], None);
    }
    backtrace::clear_symbol_cache();
    builder.finish()
}

/// Extrapolates from sampled blocks to all: a block of `size` is sampled with a probability of `1 - exp(-size /
/// PERIOD)`.
fn scale(count: i64, bytes: i64) -> (i64, i64) {
    if count == 0 || bytes == 0 {
        return (0, 0);
    }
    let size = bytes as f64 / count as f64;
    let factor = 1.0 / (1.0 - (-size / PERIOD as f64).exp());
    ((count as f64 * factor) as i64, (bytes as f64 * factor) as i64)
}

/// The function at an address, preceded by those inlined there. In a stripped binary, the name is the address.
fn frames(address: usize) -> Vec<Frame> {
    let mut frames = Vec::new();
    backtrace::resolve(std::ptr::without_provenance_mut::<c_void>(address), |symbol| {
        let name = symbol.name().map_or_else(|| format!("{address:#x}"), |name| format!("{name:#}"));
        let file = symbol.filename().map(|path| path.display().to_string()).unwrap_or_default();
        frames.push((name, file, symbol.lineno().map_or(0, i64::from)));
    });
    if frames.is_empty() {
        frames.push((format!("{address:#x}"), String::new(), 0));
    }
    frames
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profiler::format;

    #[inline(never)]
    fn hoard(blocks: usize) -> Vec<Vec<u8>> {
        (0..blocks).map(|_| vec![1; 100_000]).collect()
    }

    /// Bytes allocated and in use below functions whose name contains `part`.
    fn of(part: &str) -> (i64, i64) {
        let profile = format::read(&profile().expect("a profile"));
        assert_eq!(profile.sample_type.len(), 4);
        let named = |id: &u64| {
            let function = profile.location[*id as usize - 1].line[0].function_id;
            profile.string_table[profile.function[function as usize - 1].name as usize].contains(part)
        };
        let samples = profile.sample.iter().filter(|sample| sample.location_id.iter().any(named));
        samples.fold((0, 0), |sum, sample| (sum.0 + sample.value[1], sum.1 + sample.value[3]))
    }

    #[test]
    fn a_profile_names_who_holds_the_memory() {
        start();
        let held = hoard(1000);
        // About 200 samples are taken of 100 MB: the bounds are about six standard deviations away.
        let (allocated, in_use) = of("hoard");
        assert!((60_000_000..145_000_000).contains(&in_use), "{in_use}");
        assert!(allocated >= in_use);
        drop(held);
        let (still_allocated, in_use) = of("hoard");
        assert_eq!((still_allocated, in_use), (allocated, 0));
    }

    #[test]
    fn blocks_that_grow_and_move_are_counted_once() {
        start();
        let mut samples = Samples::default();
        samples.add(16, 1000, &[1, 2]);
        samples.remove(16);
        samples.remove(16);
        samples.add(32, 3000, &[1, 2]);
        let counts = samples.stacks[&[1, 2][..]];
        assert_eq!((counts.allocated, counts.allocated_bytes, counts.freed, counts.freed_bytes), (2, 4000, 1, 1000));
        samples.remove(32);
        assert!(samples.live.is_empty());
    }
}
