//! References from a branch to its children, from a leaf to its large values, and from a state to its roots.
//!
//! | reference | offset | bytes | to the file | to the arena |
//! |---|---|---|---|---|
//! | child | 0 | 4 | page | slot, with the top bit set |
//! | | 4 | 4 | checksum of that page | offset of the header in that slot |
//! | | 8 | 8 | live entries in the subtree | the same |
//! | span | 0 | 4 | first page | first slot, with the top bit set |
//! | | 4 | 4 | length of the value | the same |
//! | | 8 | 4 | checksum of the span | zero |
//!
//! Only a page in the arena refers to the arena. But a mapped page can become corrupt, and then have the top bit set in
//! a reference. So a reference counts as one to the arena only if its other field agrees. Otherwise it is a reference
//! to a page beyond the end of the file, and following it is an error.

use super::{Checksum, HeaderOffset, Shape, put_u32, put_u64, span, u32_at};
use crate::limits::MAX_PAGES;
use crate::mmap::{ArenaSlot, FilePage, PageRange, SlotRange};
use crate::schema::{BUCKETS, Bucket};

/// The bit that marks a stored number as a slot.
const IN_ARENA: u32 = 1 << 31;
const _: () = assert!(IN_ARENA as u64 == MAX_PAGES);

const NUMBER_OFFSET: usize = 0;

const CHECKSUM_OR_HEADER_OFFSET: usize = 4;
pub(crate) const PAGE_REF_BYTES: usize = 8;
pub(super) const CHILD_COUNT_OFFSET: usize = PAGE_REF_BYTES;
pub(super) const CHILD_BYTES: usize = 16;

const SPAN_LEN_OFFSET: usize = 4;
const SPAN_CHECKSUM_OFFSET: usize = 8;
pub(super) const SPAN_REF_BYTES: usize = 12;

/// Where a leaf or branch is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageRef {
    File { page: FilePage, checksum: Checksum },
    Arena { slot: ArenaSlot, header: HeaderOffset },
}

impl PageRef {
    /// A page in the arena that has its header at the start, as every page does that is not an extended leaf.
    #[inline]
    pub(crate) fn in_arena(slot: ArenaSlot) -> PageRef {
        PageRef::Arena { slot, header: HeaderOffset::START }
    }

    /// `None` for a page in the file.
    #[inline]
    pub(crate) fn slot(self) -> Option<ArenaSlot> {
        match self {
            PageRef::File { .. } => None,
            PageRef::Arena { slot, .. } => Some(slot),
        }
    }

    /// `None` for a page in the arena.
    #[inline]
    pub(crate) fn file_page(self) -> Option<FilePage> {
        match self {
            PageRef::File { page, .. } => Some(page),
            PageRef::Arena { .. } => None,
        }
    }

    #[inline]
    pub(crate) fn header(self) -> HeaderOffset {
        match self {
            PageRef::File { .. } => HeaderOffset::START,
            PageRef::Arena { header, .. } => header,
        }
    }

    /// The first field of the stored form.
    #[inline]
    pub(crate) fn stored_number(self) -> u32 {
        match self {
            PageRef::File { page, .. } => page.0,
            PageRef::Arena { slot, .. } => slot.0 | IN_ARENA,
        }
    }

    /// Whether the file may contain this reference.
    pub(crate) fn is_valid_in_file(self) -> bool {
        is_valid_in_file(self.stored_number())
    }

    #[inline(always)]
    pub(crate) fn decode(bytes: [u8; PAGE_REF_BYTES]) -> PageRef {
        let number = u32_at(&bytes, NUMBER_OFFSET);
        let checksum_or_header = u32_at(&bytes, CHECKSUM_OR_HEADER_OFFSET);
        if number & IN_ARENA != 0
            && let Some(header) = HeaderOffset::new(checksum_or_header as usize)
        {
            return PageRef::Arena { slot: ArenaSlot(number & !IN_ARENA), header };
        }
        PageRef::File { page: FilePage(number), checksum: Checksum(checksum_or_header) }
    }

    #[inline]
    pub(crate) fn encode(self) -> [u8; PAGE_REF_BYTES] {
        let checksum_or_header = match self {
            PageRef::File { checksum, .. } => checksum.0,
            PageRef::Arena { header, .. } => header.get() as u32,
        };
        let mut bytes = [0; PAGE_REF_BYTES];
        put_u32(&mut bytes, NUMBER_OFFSET, self.stored_number());
        put_u32(&mut bytes, CHECKSUM_OR_HEADER_OFFSET, checksum_or_header);
        bytes
    }
}

/// Zero stands for no page.
fn is_valid_in_file(stored_number: u32) -> bool {
    stored_number != 0 && stored_number & IN_ARENA == 0
}

/// A reference with the shape that its page must have, and the state in which it is followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExpectedPage {
    pub(crate) page: PageRef,
    pub(crate) shape: Shape,
    /// The epoch of the view, which decides which `patches` of a leaf in the arena count.
    pub(crate) epoch: u64,
}

// A descent passes one of these for each level, and each publish copies all roots.
const _: () = assert!(size_of::<ExpectedPage>() <= 24 && size_of::<Root>() <= 24);

/// What a branch stores about a child, besides its separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Child {
    pub(crate) page: PageRef,
    /// Live entries in the child's subtree.
    pub(crate) count: u64,
}

impl Child {
    pub(crate) fn encode(self) -> [u8; CHILD_BYTES] {
        let mut bytes = [0; CHILD_BYTES];
        bytes[..PAGE_REF_BYTES].copy_from_slice(&self.page.encode());
        put_u64(&mut bytes, CHILD_COUNT_OFFSET, self.count);
        bytes
    }
}

/// What a state stores about the tree of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Root {
    /// `None` if the bucket is empty.
    pub(crate) page: Option<PageRef>,
    pub(crate) level: u8,
    /// Live entries of the bucket.
    pub(crate) count: u64,
}

/// By bucket.
pub(crate) type Roots = [Root; BUCKETS];

impl Root {
    pub(crate) const EMPTY: Root = Root { page: None, level: 0, count: 0 };

    /// `None` if the bucket is empty.
    #[inline]
    pub(crate) fn expected(self, bucket: Bucket, epoch: u64) -> Option<ExpectedPage> {
        Some(ExpectedPage { page: self.page?, shape: Shape::new(bucket, self.level), epoch })
    }
}

/// Where a large value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpanRef {
    File(FileSpan),
    Arena(ArenaSpan),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileSpan {
    pub(crate) first: FilePage,
    /// The length of the value in bytes.
    pub(crate) len: u32,
    pub(crate) checksum: Checksum,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArenaSpan {
    pub(crate) first: ArenaSlot,
    /// The length of the value in bytes.
    pub(crate) len: u32,
}

impl FileSpan {
    #[inline]
    pub(crate) fn range(self) -> PageRange {
        PageRange::new(self.first, span::pages_for(self.len as usize))
    }
}

impl ArenaSpan {
    #[inline]
    pub(crate) fn slots(self) -> SlotRange {
        SlotRange::new(self.first, span::pages_for(self.len as usize))
    }
}

impl SpanRef {
    /// The length of the value in bytes.
    #[inline]
    pub(crate) fn len(self) -> usize {
        match self {
            SpanRef::File(span) => span.len as usize,
            SpanRef::Arena(span) => span.len as usize,
        }
    }

    #[inline]
    pub(crate) fn pages(self) -> u32 {
        span::pages_for(self.len())
    }

    /// The first field of the stored form.
    #[inline]
    pub(crate) fn stored_number(self) -> u32 {
        match self {
            SpanRef::File(span) => span.first.0,
            SpanRef::Arena(span) => span.first.0 | IN_ARENA,
        }
    }

    /// Whether the file may contain this reference.
    pub(super) fn is_valid_in_file(self) -> bool {
        is_valid_in_file(self.stored_number())
    }

    #[inline(always)]
    pub(super) fn decode(bytes: [u8; SPAN_REF_BYTES]) -> SpanRef {
        let number = u32_at(&bytes, NUMBER_OFFSET);
        let len = u32_at(&bytes, SPAN_LEN_OFFSET);
        let checksum = u32_at(&bytes, SPAN_CHECKSUM_OFFSET);
        if number & IN_ARENA != 0 && checksum == 0 {
            return SpanRef::Arena(ArenaSpan { first: ArenaSlot(number & !IN_ARENA), len });
        }
        SpanRef::File(FileSpan { first: FilePage(number), len, checksum: Checksum(checksum) })
    }

    pub(crate) fn encode(self) -> [u8; SPAN_REF_BYTES] {
        let mut bytes = [0; SPAN_REF_BYTES];
        put_u32(&mut bytes, NUMBER_OFFSET, self.stored_number());
        put_u32(&mut bytes, SPAN_LEN_OFFSET, self.len() as u32);
        if let SpanRef::File(span) = self {
            put_u32(&mut bytes, SPAN_CHECKSUM_OFFSET, span.checksum.0);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKSUM: Checksum = Checksum(0x0403_0201);

    #[test]
    fn references_have_the_documented_bytes() {
        let header = HeaderOffset::new(0x140).unwrap();
        for (reference, bytes) in [
            (PageRef::File { page: FilePage(7), checksum: CHECKSUM }, [7, 0, 0, 0, 1, 2, 3, 4]),
            (PageRef::Arena { slot: ArenaSlot(7), header }, [7, 0, 0, 0x80, 0x40, 1, 0, 0]),
        ] {
            assert_eq!(reference.encode(), bytes);
            assert_eq!(PageRef::decode(bytes), reference);
        }

        let in_file = SpanRef::File(FileSpan { first: FilePage(7), len: 9, checksum: CHECKSUM });
        let in_arena = SpanRef::Arena(ArenaSpan { first: ArenaSlot(7), len: 9 });
        for (reference, bytes) in [
            (in_file, [7, 0, 0, 0, 9, 0, 0, 0, 1, 2, 3, 4]),
            (in_arena, [7, 0, 0, 0x80, 9, 0, 0, 0, 0, 0, 0, 0]),
        ] {
            assert_eq!(reference.encode(), bytes);
            assert_eq!(SpanRef::decode(bytes), reference);
        }
    }

    #[test]
    fn a_flipped_top_bit_does_not_lead_into_the_arena() {
        let beyond = FilePage(7 | IN_ARENA);
        let child = PageRef::decode([7, 0, 0, 0x80, 1, 2, 3, 4]);
        assert_eq!(child, PageRef::File { page: beyond, checksum: CHECKSUM });
        let span = SpanRef::decode([7, 0, 0, 0x80, 9, 0, 0, 0, 1, 2, 3, 4]);
        assert_eq!(span, SpanRef::File(FileSpan { first: beyond, len: 9, checksum: CHECKSUM }));
        assert!(!child.is_valid_in_file() && !span.is_valid_in_file());
    }
}
