//! Decodes header blocks.

use super::error::DecodeError;
use super::huffman;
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
#[non_exhaustive]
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
    huffman::decode(bytes, buffer)?;
    Ok(buffer)
}
