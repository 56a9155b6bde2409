//! An HPACK encoder that chooses among all representations at random. It has its own, naive dynamic table.

use std::sync::LazyLock;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::code_lengths::LENGTHS;
use crate::wire::{Field, integer};

/// Some entries of the static table.
const STATIC: [(usize, &str, &str); 8] = [
    (1, ":authority", ""),
    (2, ":method", "GET"),
    (3, ":method", "POST"),
    (4, ":path", "/"),
    (6, ":scheme", "http"),
    (28, "content-length", ""),
    (31, "content-type", ""),
    (61, "www-authenticate", ""),
];

/// The code of each byte.
static CODES: LazyLock<[u64; 256]> = LazyLock::new(|| {
    let (mut codes, mut next) = ([0; 256], 0);
    for length in 1..=30 {
        next <<= 1;
        for byte in (0..256).filter(|byte| LENGTHS[*byte] == length) {
            codes[byte] = next;
            next += 1;
        }
    }
    codes
});

pub(crate) fn huffman(text: &[u8]) -> Vec<u8> {
    let (mut out, mut bits, mut count) = (Vec::new(), 0u64, 0);
    for byte in text.iter().map(|byte| usize::from(*byte)) {
        bits = bits << LENGTHS[byte] | CODES[byte];
        count += LENGTHS[byte];
        while count >= 8 {
            count -= 8;
            out.push((bits >> count) as u8);
        }
    }
    if count > 0 {
        out.push((bits << (8 - count)) as u8 | 0xff >> count);
    }
    out
}

pub(crate) struct RandomEncoder {
    /// Newest first.
    table: Vec<Field>,
    max_bytes: usize,
}

impl Default for RandomEncoder {
    fn default() -> RandomEncoder {
        RandomEncoder { table: Vec::new(), max_bytes: 4096 }
    }
}

impl RandomEncoder {
    pub(crate) fn encode(&mut self, fields: &[Field], random: &mut ChaCha8Rng) -> Vec<u8> {
        let mut out = Vec::new();
        while random.random_ratio(1, 20) {
            self.max_bytes = [0, 40, 200, 4096, 4096][random.random_range(0..5)];
            integer(self.max_bytes, 5, 0x20, &mut out);
            self.evict();
        }
        for field in fields {
            let (exact, named) = self.find(field);
            if let Some(index) = exact.filter(|_| !random.random_ratio(1, 30)) {
                integer(index, 7, 0x80, &mut out);
                continue;
            }
            let named = named.filter(|_| !random.random_ratio(1, 4));
            let (bits, first) = [(6, 0x40), (6, 0x40), (4, 0), (4, 0x10)][random.random_range(0..4)];
            integer(named.unwrap_or(0), bits, first, &mut out);
            if named.is_none() {
                string(&field.name, random, &mut out);
            }
            string(&field.value, random, &mut out);
            if first == 0x40 {
                self.table.insert(0, field.clone());
                self.evict();
            }
        }
        out
    }

    /// The indexes of the field and of its name.
    fn find(&self, field: &Field) -> (Option<usize>, Option<usize>) {
        let fixed = STATIC.iter().map(|(index, name, value)| (*index, name.as_bytes(), value.as_bytes()));
        let own =
            self.table.iter().zip(62..).map(|(entry, index)| (index, &entry.name[..], &entry.value[..]));
        let mut named = own.chain(fixed).filter(|entry| entry.1 == field.name);
        let exact = named.clone().find(|entry| entry.2 == field.value);
        (exact.map(|entry| entry.0), named.next().map(|entry| entry.0))
    }

    fn evict(&mut self) {
        while self.table.iter().map(|field| field.name.len() + field.value.len() + 32).sum::<usize>()
            > self.max_bytes
        {
            self.table.pop();
        }
    }
}

fn string(text: &[u8], random: &mut ChaCha8Rng, out: &mut Vec<u8>) {
    let (first, bytes) = if random.random() { (0x80, &huffman(text)[..]) } else { (0, text) };
    integer(bytes.len(), 7, first, out);
    out.extend_from_slice(bytes);
}
