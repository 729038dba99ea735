//! Directories that `cargo xtask salvage` rarely draws: made by hand, or drawn with tiny files.

#![allow(clippy::disallowed_methods, reason = "a test has real files")]

mod access;
mod drawn;
mod evidence;
mod files;
mod history;
mod member;
mod requests;
mod restores;
mod sources;
mod values;
