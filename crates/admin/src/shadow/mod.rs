//! Shadows: Dolmen clients or learners that follow an etcd cluster, and compare their answers with its answers.

pub mod compare;
pub mod membership;
pub mod report;
