//! The storage engine: a copy-on-write B+tree in one file, and MVCC on top of it.

mod btree;
mod error;
mod file;
mod limits;
mod mmap;
mod mvcc;
mod planted;
#[cfg(test)]
mod proof;
mod schema;
mod upkeep;

#[cfg(test)]
extern crate self as engine;

pub use btree::{BucketReport, Finding, Holes, Report, ScrubCursor, ScrubProgress};
pub use error::Error;
pub use file::{File, OsFile};
pub use mmap::Map;
pub use mvcc::{
    Applied, Change, ChangeKind, Changes, Checkpoint, CheckpointDone, CompactError, Contents, Defragment,
    End, EtcdRecord, EtcdRecords, Extents, ExtentsDone, Finished, HashKv, HashProgress, HashWalk, Head,
    HeldView, History, Inspection, Item, KeyRange, MAX_PUT_BYTES, MetaPage, Observed, Observer, Opened,
    Options, Pressure, Range, ReadAhead, Reader, Revision, RevisionError, Sizes, Slice, Store, StoredChange,
    SystemBucket, View, Write, Writing, Written, applied, audit, check, inspect,
};
pub use upkeep::{
    AutoDefragment, CheckpointPolicy, Defragmented, Defragmenting, Given, Keeper, Load, Pace, Taken, Timed,
    Told, Turn, WARM_BYTES, Work, Writer,
};
