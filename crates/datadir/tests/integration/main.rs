//! The integration tests of `dolmen-datadir`.

mod common;

mod damage;
mod disk;
mod members;
mod removed;
mod replace;
mod restore;
mod restored;
mod stage;
mod stray;
