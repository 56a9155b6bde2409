//! A copy-on-write B+tree in one file, with one writer and readers that never block. `engine/DESIGN.md` introduces it.

mod address_space;
mod balance;
mod cache;
mod check;
mod checkpoint;
mod locked_file;
mod page;
mod pager;
mod path;
mod pinned_file;
mod published_leaf;
mod scrub;
mod search;
mod sizes;
mod space;
mod tail;
#[cfg(test)]
mod tests;
mod tree;
mod verified;
mod view_expiry;
mod working_state;
mod write;

pub(crate) use cache::read_ahead::DefragmentReadAhead;
pub use cache::read_mode::NotCached;
pub(crate) use cache::read_mode::{Misses, OnMiss, ReadContext, ReadMode};
pub use cache::warm_up::WarmUp;
#[cfg(test)]
pub(crate) use check::check;
pub(crate) use check::check_with;
pub use check::{BucketReport, Finding, Holes, Report};
pub use checkpoint::chunk_writer::WriteSettings;
pub(crate) use checkpoint::early_write::{EarlyWrite, EarlyWriteDone};
pub(crate) use checkpoint::meta::{
    Meta, decode_both as decode_meta_pages, mapped_bytes, newest as newest_meta,
};
pub(crate) use checkpoint::{Checkpoint, CheckpointDone};
pub(crate) use page::{Page, SpanRef, Value};
pub(crate) use pager::Pager;
pub(crate) use pager::read::{PageChecksum, VALUE_OFFSET, page_checksums};
pub use pinned_file::PinnedFile;
pub use scrub::{ScrubCursor, ScrubProgress};
pub(crate) use search::cached_positions::{CachedPositions, MissingLeaves};
pub(crate) use search::copying_cursor::CopyingCursor;
pub(crate) use search::cursor::{Cursor, Direction, Skip};
pub(crate) use search::descent::Descent;
pub(crate) use search::read::{BucketView, Floor, ReadTxn};
pub(crate) use search::span_table::ValidSpans;
pub use space::defragment::Defragment;
pub(crate) use space::disk_state::{DiskState, EXTENT_PAGES};
pub use space::disk_state::{FileGrowth, Room};
pub use space::erasure::{Zeroing, ZeroingDone};
pub(crate) use space::lent_pages::{IoBuffer, NewValue, ValueWriter, pages_of};
pub(crate) use tail::OpenBytes;
pub(crate) use tree::Tree;
pub(crate) use verified::Trust;
pub use view_expiry::{ExpiryCause, ViewPriority};

use crate::limits::USER_META_BYTES;

/// Opaque bytes of the tree's user, which become durable together with the data.
pub(crate) type UserMeta = [u8; USER_META_BYTES];

/// What an entry adds to [`BucketView::count`].
///
/// In the bucket `keys`, an entry may *shadow* a key of the sorted base. The high half of a count has those entries, and
/// the low half the live ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Weight {
    /// Counts 1.
    Live,
    /// Counts 0.
    Dead,
    /// Live, and it shadows a key.
    Replacing,
    /// Dead, and it shadows a key.
    Hiding,
}

impl Weight {
    const SHADOW_SHIFT: u32 = 32;

    /// The live entries and the shadowing ones in a count.
    pub(crate) fn split(count: u64) -> (u64, u64) {
        (count % (1 << Weight::SHADOW_SHIFT), count >> Weight::SHADOW_SHIFT)
    }

    #[inline]
    fn count(self) -> i64 {
        match self {
            Weight::Live => 1,
            Weight::Dead => 0,
            Weight::Replacing => (1 << Weight::SHADOW_SHIFT) + 1,
            Weight::Hiding => 1 << Weight::SHADOW_SHIFT,
        }
    }
}

/// Options of a store.
#[derive(Clone, Debug)]
pub struct Options {
    /// The most address space for the file, in bytes; the file cannot grow beyond.
    pub reserve_bytes: u64,
    /// The minimum growth step of the file, in bytes. A larger file grows by a sixteenth of its length.
    pub grow_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Options { reserve_bytes: 256 << 30, grow_bytes: 1 << 20 }
    }
}
