//! Parses the database file independently of the engine's code.

use std::collections::BTreeSet;

pub(crate) const PAGE: usize = 4096;

/// The page layout of an intact database, according to its newest meta page.
pub(crate) struct Pages {
    pub(crate) bytes: Vec<u8>,
    pub(crate) newest_meta: usize,
    pub(crate) count: usize,
    free: BTreeSet<usize>,
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap())
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap())
}

impl Pages {
    pub(crate) fn read(bytes: Vec<u8>) -> Pages {
        let newest_meta = usize::from(u64_at(&bytes, PAGE + 16) > u64_at(&bytes, 16));
        let meta = &bytes[newest_meta * PAGE..][..PAGE];
        let (count, map, level) = (u64_at(meta, 24) as usize, u32_at(meta, 32) as usize, meta[40]);
        assert_eq!(level, 0, "the free map of a small file is one page");
        let map = &bytes[map * PAGE..][..PAGE];
        let length = usize::from(u16::from_le_bytes(map[16..18].try_into().unwrap()));
        let is_free = |page: &usize| page / 8 < length && map[24 + page / 8] >> (page % 8) & 1 == 1;
        let free = (0..count).filter(is_free).collect();
        Pages { bytes, newest_meta, count, free }
    }

    /// The pages in use, except the meta pages.
    pub(crate) fn used(&self) -> Vec<usize> {
        (2..self.count).filter(|page| !self.free.contains(page)).collect()
    }

    pub(crate) fn free(&self) -> Vec<usize> {
        self.free.iter().copied().collect()
    }
}
