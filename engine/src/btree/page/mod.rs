//! The bytes of leaves, branches and large values: their layout, and how they are read and written.
//!
//! A leaf or branch has a *header* (`header`), the *common prefix* of all its keys, an array of *cell pointers* in key
//! order, and the *cells* in any order (`cell`). The pointers grow from the start of the page, and the cells from its
//! end. The free bytes between them are the *gap*.
//!
//! ```text
//!   | header | common prefix | pointers ->     gap     <- cells |
//! ```
//!
//! A cell of a branch refers to a child, and a cell of a leaf may refer to a large value (`reference`, `run`). Numbers
//! are little endian. In the arena, the gap of a leaf may hold newer values of its entries (`patches`).
//!
//! Worked example: a leaf of bucket 0 with `pod-a` = `1` and `pod-b` = `22`, both live. The common prefix is `pod-`,
//! and the *suffixes* are `a` and `b`:
//!
//! ```text
//!    0  checksum . . . | 01 00 00 00 | generation . . . . . . .     kind 1, bucket 0, level 0
//!   16  02 00 | 04 00 | f3 0f | 00 00                               2 cells, common prefix 4, cells from 4083
//!   24  70 6f 64 2d                                                 "pod-"
//!   28  fa 0f 00 00 00 61 | f3 0f 00 00 00 62                       cells at 4090 and 4083, key prefixes "a", "b"
//! 4083  01 00 | 02 00 | 62 | 32 32                                  suffix 1, value 2: "b" "22"
//! 4090  01 00 | 01 00 | 61 | 31                                     suffix 1, value 1: "a" "1"
//! ```

pub(super) mod build;
pub(super) mod bytes;
pub(super) mod cell;
mod checksum;
pub(super) mod edit;
pub(super) mod header;
mod lines;
mod numeric_keys;
pub(super) mod patches;
mod reference;
pub(super) mod run;
mod search;
mod validate;

use std::ops::Range;

use crate::limits::PAGE_BYTES;
use crate::mmap::{PageBytes, SharedPage};

pub(crate) use cell::{Value, ValueWord};
pub(crate) use checksum::Checksum;
pub(crate) use header::{HeaderOffset, Shape};
pub(crate) use lines::Lines;
pub(crate) use patches::NEWEST_EPOCH;
pub(crate) use reference::{ArenaRun, Child, ExpectedPage, FileRun, PageRef, Root, Roots, RunRef};
pub(crate) use validate::validate;

/// A leaf or branch with a valid structure: built in memory, or validated after its checksum.
///
/// A mapped page can become corrupt after that. So no method panics: a field that reaches beyond the page reads as
/// zeros, and a key or value that reaches beyond it is empty.
#[derive(Clone, Copy)]
pub(crate) struct Page<'a> {
    bytes: SharedPage<'a>,
    version: Version,
}

/// Which contents of a leaf in the arena are meant: the offset of a header, and above its bits the newest epoch whose
/// patches count. That is zero if the page has no patches. With one word for both, a [`Page`] fits in two registers.
#[derive(Clone, Copy)]
struct Version(u64);

impl Version {
    const EPOCH_SHIFT: u32 = PAGE_BYTES.ilog2();

    #[inline(always)]
    fn new(header: HeaderOffset, epoch: u64) -> Version {
        Version(epoch << Version::EPOCH_SHIFT | header.get() as u64)
    }

    #[inline(always)]
    fn epoch(self) -> u64 {
        self.0 >> Version::EPOCH_SHIFT
    }
}

impl<'a> Page<'a> {
    /// A page that has its header at the start, and no patches.
    #[inline]
    pub(crate) fn new(bytes: &'a PageBytes) -> Self {
        Page { bytes: SharedPage::of(bytes), version: Version::new(HeaderOffset::START, 0) }
    }

    /// A page of the arena, as the view of `epoch` contains it.
    #[inline]
    pub(crate) fn in_arena(bytes: SharedPage<'a>, header: HeaderOffset, epoch: u64) -> Self {
        let has_patches = patches::lowest_patch(bytes, header).is_some();
        Page { bytes, version: Version::new(header, if has_patches { epoch } else { 0 }) }
    }

    #[inline(always)]
    pub(crate) fn header(self) -> HeaderOffset {
        HeaderOffset::from_low_bits(self.version.0)
    }

    /// Whether the leaf had patches when it was visited.
    #[inline(always)]
    pub(crate) fn has_patches(self) -> bool {
        self.version.epoch() != 0
    }

    /// All bytes. Only the writer's thread may call this for a leaf in the arena, because the writer may change that.
    pub(crate) fn bytes(self) -> &'a PageBytes {
        self.slice(0, PAGE_BYTES).first_chunk().expect("the slice is one page long")
    }

    #[inline(always)]
    pub(super) fn slice(self, at: usize, len: usize) -> &'a [u8] {
        self.bytes.get(at, len).unwrap_or_default()
    }

    #[inline(always)]
    pub(super) fn prefetch(self, bytes: Range<usize>) {
        self.bytes.prefetch(bytes);
    }

    #[inline(always)]
    pub(super) fn prefetch_line(self, at: usize) {
        self.bytes.prefetch(at..at + 1);
    }

    #[inline(always)]
    fn field<const N: usize>(self, at: usize) -> [u8; N] {
        self.slice(at, N).first_chunk().copied().unwrap_or([0; N])
    }

    #[inline(always)]
    fn u16(self, at: usize) -> u16 {
        u16::from_le_bytes(self.field(at))
    }
}
