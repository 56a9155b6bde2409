//! Page headers, elements, the entries of buckets, and the meta pages.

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

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const NO_FLAGS: u32 = 0;
/// The file has no freelist; every unreachable page is free.
const NO_FREELIST: u64 = u64::MAX;
/// The fields of the meta data that precede their checksum.
const CHECKED_BYTES: usize = 56;
/// A page header and the meta data after it.
pub(crate) const META_PAGE_BYTES: usize = HEADER_BYTES + CHECKED_BYTES + size_of::<u64>();

/// Meta pages, which name the root and the valid pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_bytes: u32,
    pub(crate) root: u64,
    /// The root bucket's sequence counter.
    pub(crate) sequence: u64,
    pub(crate) freelist: Option<u64>,
    /// The page count. Any bytes after these pages are ignored.
    pub(crate) pages: u64,
    /// The transaction that wrote it.
    pub(crate) txn: u64,
}

impl Meta {
    /// Encodes the start of this transaction's meta page. Pages 0 and 1 alternate.
    pub(crate) fn encode(&self) -> [u8; META_PAGE_BYTES] {
        let mut bytes = [0; META_PAGE_BYTES];
        let header =
            PageHeader { page: self.txn % META_PAGES, kind: Kind::Meta as u16, count: 0, overflow: 0 };
        bytes[..HEADER_BYTES].copy_from_slice(&header.encode());

        let (checked, checksum) = bytes[HEADER_BYTES..].split_at_mut(CHECKED_BYTES);
        let mut fields = &mut *checked;
        fields.put_u32_le(MAGIC);
        fields.put_u32_le(VERSION);
        fields.put_u32_le(self.page_bytes);
        fields.put_u32_le(NO_FLAGS);
        fields.put_u64_le(self.root);
        fields.put_u64_le(self.sequence);
        fields.put_u64_le(self.freelist.unwrap_or(NO_FREELIST));
        fields.put_u64_le(self.pages);
        fields.put_u64_le(self.txn);
        checksum.copy_from_slice(&fnv1a(checked).to_le_bytes());
        bytes
    }

    /// Decodes the start of a meta page, or returns why it is invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let meta = bytes.get(HEADER_BYTES..META_PAGE_BYTES).ok_or("the file ends within it")?;
        let mut fields = meta;
        if fields.get_u32_le() != MAGIC {
            return Err("it has no bbolt magic number");
        }
        if fields.get_u32_le() != VERSION {
            return Err("its format is not version 2");
        }
        if u64_at(meta, CHECKED_BYTES) != fnv1a(&meta[..CHECKED_BYTES]) {
            return Err("its checksum does not match");
        }
        let (page_bytes, _flags) = (fields.get_u32_le(), fields.get_u32_le());
        let [root, sequence, freelist, pages, txn] = std::array::from_fn(|_| fields.get_u64_le());
        let freelist = (freelist != NO_FREELIST).then_some(freelist);
        Ok(Self { page_bytes, root, sequence, freelist, pages, txn })
    }
}

/// 64-bit FNV-1a.
fn fnv1a(bytes: &[u8]) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    let mut hash = OFFSET_BASIS;
    for &byte in bytes {
        hash = (hash ^ u64::from(byte)).wrapping_mul(PRIME);
    }
    hash
}
