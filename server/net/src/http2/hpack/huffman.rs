//! Decodes Huffman-coded strings with tables that are computed from the code lengths.

use super::code_lengths::LENGTHS;
use super::error::DecodeError;

const MAX_CODE_BITS: usize = 30;

/// For each code length: the first code, the number of codes, and the offset of their symbols in `SYMBOLS`.
const RANGES: [(u32, u32, u16); MAX_CODE_BITS + 1] = ranges();
/// Bytes in the order of their codes.
const SYMBOLS: [u8; 256] = symbols();
/// For each value of the next eight bits: the byte and the length of the code that they start with. The length is 0 if
/// the code is longer. All letters and digits have short codes.
static SHORT_CODES: [(u8, u8); 256] = short_codes();

const fn ranges() -> [(u32, u32, u16); MAX_CODE_BITS + 1] {
    let mut ranges = [(0, 0, 0); MAX_CODE_BITS + 1];
    let (mut code, mut start, mut length) = (0u32, 0u16, 1);
    while length <= MAX_CODE_BITS {
        code <<= 1;
        let (mut count, mut byte) = (0u32, 0);
        while byte < 256 {
            if LENGTHS[byte] as usize == length {
                count += 1;
            }
            byte += 1;
        }
        ranges[length] = (code, count, start);
        code += count;
        start += count as u16;
        length += 1;
    }
    ranges
}

const fn symbols() -> [u8; 256] {
    let mut symbols = [0; 256];
    let (mut at, mut length) = (0, 1);
    while length <= MAX_CODE_BITS {
        let mut byte = 0;
        while byte < 256 {
            if LENGTHS[byte] as usize == length {
                symbols[at] = byte as u8;
                at += 1;
            }
            byte += 1;
        }
        length += 1;
    }
    symbols
}

const fn short_codes() -> [(u8, u8); 256] {
    let mut table = [(0, 0); 256];
    let (mut at, mut rank) = (0, 0);
    while LENGTHS[SYMBOLS[rank] as usize] <= 8 {
        let length = LENGTHS[SYMBOLS[rank] as usize];
        let end = at + (1 << (8 - length));
        while at < end {
            table[at] = (SYMBOLS[rank], length);
            at += 1;
        }
        rank += 1;
    }
    table
}

/// The byte and the length of the code that `bits` start with, if it has more than eight bits. `None` for EOS.
#[cold]
fn long_code(bits: u64) -> Option<(u8, u8)> {
    (9..=MAX_CODE_BITS).find_map(|length| {
        let (first, count, start) = RANGES[length];
        let offset = ((bits >> (64 - length)) as u32).checked_sub(first).filter(|offset| *offset < count)?;
        Some((SYMBOLS[usize::from(start) + offset as usize], length as u8))
    })
}

/// Appends the decoded bytes to `out`.
pub(super) fn decode(coded: &[u8], out: &mut Vec<u8>) -> Result<(), DecodeError> {
    // The shortest code has five bits.
    out.reserve(coded.len() * 8 / 5);
    let mut rest = coded.iter();
    // The highest `count` bits are the next ones to decode, and the others are zero.
    let (mut bits, mut count) = (0u64, 0u8);
    loop {
        if usize::from(count) < MAX_CODE_BITS {
            while count <= 56
                && let Some(byte) = rest.next()
            {
                bits |= u64::from(*byte) << (56 - count);
                count += 8;
            }
            // Padding must be shorter than a byte and a prefix of EOS, which is all ones.
            if count < 8 && bits.leading_ones() == u32::from(count) {
                return Ok(());
            }
        }
        let (byte, length) = match SHORT_CODES[(bits >> 56) as usize] {
            (_, 0) => long_code(bits).ok_or(DecodeError::Huffman)?,
            short => short,
        };
        count = count.checked_sub(length).ok_or(DecodeError::Huffman)?;
        bits <<= length;
        out.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(coded: &[u8]) -> Result<String, DecodeError> {
        let mut out = Vec::new();
        decode(coded, &mut out)?;
        Ok(String::from_utf8_lossy(&out).into_owned())
    }

    #[test]
    fn decodes_the_examples_of_the_standard() {
        let coded = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(decoded(&coded), Ok("www.example.com".to_owned()));
        assert_eq!(decoded(&[0xa8, 0xeb, 0x10, 0x64, 0x9c, 0xbf]), Ok("no-cache".to_owned()));
        let date = [
            0xd0, 0x7a, 0xbe, 0x94, 0x10, 0x54, 0xd4, 0x44, 0xa8, 0x20, 0x05, 0x95, 0x04, 0x0b, 0x81, 0x66,
            0xe0, 0x82, 0xa6, 0x2d, 0x1b, 0xff,
        ];
        assert_eq!(decoded(&date), Ok("Mon, 21 Oct 2013 20:13:21 GMT".to_owned()));
    }

    #[test]
    fn rejects_bad_padding_and_eos() {
        // 'a' is 00011: three bits of padding must be ones.
        assert_eq!(decoded(&[0b0001_1111]), Ok("a".to_owned()));
        assert_eq!(decoded(&[0b0001_1110]), Err(DecodeError::Huffman));
        // A whole byte of padding.
        assert_eq!(decoded(&[0b0001_1111, 0xff]), Err(DecodeError::Huffman));
        assert_eq!(decoded(&[0xff, 0xff, 0xff, 0xff]), Err(DecodeError::Huffman));
    }

    #[test]
    fn every_byte_has_its_own_code() {
        let mut all = SYMBOLS;
        all.sort_unstable();
        assert!(all.iter().enumerate().all(|(at, byte)| at == usize::from(*byte)));
        // The code is complete: together with EOS it covers all 30-bit values.
        let (first, count, _) = RANGES[MAX_CODE_BITS];
        assert_eq!(first + count, (1 << MAX_CODE_BITS) - 1);
    }
}
