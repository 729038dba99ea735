//! What releases stored still opens ([`samples`], [`history`], [`timelines`], [`authors`], [`space`], [`shadow`],
//! [`etcd_undo`], [`ballast`], [`directories`], [`marks`], [`backfill`]), and what they offered still exists
//! ([`interface`]). `README.md` lists the samples.
//!
//! `DOLMEN_RELEASED=PATH` runs these tests against another binary, such as the release itself.

mod authors;
mod backfill;
mod ballast;
mod directories;
mod etcd_undo;
mod history;
mod interface;
mod marks;
pub mod sample;
mod samples;
mod shadow;
mod space;
mod timelines;
