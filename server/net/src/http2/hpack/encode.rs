//! Encodes header blocks.

use super::table::{DynamicTable, Lookup, find_static};

/// Mirrors the peer's dynamic table.
#[derive(Debug)]
pub struct Encoder {
    table: DynamicTable,
    /// The next block must announce the smaller table size.
    needs_size_update: bool,
    size_updates: u64,
}

impl Default for Encoder {
    fn default() -> Encoder {
        Encoder::new()
    }
}

impl Encoder {
    /// Starts with an empty table of the default size.
    pub fn new() -> Encoder {
        Encoder { table: DynamicTable::new(), needs_size_update: false, size_updates: 0 }
    }

    /// Applies the peer's SETTINGS_HEADER_TABLE_SIZE. The table never grows, because the default size is ample.
    pub fn limit(&mut self, bytes: usize) {
        if bytes < self.table.max_bytes() {
            self.table.resize(bytes);
            self.needs_size_update = true;
        }
    }

    /// If encoding a block did not change this value, the block can be sent again for as long as it is unchanged.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.table.generation() + self.size_updates
    }

    /// Whether the next block must start with a table size update, so that no cached block can be used.
    #[inline]
    pub fn needs_size_update(&self) -> bool {
        self.needs_size_update
    }

    /// Appends a whole block.
    pub fn encode<'f>(&mut self, fields: impl Iterator<Item = (&'f str, &'f str)>, out: &mut Vec<u8>) {
        self.begin(out);
        fields.for_each(|(name, value)| self.field(name.as_bytes(), value.as_bytes(), out));
    }

    /// Starts a block: appends the table size update, if one is due.
    #[inline]
    pub fn begin(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.needs_size_update) {
            number(self.table.max_bytes(), 5, 0x20, out);
            self.size_updates += 1;
        }
    }

    /// Appends a field that is likely to repeat. It enters the table if it fits: entries are never evicted.
    pub fn field(&mut self, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let found = self.table.find(name, value);
        if matches!(found, Lookup::Field(_)) || !self.table.has_capacity(name, value) {
            return write_field(found, (4, 0), name, value, out);
        }
        write_field(found, (6, 0x40), name, value, out);
        self.table.insert(name, value);
    }
}

/// Appends a field without the dynamic table, so that its bytes are valid on any connection.
pub fn write_literal(name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    write_field(find_static(name, value), (4, 0), name, value, out);
}

/// `bits` and `first` are those of the name's index, if the field is sent as a literal.
fn write_field(found: Lookup, (bits, first): (u8, u8), name: &[u8], value: &[u8], out: &mut Vec<u8>) {
    match found {
        Lookup::Field(index) => return number(index, 7, 0x80, out),
        Lookup::Name(index) => number(index, bits, first, out),
        Lookup::Nothing => {
            out.push(first);
            string(name, out);
        }
    }
    string(value, out);
}

/// Encodes an integer with a prefix of `bits`. The higher bits come from `first` (RFC 7541, 5.1).
fn number(mut value: usize, bits: u8, first: u8, out: &mut Vec<u8>) {
    let prefix_max = (1 << bits) - 1;
    if value < prefix_max {
        out.push(first | value as u8);
        return;
    }
    out.push(first | prefix_max as u8);
    value -= prefix_max;
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn string(bytes: &[u8], out: &mut Vec<u8>) {
    number(bytes.len(), 7, 0, out);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::super::Decoder;
    use super::*;

    const FIELDS: [(&str, &str); 5] = [
        (":method", "POST"),
        (":path", "/etcdserverpb.KV/Put"),
        (":authority", "127.0.0.1:2379"),
        ("te", "trailers"),
        ("token", "abcdefgh.12"),
    ];

    fn read(decoder: &mut Decoder, block: &[u8]) -> Vec<(String, String)> {
        let mut fields = Vec::new();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let _ = decoder.decode(block, |name, value| fields.push((text(name), text(value)))).unwrap();
        fields
    }

    fn written(fields: &[(&str, &str)]) -> Vec<(String, String)> {
        fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn a_repeated_block_takes_one_byte_per_field() {
        let (mut encoder, mut decoder) = (Encoder::new(), Decoder::new(64 << 10));
        let mut block = Vec::new();
        encoder.encode(FIELDS.into_iter(), &mut block);
        assert_eq!(read(&mut decoder, &block), written(&FIELDS));
        let generation = encoder.generation();
        block.clear();
        encoder.encode(FIELDS.into_iter(), &mut block);
        assert_eq!(block.len(), FIELDS.len());
        assert_eq!(encoder.generation(), generation);
        assert_eq!(read(&mut decoder, &block), written(&FIELDS));
    }

    #[test]
    fn announces_and_respects_a_smaller_table() {
        let (mut encoder, mut decoder) = (Encoder::new(), Decoder::new(64 << 10));
        let mut block = Vec::new();
        encoder.encode(FIELDS.into_iter(), &mut block);
        read(&mut decoder, &block);
        for bytes in [100, 0] {
            encoder.limit(bytes);
            for _ in 0..3 {
                block.clear();
                encoder.encode(FIELDS.into_iter(), &mut block);
                assert_eq!(read(&mut decoder, &block), written(&FIELDS));
            }
        }
        assert_eq!(encoder.table.max_bytes(), 0);
    }

    #[test]
    fn encodes_the_integers_of_the_standard() {
        let mut out = Vec::new();
        number(10, 5, 0, &mut out);
        number(1337, 5, 0, &mut out);
        number(42, 8, 0, &mut out);
        assert_eq!(out, [0b01010, 0b11111, 0b1001_1010, 0b1010, 42]);
    }
}
