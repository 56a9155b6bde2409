//! The header of a leaf, a branch or a page of the free map.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | checksum of the rest of the page |
//! | 4 | 1 | kind: 1 leaf, 2 branch, 3 free map |
//! | 5 | 1 | bucket |
//! | 6 | 1 | level: 0 for a leaf, else one more than its children's |
//! | 7 | 1 | zero |
//! | 8 | 8 | generation of the checkpoint that wrote the page |
//! | 16 | 2 | number of cells |
//! | 18 | 2 | length of the common prefix |
//! | 20 | 2 | offset of the cell area, which reaches to the end of the page |
//! | 22 | 2 | unused bytes in the cell area |
//!
//! The getters are methods of [`Page`]. The setters take bytes that begin with the header.

use super::parts::field;
use super::{COVERED_OFFSET, Checksum, Page, put_u16, put_u64};
use crate::limits::{MAX_PAGES, PAGE_BYTES};
use crate::mmap::{FilePage, LINE_BYTES, PageBytes};
use crate::schema::Bucket;

const KIND_OFFSET: usize = 4;
const BUCKET_OFFSET: usize = 5;
const LEVEL_OFFSET: usize = 6;
const GENERATION_OFFSET: usize = 8;
const LEN_OFFSET: usize = 16;
const COMMON_PREFIX_LEN_OFFSET: usize = 18;
const CELLS_START_OFFSET: usize = 20;
const UNUSED_BYTES_OFFSET: usize = 22;
pub(crate) const HEADER_BYTES: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Leaf = 1,
    Branch = 2,
    FreeMap = 3,
}

/// The header fields that say where in the trees a page belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) bucket: Bucket,
    pub(crate) level: u8,
}

impl Shape {
    #[inline]
    pub(crate) fn new(bucket: Bucket, level: u8) -> Shape {
        Shape { bucket, level }
    }

    #[inline]
    pub(crate) fn kind(self) -> Kind {
        if self.level == 0 { Kind::Leaf } else { Kind::Branch }
    }

    /// The index of the first cell that has a key. The first separator of a branch is empty.
    #[inline]
    pub(crate) fn first_key_index(self) -> usize {
        if self.level == 0 { 0 } else { 1 }
    }
}

/// Where in its page a header begins, with the common prefix and the cell pointers after it. It is a multiple of a
/// cache line, and 0 except in an extended leaf (`btree::published_leaf`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeaderOffset(u16);

impl HeaderOffset {
    pub(crate) const START: HeaderOffset = HeaderOffset(0);
    /// The bits that an offset can have.
    const BITS: usize = PAGE_BYTES - LINE_BYTES;

    /// `None` if no header can begin at this offset.
    #[inline(always)]
    pub(crate) fn new(offset: usize) -> Option<HeaderOffset> {
        if offset & !HeaderOffset::BITS == 0 { Some(HeaderOffset(offset as u16)) } else { None }
    }

    #[inline(always)]
    pub(super) fn from_low_bits(word: u64) -> HeaderOffset {
        HeaderOffset((word as usize & HeaderOffset::BITS) as u16)
    }

    #[inline(always)]
    pub(crate) fn get(self) -> usize {
        // The mask changes nothing, but lets the compiler omit the bounds checks of the header's fields.
        usize::from(self.0) & HeaderOffset::BITS
    }
}

impl Page<'_> {
    #[inline(always)]
    fn header_field<const N: usize>(self, at: usize) -> [u8; N] {
        field(self.header_bytes(), at - COVERED_OFFSET)
    }

    #[inline(always)]
    fn header_u16(self, at: usize) -> usize {
        usize::from(u16::from_le_bytes(self.header_field(at)))
    }

    /// The stored byte, which in a corrupt page may be no [`Kind`].
    #[inline]
    pub(crate) fn kind_byte(self) -> u8 {
        u8::from_le_bytes(self.header_field(KIND_OFFSET))
    }

    #[inline]
    pub(crate) fn has_kind(self, kind: Kind) -> bool {
        self.kind_byte() == kind as u8
    }

    #[inline]
    pub(crate) fn is_leaf(self) -> bool {
        self.has_kind(Kind::Leaf)
    }

    #[inline]
    pub(crate) fn bucket(self) -> Bucket {
        Bucket(u8::from_le_bytes(self.header_field(BUCKET_OFFSET)))
    }

    #[inline]
    pub(crate) fn level(self) -> u8 {
        u8::from_le_bytes(self.header_field(LEVEL_OFFSET))
    }

    #[inline]
    pub(crate) fn shape(self) -> Shape {
        Shape::new(self.bucket(), self.level())
    }

    pub(crate) fn generation(self) -> u64 {
        u64::from_le_bytes(self.header_field(GENERATION_OFFSET))
    }

    /// The number of cells: the entries of a leaf, or the children of a branch.
    #[inline]
    pub(crate) fn len(self) -> usize {
        self.header_u16(LEN_OFFSET)
    }

    #[inline]
    pub(crate) fn common_prefix_len(self) -> usize {
        self.header_u16(COMMON_PREFIX_LEN_OFFSET)
    }

    /// The offset at which the cell area begins.
    #[inline]
    pub(crate) fn cells_start(self) -> usize {
        self.header_u16(CELLS_START_OFFSET)
    }

    /// The bytes in the cell area that removed cells have left.
    #[inline]
    pub(crate) fn unused_bytes(self) -> usize {
        self.header_u16(UNUSED_BYTES_OFFSET)
    }
}

pub(crate) fn set_kind_and_shape(header: &mut [u8], kind: Kind, shape: Shape) {
    header[KIND_OFFSET] = kind as u8;
    header[BUCKET_OFFSET] = shape.bucket.0;
    header[LEVEL_OFFSET] = shape.level;
}

#[inline]
pub(crate) fn set_len(header: &mut [u8], len: usize) {
    put_u16(header, LEN_OFFSET, len);
}

#[inline]
pub(crate) fn set_common_prefix_len(header: &mut [u8], len: usize) {
    put_u16(header, COMMON_PREFIX_LEN_OFFSET, len);
}

#[inline]
pub(crate) fn set_cells_start(header: &mut [u8], offset: usize) {
    put_u16(header, CELLS_START_OFFSET, offset);
}

#[inline]
pub(crate) fn set_unused_bytes(header: &mut [u8], bytes: usize) {
    put_u16(header, UNUSED_BYTES_OFFSET, bytes);
}

/// Sets the generation and the checksum of a page that is about to be written to `page`. Returns the checksum.
pub(crate) fn set_generation_and_checksum(
    bytes: &mut PageBytes,
    page: FilePage,
    generation: u64,
) -> Checksum {
    assert!(u64::from(page) < MAX_PAGES, "page numbers have 31 bits");
    // The checksum covers the generation, so it comes last.
    put_u64(bytes, GENERATION_OFFSET, generation);
    let checksum = Checksum::of(bytes, page);
    checksum.store_in(bytes);
    checksum
}
