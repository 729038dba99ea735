//! The process's allocator: mimalloc, connected to the heap profiler, with a way to return freed memory to the system.
//!
//! mimalloc keeps freed memory with the thread it came from, and returns it when that thread next asks for pages. After
//! a burst that does not happen, and the read buffers of a start or of a thousand connections would stay with the
//! process permanently. Every long-lived thread therefore calls the [`Memory`] it was given when it is idle; this
//! module implements it. The memory of short-lived threads is returned by whichever thread is next.

use std::alloc::{GlobalAlloc, Layout};

use dolmen_env::Memory;
use libmimalloc_sys as mi;

use crate::profiler::heap;

/// The process's allocator.
pub struct Allocator;

// SAFETY: mimalloc does the work and gets the arguments that callers vouch for. The profiler does not access the
// blocks.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: C's allocator accepts any size, and alignments that are powers of two, as guaranteed by `Layout`.
        let block =
            unsafe { if is_natural(layout) { mi::mi_malloc(size) } else { mi::mi_malloc_aligned(size, align) } };
        noted(block.cast(), size)
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: as above.
        let block =
            unsafe { if is_natural(layout) { mi::mi_zalloc(size) } else { mi::mi_zalloc_aligned(size, align) } };
        noted(block.cast(), size)
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        if heap::is_on() {
            heap::freed(block);
        }
        // SAFETY: the caller got the block from this allocator and frees it once.
        unsafe { mi::mi_free(block.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller vouches for the new size, as for that of a layout.
        let new = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        if is_worth_moving(layout.size(), size) {
            // SAFETY: the new block has the requested size, which is the smaller one, and does not overlap the old one.
            unsafe {
                let smaller = self.alloc(new);
                if !smaller.is_null() {
                    smaller.copy_from_nonoverlapping(block, size);
                    self.dealloc(block, layout);
                    return smaller;
                }
            }
        }
        if heap::is_on() {
            heap::freed(block);
        }
        // SAFETY: the caller got the block from this allocator, and only uses the new one afterwards.
        let moved = unsafe {
            if is_natural(new) {
                mi::mi_realloc(block.cast(), size)
            } else {
                mi::mi_realloc_aligned(block.cast(), size, layout.align())
            }
        };
        noted(moved.cast(), size)
    }
}

/// Whether every block of this size is sufficiently aligned. When alignment is requested explicitly, mimalloc usually
/// allocates more than needed for blocks above 1 KiB, and then also frees all neighbouring blocks more slowly.
#[inline]
const fn is_natural(layout: Layout) -> bool {
    // `MI_MAX_ALIGN_SIZE`: the alignment that C requires for every block that has space for it.
    layout.align() <= 16 && layout.align() <= layout.size()
}

/// Reports a new block to the profiler, and returns it.
#[inline]
fn noted(block: *mut u8, size: usize) -> *mut u8 {
    if heap::is_on() {
        heap::allocated(block, size);
    }
    block
}

/// Whether to move a shrinking block to a smaller one. mimalloc leaves it in place while half of it is used, so a
/// million small arrays could take twice the necessary memory. Its size classes are an eighth apart.
#[inline]
const fn is_worth_moving(from: usize, to: usize) -> bool {
    to < from - from / 8 && from - to >= 64 && to > 0
}

/// Returns freed memory of the calling thread; passed to the threads of all crates.
pub const MEMORY: Memory = Memory::new(collect);

/// Keeps the kernel from using huge pages for this process, on its own initiative or the allocator's.
///
/// Connection buffers, responses waiting for their readers and partly received messages are all small parts of large
/// reservations, and a huge page makes the whole reservation resident (measured: a hundred times as much).
#[allow(unsafe_code)]
pub fn refuse_huge_pages() {
    // Otherwise mimalloc returns only aligned ranges of 2 MiB to the system, so as not to split a huge page.
    // SAFETY: it takes no pointer, and sets a number that the allocator accepts at any time.
    unsafe { mi::mi_option_set(mi::mi_option_allow_thp, 0) };
    // A kernel without this setting has no huge pages.
    let _unknown = rustix::thread::disable_transparent_huge_pages(true);
}

/// Excludes this process's memory from core files, since it contains passwords, tokens, private keys and values, even
/// on stacks. What remains is the signal, the beginning of the command line, the list of mapped files, and each
/// thread's registers.
pub fn keep_out_of_core_files() {
    /// Bit 4 of core(5): the first page of each mapped file, by which a debugger identifies the program. All other bits
    /// add contents.
    const HEADERS_OF_FILES: &str = "0x10";
    if std::fs::write("/proc/self/coredump_filter", HEADERS_OF_FILES).is_err() {
        // Otherwise allow no core files at all. Lowering a limit is always permitted.
        let none = rustix::process::Rlimit { current: Some(0), maximum: Some(0) };
        let _allowed = rustix::process::setrlimit(rustix::process::Resource::Core, none);
    }
}

/// Hands free pages of the calling thread, and those that no thread has, to the system.
#[allow(unsafe_code)]
fn collect() {
    // SAFETY: it takes no pointer, may be called from any thread at any time, and does not touch memory that is in use.
    unsafe { mi::mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(unsafe_code)]
    fn blocks_of_every_size_are_aligned_as_asked() {
        for align in [1, 8, 16, 64, 4096] {
            for size in (1..200).chain([1_000, 1_033, 3_001, 70_003]) {
                let layout = Layout::from_size_align(size, align).expect("sound");
                // SAFETY: each block is freed once, with its layout.
                unsafe {
                    // Two blocks of the same size are adjacent.
                    let blocks = [(); 2].map(|()| Allocator.alloc(layout));
                    let zeroed = Allocator.alloc_zeroed(layout);
                    assert_eq!(std::slice::from_raw_parts(zeroed, size), vec![0; size]);
                    let grown = Allocator.realloc(zeroed, layout, size * 3);
                    assert!([blocks[0], blocks[1], grown].iter().all(|block| block.align_offset(align) == 0));
                    Allocator.dealloc(grown, Layout::from_size_align(size * 3, align).expect("sound"));
                    blocks.iter().for_each(|block| Allocator.dealloc(*block, layout));
                }
            }
        }
    }
}
