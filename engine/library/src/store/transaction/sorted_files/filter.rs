//! A Bloom filter of a fixed size. It lets most reads of keys that a transaction has not written skip its files.

use std::hash::{DefaultHasher, Hasher as _};

/// All bits of a key are in one word, so a lookup costs one cache miss.
const BITS_PER_KEY: u32 = 4;

pub(super) struct KeyFilter {
    words: Vec<u64>,
}

impl KeyFilter {
    pub(super) fn new(bytes: usize) -> KeyFilter {
        KeyFilter { words: vec![0; (bytes / size_of::<u64>()).max(1)] }
    }

    pub(super) fn insert(&mut self, key: &[u8]) {
        let (index, bits) = self.position(key);
        self.words[index] |= bits;
    }

    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let (index, bits) = self.position(key);
        self.words[index] & bits == bits
    }

    /// The index of a key's word, and its bits there.
    fn position(&self, key: &[u8]) -> (usize, u64) {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let mut hash = hasher.finish();
        let mut bits = 0;
        for _ in 0..BITS_PER_KEY {
            bits |= 1 << (hash % 64);
            hash /= 64;
        }
        (hash as usize % self.words.len(), bits)
    }
}
