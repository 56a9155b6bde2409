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
//!
//! # Concurrent writes
//!
//! The writer may write to the gap and the checksum field of a leaf while other threads read it (`patches`,
//! `extension`). So a [`Page`] has no method that returns all bytes. Its methods read only the slices that `parts` and
//! `patches` give them, whatever their arguments are.

pub(super) mod build;
pub(super) mod cell;
pub(super) mod edit;
pub(super) mod extension;
pub(super) mod header;
mod parts;
pub(super) mod patches;
mod reference;
pub(super) mod run;
mod search;
mod validate;

use std::fmt;
use std::ops::Range;

use crate::limits::PAGE_BYTES;
use crate::mmap::{FilePage, LINE_BYTES, PageBytes};

pub(crate) use cell::{Value, ValueWord};
pub(crate) use header::{HeaderOffset, Shape};
pub(crate) use parts::Page;
pub(crate) use patches::NEWEST_EPOCH;
pub(crate) use reference::{ArenaRun, Child, ExpectedPage, FileRun, PageRef, Root, Roots, RunRef};
pub(crate) use validate::{validate, validate_header};

// Little-endian numbers in a slice of bytes. Each function panics if the number does not lie in the slice.

#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("four bytes"))
}

#[inline]
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("eight bytes"))
}

/// Writes an offset, a length or a count within one page.
#[inline]
pub(crate) fn put_u16(bytes: &mut [u8], at: usize, number: usize) {
    let number = u16::try_from(number).expect("offsets in a page fit 16 bits");
    bytes[at..at + 2].copy_from_slice(&number.to_le_bytes());
}

#[inline]
pub(crate) fn put_u32(bytes: &mut [u8], at: usize, number: u32) {
    bytes[at..at + 4].copy_from_slice(&number.to_le_bytes());
}

#[inline]
pub(crate) fn put_u64(bytes: &mut [u8], at: usize, number: u64) {
    bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
}

// The checksum with which every leaf, branch, run and page of the free map begins.

const CHECKSUM_OFFSET: usize = 0;
/// The checksum covers all bytes from here on.
const COVERED_OFFSET: usize = CHECKSUM_OFFSET + size_of::<u32>();
/// The seed is this number combined with the page's own, so that a page is valid only at the place where it was
/// written.
const SEED: u32 = u32::from_be_bytes(*b"grvn");

/// The CRC-32 of a page or run in the file. The reference to the page repeats it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checksum(pub(crate) u32);

impl Checksum {
    /// Computes the checksum of a page, or of all pages of a run, that begins at `page`.
    pub(crate) fn of(bytes: &[u8], page: FilePage) -> Checksum {
        Checksum(SEED ^ page.0).continued(&bytes[COVERED_OFFSET..])
    }

    /// The checksum of the same bytes, followed by `more`.
    pub(crate) fn continued(self, more: &[u8]) -> Checksum {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(more);
        Checksum(hasher.finalize())
    }

    /// Reads the checksum that a page or run stores.
    #[inline]
    pub(crate) fn stored_in(bytes: &[u8]) -> Checksum {
        Checksum(u32_at(bytes, CHECKSUM_OFFSET))
    }

    pub(crate) fn store_in(self, bytes: &mut [u8]) {
        put_u32(bytes, CHECKSUM_OFFSET, self.0);
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

const LINES_PER_PAGE: usize = PAGE_BYTES / LINE_BYTES;
const _: () = assert!(LINES_PER_PAGE == u64::BITS as usize);

/// One bit for each cache line of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lines(u64);

impl Lines {
    pub(crate) const NONE: Lines = Lines(0);
    pub(crate) const ALL: Lines = Lines(u64::MAX);

    /// The lines of a range of bytes, which is not empty.
    #[inline]
    pub(crate) fn of(bytes: Range<usize>) -> Lines {
        let first = bytes.start / LINE_BYTES;
        let last = (bytes.end - 1) / LINE_BYTES;
        let from_first = u64::MAX << first;
        let up_to_last = u64::MAX >> (LINES_PER_PAGE - 1 - last);
        Lines(from_first & up_to_last)
    }

    /// Adds the lines of a range of bytes, which is not empty.
    #[inline]
    pub(crate) fn with(self, bytes: Range<usize>) -> Lines {
        self.union(Lines::of(bytes))
    }

    #[inline]
    pub(crate) fn union(self, other: Lines) -> Lines {
        Lines(self.0 | other.0)
    }

    /// The offset of each line, in ascending order.
    #[inline]
    pub(crate) fn offsets(self) -> impl Iterator<Item = usize> {
        let mut remaining = self.0;
        std::iter::from_fn(move || {
            if remaining == 0 {
                return None;
            }
            let line = remaining.trailing_zeros() as usize;
            // This clears the lowest set bit.
            remaining &= remaining - 1;
            Some(line * LINE_BYTES)
        })
    }

    /// Copies only these lines.
    #[inline]
    pub(crate) fn copy(self, from: &PageBytes, to: &mut PageBytes) {
        #[cfg(test)]
        crate::tests::on_copy(self.0.count_ones() as usize * LINE_BYTES);
        if self == Lines::ALL {
            to.copy_from_slice(from);
            return;
        }
        for at in self.offsets() {
            to[at..at + LINE_BYTES].copy_from_slice(&from[at..at + LINE_BYTES]);
        }
    }
}
