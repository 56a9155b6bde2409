//! An embedded key-value store with history, watches and leases.
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! let store = graven::Store::open(&dir)?;
//! store.put("greeting", "hello")?;
//! assert_eq!(store.get("greeting")?.unwrap(), b"hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Keys and values are bytes, and keys are ordered. Every write is atomic, is durable when it returns, and gets the
//! next [`Revision`]. Threads that write at the same time share one sync. Reads never wait for writes.
//!
//! | to | use |
//! |---|---|
//! | get, put or delete one key | [`Store`] |
//! | scan, count, read without copying, or read the past | [`View`] |
//! | read and write in one serializable step | [`Store::transaction`], [`Store::begin`] |
//! | keep several tables in one store | [`Keyspace`] |
//! | change several keys at once, or compare and swap | [`Batch`], [`Condition`] |
//! | follow changes, from a thread or an async task | [`Watcher`] |
//! | let keys expire | [`Store::grant_lease`] |
//! | choose how much history is kept | [`Retention`], [`Store::compact`] |
//! | load much data | [`Loader`] |
//! | test with a store that leaves nothing behind | [`Store::temporary`] |
//! | make a backup, and restore it | [`Store::snapshot`], [`Store::restore`] |
//!
//! The directory is the data directory of a Graven cluster with one member. `graven --data-dir` serves it to etcd's
//! clients, and can add members to it.
//!
//! # Threads and failures
//!
//! A write runs on the thread that calls it. An open store has two background threads, for checkpoints, compaction,
//! defragmentation, scrubbing and the expiry of leases, which sleep while it is idle.
//! It never ends the process, prints, or installs a signal handler. An I/O error or corruption in its own
//! files *poisons* the store: that call and all later ones return the [`Error`], until the directory is opened again.
//!
//! The database file is memory-mapped. As with any mapped file, the kernel sends `SIGBUS` if the device cannot read a
//! page, or if another process truncates the file.
//!
//! In the child of a `fork`, the stores, views and watchers of its parent return [`Error::Forked`].

mod batch;
mod condition;
mod directories;
mod entry;
mod error;
mod file_modes;
mod iter;
mod key_range;
mod last_write;
mod lease;
mod limits;
mod operation;
mod options;
mod owned_iter;
mod request;
mod retention;
#[cfg(feature = "server")]
mod server;
mod snapshot_file;
mod store;
mod view;
mod watch;

#[cfg(feature = "server")]
pub use self::server::{Server, ServerError};
pub use batch::Batch;
pub use condition::Condition;
pub use entry::Entry;
pub use error::{Error, Result};
pub use iter::Iter;
pub use key_range::KeyRange;
pub use lease::LeaseId;
pub use limits::{MAX_BATCH_OPERATIONS, MAX_WRITE_BYTES};
pub use options::Options;
pub use owned_iter::{OwnedEntry, OwnedIter};
pub use retention::Retention;
pub use store::{
    BatchKeyspace, Keyspace, Loader, Store, Transaction, TransactionIter, TransactionKeyspace, ViewKeyspace,
};
pub use view::View;
pub use watch::{Event, Watcher};

/// A point in the store's history. A new store is at revision 1, and each write that changes a key adds 1. These are
/// the numbers that etcd's clients see when a server runs on the directory.
pub type Revision = i64;

/// Compiles the examples of the manual. The file is a link to `docs/LIBRARY.md`, which a package has as a copy.
#[cfg(all(doctest, feature = "server"))]
#[doc = include_str!("../manual.txt")]
struct Manual;
