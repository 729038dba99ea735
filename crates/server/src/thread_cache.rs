//! The blocks that a thread freed last, for its next allocations.
//!
//! mimalloc hands out all free blocks of a page before it reuses one. Short-lived values thus wander through 64 KiB for
//! each size, megabytes in all, and each begins with a cache miss. The block that was freed last is still in the
//! processor's cache (measured: 4 % of a put).

#![allow(unsafe_code)]

use std::alloc::Layout;
use std::cell::Cell;
use std::ptr::NonNull;

/// Sizes are rounded up to a multiple of this, which is room for a link.
const WORD: usize = size_of::<Link>();
/// Larger blocks are not kept.
const LARGEST: usize = 4096;
/// The alignment of all blocks that are kept.
const ALIGN: usize = 16;
/// The most blocks of one size.
const BLOCKS: usize = 128;
/// The most bytes in all. Beyond, the cache starts over, so that sizes that are no longer used do not fill it.
const BYTES: usize = 1 << 20;

/// A free block, which begins with the link to the next one.
type Link = Option<NonNull<u8>>;

/// The size to allocate for a block of `size` bytes, if it may be offered to a cache.
#[inline]
pub const fn rounded(size: usize) -> usize {
    size.next_multiple_of(WORD)
}

/// A stack of free blocks for each size. It has no destructor, which an allocator's thread-local state must not have.
pub struct ThreadCache {
    /// The top of each stack, and its height.
    stacks: [Cell<(Link, usize)>; LARGEST / WORD],
    bytes: Cell<usize>,
    /// Takes the blocks that leave the cache unused; `None` while the cache is off.
    free: Cell<Option<unsafe fn(*mut u8)>>,
}

impl ThreadCache {
    /// A cache that keeps nothing until it is [enabled](Self::enable).
    pub const fn new() -> Self {
        Self { stacks: [const { Cell::new((None, 0)) }; LARGEST / WORD], bytes: Cell::new(0), free: Cell::new(None) }
    }

    /// Starts to keep blocks. What is not [flushed](Self::flush) before the thread ends is lost.
    pub fn enable(&self, free: unsafe fn(*mut u8)) {
        self.free.set(Some(free));
    }

    #[inline]
    fn stack(&self, layout: Layout) -> Option<&Cell<(Link, usize)>> {
        self.stacks.get(layout.size().wrapping_sub(1) / WORD).filter(|_| layout.align() <= ALIGN)
    }

    /// The newest block that fits `layout`, of its [`rounded`] size.
    #[inline]
    pub fn take(&self, layout: Layout) -> Option<*mut u8> {
        let block = pop(self.stack(layout)?)?;
        self.bytes.set(self.bytes.get() - rounded(layout.size()));
        Some(block)
    }

    /// Offers a block; false if it stays the caller's.
    ///
    /// # Safety
    /// The block has the [`rounded`] size of `layout`, is no longer used, and may be passed to the cache's `free`.
    #[inline]
    pub unsafe fn keep(&self, block: *mut u8, layout: Layout) -> bool {
        let Some(stack) = self.free.get().and(self.stack(layout)) else { return false };
        let (top, height) = stack.get();
        if height == BLOCKS || !block.addr().is_multiple_of(ALIGN) {
            return false;
        }
        // SAFETY: the block is ours, aligned, and at least a word long.
        unsafe { block.cast::<Link>().write(top) };
        stack.set((NonNull::new(block), height + 1));
        self.bytes.set(self.bytes.get() + rounded(layout.size()));
        if self.bytes.get() > BYTES {
            self.flush();
        }
        true
    }

    /// Frees all blocks: some thousands at most.
    #[cold]
    pub fn flush(&self) {
        let Some(free) = self.free.get() else { return };
        for stack in &self.stacks {
            while let Some(block) = pop(stack) {
                // SAFETY: the caller of `keep` vouched for it, and the block has left the stack.
                unsafe { free(block) };
            }
        }
        self.bytes.set(0);
    }
}

#[inline]
fn pop(stack: &Cell<(Link, usize)>) -> Option<*mut u8> {
    let (top, height) = stack.get();
    // SAFETY: `keep` wrote the link, and only the cache has had the block since.
    stack.set((unsafe { top?.cast::<Link>().read() }, height - 1));
    top.map(NonNull::as_ptr)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    use dolmen_env::Rng;

    use super::*;

    thread_local! {
        /// The blocks that the cache must hold, with their memory.
        static KEPT: RefCell<BTreeMap<*mut u8, (usize, Vec<u128>)>> = RefCell::default();
    }

    fn free(block: *mut u8) {
        KEPT.with_borrow_mut(|kept| kept.remove(&block)).expect("freed once");
    }

    fn layout(size: usize, align: usize) -> Layout {
        Layout::from_size_align(size, align).unwrap()
    }

    /// Offers a new block that begins `skip` bytes after an aligned address; returns it if the cache took it.
    fn offer(cache: &ThreadCache, size: usize, skip: usize) -> Option<*mut u8> {
        let mut memory = vec![0_u128; size / 16 + 2];
        let block = memory.as_mut_ptr().cast::<u8>().wrapping_add(skip);
        KEPT.with_borrow_mut(|kept| kept.insert(block, (rounded(size), memory)));
        // SAFETY: the memory is long enough, and lives until `free`.
        let is_kept = unsafe { cache.keep(block, layout(size, 1)) };
        if !is_kept {
            free(block);
        }
        is_kept.then_some(block)
    }

    #[test]
    fn the_newest_block_comes_first_and_only_where_it_fits() {
        let cache = ThreadCache::new();
        assert_eq!(offer(&cache, 24, 0), None, "off");
        cache.enable(free);
        assert_eq!([offer(&cache, 24, 8), offer(&cache, LARGEST + 1, 0)], [None; 2]);
        let (old, new) = (offer(&cache, 17, 0).unwrap(), offer(&cache, 24, 0).unwrap());
        assert_eq!([cache.take(layout(25, 1)), cache.take(layout(24, 32))], [None; 2]);
        assert_eq!([(); 3].map(|()| cache.take(layout(24, 16))), [Some(new), Some(old), None]);
        assert_eq!((0..2 * BLOCKS).filter_map(|_| offer(&cache, 1, 0)).count(), BLOCKS);
    }

    #[test]
    fn each_block_leaves_once_and_few_stay() {
        let (cache, mut rng) = (ThreadCache::new(), Rng::new(1));
        cache.enable(free);
        for _ in 0..10_000 {
            let size = 1 + rng.below(LARGEST as u64) as usize;
            if rng.below(3) > 0 {
                offer(&cache, size, 0);
            } else if let Some(block) = cache.take(layout(size, 8)) {
                assert_eq!(KEPT.with_borrow(|kept| kept[&block].0), rounded(size));
                free(block);
            }
            assert!(KEPT.with_borrow(|kept| kept.values().map(|(size, _)| size).sum::<usize>()) <= BYTES);
        }
        cache.flush();
        assert!(KEPT.with_borrow(BTreeMap::is_empty));
    }
}
