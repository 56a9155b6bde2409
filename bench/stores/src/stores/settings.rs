//! The settings of the other stores that follow from the options of a run.
#![cfg_attr(
    not(all(feature = "fjall", feature = "lmdb")),
    allow(dead_code, reason = "only other stores use it")
)]

use crate::data::Pairs;

/// About what a batch of an LSM tree needs for a pair, beyond its key and value.
const PAIR_OVERHEAD_BYTES: usize = 32;

#[derive(Clone, Copy, Default)]
pub struct Settings {
    /// The limit of the process, including the page cache.
    pub memory_bytes: Option<u64>,
    /// Whether the values are worth compressing.
    pub compresses: bool,
}

impl Settings {
    /// For a store that does not read through a memory map. Without a memory limit it holds ten million keys.
    pub fn cache_bytes(self) -> u64 {
        self.memory_bytes.map_or(8 << 30, |limit| limit / 4)
    }

    /// Splits a transaction into the largest batches that an LSM tree can reasonably write. A batch and its copy in the
    /// memtable must both fit in memory.
    pub fn batches(self, pairs: &Pairs) -> Vec<Pairs> {
        let max_bytes = self.memory_bytes.map_or(1 << 30, |limit| (limit / 16).min(1 << 30));
        let length = max_bytes as usize / (pairs.pair_bytes() + PAIR_OVERHEAD_BYTES);
        let batches: Vec<_> = pairs.chunks(length).collect();
        if batches.len() > 1 {
            eprintln!("note: the next transaction is split into {} atomic batches", batches.len());
        }
        batches
    }
}
