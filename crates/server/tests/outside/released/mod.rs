//! What the release at commit 61d79d9 stored still opens ([`samples`]), and what it offered still exists ([`interface`]).
//!
//! [`timelines`] opens a sample of the backup objects that were added later.
//!
//! `DOLMEN_RELEASED=PATH` runs these tests against another binary, such as the release itself.

mod interface;
mod sample;
mod samples;
mod timelines;
