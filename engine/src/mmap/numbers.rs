//! The numbers that identify a page: [`FilePage`] in the file, and [`ArenaSlot`] in the arena.
//!
//! A number of pages is a plain integer. Adding one to a page number gives a page number of the same type, and the
//! difference of two page numbers is a number of pages.

use std::fmt;
use std::ops::{Add, Sub};

use crate::limits::PAGE_BYTES;

/// The number of a page in the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FilePage(pub(crate) u32);

/// The place of a page in the arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ArenaSlot(pub(crate) u32);

impl FilePage {
    /// The offset of the page in the file, in bytes.
    #[inline]
    pub(crate) fn offset(self) -> u64 {
        u64::from(self.0) * PAGE_BYTES as u64
    }
}

/// Errors and reports name a page by a plain number.
impl From<FilePage> for u64 {
    #[inline]
    fn from(page: FilePage) -> u64 {
        page.0.into()
    }
}

impl ArenaSlot {
    /// The offset of the slot in the arena, in bytes.
    #[inline]
    pub(super) fn offset(self) -> usize {
        self.index() * PAGE_BYTES
    }
}

/// Either kind of page number, for the structures that serve both the file and the arena.
pub(crate) trait PageNumber: Copy + fmt::Display {
    /// The index in a table that has an element for each page.
    fn index(self) -> usize;
    /// The inverse of [`PageNumber::index`]. The index must fit into 32 bits.
    fn from_index(index: usize) -> Self;
}

macro_rules! page_number {
    ($name:ident) => {
        impl PageNumber for $name {
            #[inline]
            fn index(self) -> usize {
                self.0 as usize
            }

            #[inline]
            fn from_index(index: usize) -> $name {
                $name(index as u32)
            }
        }

        impl Add<u32> for $name {
            type Output = $name;

            #[inline]
            fn add(self, pages: u32) -> $name {
                $name(self.0 + pages)
            }
        }

        impl Sub for $name {
            type Output = u32;

            #[inline]
            fn sub(self, earlier: $name) -> u32 {
                self.0 - earlier.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

page_number!(FilePage);
page_number!(ArenaSlot);

/// Consecutive pages. They are in the file, unless the type says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PageRange<N = FilePage> {
    pub(crate) first: N,
    pub(crate) pages: u32,
}

/// Consecutive slots of the arena.
pub(crate) type SlotRange = PageRange<ArenaSlot>;

impl<N: PageNumber> PageRange<N> {
    #[inline]
    pub(crate) fn new(first: N, pages: u32) -> Self {
        PageRange { first, pages }
    }

    #[inline]
    pub(crate) fn single(page: N) -> Self {
        PageRange::new(page, 1)
    }

    /// The pages from the length `from` of a file or an arena to its length `to`.
    pub(crate) fn between(from: u64, to: u64) -> Self {
        PageRange::new(N::from_index(from as usize), (to - from) as u32)
    }

    /// The length in pages of a file or an arena that ends with this range. It has 64 bits, so that a range from a
    /// corrupt page cannot overflow it.
    #[inline]
    pub(crate) fn end(self) -> u64 {
        self.first.index() as u64 + u64::from(self.pages)
    }

    #[inline]
    pub(crate) fn bytes(self) -> usize {
        self.pages as usize * PAGE_BYTES
    }

    /// The [`PageNumber::index`] of each page.
    #[inline]
    pub(crate) fn indexes(self) -> std::ops::Range<usize> {
        self.first.index()..self.first.index() + self.pages as usize
    }

    #[inline]
    pub(crate) fn iter(self) -> impl Iterator<Item = N> {
        self.indexes().map(N::from_index)
    }
}

impl PageRange {
    /// The offset of the first page in the file, in bytes.
    #[inline]
    pub(crate) fn offset(self) -> u64 {
        self.first.offset()
    }
}
