//! Everything before the node starts: the data directory, a restore, and who this member is.

pub mod bootstrap;
pub mod data_dir;
mod discovery;
mod force_new_cluster;
mod messages;
mod names;
mod poll;
pub mod restore;
mod restore_tokens;
pub mod unsynced;
