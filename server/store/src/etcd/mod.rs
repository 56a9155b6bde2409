//! Reads an etcd data directory for migration to Graven, and writes one on which etcd can start.
//!
//! ```text
//! member/snap/db                      the keys and their history, in bbolt's format (see `bolt`): `database.rs`
//! member/snap/<term>-<index>.snap     the membership at that index, for etcd 3.6 and earlier: `snapshot.rs`
//! member/snap/<index>.snap.db         a database received from the leader, not yet installed
//! member/wal/<sequence>-<index>.wal   the log: `record.rs`, `log.rs`
//! ```
//!
//! A directory is read under etcd's own lock, and never changed. A torn last write of the log is discarded, as in etcd.
//! Any other inconsistency is an error that names the file, the offset and the reason.

mod database;
mod directory;
mod error;
mod log;
mod members;
mod raft_state;
mod record;
mod request;
mod snapshot;
mod v2_store;
mod wire;
mod write;

pub use directory::{Cluster, Directory, State, single_member};
pub use error::Error;
pub use log::{Identity, TornTail};
pub use members::{Member, Members};
pub use raft_state::{HardState, LogEntry, RaftState};
pub use request::portable;
pub use snapshot::Position;
pub use v2_store::{decode_v2_store, encode_v2_store};
pub use write::{LogStart, LogWriter};
