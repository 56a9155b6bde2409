//! Meta pages, which name the root and the valid pages.

use bytes::{Buf as _, BufMut as _};

use crate::bolt::page::{HEADER_BYTES, Kind, META_PAGES, PageHeader, u64_at};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const NO_FLAGS: u32 = 0;
/// The file has no freelist; every unreachable page is free.
const NO_FREELIST: u64 = u64::MAX;
/// The fields of the meta data that precede their checksum.
const CHECKED_BYTES: usize = 56;
/// A page header and the meta data after it.
pub(crate) const META_PAGE_BYTES: usize = HEADER_BYTES + CHECKED_BYTES + size_of::<u64>();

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
