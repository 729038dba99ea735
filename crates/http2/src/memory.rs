//! Makes nghttp2 use the program's allocator, so that all memory is accounted for and returned in one place.
//!
//! C frees memory without passing its size, so a header before each block stores it.

use std::alloc::{Layout, alloc, alloc_zeroed, dealloc, realloc};
use std::ffi::c_void;
use std::ptr::null_mut;

use libnghttp2_sys as sys;

/// Length of the header and alignment of the block after it: that of C's `max_align_t`.
const HEADER: usize = 16;

/// The allocation functions to pass to nghttp2.
pub fn functions() -> sys::nghttp2_mem {
    sys::nghttp2_mem {
        mem_user_data: null_mut(),
        malloc: Some(c_malloc),
        free: Some(c_free),
        calloc: Some(c_calloc),
        realloc: Some(c_realloc),
    }
}

/// The layout of a block of `size` bytes with its header; `None` when it would be too large.
fn layout(size: usize) -> Option<Layout> {
    Layout::from_size_align(size.checked_add(HEADER)?, HEADER).ok()
}

/// Writes the size into a new block and returns the pointer for C.
///
/// # Safety
/// `block` is null, or was allocated by [`layout`] of `size`.
unsafe fn write_header(block: *mut u8, size: usize) -> *mut c_void {
    if block.is_null() {
        return null_mut();
    }
    // SAFETY: the block is aligned for a `usize` and has room for one before its `size` bytes.
    unsafe {
        block.cast::<usize>().write(size);
        block.add(HEADER).cast()
    }
}

/// The block and layout that belong to a pointer given to C.
///
/// # Safety
/// `ptr` was returned by [`write_header`] and has not been freed.
unsafe fn block(ptr: *mut c_void) -> (*mut u8, Layout) {
    // SAFETY: `write_header` stored the size there, and it had a valid layout.
    unsafe {
        let block = ptr.cast::<u8>().sub(HEADER);
        let size = block.cast::<usize>().read();
        (block, Layout::from_size_align_unchecked(size + HEADER, HEADER))
    }
}

unsafe extern "C" fn c_malloc(size: usize, _: *mut c_void) -> *mut c_void {
    let Some(layout) = layout(size) else { return null_mut() };
    // SAFETY: a layout is never empty, because it includes a header.
    unsafe { write_header(alloc(layout), size) }
}

unsafe extern "C" fn c_calloc(count: usize, each: usize, _: *mut c_void) -> *mut c_void {
    let Some(size) = count.checked_mul(each) else { return null_mut() };
    let Some(layout) = layout(size) else { return null_mut() };
    // SAFETY: as above.
    unsafe { write_header(alloc_zeroed(layout), size) }
}

unsafe extern "C" fn c_free(ptr: *mut c_void, _: *mut c_void) {
    if ptr.is_null() {
        return;
    }
    // SAFETY: nghttp2 frees only pointers that it got from here, and only once.
    unsafe {
        let (block, layout) = block(ptr);
        dealloc(block, layout);
    }
}

unsafe extern "C" fn c_realloc(ptr: *mut c_void, size: usize, user: *mut c_void) -> *mut c_void {
    if ptr.is_null() {
        // SAFETY: called as C calls it.
        return unsafe { c_malloc(size, user) };
    }
    let Some(new) = layout(size) else { return null_mut() };
    // SAFETY: nghttp2 passes a pointer that it got from here; the new size has a layout.
    unsafe {
        let (block, layout) = block(ptr);
        write_header(realloc(block, layout, new.size()), size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_keep_their_bytes_when_they_grow_and_shrink() {
        // SAFETY: used as C does; only bytes within the blocks are touched.
        unsafe {
            let user = null_mut();
            let ptr = c_realloc(null_mut(), 3, user);
            assert_eq!(ptr.align_offset(HEADER), 0);
            ptr.cast::<[u8; 3]>().write([1, 2, 3]);
            let ptr = c_realloc(ptr, 100_000, user);
            assert_eq!(ptr.cast::<[u8; 3]>().read(), [1, 2, 3]);
            let ptr = c_realloc(ptr, 2, user);
            assert_eq!(ptr.cast::<[u8; 2]>().read(), [1, 2]);
            c_free(ptr, user);
            let zeroed = c_calloc(10, 10, user);
            assert_eq!(zeroed.cast::<[u8; 100]>().read(), [0; 100]);
            c_free(zeroed, user);
            c_free(null_mut(), user);
            assert!(c_calloc(usize::MAX, 2, user).is_null() && c_malloc(usize::MAX, user).is_null());
        }
    }
}
