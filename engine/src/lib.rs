//! The storage engine: a copy-on-write B+tree in one file, and MVCC on top of it.

#[cfg(not(target_pointer_width = "64"))]
compile_error!("Graven needs a 64-bit target, because it maps its whole database into the address space");

mod btree;
mod deprecated;
mod error;
mod file;
mod limits;
mod maintenance;
mod memory;
mod mmap;
mod mvcc;
#[cfg(any(test, feature = "testing"))]
mod page_counts;
mod schema;
mod short_bytes;
#[cfg(test)]
mod tests;

#[cfg(test)]
extern crate self as engine;

pub use btree::{BucketReport, Finding, Holes, Report, ScrubCursor, ScrubProgress};
#[doc(hidden)]
pub use btree::{NotCached, WarmUp};
pub use deprecated::*;
pub use error::Error;
pub use file::{File, OsFile};
pub use maintenance::{
    AutoDefragment, BackgroundWriteOutcome, BackgroundWriter, CheckpointPolicy, DefragmentFinished,
    DefragmentStarted, Maintainer, MaintenanceInput, MaintenanceOutput, MemoryPressure, Pacer,
    READ_AHEAD_BYTES, SliceKind, TimedSlice, VERIFICATION_LIFETIME, WriterEvent,
};
pub use memory::process_memory;
pub use mmap::{ForkDetector, Map, remaining_stack_bytes, try_mincore};
#[cfg(feature = "testing")]
#[doc(hidden)]
pub use mvcc::testing;
pub use mvcc::{
    Applied, BackgroundWrite, BackgroundWriteDone, Change, ChangeKind, ChangeRef, Changes, Checkpoint,
    CheckpointBacklog, CheckpointDone, CompactError, Compression, Contents, Defragment, End, EtcdRecord,
    ExportedRecords, ExtentWrite, ExtentWriteDone, FinishedWrite, HashKv, HashProgress, HashWalk, Head,
    HeldView, History, Inspection, Item, KeyRange, KeySizes, KeyValueRef, KeyValues, MAX_PUT_BYTES, MetaPage,
    Observer, OpenInfo, Options, Range, ReadAhead, Reader, Revision, RevisionError, Sizes, Slice, Store,
    StoreEvent, StoredChange, StoredRecord, SystemBucket, View, Write, applied, audit, check, inspect,
};
#[doc(hidden)]
pub use mvcc::{DeferredChanges, FoundKey, ImportError, StoredForm, StoredImport, WriteHints};
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub use page_counts::{PageCounts, count_pages};
