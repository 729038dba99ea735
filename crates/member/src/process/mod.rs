//! The process of a member: its allocator, signals, exit codes and service manager.

pub mod cgroup;
pub mod disk;
pub mod failure;
pub mod memory;
#[cfg(all(target_arch = "x86_64", any(target_env = "musl", test)))]
mod musl_mem;
pub mod shutdown;
pub mod storage;
pub mod systemd;
