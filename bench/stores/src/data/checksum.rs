//! The checksum of what a store returns.

/// The number of values that were read, and a checksum of all their bytes and their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    pub values: u64,
    pub sum: u64,
}

impl Checksum {
    #[inline]
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.values += 1;
        self.sum = self.sum.wrapping_mul(31).wrapping_add(sum(key) ^ sum(value));
    }
}

#[inline]
fn sum(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let last = match bytes.last_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    words.iter().fold(last ^ bytes.len() as u64, |sum, word| sum.wrapping_add(u64::from_le_bytes(*word)))
}
