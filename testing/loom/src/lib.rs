//! Tries all orders in which threads may see what the product publishes without a lock. x86 forgives a memory ordering
//! that is too weak, so no other test finds one.
//!
//! Each module compiles one file of the product, which takes its atomics and locks from its parent module: the standard
//! ones in the product, and loom's here. `cargo xtask ci loom` runs the tests.

#![cfg(test)]

mod sizes;
mod status;
mod wakers;

/// Runs `test` in every order of its threads that has at most two preemptions, and with every value that a load may return.
fn model(test: impl Fn() + Send + Sync + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(2);
    builder.check(test);
}
