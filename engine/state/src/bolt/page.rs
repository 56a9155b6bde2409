//! Page headers, elements and the entries of buckets.

use std::ops::RangeInclusive;

use bytes::{Buf as _, BufMut as _};

use crate::bolt::Error;

/// The page size that the writer uses.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Pages 0 and 1.
pub(crate) const META_PAGES: u64 = 2;
pub(crate) const HEADER_BYTES: usize = 16;
/// An element, without its key and value. In a leaf it has its flags, the distance from the element to its key, and the
/// lengths of the key and of the value that follows it. In a branch it has the distance, the key's length and the child.
pub(crate) const ELEMENT_BYTES: usize = 16;
/// A bucket's entry in its parent, without an inline leaf: its root page and its sequence counter.
pub(crate) const BUCKET_BYTES: usize = 16;
const MAX_KEY_BYTES: u64 = 32_768;
const MAX_VALUE_BYTES: u64 = (1 << 31) - 2;

/// Flag of a leaf's element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 1;
/// The root page in the entry of an inline bucket.
pub(crate) const INLINE_ROOT: u64 = 0;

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
        let mut fields = &mut bytes[..];
        fields.put_u64_le(self.page);
        fields.put_u16_le(self.kind);
        fields.put_u16_le(self.count);
        fields.put_u32_le(self.overflow);
        bytes
    }

    /// `bytes` must be at least a header long.
    pub(crate) fn decode(mut bytes: &[u8]) -> Self {
        let (page, kind, count) = (bytes.get_u64_le(), bytes.get_u16_le(), bytes.get_u16_le());
        Self { page, kind, count, overflow: bytes.get_u32_le() }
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
