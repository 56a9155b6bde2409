//! Page headers, elements and the entries of buckets.

use std::ops::RangeInclusive;

use crate::bolt::Error;

/// The page size that the writer uses.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Pages 0 and 1.
pub(crate) const META_PAGES: u64 = 2;
pub(crate) const HEADER_BYTES: usize = 16;
/// An element of a leaf or branch, without its key and value.
pub(crate) const ELEMENT_BYTES: usize = 16;
/// A bucket's entry in its parent, without an inline leaf.
pub(crate) const BUCKET_BYTES: usize = 16;
const MAX_KEY_BYTES: u64 = 32_768;
const MAX_VALUE_BYTES: u64 = (1 << 31) - 2;

/// Flag of a leaf's element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 1;
/// The root page in the entry of an inline bucket.
pub(crate) const INLINE_ROOT: u64 = 0;

/// The offsets of the fields of a page header.
mod header_offset {
    pub(super) const PAGE: usize = 0;
    pub(super) const KIND: usize = 8;
    pub(super) const COUNT: usize = 10;
    pub(super) const OVERFLOW: usize = 12;
}

/// The offsets of the fields of a leaf's element. Its value follows its key.
pub(crate) mod leaf_offset {
    pub(crate) const FLAGS: usize = 0;
    /// The distance from the element to its key.
    pub(crate) const KEY_POSITION: usize = 4;
    pub(crate) const KEY_BYTES: usize = 8;
    pub(crate) const VALUE_BYTES: usize = 12;
}

/// The offsets of the fields of a branch's element.
pub(crate) mod branch_offset {
    /// The distance from the element to its key.
    pub(crate) const KEY_POSITION: usize = 0;
    pub(crate) const KEY_BYTES: usize = 4;
    pub(crate) const CHILD: usize = 8;
}

/// The offsets of the fields of a bucket's entry.
pub(crate) mod bucket_offset {
    pub(crate) const ROOT: usize = 0;
    pub(crate) const SEQUENCE: usize = 8;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Branch = 1,
    Leaf = 2,
    Meta = 4,
    Freelist = 16,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct PageHeader {
    pub(crate) page: u64,
    pub(crate) kind: u16,
    /// The number of elements or freelist entries.
    pub(crate) count: u16,
    /// The number of pages after the first.
    pub(crate) overflow: u32,
}

impl PageHeader {
    pub(crate) fn encode(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        put_u64(&mut bytes, header_offset::PAGE, self.page);
        put_u16(&mut bytes, header_offset::KIND, self.kind);
        put_u16(&mut bytes, header_offset::COUNT, self.count);
        put_u32(&mut bytes, header_offset::OVERFLOW, self.overflow);
        bytes
    }

    /// `bytes` must be at least a header long.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        Self {
            page: u64_at(bytes, header_offset::PAGE),
            kind: u16_at(bytes, header_offset::KIND),
            count: u16_at(bytes, header_offset::COUNT),
            overflow: u32_at(bytes, header_offset::OVERFLOW),
        }
    }

    /// The pages of the run, including the first.
    pub(crate) fn pages(self) -> u64 {
        u64::from(self.overflow) + 1
    }
}

/// The offset of an element in its page.
pub(crate) fn element_offset(index: usize) -> usize {
    HEADER_BYTES + index * ELEMENT_BYTES
}

/// The caller has checked the bounds.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("bounds were checked"))
}

/// The caller has checked the bounds.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("bounds were checked"))
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(*bytes[at..].first_chunk().expect("bounds were checked"))
}

pub(crate) fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + size_of::<u64>()].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + size_of::<u32>()].copy_from_slice(&value.to_le_bytes());
}

fn put_u16(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + size_of::<u16>()].copy_from_slice(&value.to_le_bytes());
}

pub(crate) fn check_lengths(key_bytes: usize, value_bytes: usize) -> Result<(), Error> {
    check_length("a key", key_bytes, 1..=MAX_KEY_BYTES)?;
    check_length("a value", value_bytes, 0..=MAX_VALUE_BYTES)
}

fn check_length(what: &'static str, bytes: usize, allowed: RangeInclusive<u64>) -> Result<(), Error> {
    let found = bytes as u64;
    if !allowed.contains(&found) {
        return Err(Error::Limit { what, found, least: *allowed.start(), most: *allowed.end() });
    }
    Ok(())
}
