//! Reads protobuf's varints. Unlike prost's reader, these functions are inlined into other crates and build no error.
//!
//! Both forms accept padding with zeros. They return `None` and consume nothing if the varint is truncated or longer
//! than [`MAX_BYTES`]. They differ only in the tenth byte, of which one bit fits in a `u64`.

/// The length of the longest varint.
pub const MAX_BYTES: usize = 10;

/// Consumes a varint. Rejects one of more than 64 bits, as prost does.
#[inline(always)]
pub fn take_strict(rest: &mut &[u8]) -> Option<u64> {
    take::<1>(rest)
}

/// Consumes a varint. Drops the bits beyond 64, as etcd 3.6 does.
#[inline(always)]
pub fn take_lenient(rest: &mut &[u8]) -> Option<u64> {
    take::<0x7f>(rest)
}

#[inline(always)]
fn take<const MAX_TENTH_BYTE: u8>(rest: &mut &[u8]) -> Option<u64> {
    let (value, after) = match **rest {
        [] => return None,
        [low @ 0..0x80, ref after @ ..] => (u64::from(low), after),
        [low, high @ 0..0x80, ref after @ ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, after),
        _ => split_long::<MAX_TENTH_BYTE>(rest)?,
    };
    *rest = after;
    Some(value)
}

#[inline]
fn split_long<const MAX_TENTH_BYTE: u8>(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut value = 0;
    for (at, &byte) in bytes.iter().take(MAX_BYTES).enumerate() {
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            let is_valid = at < MAX_BYTES - 1 || byte <= MAX_TENTH_BYTE;
            return is_valid.then_some((value, &bytes[at + 1..]));
        }
    }
    None
}
