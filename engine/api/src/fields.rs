//! Reads the fields of a message in the order in which encoders write them, without a copy or an allocation.

use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use crate::varint;

/// The key of a field has its wire type in this many low bits, and its number above them.
const WIRE_TYPE_BITS: u32 = 3;
const WIRE_TYPE_MASK: u32 = (1 << WIRE_TYPE_BITS) - 1;

/// The unread part of a message.
///
/// A method that does not find its field, or finds it malformed, consumes nothing. So the caller asks for each field
/// that it accepts, and then for [`Fields::end`], which fails for every other encoding.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'m>(pub &'m [u8]);

impl<'m> Fields<'m> {
    /// The next field, if it has this number and is a varint.
    #[inline(always)]
    pub fn number(&mut self, field: u32) -> Option<u64> {
        let mut rest = self.after_key(field, WireType::Varint)?;
        let number = varint::take_strict(&mut rest)?;
        self.0 = rest;
        Some(number)
    }

    /// The next field, if it has this number and is length-delimited.
    #[inline(always)]
    pub fn bytes(&mut self, field: u32) -> Option<&'m [u8]> {
        let mut rest = self.after_key(field, WireType::LengthDelimited)?;
        let length = varint::take_strict(&mut rest)?;
        let (contents, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
        self.0 = rest;
        Some(contents)
    }

    /// Decodes the next fields with this number, up to the first that `decode` rejects.
    #[inline]
    pub fn append_repeated<T>(&mut self, field: u32, list: &mut Vec<T>, decode: impl Fn(&[u8]) -> Option<T>) {
        let mut next = *self;
        while let Some(item) = next.bytes(field).and_then(&decode) {
            list.push(item);
            *self = next;
        }
    }

    /// Returns `value` if the whole message was read.
    #[inline]
    pub fn end<T>(self, value: T) -> Option<T> {
        self.0.is_empty().then_some(value)
    }

    #[inline(always)]
    fn after_key(self, field: u32, wire_type: WireType) -> Option<&'m [u8]> {
        let mut rest = self.0;
        let key = varint::take_strict(&mut rest)?;
        let expected = field << WIRE_TYPE_BITS | wire_type as u32;
        (key == u64::from(expected)).then_some(rest)
    }
}

/// The fields up to the first that is neither a varint nor length-delimited: the tag, the value or length, and the bytes.
pub fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, u64, Option<&[u8]>)> {
    std::iter::from_fn(move || {
        let key = u32::try_from(varint::take_strict(&mut message)?).ok()?;
        let wire_type = key & WIRE_TYPE_MASK;
        let has_bytes = wire_type == WireType::LengthDelimited as u32;
        if !has_bytes && wire_type != WireType::Varint as u32 {
            return None;
        }
        let number = varint::take_strict(&mut message)?;
        let bytes = if has_bytes { Some(message.split_off(..number as usize)?) } else { None };
        Some((key >> WIRE_TYPE_BITS, number, bytes))
    })
}

/// The field number in a key.
#[inline]
pub fn field_of_key(key: u64) -> u64 {
    key >> WIRE_TYPE_BITS
}

/// The wire type in a key. It may be invalid.
#[inline]
pub fn type_of_key(key: u64) -> u64 {
    key & u64::from(WIRE_TYPE_MASK)
}

/// The size of a length-delimited field with a number below 16.
#[inline]
pub fn bytes_len(contents: usize) -> usize {
    1 + encoded_len_varint(contents as u64) + contents
}

/// Appends the key and the length of a length-delimited field.
#[inline]
pub fn begin_field(field: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}
