//! Decides when a member must stop serving keys: because its data differs from that of a majority ([`agreement`]), or
//! because a rescued member continues the cluster without it ([`timeline`]).
//!
//! Observations go in and actions come out. The server's services ask the other members and carry out the actions; the
//! simulator does the same under faults. Members of different releases exchange the reports, so no field is ever renamed.

#![forbid(unsafe_code)]

pub mod agreement;
pub mod key_hashes;
pub mod timeline;
