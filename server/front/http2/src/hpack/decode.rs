//! Decodes header blocks.

use super::error::DecodeError;
use super::huffman;
use super::table::{DEFAULT_TABLE_BYTES, DynamicTable, cost};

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
#[non_exhaustive]
#[must_use = "a block that is too large has lost fields"]
pub struct Decoded {
    /// The fields exceed the limit, and those beyond it were skipped. The dynamic table is still correct, so the
    /// connection can go on.
    pub is_too_large: bool,
    /// If false, the same block has the same fields for as long as [`Decoder::generation`] is unchanged.
    pub changed_table: bool,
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
    huffman::decode(bytes, buffer)?;
    Ok(buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(decoder: &mut Decoder, block: &[u8]) -> Result<String, DecodeError> {
        let mut out = String::new();
        let _ = decoder.decode(block, |name, value| {
            out.push_str(&format!("{}: {}\n", String::from_utf8_lossy(name), String::from_utf8_lossy(value)));
        })?;
        Ok(out)
    }

    #[test]
    fn decodes_the_examples_of_the_standard() {
        // RFC 7541, C.6: responses with Huffman coding and a table of 256 bytes.
        let mut decoder = Decoder::new(64 << 10);
        let mut first =
            vec![0x3f, 0xe1, 0x01, 0x48, 0x82, 0x64, 0x02, 0x58, 0x85, 0xae, 0xc3, 0x77, 0x1a, 0x4b, 0x61];
        first.extend_from_slice(&[
            0x96, 0xd0, 0x7a, 0xbe, 0x94, 0x10, 0x54, 0xd4, 0x44, 0xa8, 0x20, 0x05, 0x95,
        ]);
        first.extend_from_slice(&[
            0x04, 0x0b, 0x81, 0x66, 0xe0, 0x82, 0xa6, 0x2d, 0x1b, 0xff, 0x6e, 0x91, 0x9d,
        ]);
        first.extend_from_slice(&[
            0x29, 0xad, 0x17, 0x18, 0x63, 0xc7, 0x8f, 0x0b, 0x97, 0xc8, 0xe9, 0xae, 0x82,
        ]);
        first.extend_from_slice(&[0xae, 0x43, 0xd3]);
        assert_eq!(
            text(&mut decoder, &first).unwrap(),
            ":status: 302\ncache-control: private\ndate: Mon, 21 Oct 2013 20:13:21 GMT\n\
             location: https://www.example.com\n"
        );
        let second = [0x48, 0x83, 0x64, 0x0e, 0xff, 0xc1, 0xc0, 0xbf];
        assert_eq!(
            text(&mut decoder, &second).unwrap(),
            ":status: 307\ncache-control: private\ndate: Mon, 21 Oct 2013 20:13:21 GMT\n\
             location: https://www.example.com\n"
        );
        // The second block evicted the status of the first.
        assert_eq!(text(&mut decoder, &[0x80 | 66]), Err(DecodeError::Index));
    }

    #[test]
    fn rejects_invalid_blocks() {
        let cases: &[(&[u8], DecodeError)] = &[
            (&[0x80], DecodeError::Index),
            (&[0xff, 0xff, 0xff, 0xff, 0xff, 0x7f], DecodeError::Number),
            (&[0x40, 0x05, b'a'], DecodeError::Short),
            (&[0x7f], DecodeError::Short),
            (&[0x3f, 0xe2, 0x1f], DecodeError::Resize),
            (&[0x88, 0x20], DecodeError::Resize),
            (&[0x08, 0x84, 0xff, 0xff, 0xff, 0xff], DecodeError::Huffman),
        ];
        for (block, wrong) in cases {
            assert_eq!(text(&mut Decoder::new(64 << 10), block), Err(*wrong), "{block:x?}");
        }
        // One large table entry, referenced many times.
        let mut block = vec![0x40, 0x01, b'a', 0x7f, 0xe1, 0x0e];
        block.extend(vec![b'v'; 2016]);
        block.extend(vec![0x80 | 62; 40]);
        assert!(Decoder::new(64 << 10).decode(&block, |_, _| ()).unwrap().is_too_large);
    }
}
