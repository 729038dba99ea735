//! The allocator returns freed memory. This is the only test of its program, because it measures the whole process.

#![cfg(not(feature = "system-allocator"))]

use std::hint::black_box;

use dolmen_member::process::memory::{MEMORY, refuse_huge_pages};

#[allow(clippy::disallowed_methods, reason = "only /proc tells what is resident")]
fn resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("a process has memory");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") / 1024
}

#[test]
fn holes_smaller_than_a_huge_page_are_returned() {
    refuse_huge_pages();
    let mut blocks: Vec<Vec<u8>> = (0..128).map(|_| black_box(vec![1; 1 << 20])).collect();
    blocks.sort_by_key(|block| block.as_ptr().addr());
    MEMORY.give_back();
    let before = resident_mib();
    // Every other block stays, so that no hole reaches 2 MiB.
    blocks.iter_mut().step_by(2).for_each(|block| *block = Vec::new());
    MEMORY.give_back();
    let returned = before.saturating_sub(resident_mib());
    black_box(&blocks);
    assert!(returned >= 48, "{returned} of 64 MiB were returned");
}
