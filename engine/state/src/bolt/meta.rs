//! Meta pages, which name the root and the valid pages.

use crate::bolt::page::{HEADER_BYTES, Kind, META_PAGES, PageHeader, put_u32, put_u64, u32_at, u64_at};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The file has no freelist; every unreachable page is free.
const NO_FREELIST: u64 = u64::MAX;
const META_BYTES: usize = offset::CHECKSUM + size_of::<u64>();
/// A page header and the meta data after it.
pub(crate) const META_PAGE_BYTES: usize = HEADER_BYTES + META_BYTES;

/// The offsets of the fields of the meta data, which follows the page header.
mod offset {
    pub(super) const MAGIC: usize = 0;
    pub(super) const VERSION: usize = 4;
    pub(super) const PAGE_BYTES: usize = 8;
    pub(super) const FLAGS: usize = 12;
    pub(super) const ROOT: usize = 16;
    pub(super) const SEQUENCE: usize = 24;
    pub(super) const FREELIST: usize = 32;
    pub(super) const PAGES: usize = 40;
    pub(super) const TXN: usize = 48;
    /// It covers the fields above.
    pub(super) const CHECKSUM: usize = 56;
}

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

        let meta = &mut bytes[HEADER_BYTES..];
        put_u32(meta, offset::MAGIC, MAGIC);
        put_u32(meta, offset::VERSION, VERSION);
        put_u32(meta, offset::PAGE_BYTES, self.page_bytes);
        put_u32(meta, offset::FLAGS, 0);
        put_u64(meta, offset::ROOT, self.root);
        put_u64(meta, offset::SEQUENCE, self.sequence);
        put_u64(meta, offset::FREELIST, self.freelist.unwrap_or(NO_FREELIST));
        put_u64(meta, offset::PAGES, self.pages);
        put_u64(meta, offset::TXN, self.txn);
        let checksum = fnv1a(&meta[..offset::CHECKSUM]);
        put_u64(meta, offset::CHECKSUM, checksum);
        bytes
    }

    /// Decodes the start of a meta page, or returns why it is invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let meta = bytes.get(HEADER_BYTES..META_PAGE_BYTES).ok_or("the file ends within it")?;
        if u32_at(meta, offset::MAGIC) != MAGIC {
            return Err("it has no bbolt magic number");
        }
        if u32_at(meta, offset::VERSION) != VERSION {
            return Err("its format is not version 2");
        }
        if u64_at(meta, offset::CHECKSUM) != fnv1a(&meta[..offset::CHECKSUM]) {
            return Err("its checksum does not match");
        }
        let freelist = u64_at(meta, offset::FREELIST);
        Ok(Self {
            page_bytes: u32_at(meta, offset::PAGE_BYTES),
            root: u64_at(meta, offset::ROOT),
            sequence: u64_at(meta, offset::SEQUENCE),
            freelist: (freelist != NO_FREELIST).then_some(freelist),
            pages: u64_at(meta, offset::PAGES),
            txn: u64_at(meta, offset::TXN),
        })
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
