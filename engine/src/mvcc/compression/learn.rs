//! Choosing the sample values of a dictionary.
//!
//! Values are cut into chunks at positions that depend on their content, so similar values have equal chunks. A sample
//! joins the dictionary if the other samples repeat enough of its chunks that the dictionary does not have yet. Whole
//! values give longer matches than single chunks, and so smaller frames that decompress faster.

use std::collections::{HashMap, HashSet};

use super::MAX_DICTIONARY_BYTES;

/// A sample must save this multiple of its own length among the other samples.
const MIN_GAIN: usize = 2;
/// Only this much of a value is a sample. A longer value mostly finds its matches in itself.
const MAX_SAMPLE_BYTES: usize = 64 << 10;
const MIN_CHUNK_BYTES: usize = 16;
/// After its minimum length, a chunk ends at one of `2^CUT_BITS` positions.
const CUT_BITS: u32 = 5;

#[derive(Clone, Copy)]
struct Chunk {
    hash: u32,
    len: usize,
}

fn chunks(bytes: &[u8]) -> Vec<Chunk> {
    let is_cut = |window: &[u8]| {
        let word = u64::from_le_bytes(window.try_into().expect("a window has eight bytes"));
        word.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - CUT_BITS) == 0
    };
    let (mut chunks, mut rest) = (Vec::new(), bytes);
    while rest.len() >= MIN_CHUNK_BYTES {
        let cut = rest[MIN_CHUNK_BYTES - 8..].windows(8).position(is_cut);
        let (chunk, after) = rest.split_at(cut.map_or(rest.len(), |at| at + MIN_CHUNK_BYTES));
        chunks.push(Chunk { hash: crc32fast::hash(chunk), len: chunk.len() });
        rest = after;
    }
    chunks
}

/// Values with their chunks, and how often each chunk occurs.
pub(super) struct Samples<'s> {
    values: Vec<(&'s [u8], Vec<Chunk>)>,
    counts: HashMap<u32, usize>,
}

impl<'s> Samples<'s> {
    pub(super) fn new(values: impl Iterator<Item = &'s [u8]>) -> Samples<'s> {
        let values = values.map(|value| value.get(..MAX_SAMPLE_BYTES).unwrap_or(value));
        let mut values: Vec<_> = values.map(|value| (value, chunks(value))).collect();
        let mut counts = HashMap::new();
        for (_, chunks) in &mut values {
            // Repeats within one value need no dictionary.
            chunks.sort_unstable_by_key(|chunk| chunk.hash);
            chunks.dedup_by_key(|chunk| chunk.hash);
            chunks.iter().for_each(|chunk| *counts.entry(chunk.hash).or_default() += 1);
        }
        Samples { values, counts }
    }

    /// Appends the samples that are worth their bytes. Returns false if one of them did not fit.
    pub(super) fn extend(&self, dictionary: &mut Vec<u8>) -> bool {
        let mut known: HashSet<u32> = chunks(dictionary).iter().map(|chunk| chunk.hash).collect();
        for (value, chunks) in &self.values {
            let new = chunks.iter().filter(|chunk| !known.contains(&chunk.hash));
            let gain: usize = new.map(|chunk| chunk.len * (self.counts[&chunk.hash] - 1)).sum();
            if gain < MIN_GAIN * value.len() {
                continue;
            }
            if dictionary.len() + value.len() > MAX_DICTIONARY_BYTES {
                return false;
            }
            dictionary.extend_from_slice(value);
            known.extend(chunks.iter().map(|chunk| chunk.hash));
        }
        true
    }
}
