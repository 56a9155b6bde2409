//! Decodes header blocks.

use super::DecodeError;
use super::code_lengths::LENGTHS;
use super::table::{DEFAULT_TABLE_BYTES, DynamicTable, NEWEST_INDEX, cost};

/// The limit on the bytes of an integer after its prefix. It allows 28 bits.
const MAX_INTEGER_BYTES: u32 = 4;
/// A larger buffer for one name or value is freed after its block.
const MAX_KEPT_BYTES: usize = 1024;

/// Holds the dynamic table that the peer fills. The table has at most the default size of 4,096 bytes, so the
/// connection must not announce another SETTINGS_HEADER_TABLE_SIZE.
#[derive(Debug)]
pub struct Decoder {
    table: DynamicTable,
    max_list_bytes: usize,
    name: Vec<u8>,
    value: Vec<u8>,
}

/// The properties of a valid block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a block that is too large has lost fields"]
pub struct Decoded {
    /// The fields exceed the limit, and those beyond it were skipped. The dynamic table is still correct, so the
    /// connection can go on.
    pub is_too_large: bool,
    /// If false, the same block has the same fields for as long as [`Decoder::generation`] is unchanged.
    pub changed_table: bool,
}

/// What [`Decoder::scan`] has found.
#[derive(Clone, Copy)]
pub(crate) struct Scanned {
    /// If the variable field enters the table: the highest index that follows it, or 1.
    insertion: Option<usize>,
}

impl Decoder {
    /// `max_list_bytes` limits the fields of a block. Each counts as its name, its value and 32 bytes, as for
    /// SETTINGS_MAX_HEADER_LIST_SIZE.
    pub fn new(max_list_bytes: usize) -> Decoder {
        Decoder { table: DynamicTable::new(), max_list_bytes, name: Vec::new(), value: Vec::new() }
    }

    /// Changes whenever the dynamic table does.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.table.generation()
    }

    /// Calls `field` with each name and value of a complete block. The caller limits the length of the block, and
    /// closes the connection after an error.
    pub fn decode(
        &mut self,
        block: &[u8],
        mut field: impl FnMut(&[u8], &[u8]),
    ) -> Result<Decoded, DecodeError> {
        let generation = self.generation();
        let (mut list_bytes, max_list_bytes) = (0usize, self.max_list_bytes);
        let mut field = |name: &[u8], value: &[u8]| {
            list_bytes = list_bytes.saturating_add(cost(name, value));
            if list_bytes <= max_list_bytes {
                field(name, value);
            }
        };
        let mut rest = self.size_updates(block)?;
        while let Some(first) = rest.first() {
            match first {
                0x80.. => {
                    let (name, value) = self.table.get(number(&mut rest, 7)?).ok_or(DecodeError::Index)?;
                    field(name, value);
                }
                0x40.. => self.indexed_literal(&mut rest, &mut field)?,
                0x20.. => return Err(DecodeError::Resize),
                _ => self.literal(&mut rest, &mut field)?,
            }
        }
        for buffer in [&mut self.name, &mut self.value] {
            if buffer.capacity() > MAX_KEPT_BYTES {
                *buffer = Vec::new();
            }
        }
        Ok(Decoded {
            is_too_large: list_bytes > max_list_bytes,
            changed_table: generation != self.generation(),
        })
    }

    /// Reads a block that consists of table entries and one field `variable`, whose value may be new. Appends the ids
    /// of the entries to `ids`, with zero for that field. Equal ids mean equal fields, whatever the table has become.
    ///
    /// It does not change the table. So `decode` or `accept` must follow.
    #[inline]
    pub(crate) fn scan(
        &mut self,
        mut rest: &[u8],
        variable: &[u8],
        ids: &mut Vec<u8>,
    ) -> Option<(Scanned, &[u8])> {
        let (mut has_value, mut insertion) = (false, None::<usize>);
        while let Some(first) = rest.first() {
            let value = match first {
                0x80.. => {
                    let mut index = number(&mut rest, 7).ok()?;
                    if let Some(highest) = insertion.as_mut().filter(|_| index >= NEWEST_INDEX) {
                        *highest = index.max(*highest);
                        index = Some(index - 1).filter(|before| *before >= NEWEST_INDEX)?;
                    }
                    let (name, value) = self.table.get(index)?;
                    if name != variable {
                        ids.extend_from_slice(&self.table.entry_id(index).to_ne_bytes());
                        continue;
                    }
                    value
                }
                0x40.. => {
                    self.table.get(number(&mut rest, 6).ok()?).filter(|(name, _)| *name == variable)?;
                    insertion = Some(1);
                    string(&mut rest, &mut self.name).ok()?
                }
                _ => return None,
            };
            if std::mem::replace(&mut has_value, true) {
                return None;
            }
            self.value.clear();
            self.value.extend_from_slice(value);
            ids.extend_from_slice(&0_u64.to_ne_bytes());
        }
        has_value.then_some((Scanned { insertion }, &self.value[..]))
    }

    /// Changes the table as `decode` would for the block of the last `scan`. Returns whether it has changed.
    #[inline]
    pub(crate) fn accept(&mut self, scanned: Scanned, variable: &[u8]) -> Result<bool, DecodeError> {
        let Some(highest) = scanned.insertion else { return Ok(false) };
        self.table.insert(variable, &self.value);
        // The insertion may have evicted an entry that the block names after it.
        self.table.get(highest).map(|_| true).ok_or(DecodeError::Index)
    }

    /// Applies the table size updates at the start of a block, and returns the rest of it.
    #[inline]
    fn size_updates<'b>(&mut self, mut rest: &'b [u8]) -> Result<&'b [u8], DecodeError> {
        while let Some(0x20..0x40) = rest.first() {
            match number(&mut rest, 5)? {
                size @ ..=DEFAULT_TABLE_BYTES => self.table.resize(size),
                _ => return Err(DecodeError::Resize),
            }
        }
        Ok(rest)
    }

    /// Decodes a literal that enters the table.
    fn indexed_literal(
        &mut self,
        rest: &mut &[u8],
        mut field: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), DecodeError> {
        let name = match number(rest, 6)? {
            0 => string(rest, &mut self.name)?,
            // The insertion may evict the entry that has the name.
            index => {
                self.name.clear();
                self.name.extend_from_slice(self.table.get(index).ok_or(DecodeError::Index)?.0);
                &self.name
            }
        };
        let value = string(rest, &mut self.value)?;
        field(name, value);
        self.table.insert(name, value);
        Ok(())
    }

    /// Decodes a literal that does not enter the table.
    fn literal(&mut self, rest: &mut &[u8], mut field: impl FnMut(&[u8], &[u8])) -> Result<(), DecodeError> {
        let name = match number(rest, 4)? {
            0 => string(rest, &mut self.name)?,
            index => self.table.get(index).ok_or(DecodeError::Index)?.0,
        };
        field(name, string(rest, &mut self.value)?);
        Ok(())
    }
}

/// Decodes an integer with a prefix of `bits`.
#[inline]
fn number(rest: &mut &[u8], bits: u8) -> Result<usize, DecodeError> {
    let mut take = || rest.split_off_first().copied().ok_or(DecodeError::Short);
    let prefix_max = (1 << bits) - 1;
    let mut value = usize::from(take()?) & prefix_max;
    if value < prefix_max {
        return Ok(value);
    }
    for digit in 0..MAX_INTEGER_BYTES {
        let byte = take()?;
        value += usize::from(byte & 0x7f) << (7 * digit);
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err(DecodeError::Number)
}

/// Decodes a string. Only one in the Huffman code uses `buffer`.
fn string<'s, 'b: 's>(rest: &mut &'b [u8], buffer: &'s mut Vec<u8>) -> Result<&'s [u8], DecodeError> {
    let is_coded = rest.first().ok_or(DecodeError::Short)? & 0x80 != 0;
    let length = number(rest, 7)?;
    let bytes = rest.split_off(..length).ok_or(DecodeError::Short)?;
    if !is_coded {
        return Ok(bytes);
    }
    buffer.clear();
    decode_huffman(bytes, buffer)?;
    Ok(buffer)
}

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

/// Appends a Huffman-coded string to `out`, decoded with tables that are computed from the code lengths.
fn decode_huffman(coded: &[u8], out: &mut Vec<u8>) -> Result<(), DecodeError> {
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
        decode_huffman(coded, &mut out)?;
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
