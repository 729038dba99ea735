//! What releases stored still opens ([`samples`], [`history`], [`timelines`]), and what they offered still exists
//! ([`interface`]).
//!
//! `DOLMEN_RELEASED=PATH` runs these tests against another binary, such as the release itself.

mod history;
mod interface;
mod sample;
mod samples;
mod timelines;
