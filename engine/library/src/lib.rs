// The file is a link to `engine/README.md`, which a package has as a copy.
#![doc = include_str!("../README.md")]
#![warn(missing_docs)]
//!
//! ## Which type to use
//!
//! | to | use |
//! |---|---|
//! | get, put or delete one key | [`Store`] |
//! | scan, count, read without copying, or read the past | [`View`] |
//! | read and write in one serializable step | [`Store::transaction`], [`Store::begin`] |
//! | keep several tables in one store | [`Keyspace`] |
//! | give the keys and values of a table types, and change those | [`Table`], [`Store::migrate`] |
//! | change several keys at once, or compare and swap | [`Batch`], [`Condition`] |
//! | follow changes, from a thread or an async task | [`Watcher`] |
//! | follow changes across restarts | [`Feed`] |
//! | see what takes the space | [`Store::stats`] |
//! | see what limits the writes | [`Store::stages`] |
//! | let keys expire | [`Store::grant_lease`] |
//! | choose how much history is kept | [`Retention`], [`Store::compact`] |
//! | list keys without their values | [`Store::keys`], [`Store::contains`] |
//! | delete many keys while other writes continue | [`Store::clear_range`] |
//! | load much data | [`Loader`] |
//! | test with a store that leaves nothing behind | [`Store::temporary`] |
//! | make a backup, and restore it | [`Store::snapshot`], [`Store::restore`] |

mod batch;
mod condition;
mod directories;
mod entry;
mod error;
mod file_modes;
mod hub;
mod key_range;
mod last_write;
mod lease;
mod limits;
mod member;
mod operation;
mod options;
mod reserved;
mod seek;
#[cfg(feature = "server")]
mod server;
mod store;
mod thresholds;
mod type_record;
mod view;
mod view_value;
mod watch;

#[cfg(feature = "server")]
pub use self::server::{Server, ServerError};
pub use batch::Batch;
pub use condition::Condition;
pub use entry::{Entry, ViewEntry};
pub use error::{Error, Result};
pub use key_range::KeyRange;
pub use lease::LeaseId;
pub use limits::{MAX_BATCH_OPERATIONS, MAX_HELD_BYTES, MAX_WRITE_BYTES};
pub use member::Retention;
#[doc(hidden)]
pub use member::{erase_log, read_to_end};
pub use options::Options;
#[cfg(feature = "serde")]
pub use store::table::Json;
pub use store::table::{
    AsKey, AsValue, BatchTable, BorrowedValue, FromTuple, Key, KeyPrefix, LoaderTable, Table,
    TableDefinition, TableEvent, TableIter, TableRange, TableWatcher, TransactionTable, Uuid, Value,
    ValueError, ViewTable,
};
#[doc(hidden)]
pub use store::table::{InspectedEntry, InspectedKeyspace};
pub use store::{
    BatchKeyspace, Keyspace, Loader, ReaderProcess, Store, Transaction, TransactionEntry, TransactionIter,
    TransactionKeys, TransactionKeyspace, ViewKeyspace,
};
pub use store::{DataStats, Feed, StageTime, Stages, Stats};
#[doc(hidden)]
pub use thresholds::{MAX_PENDING_BYTES, TABLE as THRESHOLDS};
pub use view::View;
pub use view::iter::Iter;
pub use view::owned_iter::{Keys, OwnedEntry, OwnedIter};
pub use view_value::ViewValue;
pub use watch::{Event, Watcher};

/// A point in the store's history. A new store is at revision 1, and each write that changes a key adds 1. These are
/// the numbers that etcd's clients see when a server runs on the directory.
pub type Revision = i64;

/// Compiles the examples of the manual. The file is a link to `docs/LIBRARY.md`, which a package has as a copy.
#[cfg(all(doctest, feature = "server"))]
#[doc = include_str!("../manual.txt")]
struct Manual;
