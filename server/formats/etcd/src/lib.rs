//! etcd's data directory as files: what a member needs to know that goes on with one, and how one is made on which etcd
//! goes on.
//!
//! ```text
//! member/snap/db                      the keys and their history, in bbolt's format (see `bolt`)
//! member/snap/<term>-<index>.snap     who belonged to the cluster at that place of the log: `snapshot.rs`
//! member/snap/<index>.snap.db         another member's database, on its way to become this one's
//! member/wal/<sequence>-<index>.wal   the log: `record.rs`, `log.rs`
//! ```
//!
//! A directory is read under etcd's own lock, and never written to. Of the log, a last write that a crash has cut short is
//! left out as etcd does it; whatever else is strange is an error that names file, offset and reason.

mod directory;
mod error;
mod files;
mod log;
mod members;
mod record;
mod request;
mod snapshot;
mod v2_store;
mod wire;
mod write;

pub use directory::{Cluster, Directory, State, sole_member};
pub use error::Error;
pub use log::{Cut, Identity};
pub use members::Member;
pub use request::portable;
pub use snapshot::Position;
pub use v2_store::{membership_in, store_of};
pub use write::{Beginning, NewLog};
