//! The state machine of a member, with its leases, maintenance and data directory. The server, the library `graven` and
//! `graven-bench storage` all run it. It needs no async runtime and no network.
//!
//! ```text
//!   local         a sole member inside a program: directory, log and state machine
//!   apply         the deterministic state machine: applies committed entries to the store
//!   maintenance   storage work between batches: checkpoints, compaction, defragmentation, scrubbing
//!   space         a full disk: the introduction to its handling in all crates, and what may still be written
//!   kv  lease  cluster  alarm  compaction  auth     etcd's semantics and state
//! ```
//!
//! Each layer uses only the layers below it. This crate is internal: programs use `graven`.

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod cluster;
pub mod compaction;
pub mod compression;
pub mod data_dir;
mod deprecated;
pub mod events;
pub mod kv;
pub mod lease;
pub mod limits;
pub mod local;
pub mod maintenance;
pub mod memory;
pub mod metrics;
#[doc(hidden)]
pub mod space;
pub mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod wal_method;
pub mod watch_index;
pub mod wire;

pub use grpc as status;
