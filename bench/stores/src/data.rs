//! The keys and values. Each pair is computed from its number, so every process has the same data.

use std::ops::Range;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use self::Part::{Digits, OneOf, Text};

/// The first eight bytes make a key unique.
pub const MIN_KEY_BYTES: usize = 8;
/// From this size on, a tuned LSM tree keeps values in separate files, and the tables also have MiB a second.
pub const LARGE_VALUE_BYTES: usize = 4 << 10;
const POD_KEY: &[u8; 48] = b"/registry/pods/ns-000/pod-0000000000000000000000";

/// How a store is filled.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize, Deserialize)]
pub enum Dataset {
    /// Random keys, put in one transaction.
    Random,
    /// Ascending keys, put in one transaction.
    Ascending,
    /// The names of pods, put in random order and in many commits. Keys of another size than 48 bytes are random.
    Pods,
}

impl Dataset {
    pub fn default_data(self) -> Data {
        let (key_bytes, value_bytes) = if self == Dataset::Pods { (POD_KEY.len(), 256) } else { (24, 150) };
        Data { dataset: self, key_bytes, value_bytes, is_compressible: false }
    }
}

#[derive(Clone, Copy)]
pub struct Data {
    pub dataset: Dataset,
    pub key_bytes: usize,
    pub value_bytes: usize,
    /// Whether the values are JSON instead of random bytes.
    pub is_compressible: bool,
}

impl Data {
    pub fn default_keys(self) -> u64 {
        match self.dataset {
            _ if self.has_large_values() => (2 << 30) / self.value_bytes as u64,
            Dataset::Pods => 10_000_000,
            Dataset::Random | Dataset::Ascending => 5_000_000,
        }
    }

    pub fn has_large_values(self) -> bool {
        self.value_bytes >= LARGE_VALUE_BYTES
    }

    pub fn pair_bytes(self) -> usize {
        self.key_bytes + self.value_bytes
    }

    pub fn key(self, number: u64) -> Vec<u8> {
        let mut key = vec![0; self.key_bytes];
        self.fill_key(&mut key, number);
        key
    }

    pub fn pair(self, number: u64) -> (Vec<u8>, Vec<u8>) {
        let mut value = vec![0; self.value_bytes];
        self.fill_value(&mut value, number);
        (self.key(number), value)
    }

    pub fn pairs(self, numbers: Range<u64>) -> Pairs {
        Pairs { data: self, numbers }
    }

    fn fill_key(self, key: &mut [u8], number: u64) {
        if self.dataset == Dataset::Pods && key.len() == POD_KEY.len() {
            return fill_pod_key(key, number);
        }
        let unique = if self.dataset == Dataset::Ascending { number } else { mix(number) };
        let (first, rest) = key.split_at_mut(MIN_KEY_BYTES);
        first.copy_from_slice(&unique.to_be_bytes());
        fill_randomly(rest, mix(mix(number)));
    }

    fn fill_value(self, value: &mut [u8], number: u64) {
        let seed = mix(!number);
        if self.is_compressible { fill_with_json(value, seed) } else { fill_randomly(value, seed) }
    }
}

/// The pairs with consecutive numbers. They are computed one at a time, without allocations.
pub struct Pairs {
    pub data: Data,
    pub numbers: Range<u64>,
}

/// A half-open range to delete, and the keys to put in it afterward.
pub struct Replacement<'a> {
    pub start: &'a [u8],
    pub end: &'a [u8],
    pub keys: [&'a [u8]; 2],
    pub value: &'a [u8],
}

impl Pairs {
    pub fn for_each(&self, mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>) -> Result<()> {
        let (mut key, mut value) = self.data.pair(0);
        for number in self.numbers.clone() {
            self.data.fill_key(&mut key, number);
            self.data.fill_value(&mut value, number);
            visit(&key, &value)?;
        }
        Ok(())
    }

    pub fn for_each_key(&self, mut visit: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let mut key = self.data.key(0);
        for number in self.numbers.clone() {
            self.data.fill_key(&mut key, number);
            visit(&key)?;
        }
        Ok(())
    }

    /// Visits one range for each pair, with that pair's value. Like the paths of files, the keys of all ranges have a
    /// long common prefix, and the ranges come in the random order of the pairs.
    pub fn for_each_range(&self, mut visit: impl FnMut(&Replacement<'_>) -> Result<()>) -> Result<()> {
        let unique_at = self.data.key_bytes.saturating_sub(MIN_KEY_BYTES + 1);
        let last_at = unique_at + MIN_KEY_BYTES;
        let mut keys = [0, 1, 2, 3].map(|last_byte| [vec![b'/'; last_at], vec![last_byte]].concat());
        self.for_each(|pair_key, value| {
            for key in &mut keys {
                key[unique_at..last_at].copy_from_slice(&pair_key[..MIN_KEY_BYTES]);
            }
            let [start, first, second, end] = &keys;
            visit(&Replacement { start, end, keys: [first, second], value })
        })
    }

    /// Splits the pairs into parts of up to `length`.
    pub fn chunks(&self, length: usize) -> impl Iterator<Item = Pairs> {
        let end = self.numbers.end;
        let chunk = move |first| self.data.pairs(first..end.min(first + length as u64));
        self.numbers.clone().step_by(length).map(chunk)
    }
}

/// SplitMix64's output function. Different inputs give different outputs.
fn mix(input: u64) -> u64 {
    let x = input.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

fn fill_randomly(bytes: &mut [u8], seed: u64) {
    let (words, rest) = bytes.as_chunks_mut::<8>();
    for (word, step) in words.iter_mut().zip(1..) {
        *word = mix(seed.wrapping_add(step)).to_le_bytes();
    }
    rest.copy_from_slice(&mix(seed).to_le_bytes()[..rest.len()]);
}

enum Part {
    Text(&'static str),
    OneOf(&'static [&'static str]),
    /// At most 16 random digits, and their base.
    Digits(usize, u64),
}

const NAMES: &[&str] = &[
    "ada", "alan", "barbara", "carlos", "dmitri", "elena", "fatima", "grace", "hiroshi", "ingrid", "jamal",
    "kwame", "leslie", "mei", "noor", "priya",
];

/// It compresses like an application's JSON: fixed field names, words from short lists, and random digits.
const RECORD: &[Part] = &[
    Text(r#"{"id":"#),
    OneOf(&["1", "2", "3", "4"]),
    Digits(7, 10),
    Text(r#","email":""#),
    OneOf(NAMES),
    Digits(3, 10),
    OneOf(&["@example.com", "@example.org", "@mail.example.net"]),
    Text(r#"","status":""#),
    OneOf(&["active", "pending", "suspended", "closed"]),
    Text(r#"","created_at":17"#),
    Digits(8, 10),
    Text(r#","session":""#),
    Digits(12, 16),
    Text(r#"","plan":""#),
    OneOf(&["free", "team", "enterprise"]),
    Text(r#"","verified":"#),
    OneOf(&["true", "false"]),
    Text("},"),
];

/// Writes records until `value` is full. The last one is cut off.
fn fill_with_json(mut value: &mut [u8], seed: u64) {
    let mut digits = [0; 16];
    for (part, step) in RECORD.iter().cycle().zip(0..) {
        let mut random = mix(seed.wrapping_add(step));
        let text = match *part {
            Text(text) => text.as_bytes(),
            OneOf(words) => words[random as usize % words.len()].as_bytes(),
            Digits(count, base) => {
                for digit in &mut digits[..count] {
                    let product = u128::from(random) * u128::from(base);
                    *digit = b"0123456789abcdef"[(product >> 64) as usize];
                    random = product as u64;
                }
                &digits[..count]
            }
        };
        let (written, rest) = value.split_at_mut(text.len().min(value.len()));
        written.copy_from_slice(&text[..written.len()]);
        if rest.is_empty() {
            return;
        }
        value = rest;
    }
}

/// The name of a pod in one of 4,096 namespaces.
fn fill_pod_key(key: &mut [u8], number: u64) {
    fn hex(digits: &mut [u8], bits: u64) {
        for (at, digit) in digits.iter_mut().enumerate() {
            *digit = b"0123456789abcdef"[(bits >> (4 * at) & 15) as usize];
        }
    }
    let (unique, other) = (mix(number), mix(mix(number)));
    key.copy_from_slice(POD_KEY);
    hex(&mut key[18..21], other);
    hex(&mut key[26..42], unique);
    hex(&mut key[42..], other >> 12);
}

/// A key of 16 bytes and a value of 32, which does not compress. The keys ascend with their numbers.
pub fn small_pair(number: u64) -> (String, Vec<u8>) {
    (format!("key/{number:012}"), (0..4).flat_map(|word| mix(number * 4 + word).to_le_bytes()).collect())
}

pub fn slices(pairs: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)]) -> Vec<(&[u8], &[u8])> {
    pairs.iter().map(|(key, value)| (key.as_ref(), value.as_ref())).collect()
}

/// An endless sequence of random numbers below `keys`.
pub fn random_numbers(seed: u64, keys: u64) -> impl Iterator<Item = u64> {
    (0..).map(move |step| mix(mix(seed).wrapping_add(step)) % keys)
}

/// The number of values that were read, and a checksum of all their bytes and their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
