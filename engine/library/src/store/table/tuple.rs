//! FoundationDB's tuple encoding, without its versionstamps.
//!
//! A tuple is its elements, one after the other. The order of the encodings is the order of the tuples.
//!
//! | element | bytes, in hexadecimal |
//! |---|---|
//! | null | `00`, or `00 ff` in a nested tuple |
//! | bytes | `01`, the bytes with `00 ff` for each `00`, and `00` |
//! | string | `02`, its UTF-8 with `00 ff` for each `00`, and `00` |
//! | nested tuple | `05`, its elements, and `00` |
//! | zero | `14` |
//! | positive integer of `n` bytes | `14 + n`, and the bytes in big-endian order |
//! | negative integer of `n` bytes | `14 - n`, and the inverted bytes of its magnitude |
//! | positive integer from 2^64 - 1 | `1d`, `n`, and the bytes |
//! | negative integer from -(2^64 - 1) | `0b`, the inverted `n`, and the inverted bytes |
//! | float of 32 or 64 bits | `20` or `21`, and the bits in big-endian order, with the sign inverted; all if it was set |
//! | false, true | `26`, `27` |
//! | UUID | `30`, and its 16 bytes |
//!
//! The decoder accepts only what the encoder writes. Otherwise a scan could return a key that a lookup does not find.

use super::value::ValueError;

const TERMINATOR: u8 = 0x00;
const NULL: u8 = 0x00;
const BYTES: u8 = 0x01;
const STRING: u8 = 0x02;
const NESTED: u8 = 0x05;
const LONG_NEGATIVE: u8 = 0x0b;
const ZERO: u8 = 0x14;
const LONG_POSITIVE: u8 = 0x1d;
const FLOAT: u8 = 0x20;
const DOUBLE: u8 = 0x21;
const FALSE: u8 = 0x26;
const TRUE: u8 = 0x27;
const UUID: u8 = 0x30;

/// In the first byte of a float.
const SIGN: u8 = 0x80;

/// Follows a zero that ends no string and no nested tuple. No element begins with this byte.
const ESCAPE: u8 = 0xff;

/// The lowest magnitude that has a byte for its length. It would fit the short form, but the Python package of
/// FoundationDB writes the long one.
const MIN_LONG_MAGNITUDE: u128 = u64::MAX as u128;

/// The most levels of nested tuples. It limits the recursion for a type that contains itself.
pub(super) const MAX_DEPTH: usize = 64;

const MAX_SHORT_BYTES: u8 = 8;
const MAX_MAGNITUDE_BYTES: usize = size_of::<u128>();

/// An integer of any of Rust's types. Zero is not negative.
#[derive(Clone, Copy)]
pub(super) struct Integer {
    pub(super) is_negative: bool,
    pub(super) magnitude: u128,
}

/// What the next element is a part of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    /// It is the whole key. A tuple in this place is not nested.
    #[default]
    Key,
    OuterTuple,
    NestedTuple,
}

/// The type of an element, for a reader that does not know the key's type.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Null,
    Bytes,
    String,
    Tuple,
    Integer,
    Float,
    Double,
    Bool,
    Uuid,
}

/// Writes the elements of a tuple. Other crates cannot name this type, so they cannot write other bytes.
#[derive(Debug, Default)]
pub struct Encoder {
    bytes: Vec<u8>,
    place: Place,
    depth: usize,
    has_nan: bool,
    is_too_deep: bool,
}

impl Encoder {
    pub(super) fn integer(&mut self, Integer { is_negative, magnitude }: Integer) {
        let length = significant_bytes(magnitude);
        if magnitude < MIN_LONG_MAGNITUDE {
            self.bytes.push(if is_negative { ZERO - length } else { ZERO + length });
        } else if is_negative {
            self.bytes.extend([LONG_NEGATIVE, !length]);
        } else {
            self.bytes.extend([LONG_POSITIVE, length]);
        }

        let digits = if is_negative { !magnitude } else { magnitude };
        self.bytes.extend_from_slice(&digits.to_be_bytes()[MAX_MAGNITUDE_BYTES - usize::from(length)..]);
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.escaped(BYTES, bytes);
    }

    pub(super) fn string(&mut self, string: &str) {
        self.escaped(STRING, string.as_bytes());
    }

    pub(super) fn bool(&mut self, value: bool) {
        self.bytes.push(if value { TRUE } else { FALSE });
    }

    pub(super) fn float(&mut self, number: f32) {
        self.has_nan |= number.is_nan();
        self.bytes.push(FLOAT);
        self.bytes.extend(to_ordered(number.to_be_bytes()));
    }

    pub(super) fn double(&mut self, number: f64) {
        self.has_nan |= number.is_nan();
        self.bytes.push(DOUBLE);
        self.bytes.extend(to_ordered(number.to_be_bytes()));
    }

    pub(super) fn uuid(&mut self, bytes: [u8; 16]) {
        self.bytes.push(UUID);
        self.bytes.extend(bytes);
    }

    pub(super) fn null(&mut self) {
        self.bytes.push(NULL);
        if self.place == Place::NestedTuple {
            self.bytes.push(ESCAPE);
        }
    }

    /// Call it before an element that could have been null. If that is a tuple, it is then nested in any place.
    pub(super) fn not_null(&mut self) {
        if self.place == Place::Key {
            self.place = Place::OuterTuple;
        }
    }

    pub(super) fn tuple<T>(&mut self, write_elements: impl FnOnce(&mut Encoder) -> T) -> T {
        if self.place == Place::Key {
            self.place = Place::OuterTuple;
            return write_elements(self);
        }
        let outer = std::mem::replace(&mut self.place, Place::NestedTuple);
        self.bytes.push(NESTED);
        self.depth += 1;
        self.is_too_deep |= self.depth > MAX_DEPTH;
        let result = write_elements(self);
        self.depth -= 1;
        self.bytes.push(TERMINATOR);
        self.place = outer;
        result
    }

    pub(super) fn has_nan(&self) -> bool {
        self.has_nan
    }

    /// If the whole key is a string or bytes: the prefix that the encodings of all its continuations have.
    pub(super) fn without_terminator(&self) -> Option<&[u8]> {
        match self.bytes[..] {
            [BYTES | STRING, ..] if self.place == Place::Key => self.bytes.strip_suffix(&[TERMINATOR]),
            _ => None,
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.bytes
    }

    /// Like [`Encoder::finish`], for bytes that will be stored. Fails if the decoder would reject them.
    pub(super) fn finish_for_put(self) -> Result<Vec<u8>, Malformed> {
        if self.is_too_deep { Err(Malformed::TooDeep) } else { Ok(self.bytes) }
    }

    fn escaped(&mut self, code: u8, bytes: &[u8]) {
        self.bytes.reserve(bytes.len() + 2);
        self.bytes.push(code);
        for &byte in bytes {
            self.bytes.push(byte);
            if byte == TERMINATOR {
                self.bytes.push(ESCAPE);
            }
        }
        self.bytes.push(TERMINATOR);
    }
}

/// The bound just above all tuples that begin with these encoded elements.
///
/// The end of the bytes' own prefix range would be too high: the bytes of `"a\0b"` begin with those of `"a"`. They
/// continue with [`ESCAPE`], so they are above this bound.
pub(super) fn above_elements(mut elements: Vec<u8>) -> Vec<u8> {
    elements.push(ESCAPE);
    elements
}

/// Changes the big-endian bytes of a float so that their order is that of `total_cmp`.
fn to_ordered<const N: usize>(mut bytes: [u8; N]) -> [u8; N] {
    if bytes[0] & SIGN != 0 {
        return bytes.map(|byte| !byte);
    }
    bytes[0] ^= SIGN;
    bytes
}

fn from_ordered<const N: usize>(mut bytes: [u8; N]) -> [u8; N] {
    if bytes[0] & SIGN == 0 {
        return bytes.map(|byte| !byte);
    }
    bytes[0] ^= SIGN;
    bytes
}

fn significant_bytes(magnitude: u128) -> u8 {
    let bits = u128::BITS - magnitude.leading_zeros();
    bits.div_ceil(u8::BITS) as u8
}

/// Reads the elements of a tuple. Like [`Encoder`], it has no name in other crates.
#[derive(Debug)]
pub struct Decoder<'a> {
    rest: &'a [u8],
    place: Place,
    depth: usize,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Decoder<'a> {
        Decoder { rest: bytes, place: Place::Key, depth: 0 }
    }

    pub(super) fn integer(&mut self) -> Result<Integer, Malformed> {
        let code = self.byte()?;
        let length = match code {
            LONG_NEGATIVE => !self.byte()?,
            LONG_POSITIVE => self.byte()?,
            _ if code.abs_diff(ZERO) <= MAX_SHORT_BYTES => code.abs_diff(ZERO),
            _ => return Err(Malformed::WrongType { expected: "an integer", code }),
        };
        if usize::from(length) > MAX_MAGNITUDE_BYTES {
            return Err(Malformed::OutOfRange);
        }

        let is_negative = code < ZERO;
        let mut magnitude = 0;
        for _ in 0..length {
            let stored = self.byte()?;
            let digit = if is_negative { !stored } else { stored };
            magnitude = (magnitude << u8::BITS) | u128::from(digit);
        }

        let is_long = matches!(code, LONG_NEGATIVE | LONG_POSITIVE);
        let must_be_long = magnitude >= MIN_LONG_MAGNITUDE;
        if length != significant_bytes(magnitude) || is_long != must_be_long {
            return Err(Malformed::NotCanonical);
        }
        Ok(Integer { is_negative, magnitude })
    }

    pub(super) fn bytes(&mut self) -> Result<Vec<u8>, Malformed> {
        self.expect_code(BYTES, "bytes")?;
        self.unescaped()
    }

    pub(super) fn string(&mut self) -> Result<String, Malformed> {
        self.expect_code(STRING, "a string")?;
        String::from_utf8(self.unescaped()?).map_err(|_| Malformed::NotUtf8)
    }

    pub(super) fn bool(&mut self) -> Result<bool, Malformed> {
        match self.byte()? {
            FALSE => Ok(false),
            TRUE => Ok(true),
            code => Err(Malformed::WrongType { expected: "a bool", code }),
        }
    }

    pub(super) fn float(&mut self) -> Result<f32, Malformed> {
        self.expect_code(FLOAT, "a float of 32 bits")?;
        Ok(f32::from_be_bytes(from_ordered(self.array()?)))
    }

    pub(super) fn double(&mut self) -> Result<f64, Malformed> {
        self.expect_code(DOUBLE, "a float of 64 bits")?;
        Ok(f64::from_be_bytes(from_ordered(self.array()?)))
    }

    pub(super) fn uuid(&mut self) -> Result<[u8; 16], Malformed> {
        self.expect_code(UUID, "a UUID")?;
        self.array()
    }

    /// Reads the next element only if it is null. See [`Encoder::not_null`].
    pub(super) fn null(&mut self) -> bool {
        if self.place == Place::Key {
            self.place = Place::OuterTuple;
        }
        let null: &[u8] = if self.place == Place::NestedTuple { &[NULL, ESCAPE] } else { &[NULL] };
        let Some(rest) = self.rest.strip_prefix(null) else { return false };
        self.rest = rest;
        true
    }

    pub(super) fn tuple<T>(
        &mut self,
        read_elements: impl FnOnce(&mut Self) -> Result<T, Malformed>,
    ) -> Result<T, Malformed> {
        if self.place == Place::Key {
            self.place = Place::OuterTuple;
            return read_elements(self);
        }
        self.expect_code(NESTED, "a nested tuple")?;
        if self.depth == MAX_DEPTH {
            return Err(Malformed::TooDeep);
        }
        let outer = std::mem::replace(&mut self.place, Place::NestedTuple);
        self.depth += 1;
        let elements = read_elements(self)?;
        self.depth -= 1;
        self.place = outer;
        self.expect_code(TERMINATOR, "the end of a nested tuple")?;
        Ok(elements)
    }

    /// The type of the next element. `None` at the end of a tuple, and for an unknown type.
    pub(super) fn next_kind(&self) -> Option<Kind> {
        Some(match *self.rest {
            [NULL, ESCAPE, ..] => Kind::Null,
            [NULL, ..] if self.place != Place::NestedTuple => Kind::Null,
            [BYTES, ..] => Kind::Bytes,
            [STRING, ..] => Kind::String,
            [NESTED, ..] => Kind::Tuple,
            [LONG_NEGATIVE..=LONG_POSITIVE, ..] => Kind::Integer,
            [FLOAT, ..] => Kind::Float,
            [DOUBLE, ..] => Kind::Double,
            [FALSE | TRUE, ..] => Kind::Bool,
            [UUID, ..] => Kind::Uuid,
            _ => return None,
        })
    }

    pub(super) fn finish(self) -> Result<(), Malformed> {
        if self.rest.is_empty() { Ok(()) } else { Err(Malformed::TooLong) }
    }

    fn unescaped(&mut self) -> Result<Vec<u8>, Malformed> {
        let mut bytes = Vec::new();
        loop {
            let zero = self.rest.iter().position(|byte| *byte == TERMINATOR).ok_or(Malformed::TooShort)?;
            bytes.extend_from_slice(&self.rest[..zero]);
            self.rest = &self.rest[zero + 1..];

            let Some(rest) = self.rest.strip_prefix(&[ESCAPE]) else { return Ok(bytes) };
            bytes.push(0);
            self.rest = rest;
        }
    }

    fn expect_code(&mut self, wanted: u8, expected: &'static str) -> Result<(), Malformed> {
        let code = self.byte()?;
        if code == wanted { Ok(()) } else { Err(Malformed::WrongType { expected, code }) }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, rest) = self.rest.split_first_chunk().ok_or(Malformed::TooShort)?;
        self.rest = rest;
        Ok(*array)
    }

    fn byte(&mut self) -> Result<u8, Malformed> {
        self.rest.split_off_first().copied().ok_or(Malformed::TooShort)
    }
}

/// Why bytes are not the encoding of a key.
#[derive(Debug, thiserror::Error)]
pub enum Malformed {
    #[error("it ends too early")]
    TooShort,
    #[error("it continues after its last element")]
    TooLong,
    #[error("it has more than {MAX_DEPTH} levels of nested tuples")]
    TooDeep,
    #[error("expected {expected}, but found the type code {code:#04x}")]
    WrongType { expected: &'static str, code: u8 },
    #[error("an integer is out of range")]
    OutOfRange,
    #[error("an integer is not in its canonical form")]
    NotCanonical,
    #[error("a string is not UTF-8")]
    NotUtf8,
    #[error("expected {expected} bytes, but found {found}")]
    WrongLength { expected: usize, found: usize },
    /// By the conversion to a program's own type.
    #[error("{0}")]
    Rejected(ValueError),
}
