//! Encodes etcd's `ResponseHeader`, the first field of every response, without prost's calls for each byte.

use std::ops::Deref;

use prost::encoding::encoded_len_varint;

use super::framing::PREFIX_BYTES;

/// The key of field 1 with a length.
const KEY: u8 = 0x0a;
/// The header is short, so only the last byte of the length in gRPC's prefix is not zero.
const MESSAGE_LENGTH_OFFSET: usize = PREFIX_BYTES - 1;
const KEY_OFFSET: usize = PREFIX_BYTES;
const HEADER_LENGTH_OFFSET: usize = PREFIX_BYTES + 1;
/// Where the header's own fields begin.
const FIELDS_START: usize = PREFIX_BYTES + 2;
/// A key, and a varint of up to ten bytes.
const MAX_FIELD_BYTES: usize = 11;
const MAX_BYTES: usize = FIELDS_START + 4 * MAX_FIELD_BYTES;

/// The fields of a `ResponseHeader`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// Field 1.
    pub cluster_id: u64,
    /// Field 2.
    pub member_id: u64,
    /// Field 3.
    pub revision: i64,
    /// Field 4.
    pub raft_term: u64,
}

/// A header as field 1 of a response, with its key and length.
pub struct EncodedHeader {
    bytes: [u8; MAX_BYTES],
    end: usize,
}

impl Header {
    /// The length of [`Header::encode`].
    #[inline]
    pub fn encoded_len(&self) -> usize {
        let length = |value| if value == 0 { 0 } else { 1 + encoded_len_varint(value) };
        let fields: usize = self.values().into_iter().map(length).sum();
        FIELDS_START - KEY_OFFSET + fields
    }

    /// The same bytes as prost writes.
    #[inline(always)]
    pub fn encode(&self) -> EncodedHeader {
        let mut header = EncodedHeader { bytes: [0; MAX_BYTES], end: FIELDS_START };
        // A loop would copy the fields to an array with wide loads, which wait for the caller's narrow stores.
        header.push(1, self.cluster_id);
        header.push(2, self.member_id);
        header.push(3, self.revision.cast_unsigned());
        header.push(4, self.raft_term);
        header.bytes[MESSAGE_LENGTH_OFFSET] = (header.end - PREFIX_BYTES) as u8;
        header.bytes[KEY_OFFSET] = KEY;
        header.bytes[HEADER_LENGTH_OFFSET] = (header.end - FIELDS_START) as u8;
        header
    }

    #[inline]
    fn values(&self) -> [u64; 4] {
        [self.cluster_id, self.member_id, self.revision.cast_unsigned(), self.raft_term]
    }
}

/// The low 56 bits in groups of seven, each with a continuation bit. A loop over the bytes of the two ids took longer
/// than the rest of a small response.
#[inline]
fn low_varint_bytes(value: u64) -> [u8; 8] {
    let halves = (value & 0x0fff_ffff) | ((value & 0x00ff_ffff_f000_0000) << 4);
    let quarters = (halves & 0x0000_3fff_0000_3fff) | ((halves & 0x0fff_c000_0fff_c000) << 2);
    let eighths = (quarters & 0x007f_007f_007f_007f) | ((quarters & 0x3f80_3f80_3f80_3f80) << 1);
    (eighths | 0x8080_8080_8080_8080).to_le_bytes()
}

impl EncodedHeader {
    #[inline(always)]
    fn push(&mut self, field: u8, value: u64) {
        if value == 0 {
            return;
        }
        let place = &mut self.bytes[self.end..self.end + MAX_FIELD_BYTES];
        place[0] = field << 3;
        if value < 0x80 {
            place[1] = value as u8;
            self.end += 2;
            return;
        }
        // Writes all ten bytes as if the varint were that long, and then its real last byte without a continuation bit.
        let length = encoded_len_varint(value);
        place[1..9].copy_from_slice(&low_varint_bytes(value));
        place[9..].copy_from_slice(&[(value >> 56) as u8 | 0x80, 1]);
        place[length] = (value >> (7 * (length - 1))) as u8;
        self.end += 1 + length;
    }

    /// A whole response that has no other field, with gRPC's prefix.
    #[inline]
    pub fn with_prefix(&self) -> &[u8] {
        &self.bytes[..self.end]
    }
}

impl Deref for EncodedHeader {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[PREFIX_BYTES..self.end]
    }
}
