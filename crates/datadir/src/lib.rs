//! etcd's data directories: create them from a snapshot or a Dolmen member, and import them at startup.
//!
//! ```text
//! <data-dir>/member/
//!   snap/db                          all state: a bbolt file, as of its consistent index
//!   snap/<term>-<index>.snap         raft's starting point, and the members for etcd 3.5
//!   snap/<index>.snap.db             a database received from the leader that has not replaced db yet
//!   wal/<sequence>-<first>.wal       the raft log
//! ```
//!
//! * [`Target::stage`]: builds the member of a new cluster from a [`SnapshotFile`] or a repository, in etcd's files or in
//!   Dolmen's. [`restore`] does so as `etcdutl snapshot restore`.
//! * [`examine`]: says what a directory is, as a [`State`], without changing it.
//! * [`State::admit`]: decides whether a member may start on it, and otherwise returns the [`Refusal`].
//! * [`prepare`]: acts on that at startup. If the directory is etcd's, it converts the files and moves them aside.
//! * [`export`]: converts a Dolmen member's directory into one that etcd can start from; [`export_in_place`] puts that
//!   in the member's place.
//! * [`revert`]: puts the files back that an import has moved aside.
//! * [`misplaced`]: recognizes a member that the import of an earlier release has taken off its disk.
//! * [`branch`]: makes a scratch copy of a member at any moment, with a cluster of its own (`dolmen branch`).
//! * [`fork`]: makes a new cluster from everything that a stopped member holds.
//! * [`set_aside`]: moves the files of a member away that has left its cluster.
//! * [`survivor`]: inspects a member whose cluster has lost its quorum, and [`Survivor::rescue`] lets it continue
//!   without the others (`dolmen rescue`).
//! * [`defragment`]: frees the unused space of a Dolmen member's store (`etcdutl defrag`).
//! * [`migrate`]: changes the storage version of an etcd data directory (`etcdutl migrate`).
//!
//! Each operation is atomic: killed at any moment, it leaves either the state before or the state after, and nothing that a
//! server would mistake for one of them.
//!
//! # Paths through the code
//!
//! **Branches.** `dolmen branch` (`crates/datadir/src/branch.rs`) begins a cluster from such a state:
//! `crates/revlog/src/branch.rs` gives the sealed segments another name, and ends the copy at a revision.
//! `docs/internals/adr/0008-local-points.md` says why a member makes no such copies by itself.

#![forbid(unsafe_code)]

mod bootstrap;
mod branch;
mod build_dir;
mod closed;
mod conflict;
mod copies;
mod counters;
mod defragment;
mod export;
mod files;
mod fork;
mod found;
mod import;
mod legacy;
mod migrate;
mod open_file;
mod owner;
mod prepare;
mod refusal;
mod removed;
mod replace;
mod report;
mod rescue;
mod restore;
mod restored;
mod revert;
mod root_files;
mod snap;
mod snapshot_file;
mod stage;
mod state;
mod stray;
mod vacant;

pub use bootstrap::BootstrapError;
pub use branch::{BranchError, BranchOptions, Branched, Moment, branch, branch_on, new_token};
pub use build_dir::{PlaceError, check_target, remove_unfinished};
pub use closed::MemberError;
pub use conflict::Conflict;
pub use copies::{Imported, imported_copies, remove_imported};
pub use counters::Counters;
pub use defragment::{DefragmentError, defragment, defragment_on, is_member};
pub use dolmen_machine::Member;
pub use dolmen_node::Layout;
pub use dolmen_node::alone::accepts_loss;
pub use export::{ExportError, ExportOptions, InPlaceOptions, export, export_in_place, export_in_place_on, export_on};
pub use files::DiskError;
pub use fork::{ForkError, StoredPeers, fork, install_fork, stored_peers};
pub use import::{ImportError, ImportOptions};
pub use legacy::Legacy;
pub use legacy::misplaced::{Misplaced, Misplacement, former_mount_point, has_attached_disk, misplaced};
pub use migrate::{MigrateError, MigrateOptions, Version, migrate, migrate_on};
pub use owner::{disk_of_member, is_system_account};
pub use prepare::prepare;
pub use refusal::{Admitted, EXIT_DATA, Fix, Refusal, RefusalReason, os_error};
pub use removed::{remove_unused_files, set_aside};
pub use replace::{Operation, ReplaceError, Replaced};
pub use report::{Level, Report, Silent};
pub use rescue::{RescueError, Survivor, survivor, survivor_on};
pub use restore::{RestoreError, RestoreOptions, ids_of, restore, restore_on, restore_opened};
pub use revert::{EtcdCopy, RevertError, RevertOptions, revert, revert_on};
pub use root_files::RootFiles;
pub use snapshot_file::SnapshotFile;
pub use stage::{BuildStore, Format, RestoreSource, Staged, Target};
pub use state::{MemberFiles, State, examine};
pub use vacant::has_member;
