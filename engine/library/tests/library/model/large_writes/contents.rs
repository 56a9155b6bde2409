//! A model for many large keys and values: each is a number, which selects a part of the same random bytes.

use std::collections::BTreeMap;
use std::ops::Range;

use graven::{KeyRange, LeaseId, Store};

/// All keys have lower numbers.
pub(super) const NUMBERS: u32 = 1 << 24;
/// The parts of the random bytes begin below this offset.
const OFFSETS: usize = 1 << 20;

#[derive(Clone, Copy)]
pub(super) struct Put {
    pub(super) number: u32,
    pub(super) value_offset: usize,
    pub(super) value_bytes: usize,
    pub(super) lease: Option<LeaseId>,
}

pub(super) struct Contents {
    pub(super) key_bytes: usize,
    noise: Vec<u8>,
    pub(super) puts: BTreeMap<u32, Put>,
}

impl Contents {
    pub(super) fn new(key_bytes: usize) -> Contents {
        Contents {
            key_bytes,
            noise: harness::test_support::incompressible(2 * OFFSETS),
            puts: BTreeMap::new(),
        }
    }

    /// The keys are in the order of their numbers. They share no long prefix, which the index would store once.
    pub(super) fn key(&self, number: u32) -> Vec<u8> {
        let rest = &self.noise[number as usize % OFFSETS..][..self.key_bytes - size_of::<u32>()];
        [&number.to_be_bytes(), rest].concat()
    }

    pub(super) fn range(&self, numbers: &Range<u32>) -> KeyRange {
        (self.key(numbers.start)..self.key(numbers.end)).into()
    }

    pub(super) fn value(&self, put: &Put) -> Vec<u8> {
        let part = &self.noise[put.value_offset % OFFSETS..][..put.value_bytes.min(OFFSETS)];
        let mut value = part.repeat(put.value_bytes.div_ceil(OFFSETS));
        value.truncate(put.value_bytes);
        value
    }

    pub(super) fn bytes(&self) -> usize {
        self.puts.values().map(|put| self.key_bytes + put.value_bytes).sum()
    }

    pub(super) fn insert(&mut self, puts: &[Put]) {
        self.puts.extend(puts.iter().map(|put| (put.number, *put)));
    }

    pub(super) fn delete(&mut self, numbers: &Range<u32>) {
        while let Some((&number, _)) = self.puts.range(numbers.clone()).next() {
            self.puts.remove(&number);
        }
    }

    pub(super) fn compare(&self, store: &Store) -> Result<(), String> {
        let mut entries = store.range(..).unwrap().map(Result::unwrap);
        for put in self.puts.values() {
            let found = entries.next().map(|entry| (entry.key, entry.value, entry.lease));
            if found != Some((self.key(put.number), self.value(put), put.lease)) {
                return Err(format!("the key {} is missing or differs", put.number));
            }
        }
        match entries.count() {
            0 => Ok(()),
            more => Err(format!("the store has {more} further keys")),
        }
    }
}
