//! etcd's multi-version key-value store (MVCC), on top of the tree.
//!
//! # Guarantees
//!
//! Every applied request that changes a key gets one main revision, and its changes get sub revisions in order. A key's
//! lifetime from a put to a deletion is a generation. The first put sets the create revision, each further put
//! increments the version, and the deletion leaves a tombstone. Any revision from the compact revision to the current
//! one can be read without a lock, and the result never changes. The stored `KeyValue` bytes are the same as etcd's.
//!
//! # Layout
//!
//! The bucket `keys` maps each key to its *head*, and the bucket `revisions` holds the history, one *record* per
//! change. `long_keys.rs` explains how keys of any length fit into the tree.
//!
//! ```text
//! write 2:  put a 1            bucket keys                    bucket revisions
//! write 3:  put b 1; put a 2
//! write 4:  delete b           a -> mod 5.0 create 2 v3 #3     2.0  put a 1           <-.
//! write 5:  put a 3            b -> mod 4.0 deleted     #2     3.0  put b 1   <-.       |
//!                              (b counts as 0)                 3.1  put a 2   <-|-. ----'
//!                                                              4.0  delete b ---'  |
//!                                                              5.0  put a 3 -------'
//! ```
//!
//! Records are written once, in revision order, and only compaction and repacking move them. A few hundred records form
//! an *extent*, which is stored under the revision of its first record (`extent.rs`). The newest extent is open: the
//! writer appends to it in memory (`append.rs`), each view records how much of it is visible, and it is closed before a
//! checkpoint. Finding a record by revision takes one descent (none for the open extent) and an interpolation search in
//! the extent's directory.
//!
//! A head holds the key's newest state except the value, and the location of the newest record in its extent. So a read
//! needs no directory search, unless the extent was repacked, which its weight shows. A record links to the previous
//! record of its key. So a put reads one head and appends one record, and a read at the current revision takes one
//! descent for the head and one for the value. The bucket `keys` does not grow with the history. The head of a deleted
//! key stays, with a weight of 0, until compaction drops its tombstone. Counts ignore such heads, and ranges at the
//! current revision skip whole pages of them. Views that are read often find extents in a table instead of the tree
//! (`btree::search::run_table`).
//!
//! To read `a` at revision 4: its head points to 5.0, which is too new. Record 5.0 links to 3.1, which is old enough
//! and has version 2. To read `b` at revision 2: 4.0 and 3.0 are too new and nothing precedes them, so the key does not
//! exist. Skip pointers shorten long histories: every 16th record of a key also links 16 records back, every 256th
//! links 256 back, and the head points to the newest record of each level (`record.rs`). A count at an older revision
//! seldom needs that walk (`count.rs`).
//!
//! # Compaction
//!
//! A compaction at C first only sets the compact revision, so reads below C are rejected. The obsolete records are then
//! dropped in slices between batches. Each slice scans a few of the records since the previous compaction
//! (`compaction.rs`). Dropping a record sets a bit for its extent in the bucket `dropped`. An extent without remaining
//! records is freed, and one that is more than half empty is repacked (`repack.rs`). Scans of the
//! history skip dropped records. Reads at C or above do not depend on this progress: a walk back stops at the first
//! record at or below its revision. That record is kept unless it is a tombstone, and a missing tombstone gives the
//! same result.
//!
//! # Compression
//!
//! Closed extents are repacked with their larger values compressed (`compression/`). A read that returns a slice with
//! the lifetime of its view keeps the decompressed record in that view. A read that takes a buffer keeps nothing.
//!
//! # Visibility
//!
//! One [`Store`] is the only writer. A [`Write`] is one request and sees its own changes. [`Store::publish`] makes a
//! batch of writes visible as a new [`View`] behind one atomic pointer. A view never changes and never blocks. A
//! [`Write`] and a [`View`] offer the same reads through [`Contents`].
//!
//! # Crash safety
//!
//! The tree on disk is always one published state: a checkpoint writes it next to the old one, and one meta page
//! switches to it. The revision, the compact revision, the compaction's scan position and the applied index are in the
//! same meta page (`state.rs`). So they match the data, and replaying the WAL from that index restores the store. The
//! revision never decreases: it becomes durable with its records, and opening rejects a file that has a record newer
//! than its revision.

mod append;
mod background_write;
mod check;
mod compaction;
mod compression;
mod deferred_changes;
mod export;
mod hints;
mod layout;
mod observer;
mod read;
mod reserve;
mod store;
mod system;
mod write;

pub use background_write::{BackgroundWrite, BackgroundWriteDone, ExtentWrite, ExtentWriteDone};
pub use check::inspect::{Inspection, MetaPage, applied, audit, inspect};
pub use check::{History, check};
pub use compaction::defragment::Defragment;
pub(crate) use compaction::defragment::Removals;
pub use compaction::read_ahead::ReadAhead;
pub use compaction::{CompactError, Slice};
pub(crate) use compression::OldDictionaries;
#[cfg(feature = "testing")]
pub use compression::testing;
pub use compression::{Compression, StoredRecord};
pub use deferred_changes::DeferredChanges;
pub(crate) use export::etcd_records::to_etcd;
pub use export::etcd_records::{EtcdRecord, ExportedRecords};
pub use export::hash::{HashKv, HashProgress, HashWalk};
pub use export::stored_form::{ImportError, StoredForm, StoredImport};
pub use hints::WriteHints;
pub use layout::head::Head;
pub use layout::revision::Revision;
pub use layout::state::Applied;
pub use observer::{Observer, StoreEvent};
pub use read::changes::{ChangeRef, Changes, StoredChange};
pub use read::contents::{Contents, RevisionError};
pub use read::item::Item;
pub use read::key_range::{End, KeyRange};
pub use read::key_sizes::KeySizes;
pub use read::key_values::{KeyValueRef, KeyValues};
pub use read::range::Range;
pub use read::view::{Reader, View};
pub use store::{Checkpoint, CheckpointBacklog, CheckpointDone, HeldView, OpenInfo, Options, Sizes, Store};
pub use system::SystemBucket;
pub use write::{Change, ChangeKind, FinishedWrite, FoundKey, MAX_PUT_BYTES, Write};
