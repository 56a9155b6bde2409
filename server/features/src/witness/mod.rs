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
#[cfg(test)]
mod tests;

pub use async_trait::async_trait;
pub use client::{Client, Health};
pub use credentials::Credentials;
pub use document::{Document, Identity, Seen};
pub use lifecycle::{check_conditions, create, discard, inspect, probe, retire};
pub use location::{Location, open};
pub use problem::Problem;

/// A value as it was read or written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The value.
    pub bytes: Vec<u8>,
    /// The store's own name for this version: a mod revision, an ETag or a generation.
    pub version: String,
}

/// One value with linearizable reads and conditional writes. Every call ends within the store's own timeout.
#[async_trait::async_trait]
pub trait Store: Send + Sync {
    /// Returns `None` if there is no value.
    async fn read(&self) -> Result<Option<Stored>, Problem>;

    /// Writes if the store holds `expected`, where `None` means no value. Returns the new version, or `None` if the
    /// condition has failed. After an error the write may have taken effect, or may do so later.
    async fn write(&self, bytes: &[u8], expected: Option<&Stored>) -> Result<Option<String>, Problem>;

    /// Deletes the value, if there is one.
    async fn delete(&self) -> Result<(), Problem>;

    /// The ID of the cluster that has served the last request, if the store is a cluster.
    fn cluster_id(&self) -> Option<u64> {
        None
    }
}
