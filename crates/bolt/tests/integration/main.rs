//! The integration tests of `dolmen-bolt`.

mod common;

mod by_hand;
mod damage;
mod round_trip;
