//! Variable-length integers in protobuf's format: seven bits per byte, low bits first.

use bytes::BufMut;

/// The length of the largest 64-bit integer.
pub(crate) const MAX_BYTES: usize = 10;

/// Set in every byte but the last.
const MORE: u8 = 0x80;
/// The bits of a byte that belong to the integer.
const PAYLOAD: u8 = !MORE;

pub(crate) fn put(out: &mut impl BufMut, mut value: u64) {
    while value >= u64::from(MORE) {
        out.put_u8(value as u8 | MORE);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// A few bytes and integers on the stack. They are appended to a buffer at once, which is faster than one by one.
pub(crate) struct Fields<const N: usize> {
    bytes: [u8; N],
    len: usize,
}

impl<const N: usize> Fields<N> {
    #[inline(always)]
    pub(crate) fn new() -> Self {
        Fields { bytes: [0; N], len: 0 }
    }

    #[inline(always)]
    pub(crate) fn byte(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    #[inline]
    pub(crate) fn set_first_bits(&mut self, bits: u8) {
        self.bytes[0] |= bits;
    }

    #[inline(always)]
    pub(crate) fn array<const M: usize>(&mut self, bytes: [u8; M]) {
        self.bytes[self.len..self.len + M].copy_from_slice(&bytes);
        self.len += M;
    }

    #[inline(always)]
    pub(crate) fn varint(&mut self, mut value: u64) {
        while value >= u64::from(MORE) {
            self.byte(value as u8 | MORE);
            value >>= 7;
        }
        self.byte(value as u8);
    }

    #[inline(always)]
    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Consumes one integer from the front of `bytes`; `None` if it is truncated or overflows 64 bits.
#[inline(always)]
pub(crate) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let (&first, rest) = bytes.split_first()?;
    *bytes = rest;
    if first < MORE {
        return Some(u64::from(first));
    }
    let mut value = u64::from(first & PAYLOAD);
    for shift in (7..64).step_by(7) {
        let (&byte, rest) = bytes.split_first()?;
        *bytes = rest;
        let bits = u64::from(byte & PAYLOAD);
        // The tenth byte has room for only one bit.
        if shift == 63 && bits > 1 {
            return None;
        }
        value |= bits << shift;
        if byte < MORE {
            return Some(value);
        }
    }
    None
}

/// Consumes one integer that must fit in a non-negative `i64`.
#[inline]
pub(crate) fn take_i64(bytes: &mut &[u8]) -> Option<i64> {
    i64::try_from(take(bytes)?).ok()
}

/// The number of bytes that [`put`] writes.
pub(crate) fn length(value: u64) -> usize {
    // Zero takes one byte too.
    let bits = u64::BITS - (value | 1).leading_zeros();
    (bits as usize).div_ceil(7)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_at_the_edges() {
        let edges = (0..64).flat_map(|bit| [1u64 << bit, (1u64 << bit) - 1, (1u64 << bit) + 1]);
        for value in edges.chain([0, u64::MAX]) {
            let mut out = Vec::new();
            put(&mut out, value);
            assert_eq!(out.len(), length(value), "{value}");
            let mut bytes = &out[..];
            assert_eq!(take(&mut bytes), Some(value));
            assert!(bytes.is_empty());
            for cut in 0..out.len() {
                assert_eq!(take(&mut &out[..cut]), None);
            }
        }
        assert_eq!(take(&mut &[0xff; 11][..]), None);
        assert_eq!(take(&mut &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2][..]), None);
    }
}
