//! Words, identifiers and hashes, each derived from a number.

use std::fmt::{self, Display, Formatter};
use std::sync::LazyLock;

use crate::load::job::values::scramble;

static WORDS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let words = "account admin agent alert api archive audit auth backend backup batch billing broker bucket buffer \
        cache cart catalog channel checkout client cluster collector config consumer controller currency dashboard \
        database debug delivery discovery driver email endpoint engine exporter feature filter frontend gateway grpc \
        health history host identity image index ingress interval inventory invoice journal kafka leader ledger level \
        limit listener loader logging manager media memory metrics mirror mode monitor network notify operator order \
        partner payment pipeline policy pool postgres pricing primary producer profile proxy publisher query queue \
        ranking redis region registry render replica report retention retry review router runtime sample scheduler \
        schema search server session shard shipping source storage stream sync target tenant thread timeout token \
        topic tracing upload user vault video webhook window worker";
    words.split(' ').collect()
});

/// A hash of two numbers.
pub(super) fn mix(one: u64, other: u64) -> u64 {
    scramble(
        one.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ other.wrapping_mul(0xd6e8_feb8_6659_fd93),
    )
}

pub(super) fn word(one: u64, other: u64) -> &'static str {
    WORDS[(mix(one, other) % WORDS.len() as u64) as usize]
}

/// A random UUID.
#[derive(Clone, Copy)]
pub(super) struct Uid(pub(super) u64);

impl Display for Uid {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (high, low) = (mix(self.0, 0), mix(self.0, 1));
        write!(f, "{:08x}-{:04x}-4{:03x}-", high >> 32, high >> 16 & 0xffff, high & 0xfff)?;
        write!(f, "{:04x}-{:012x}", low >> 50 | 0x8000, low & 0xffff_ffff_ffff)
    }
}

/// Looks like a SHA-256 in hexadecimal.
pub(super) struct Digest(pub(super) u64);

impl Display for Digest {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        (2..6).try_for_each(|part| write!(f, "{:016x}", mix(self.0, part)))
    }
}

/// The five characters that the API server appends to a generated name.
pub(super) struct Suffix(pub(super) u64);

impl Display for Suffix {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
        let letter = |byte: &u8| char::from(LETTERS[usize::from(*byte) % LETTERS.len()]);
        mix(self.0, 6).to_le_bytes()[..5].iter().try_for_each(|byte| fmt::Write::write_char(f, letter(byte)))
    }
}
