//! Operations on members. They use only requests that etcd supports too.

pub mod conditions;
pub mod drain;
pub mod flags;
pub mod leader;
pub mod rescue;
pub mod view;
