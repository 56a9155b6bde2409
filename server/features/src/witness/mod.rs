//! The record of a witness: one key in another Graven or etcd, or one object in a bucket.
//!
//! ```text
//!   raft's request -> Client: read, check, WitnessRecord::decide, compare-and-swap -> Store -> a key or an object
//! ```
//!
//! The rules of a witness are in `replication::witness`. This crate stores the record, and decides whether to trust it.
//!
//! - Every write is a compare-and-swap. Each change raises the record's generation, so earlier bytes never return.
//! - Only a write that the store has confirmed grants anything. A failed condition leads to a new read, so it does no
//!   harm if a proxy repeats a write.
//! - Only [`create`] writes where there is no record, and only `witness add` calls it.
//!
//! Everything but the two stores of [`open`] is deterministic, and reads no clock.

pub(crate) mod bucket_store;
mod client;
mod credentials;
mod document;
mod key_store;
mod lifecycle;
mod location;
mod problem;
mod store;
#[cfg(test)]
mod tests;

pub use async_trait::async_trait;
pub use client::{Client, Health};
pub use credentials::Credentials;
pub use document::{Document, Identity, Seen};
pub use lifecycle::{check_conditions, create, discard, inspect, probe, retire};
pub use location::{Location, open};
pub use problem::Problem;
pub use store::{Store, Stored};
