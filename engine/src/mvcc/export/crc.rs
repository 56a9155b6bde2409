//! CRC-32C, for etcd's hashes. Checksums of stored data do not use it.
//!
//! The feature `crc32c` computes it with the CPU's instructions. A program that computes no hashes, such as one that only
//! embeds the library, turns the feature off and gets the same values from a table, several times slower.

use std::sync::LazyLock;

/// Castagnoli's polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Extends the CRC of earlier bytes, which is 0 for none.
pub(super) fn crc_append(crc: u32, bytes: &[u8]) -> u32 {
    #[cfg(feature = "crc32c")]
    return crc32c::crc32c_append(crc, bytes);
    #[cfg(not(feature = "crc32c"))]
    return append_by_table(crc, bytes);
}

/// The CRC of two concatenated byte strings, from their CRCs and the length of the second.
pub(super) fn crc_combine(first: u32, second: u32, second_bytes: u64) -> u32 {
    // Each byte multiplies the first CRC by x^8. So there is a factor for each value of each byte of the length.
    static FACTORS: LazyLock<[[u32; 256]; 8]> = LazyLock::new(|| {
        // The highest bit stands for x^0.
        let mut unit = 1 << (31 - 8);
        std::array::from_fn(|_| {
            let mut power = 1 << 31;
            let factors = std::array::from_fn(|_| {
                let next = multiply(power, unit);
                std::mem::replace(&mut power, next)
            });
            unit = power;
            factors
        })
    });
    let digits = second_bytes.to_le_bytes().into_iter().zip(&*FACTORS).filter(|(digit, _)| *digit != 0);
    digits.fold(first, |crc, (digit, factors)| multiply(crc, factors[usize::from(digit)])) ^ second
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
fn multiply(left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    for bit in (0..u32::BITS).rev() {
        product ^= ((left >> bit) & 1) * right;
        right = (right >> 1) ^ ((right & 1) * POLYNOMIAL);
    }
    product
}

#[cfg(any(test, not(feature = "crc32c")))]
fn append_by_table(crc: u32, bytes: &[u8]) -> u32 {
    static TABLE: LazyLock<[u32; 256]> = LazyLock::new(|| {
        std::array::from_fn(|byte| (0..8).fold(byte as u32, |crc, _| (crc >> 1) ^ ((crc & 1) * POLYNOMIAL)))
    });
    let table = &*TABLE;
    !bytes.iter().fold(!crc, |crc, byte| (crc >> 8) ^ table[usize::from(crc as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_gives_the_values_of_the_crate() {
        let bytes: Vec<u8> = (0..70_000_u32).map(|n| (n.wrapping_mul(0x9e37_79b9) >> 24) as u8).collect();
        for split in [0, 1, 7, 1000, bytes.len()] {
            let (start, rest) = bytes.split_at(split);
            assert_eq!(append_by_table(append_by_table(0, start), rest), crc32c::crc32c(&bytes));
            assert_eq!(
                crc_combine(crc_append(0, start), crc_append(0, rest), rest.len() as u64),
                crc_append(0, &bytes)
            );
        }
        assert_eq!(crc_append(0, b"123456789"), 0xe306_9283);
    }
}
