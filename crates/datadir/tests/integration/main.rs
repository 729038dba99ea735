//! The integration tests of `dolmen-datadir`.

mod common;

mod damage;
mod disk;
mod members;
mod replace;
mod restored;
mod stage;
