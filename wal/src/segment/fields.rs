//! Reads and writes the little-endian fields of stored headers. The caller has checked the length of the bytes.

use crate::batch::HardState;

pub(super) const HARD_STATE_BYTES: usize = 24;

/// The offsets of the fields of a stored hard state.
mod offset {
    pub(super) const TERM: usize = 0;
    pub(super) const VOTE: usize = 8;
    pub(super) const COMMIT: usize = 16;
}

pub(crate) fn get_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(*bytes[at..].first_chunk().expect("the field is within the header"))
}

pub(crate) fn get_u64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(*bytes[at..].first_chunk().expect("the field is within the header"))
}

pub(super) fn get_hard_state(bytes: &[u8], at: usize) -> HardState {
    HardState {
        term: get_u64(bytes, at + offset::TERM),
        vote: get_u64(bytes, at + offset::VOTE),
        commit: get_u64(bytes, at + offset::COMMIT),
    }
}

pub(super) fn put_bytes(bytes: &mut [u8], at: usize, value: &[u8]) {
    bytes[at..at + value.len()].copy_from_slice(value);
}

pub(crate) fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    put_bytes(bytes, at, &value.to_le_bytes());
}

pub(crate) fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    put_bytes(bytes, at, &value.to_le_bytes());
}

pub(super) fn put_hard_state(bytes: &mut [u8], at: usize, value: HardState) {
    put_u64(bytes, at + offset::TERM, value.term);
    put_u64(bytes, at + offset::VOTE, value.vote);
    put_u64(bytes, at + offset::COMMIT, value.commit);
}
