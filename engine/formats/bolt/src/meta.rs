//! Meta pages, which name the root and the valid pages.

use crate::page::{HEADER_BYTES, Kind, PageHeader, u32_at, u64_at};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The file has no freelist; every unreachable page is free.
const NO_FREELIST: u64 = u64::MAX;
/// The meta data's length without and with its checksum.
const SUMMED_BYTES: usize = 56;
const META_BYTES: usize = SUMMED_BYTES + 8;
/// A page header and the meta data after it.
pub(crate) const META_PAGE_BYTES: usize = HEADER_BYTES + META_BYTES;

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
        let header = PageHeader { page: self.txn % 2, kind: Kind::Meta as u16, count: 0, overflow: 0 };
        bytes[..HEADER_BYTES].copy_from_slice(&header.encode());
        let meta = &mut bytes[HEADER_BYTES..];
        let flags = 0_u32;
        for (at, number) in [MAGIC, VERSION, self.page_bytes, flags].into_iter().enumerate() {
            meta[at * 4..][..4].copy_from_slice(&number.to_le_bytes());
        }
        let freelist = self.freelist.unwrap_or(NO_FREELIST);
        for (at, number) in [self.root, self.sequence, freelist, self.pages, self.txn].into_iter().enumerate()
        {
            meta[16 + at * 8..][..8].copy_from_slice(&number.to_le_bytes());
        }
        let sum = fnv1a(&meta[..SUMMED_BYTES]);
        meta[SUMMED_BYTES..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// Decodes the start of a meta page, or returns why it is invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let meta = bytes.get(HEADER_BYTES..META_PAGE_BYTES).ok_or("the file ends within it")?;
        if u32_at(meta, 0) != MAGIC {
            return Err("it has no bbolt magic number");
        }
        if u32_at(meta, 4) != VERSION {
            return Err("its format is not version 2");
        }
        if u64_at(meta, SUMMED_BYTES) != fnv1a(&meta[..SUMMED_BYTES]) {
            return Err("its checksum does not match");
        }
        Ok(Self {
            page_bytes: u32_at(meta, 8),
            root: u64_at(meta, 16),
            sequence: u64_at(meta, 24),
            freelist: Some(u64_at(meta, 32)).filter(|page| *page != NO_FREELIST),
            pages: u64_at(meta, 40),
            txn: u64_at(meta, 48),
        })
    }
}

/// 64-bit FNV-1a.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
