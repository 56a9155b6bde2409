//! The keys and values, and the checksum of what a store returns.

pub const KEY_BYTES: usize = 48;
pub const VALUE_BYTES: usize = 256;

pub type Key = [u8; KEY_BYTES];
pub type Value = [u8; VALUE_BYTES];

/// SplitMix64's output function. Different inputs give different outputs.
fn mix(input: u64) -> u64 {
    let x = input.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

/// The name of a pod in one of 4,096 namespaces. Consecutive numbers give keys in random order.
pub fn key(number: u64) -> Key {
    fn hex(digits: &mut [u8], bits: u64) {
        for (at, digit) in digits.iter_mut().enumerate() {
            *digit = b"0123456789abcdef"[(bits >> (4 * at) & 15) as usize];
        }
    }
    let mut key = *b"/registry/pods/ns-000/pod-0000000000000000000000";
    let (unique, other) = (mix(number), mix(mix(number)));
    hex(&mut key[18..21], other);
    hex(&mut key[26..42], unique);
    hex(&mut key[42..], other >> 12);
    key
}

/// A key and its value, which does not compress.
pub fn pair(number: u64) -> (Key, Value) {
    let mut value = [0; VALUE_BYTES];
    for (at, word) in value.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        *word = mix(number * VALUE_BYTES as u64 + at as u64).to_le_bytes();
    }
    (key(number), value)
}

/// A key of 16 bytes and a value of 32, which does not compress. The keys ascend with their numbers.
pub fn small_pair(number: u64) -> (String, Vec<u8>) {
    (format!("key/{number:012}"), (0..4).flat_map(|word| mix(number * 4 + word).to_le_bytes()).collect())
}

/// A key of 24 bytes. Consecutive numbers give keys in random order.
pub fn medium_key(number: u64) -> [u8; 24] {
    let mut key = [0; 24];
    fill(&mut key, number * 3);
    key
}

/// A value of 150 bytes, which does not compress.
pub fn medium_value(number: u64) -> [u8; 150] {
    let mut value = [0; 150];
    fill(&mut value, !number << 5);
    value
}

/// Fills each eight bytes with the mix of the next input.
fn fill(bytes: &mut [u8], first_input: u64) {
    for (at, word) in bytes.chunks_mut(8).enumerate() {
        word.copy_from_slice(&mix(first_input + at as u64).to_le_bytes()[..word.len()]);
    }
}

pub fn slices(pairs: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Vec<(&[u8], &[u8])> {
    pairs.iter().map(|(key, value)| (key.as_ref(), value.as_ref())).collect()
}

pub fn shuffled(mut numbers: Vec<u64>) -> Vec<u64> {
    numbers.sort_unstable_by_key(|number| mix(*number));
    numbers
}

/// An endless sequence of random numbers below `keys`.
pub fn random_numbers(seed: u64, keys: u64) -> impl Iterator<Item = u64> {
    (0..).map(move |step| mix(mix(seed).wrapping_add(step)) % keys)
}

/// The number of values that were read, and a checksum of all their bytes and their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    pub values: u64,
    sum: u64,
}

impl Checksum {
    #[inline]
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let sum = |bytes: &[u8]| {
            let words = bytes.as_chunks::<8>().0.iter();
            words.fold(bytes.len() as u64, |sum, word| sum.wrapping_add(u64::from_le_bytes(*word)))
        };
        self.values += 1;
        self.sum = self.sum.wrapping_mul(31).wrapping_add(sum(key) ^ sum(value));
    }
}
