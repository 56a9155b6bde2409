//! The durable store: this crate joins the log (`graven-wal`) and the tree with its history (`graven-engine`). It has
//! the state machine that applies the log's entries, leases, maintenance and the data directory. It
//! needs no raft, no async runtime and no network.
//!
//! This crate is internal. Programs use the package `graven`, whose front page (`engine/README.md`) follows one put
//! through all crates.
//!
//! ```text
//!   callers --> queue --> check --> append to the log, sync --> apply in memory --> publish --> respond
//!                                   (the write is durable)                          (it is visible)
//!
//!   between two groups:   checkpoint the published state --> release the part of the log that the checkpoint has
//! ```
//!
//! The library runs these steps for a store without peers (`engine/library/src/member`). Read that introduction first:
//! it says what the store guarantees, and why a crash at any point is harmless. The server runs them with raft. Both
//! use these modules as they are, so each can open the other's data directory.
//!
//! | module | job |
//! |---|---|
//! | [`apply`] | the deterministic state machine, which applies committed entries to the tree |
//! | [`maintenance`] | the work between two batches: checkpoints, compaction, defragmentation, scrubbing |
//! | [`storage`], [`data_dir`] | the directory with its lock and format, and the opening of the log and the database |
//! | `space` | a full disk: the introduction to its handling in all crates, and what may still be written |
//! | [`kv`], [`lease`], [`compaction`] | etcd's rules for keys, transactions, leases and automatic compaction |
//! | [`library_records`] | what the library stores about a whole store |
//! | [`recovery`], [`lost_revisions`] | the revision and the id after forcing or a restore; the revisions that it has skipped |
//! | [`watch_index`], [`feeds`] | finds the watchers of a key; the stored positions of the library's feeds |
//! | [`thresholds`] | the sizes and counts that choose a path |
//! | [`auth`], [`cluster`], [`alarm`] | users, members and alarms, which a server keeps in the same store |

pub mod alarm;
pub mod apply;
pub mod auth;
pub mod bolt;
pub mod cluster;
pub mod compaction;
pub mod compression;
pub mod data_dir;
pub mod events;
pub mod feeds;
pub mod kv;
pub mod lease;
pub mod library_records;
pub mod limits;
pub mod lost_revisions;
pub mod maintenance;
pub mod memory;
pub mod metrics;
pub mod recovery;
pub mod snapshot;
pub mod space;
pub mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod thresholds;
pub mod wal_method;
pub mod watch_index;
