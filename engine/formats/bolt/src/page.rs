//! Page headers and elements.

use crate::Error;

/// The page size that the writer uses.
pub(crate) const PAGE_BYTES: usize = 4096;
pub(crate) const HEADER_BYTES: usize = 16;
/// An element of a leaf or branch, without its key and value.
pub(crate) const ELEMENT_BYTES: usize = 16;
/// A bucket's entry in its parent: root page and sequence counter.
pub(crate) const BUCKET_BYTES: usize = 16;
const MAX_KEY_BYTES: u64 = 32_768;
const MAX_VALUE_BYTES: u64 = (1 << 31) - 2;

/// Flag of a leaf's element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 1;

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
        bytes[..8].copy_from_slice(&self.page.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.kind.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.count.to_le_bytes());
        bytes[12..].copy_from_slice(&self.overflow.to_le_bytes());
        bytes
    }

    /// `bytes` must be at least a header long.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let [high, low] = [u32_at(bytes, 8) >> 16, u32_at(bytes, 8) & 0xffff];
        Self {
            page: u64_at(bytes, 0),
            kind: u16::try_from(low).expect("16 bits"),
            count: u16::try_from(high).expect("16 bits"),
            overflow: u32_at(bytes, 12),
        }
    }
}

/// The caller has checked the bounds.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("bounds were checked"))
}

/// The caller has checked the bounds.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("bounds were checked"))
}

pub(crate) fn check_lengths(key: usize, value: usize) -> Result<(), Error> {
    let limit = |what, found, least, most| match (least..=most).contains(&found) {
        true => Ok(()),
        false => Err(Error::Limit { what, found, least, most }),
    };
    limit("a key", key as u64, 1, MAX_KEY_BYTES)?;
    limit("a value", value as u64, 0, MAX_VALUE_BYTES)
}
