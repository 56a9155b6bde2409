//! The keys and values of the random histories.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// Makes three of four random values one of a few kinds, except for their first bytes. Half of the others get few
/// different bytes, which only zstd compresses.
pub(super) fn make_compressible(value: &mut [u8]) {
    if value.get(1).is_some_and(|byte| byte.is_multiple_of(8)) {
        value.iter_mut().skip(2).for_each(|byte| *byte %= 16);
    }
    if let Some(([kind, ..], rest)) = value.split_at_mut_checked(16).filter(|(start, _)| start[1] % 4 != 0) {
        ChaCha8Rng::seed_from_u64(u64::from(*kind % 4)).fill(rest);
    }
}

/// The longest key that is stored without a label.
pub(super) const MAX_SHORT_KEY_BYTES: usize = 1792;

/// Keys near and above the limit. Most share a prefix, many differ only at the end, and some are prefixes of others.
pub(super) fn long_key(number: usize, rng: &mut ChaCha8Rng) -> Vec<u8> {
    let mut key = vec![b'l'; MAX_SHORT_KEY_BYTES];
    match number % 8 {
        0 => key.resize(MAX_SHORT_KEY_BYTES + number / 8, b'l'),
        1 => key.truncate(MAX_SHORT_KEY_BYTES - number / 8),
        2 => key.extend((0..=rng.random_range(0..12)).map(|_| rng.random::<u8>())),
        3 => key.extend((number as u64).to_be_bytes()),
        4 => key.extend(vec![0; number / 8 + 1]),
        5 => {
            key[MAX_SHORT_KEY_BYTES - 1] = b'm';
            key[number] = b'k';
        }
        6 => key.extend([&vec![b'l'; 2000][..], &number.to_le_bytes()].concat()),
        _ => {
            let more = if number == 15 { 20_000 } else { rng.random_range(0..3000) };
            key.extend([&vec![b'x'; more][..], &[number as u8]].concat());
        }
    }
    if number % 16 == 13 { [key, vec![b'n'; number]].concat() } else { key }
}

pub(super) fn random_key(number: usize, rng: &mut ChaCha8Rng) -> Vec<u8> {
    let key = format!("/registry/{}/{number:03}", ["pods", "leases", "x"][number % 3]).into_bytes();
    match number % 7 {
        0 => vec![number as u8],
        1 => vec![0xff; number],
        2 => [vec![0; number % 5 + 1], key].concat(),
        3 => [key, (0..rng.random_range(0..600)).map(|_| rng.random()).collect()].concat(),
        _ => key,
    }
}
