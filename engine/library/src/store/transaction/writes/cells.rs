//! The bytes of a transaction's writes, in one allocation.
//!
//! ```text
//!   cell:   length of the key (4 bytes), length of the value or DELETED (4 bytes), lease (8 bytes), key, value
//! ```

use std::borrow::Cow;
use std::hint::black_box;

use bytes::Buf as _;

use super::Write;
use crate::LeaseId;

pub(super) const CACHE_LINE_BYTES: usize = 64;
/// The CPU's own prefetching takes the rest of a longer cell.
const LOADED_LINES: usize = 4;

const LEASE_AT: usize = 8;
const HEADER_BYTES: usize = 16;
const DELETED: u32 = u32::MAX;

/// Where a cell begins.
pub(super) type Offset = u32;

/// Cells are only appended. A removed one keeps its memory.
#[derive(Default)]
pub(super) struct Cells {
    bytes: Vec<u8>,
    removed_bytes: usize,
}

impl Cells {
    /// Includes the removed cells.
    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn removed_bytes(&self) -> usize {
        self.removed_bytes
    }

    pub(super) fn push(&mut self, key: &[u8], write: &Write<'_>) -> Offset {
        let narrow = |bytes: usize| u32::try_from(bytes).expect("a buffer is far below 4 GiB");
        let offset = narrow(self.bytes.len());
        let value = write.value.as_deref();
        let value_len = value.map_or(DELETED, |value| narrow(value.len()));
        let value = value.unwrap_or_default();

        self.bytes.reserve(HEADER_BYTES + key.len() + value.len());
        self.bytes.extend_from_slice(&narrow(key.len()).to_le_bytes());
        self.bytes.extend_from_slice(&value_len.to_le_bytes());
        self.bytes.extend_from_slice(&write.lease.map_or(0, LeaseId::get).to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        offset
    }

    #[inline]
    pub(super) fn key(&self, offset: Offset) -> &[u8] {
        let (mut header, rest) = self.bytes[offset as usize..].split_at(HEADER_BYTES);
        &rest[..header.get_u32_le() as usize]
    }

    /// `None` for a deletion.
    #[inline]
    pub(super) fn value(&self, offset: Offset) -> Option<&[u8]> {
        let (mut header, rest) = self.bytes[offset as usize..].split_at(HEADER_BYTES);
        let key_len = header.get_u32_le() as usize;
        let value_len = header.get_u32_le();
        (value_len != DELETED).then(|| &rest[key_len..][..value_len as usize])
    }

    #[inline]
    pub(super) fn get(&self, offset: Offset) -> (&[u8], Write<'_>) {
        let mut lease = &self.bytes[offset as usize + LEASE_AT..];
        let value = self.value(offset).map(Cow::Borrowed);
        (self.key(offset), Write { value, lease: LeaseId::new(lease.get_i64_le()) })
    }

    /// Reads the beginning of a cell into the CPU's cache.
    #[inline]
    pub(super) fn load(&self, offset: Offset) {
        let lines = self.bytes[offset as usize..].chunks(CACHE_LINE_BYTES).take(LOADED_LINES);
        black_box(lines.fold(0, |bits, line| bits | line[0]));
    }

    pub(super) fn remove(&mut self, offset: Offset) {
        let value_len = self.value(offset).map_or(0, <[u8]>::len);
        self.removed_bytes += HEADER_BYTES + self.key(offset).len() + value_len;
    }

    /// Keeps the memory for the next cells.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.removed_bytes = 0;
    }
}
