//! The settings of the stores that follow from the options of a run.
#![cfg_attr(
    not(all(feature = "fjall", feature = "lmdb")),
    allow(dead_code, reason = "only other stores use it")
)]

use crate::data::Pairs;

/// About what a batch of an LSM tree needs for a pair, beyond its key and value.
const PAIR_OVERHEAD_BYTES: usize = 32;

const MAX_MEMTABLE_BYTES: u64 = 512 << 20;

/// The two settings of an LSM tree. Its file says what they are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tuning {
    Default,
    Tuned,
}

impl Tuning {
    pub fn name(self) -> &'static str {
        match self {
            Tuning::Default => "default",
            Tuning::Tuned => "tuned",
        }
    }
}

#[derive(Clone, Copy)]
pub struct Settings {
    /// The limit of the process, including the page cache.
    pub memory_bytes: Option<u64>,
    /// Graven's limit for changes that wait for a checkpoint, instead of its default.
    pub write_memory_bytes: Option<u64>,
    /// Replaces the default of `Settings::cache_bytes`.
    pub chosen_cache_bytes: Option<u64>,
    /// Of a tuned LSM tree.
    pub memtable_bytes: u64,
    /// Whether the values are worth compressing.
    pub compresses: bool,
    pub has_large_values: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            memory_bytes: None,
            write_memory_bytes: None,
            chosen_cache_bytes: None,
            memtable_bytes: MAX_MEMTABLE_BYTES,
            compresses: false,
            has_large_values: false,
        }
    }
}

impl Settings {
    /// For a store that does not read through a memory map. Without a memory limit it holds ten million keys.
    pub fn cache_bytes(self) -> u64 {
        self.chosen_cache_bytes.unwrap_or(self.memory_bytes.map_or(8 << 30, |limit| limit / 4))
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

/// A quarter of the memory for writes, because an LSM tree has several memtables while it flushes. By default that
/// memory is a quarter of the limit, like the cache.
pub fn memtable_bytes(memory_bytes: Option<u64>, write_memory_bytes: Option<u64>) -> u64 {
    match write_memory_bytes {
        Some(bytes) => bytes / 4,
        None => memory_bytes.map_or(MAX_MEMTABLE_BYTES, |limit| (limit / 16).min(MAX_MEMTABLE_BYTES)),
    }
}
