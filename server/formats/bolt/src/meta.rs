//! Meta pages: which pages count.

use crate::page::{HEAD_BYTES, Head, Kind, u32_at, u64_at};

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// In place of the freelist's page: there is none, whatever can't be reached is free.
const NO_FREELIST: u64 = u64::MAX;
/// Up to the checksum, and with it.
const SUMMED_BYTES: usize = 56;
const META_BYTES: usize = SUMMED_BYTES + 8;
/// A page's head and the meta data after it.
pub(crate) const META_PAGE_BYTES: usize = HEAD_BYTES + META_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_bytes: u32,
    /// The root bucket's page.
    pub(crate) root: u64,
    /// The root bucket's counter.
    pub(crate) sequence: u64,
    pub(crate) freelist: Option<u64>,
    /// Pages of the file; what follows them does not count.
    pub(crate) pages: u64,
    /// The transaction that wrote it.
    pub(crate) txn: u64,
}

impl Meta {
    /// The first bytes of the page that this transaction writes: 0 and 1 take turns.
    pub(crate) fn encode(&self) -> [u8; META_PAGE_BYTES] {
        let mut bytes = [0; META_PAGE_BYTES];
        let head = Head { page: self.txn % 2, kind: Kind::Meta as u16, count: 0, more: 0 };
        bytes[..HEAD_BYTES].copy_from_slice(&head.encode());
        let meta = &mut bytes[HEAD_BYTES..];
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

    /// From a page that begins with `bytes`; else why it is none.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let meta = bytes.get(HEAD_BYTES..META_PAGE_BYTES).ok_or("the file ends within it")?;
        if u32_at(meta, 0) != MAGIC {
            return Err("it has no mark of bbolt");
        }
        if u32_at(meta, 4) != VERSION {
            return Err("its format is not version 2");
        }
        if u64_at(meta, SUMMED_BYTES) != fnv1a(&meta[..SUMMED_BYTES]) {
            return Err("its checksum does not hold");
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

/// FNV-1a of 64 bits.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |sum, byte| (sum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}
