//! A large value, which is stored in a *span* of consecutive pages so that it is contiguous in memory.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 4 | checksum of the rest of the span |
//! | 4 | 4 | length of the value |
//! | 8 | 8 | generation in which the span was written |
//! | 16 | | the value, and zeros up to the end of a page |
//!
//! In the arena, the checksum and the generation have no meaning. The functions take bytes that begin with the header.

use super::{put_u32, put_u64, u32_at, u64_at};
use crate::limits::PAGE_BYTES;

const LEN_OFFSET: usize = 4;
const GENERATION_OFFSET: usize = 8;
pub(crate) const SPAN_HEADER_BYTES: usize = 16;

/// The number of pages in a span whose value has `len` bytes.
#[inline]
pub(crate) fn pages_for(len: usize) -> u32 {
    u32::try_from((len + SPAN_HEADER_BYTES).div_ceil(PAGE_BYTES)).expect("values are below 64 MiB")
}

/// The header of a span, without its checksum and its generation.
pub(crate) fn new_header(len: u32) -> [u8; SPAN_HEADER_BYTES] {
    let mut header = [0; SPAN_HEADER_BYTES];
    put_u32(&mut header, LEN_OFFSET, len);
    header
}

#[inline]
pub(crate) fn value_len(header: &[u8]) -> u32 {
    u32_at(header, LEN_OFFSET)
}

pub(crate) fn generation(header: &[u8]) -> u64 {
    u64_at(header, GENERATION_OFFSET)
}

pub(crate) fn set_generation(header: &mut [u8], generation: u64) {
    put_u64(header, GENERATION_OFFSET, generation);
}
