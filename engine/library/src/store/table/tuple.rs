//! FoundationDB's tuple encoding, for integers, strings, bytes and nested tuples.
//!
//! A tuple is its elements, one after the other. The order of the encodings is the order of the tuples.
//!
//! | element | bytes, in hexadecimal |
//! |---|---|
//! | bytes | `01`, the bytes with `00 ff` for each `00`, and `00` |
//! | string | `02`, its UTF-8 with `00 ff` for each `00`, and `00` |
//! | nested tuple | `05`, its elements, and `00` |
//! | zero | `14` |
//! | positive integer of `n` bytes | `14 + n`, and the bytes in big-endian order |
//! | negative integer of `n` bytes | `14 - n`, and the inverted bytes of its magnitude |
//! | positive integer from 2^64 - 1 | `1d`, `n`, and the bytes |
//! | negative integer from -(2^64 - 1) | `0b`, the inverted `n`, and the inverted bytes |
//!
//! The decoder accepts only what the encoder writes. Otherwise a scan could return a key that a lookup does not find.

use std::fmt;

const TERMINATOR: u8 = 0x00;
const BYTES: u8 = 0x01;
const STRING: u8 = 0x02;
const NESTED: u8 = 0x05;
const LONG_NEGATIVE: u8 = 0x0b;
const ZERO: u8 = 0x14;
const LONG_POSITIVE: u8 = 0x1d;

/// Follows a zero that is a part of a string. No element begins with this byte.
const ESCAPE: u8 = 0xff;

/// The lowest magnitude that has a byte for its length. It would fit the short form, but the Python package of
/// FoundationDB writes the long one.
const MIN_LONG_MAGNITUDE: u128 = u64::MAX as u128;

const MAX_SHORT_BYTES: u8 = 8;
const MAX_MAGNITUDE_BYTES: usize = size_of::<u128>();

/// An integer of any of Rust's types. Zero is not negative.
#[derive(Clone, Copy)]
pub(super) struct Integer {
    pub(super) is_negative: bool,
    pub(super) magnitude: u128,
}

/// Writes the elements of a tuple. Other crates cannot name this type, so they cannot implement the traits of keys.
#[derive(Debug, Default)]
pub struct Encoder {
    bytes: Vec<u8>,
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

    pub(super) fn nested(&mut self, write_elements: impl FnOnce(&mut Encoder)) {
        self.bytes.push(NESTED);
        write_elements(self);
        self.bytes.push(TERMINATOR);
    }

    pub(super) fn finish(self) -> Vec<u8> {
        self.bytes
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

/// If `element` is a string or bytes: the prefix that the encodings of all its continuations have.
pub(super) fn without_terminator(element: &[u8]) -> Option<&[u8]> {
    match element {
        [BYTES | STRING, ..] => element.strip_suffix(&[TERMINATOR]),
        _ => None,
    }
}

fn significant_bytes(magnitude: u128) -> u8 {
    let bits = u128::BITS - magnitude.leading_zeros();
    bits.div_ceil(u8::BITS) as u8
}

/// Reads the elements of a tuple. Like [`Encoder`], it has no name in other crates.
#[derive(Debug)]
pub struct Decoder<'a> {
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Decoder<'a> {
        Decoder { rest: bytes }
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

    pub(super) fn nested<T>(
        &mut self,
        read_elements: impl FnOnce(&mut Self) -> Result<T, Malformed>,
    ) -> Result<T, Malformed> {
        self.expect_code(NESTED, "a nested tuple")?;
        let elements = read_elements(self)?;
        self.expect_code(TERMINATOR, "the end of a nested tuple")?;
        Ok(elements)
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

    fn byte(&mut self) -> Result<u8, Malformed> {
        self.rest.split_off_first().copied().ok_or(Malformed::TooShort)
    }
}

/// Why bytes are not the encoding of a key.
#[derive(Clone, Copy, Debug)]
pub enum Malformed {
    TooShort,
    TooLong,
    WrongType { expected: &'static str, code: u8 },
    OutOfRange,
    NotCanonical,
    NotUtf8,
    WrongLength { expected: usize, found: usize },
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooShort => f.write_str("it ends too early"),
            Self::TooLong => f.write_str("it continues after its last element"),
            Self::WrongType { expected, code } => {
                write!(f, "expected {expected}, but found the type code {code:#04x}")
            }
            Self::OutOfRange => f.write_str("an integer is out of range"),
            Self::NotCanonical => f.write_str("an integer is not in its canonical form"),
            Self::NotUtf8 => f.write_str("a string is not UTF-8"),
            Self::WrongLength { expected, found } => {
                write!(f, "expected {expected} bytes, but found {found}")
            }
        }
    }
}
