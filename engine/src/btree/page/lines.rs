//! Sets of the cache lines of a page.

use std::ops::Range;

use crate::limits::PAGE_BYTES;
use crate::mmap::{LINE_BYTES, PageBytes};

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
