//! Graven's storage engine: a copy-on-write B+tree in one file, and etcd's multi-version keys (MVCC) on top of it.
//!
//! **[`Store`] is not durable alone.** It has no log, so a write is durable only after a checkpoint, and a crash loses
//! all later writes. Programs want `graven::Store` (the package `graven` in `engine/library`), which adds the log and
//! runs the maintenance. Its writes are durable when they return.
//!
//! # Design
//!
//! ```text
//!            one writer                                     any number of readers
//!            Store::begin, Write::put                       Reader::view, View::get
//!                 |                                              ^
//!                 v                                              |
//!          +---------------------------+    publish     +-------------------+
//!  memory  | the working state:        | -------------> | a view, which     |
//!          | copies of changed pages,  |                | never changes     |
//!          | and the newest records    |                +-------------------+
//!          +---------------------------+                         | checkpoint: write the changed pages,
//!                 | refers to unchanged pages                    | sync, write a meta page, sync
//!                 v                                              v
//!          +--------+--------+------------------------------------------------------+
//!  file    | meta 0 | meta 1 | pages of the last checkpoint, and free pages         |
//!          +--------+--------+------------------------------------------------------+
//! ```
//!
//! The tree has one ordered map for each *bucket*. The bucket `keys` maps each key to its *head*, which is its newest
//! state without the value. The bucket `revisions` is the history: one *record* for each change, with the key and the
//! value. Consecutive records are packed into *extents*. The newest extent is *open*: it still grows, in memory.
//!
//! # Example
//!
//! ```
//! use std::sync::Arc;
//!
//! use engine::{Options, OsFile, Store};
//!
//! let dir = tempfile::tempdir()?;
//! let path = dir.path().join("db");
//! let mut store = Store::open(Arc::new(OsFile::open(&path)?), Options::default())?;
//!
//! // A write changes only memory. The lease 0 means none.
//! let mut write = store.begin();
//! write.put(b"greeting", b"hello", 0)?;
//! write.finish()?;
//!
//! // Readers see it after a publish. The revision 0 means the newest.
//! assert!(store.reader().view().get(b"greeting", 0)?.is_none());
//! store.publish();
//! assert!(store.reader().view().get(b"greeting", 0)?.is_some());
//!
//! // A checkpoint makes it durable. `run` may be called on another thread, and its argument may limit the rate.
//! let checkpoint = store.begin_checkpoint().expect("there is a published change");
//! let done = checkpoint.run(&mut |_bytes| ())?;
//! store.end_checkpoint(done)?;
//!
//! // No checkpoint contains this write, so closing the store loses it.
//! let mut write = store.begin();
//! write.put(b"greeting", b"goodbye", 0)?;
//! write.finish()?;
//! store.publish();
//! drop(store);
//!
//! let store = Store::open(Arc::new(OsFile::open(&path)?), Options::default())?;
//! let view = store.reader().view();
//! let item = view.get(b"greeting", 0)?.expect("the checkpoint has the key");
//! assert_eq!(item.value()?, b"hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # One write, from the call to the disk
//!
//! 1. [`Store::begin`] starts a [`Write`]. All its changes get the same main revision.
//! 2. [`Write::put`] finds the key's head, appends a record to the open extent, and stores a new head that points to
//!    the record (`mvcc/write.rs`, `mvcc/append.rs`). The tree never changes a page of the file in place. It copies the
//!    path from the root to the key's leaf into memory, and changes the copies.
//! 3. [`Write::finish`] advances the store's revision. Later writes see the change, but no reader does.
//! 4. [`Store::publish`] makes all finished writes visible at once, as a new [`View`] (`mvcc/store.rs`). Older views
//!    keep their pages, so a reader never waits for a write.
//! 5. [`Store::begin_checkpoint`] puts the open extent into the tree, and takes the newest view (`mvcc/checkpoint.rs`).
//!    Writes may continue from here on.
//! 6. [`Checkpoint::run`] writes the changed pages of that view to free pages of the file, and syncs. Then it
//!    overwrites the older of the two meta pages, and syncs again (`btree/checkpoint/`). **Now the write is durable.**
//!    After a crash at any earlier point, the file has either this whole checkpoint or the previous one, whose pages
//!    are untouched.
//! 7. [`Store::end_checkpoint`] points the working state at the written pages, so that their memory can be freed. A
//!    replaced page of the file is reused only when the last checkpoint does not contain it and no view needs it.
//!
//! A caller with a log records its position with [`Store::set_applied`], which a checkpoint stores together with the
//! data. After opening, it replays the log from [`Store::applied`]. It may release the log up to
//! [`Store::durable_applied`].
//!
//! # Where to go next
//!
//! | subject | see |
//! |---|---|
//! | the two layers, the tree, the file format and crash safety | [`design`] |
//! | when checkpoints, compaction and defragmentation run | [`Schedules`] |
//! | gets, ranges, counts and the history | [`View`], [`Contents`] |
//! | failures, and which of them the store survives | [`Error`] |
//! | checking a file that is not in use | [`check`], [`inspect`], [`audit`] |

#[cfg(not(target_pointer_width = "64"))]
compile_error!("Graven needs a 64-bit target, because it maps its whole database into the address space");

mod btree;
mod error;
mod file;
mod inline_vec;
mod limits;
mod lock_queue;
mod maintenance;
mod memory;
mod mmap;
mod mvcc;
#[cfg(any(test, feature = "testing"))]
mod page_counts;
mod reader_locks;
mod schema;
mod short_bytes;
#[cfg(test)]
mod tests;
pub mod thresholds;
mod work;

#[cfg(test)]
extern crate self as engine;

pub use btree::{
    BucketReport, Defragment, ExpiryCause, FileGrowth, Finding, Holes, NotCached, Options, PinnedFile,
    Report, Room, ScrubCursor, ScrubProgress, ViewPriority, WarmUp, WriteSettings, Zeroing, ZeroingDone,
};
pub use error::Error;
pub use file::{File, OsFile};
pub use lock_queue::LockQueue;
pub use maintenance::{
    BackgroundWriter, Backpressure, CheckpointPolicy, DefragmentFinished, DefragmentStarted, Defragmenter,
    Goal, MemoryPressure, Pacer, READ_AHEAD_BYTES, Schedule, Schedules, SliceKind, Slices, Sweepers,
    TimedSlice, VERIFICATION_LIFETIME, WriteOutcome, WriterEvent,
};
pub use memory::process_memory;
pub use mmap::{ForkDetector, Map, remaining_stack_bytes, try_mincore};
#[cfg(feature = "testing")]
pub use mvcc::testing;
pub use mvcc::{
    Applied, BackgroundWrite, BackgroundWriteDone, BaseShape, Change, ChangeKind, ChangeRef, Changes,
    Checkpoint, CheckpointBacklog, CheckpointDone, CompactError, Compression, Contents, DeferredChanges, End,
    Erased, EtcdRecord, ExportedRecords, ExtentWrite, ExtentWriteDone, FinishedWrite, FoundKey, HashKv,
    HashProgress, HashWalk, Head, HeldView, History, ImportError, Inspection, Item, KeyRange, KeySizes,
    KeyValueRef, KeyValues, MAX_PUT_BYTES, MetaPage, Observer, OpenInfo, Range, ReadAhead, Reader, Revision,
    RevisionError, Sizes, Slice, SortedLeaseKeys, Steps, Store, StoreEvent, StoredChange, StoredForm,
    StoredImport, StoredRecord, SweepStep, Swept, SystemBucket, View, Write, WriteHints, applied, audit,
    check, inspect,
};
#[cfg(any(test, feature = "testing"))]
pub use page_counts::{PageCounts, count_pages};
pub use reader_locks::ReaderLocks;
#[cfg(any(test, feature = "testing"))]
pub use work::{Work, count_work};

#[doc = include_str!("../DESIGN.md")]
pub mod design {}
