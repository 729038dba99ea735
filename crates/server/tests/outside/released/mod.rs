//! What releases stored still opens ([`samples`], [`history`], [`timelines`], [`authors`], [`space`], [`shadow`],
//! [`etcd_undo`], [`ballast`]), and what they offered still exists ([`interface`]).
//!
//! `DOLMEN_RELEASED=PATH` runs these tests against another binary, such as the release itself.

mod authors;
mod ballast;
mod etcd_undo;
mod history;
mod interface;
pub mod sample;
mod samples;
mod shadow;
mod space;
mod timelines;
