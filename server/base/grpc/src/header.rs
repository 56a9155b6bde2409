//! Encodes etcd's `ResponseHeader`, the first field of every response, without prost's calls for each byte.

use std::ops::Deref;

use prost::encoding::encoded_len_varint;

use crate::framing::PREFIX_BYTES;

/// The key of field 1 with a length.
const KEY: u8 = 0x0a;
/// Where the header's own fields begin: after the prefix, the key and the length.
const FIELDS_START: usize = PREFIX_BYTES + 2;
/// Four fields, each with a key and a varint of up to ten bytes.
const MAX_BYTES: usize = FIELDS_START + 4 * 11;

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
        2 + self.values().into_iter().map(length).sum::<usize>()
    }

    /// The same bytes as prost writes.
    #[inline]
    pub fn encode(&self) -> EncodedHeader {
        let (mut bytes, mut end) = ([0; MAX_BYTES], FIELDS_START);
        for (field, mut value) in (1_u8..).zip(self.values()) {
            if value == 0 {
                continue;
            }
            bytes[end] = field << 3;
            end += 1;
            while value >= 0x80 {
                bytes[end] = value as u8 | 0x80;
                value >>= 7;
                end += 1;
            }
            bytes[end] = value as u8;
            end += 1;
        }
        bytes[PREFIX_BYTES - 1] = (end - PREFIX_BYTES) as u8;
        bytes[PREFIX_BYTES] = KEY;
        bytes[PREFIX_BYTES + 1] = (end - FIELDS_START) as u8;
        EncodedHeader { bytes, end }
    }

    #[inline]
    fn values(&self) -> [u64; 4] {
        [self.cluster_id, self.member_id, self.revision.cast_unsigned(), self.raft_term]
    }
}

impl EncodedHeader {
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
