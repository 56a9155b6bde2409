//! Values that compress like an application's JSON: fixed field names, words from short lists, and random digits.

use super::mix;

enum Part {
    Text(&'static str),
    OneOf(&'static [&'static str]),
    /// At most 16 random digits of this base.
    Digits {
        count: usize,
        base: u64,
    },
}

use Part::{Digits, OneOf, Text};

const NAMES: &[&str] = &[
    "ada", "alan", "barbara", "carlos", "dmitri", "elena", "fatima", "grace", "hiroshi", "ingrid", "jamal",
    "kwame", "leslie", "mei", "noor", "priya",
];

const RECORD: &[Part] = &[
    Text(r#"{"id":"#),
    OneOf(&["1", "2", "3", "4"]),
    Digits { count: 7, base: 10 },
    Text(r#","email":""#),
    OneOf(NAMES),
    Digits { count: 3, base: 10 },
    OneOf(&["@example.com", "@example.org", "@mail.example.net"]),
    Text(r#"","status":""#),
    OneOf(&["active", "pending", "suspended", "closed"]),
    Text(r#"","created_at":17"#),
    Digits { count: 8, base: 10 },
    Text(r#","session":""#),
    Digits { count: 12, base: 16 },
    Text(r#"","plan":""#),
    OneOf(&["free", "team", "enterprise"]),
    Text(r#"","verified":"#),
    OneOf(&["true", "false"]),
    Text("},"),
];

/// Writes records until `value` is full. The last one is cut off.
pub fn fill(mut value: &mut [u8], seed: u64) {
    let mut digits = [0; 16];
    for (part, step) in RECORD.iter().cycle().zip(0..) {
        let mut random = mix(seed.wrapping_add(step));
        let text = match *part {
            Text(text) => text.as_bytes(),
            OneOf(words) => words[random as usize % words.len()].as_bytes(),
            Digits { count, base } => {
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
