//! Heads and elements of pages.

use crate::Error;

/// Size of a page that is written.
pub(crate) const PAGE_BYTES: usize = 4096;
/// Bytes at the start of each run of pages.
pub(crate) const HEAD_BYTES: usize = 16;
/// Bytes of an element, of a leaf and of a branch alike, without key and value.
pub(crate) const ELEMENT_BYTES: usize = 16;
/// Bytes of a bucket's entry in its parent: root page and counter.
pub(crate) const BUCKET_BYTES: usize = 16;
/// What bbolt takes for a key.
const LONGEST_KEY: u64 = 32_768;
/// What bbolt takes for a value.
const LONGEST_VALUE: u64 = (1 << 31) - 2;

/// Flag of a leaf's element whose value is a bucket.
pub(crate) const IS_BUCKET: u32 = 1;

/// What a page is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Branch = 1,
    Leaf = 2,
    Meta = 4,
    Freelist = 16,
}

/// The first bytes of a run of pages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Head {
    /// Number of the run's first page.
    pub(crate) page: u64,
    pub(crate) kind: u16,
    /// Elements, or numbers in a freelist.
    pub(crate) count: u16,
    /// Pages after the first.
    pub(crate) more: u32,
}

impl Head {
    pub(crate) fn encode(self) -> [u8; HEAD_BYTES] {
        let mut bytes = [0; HEAD_BYTES];
        bytes[..8].copy_from_slice(&self.page.to_le_bytes());
        bytes[8..10].copy_from_slice(&self.kind.to_le_bytes());
        bytes[10..12].copy_from_slice(&self.count.to_le_bytes());
        bytes[12..].copy_from_slice(&self.more.to_le_bytes());
        bytes
    }

    /// `bytes` has at least a head.
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let [high, low] = [u32_at(bytes, 8) >> 16, u32_at(bytes, 8) & 0xffff];
        Self {
            page: u64_at(bytes, 0),
            kind: u16::try_from(low).expect("16 bits"),
            count: u16::try_from(high).expect("16 bits"),
            more: u32_at(bytes, 12),
        }
    }
}

/// The number at `at`; the caller has compared that with the length.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("bounds were checked"))
}

/// The number at `at`; the caller has compared that with the length.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("bounds were checked"))
}

/// Whether bbolt would take them.
pub(crate) fn check_lengths(key: usize, value: usize) -> Result<(), Error> {
    let limit = |what, found, least, most| match (least..=most).contains(&found) {
        true => Ok(()),
        false => Err(Error::Limit { what, found, least, most }),
    };
    limit("a key", key as u64, 1, LONGEST_KEY)?;
    limit("a value", value as u64, 0, LONGEST_VALUE)
}
