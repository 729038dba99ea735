//! The keys and values that a Kubernetes API server stores. Pure functions of bytes: nothing here reads a store.
//!
//! A [`Layout`] turns a key into a [`Name`], and [`decode`] turns a value into an object. [`disposable`] is the one rule that
//! is part of Dolmen's stored format.

#![forbid(unsafe_code)]

pub mod disposable;
mod key;
mod layout;
mod name;
pub mod resources;
mod value;

pub use self::key::{COMPACTION_KEY, ObjectKey, is_api_server_key, is_lease};
pub use self::layout::{DEFAULT_PREFIX, Layout, PREFIXES};
pub use self::name::Name;
pub use self::value::{
    Decoded, Encryption, decode, decompress, is_encrypted, is_malformed, is_plain_object, is_terminating,
};
