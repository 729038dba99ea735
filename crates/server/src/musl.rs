//! Replacements for parts of musl in the static binary. They are in this crate because the linker prefers a definition
//! only if it reads it before the library.

#[cfg(all(target_arch = "x86_64", any(target_env = "musl", test)))]
mod mem;
#[cfg(all(target_arch = "x86_64", target_env = "musl"))]
mod unwind;
