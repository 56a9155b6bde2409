//! The metadata of the segments, which names the log's owner.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::config::Identity;
use crate::error::Error;

const VERSION: u8 = 1;
/// The version and two IDs.
const METADATA_BYTES: usize = 1 + 8 + 8;

/// Encodes a segment's metadata: `version u8 = 1 | cluster id u64 | member id u64`, little-endian.
pub fn encode_identity(identity: Identity) -> Bytes {
    let mut out = BytesMut::with_capacity(METADATA_BYTES);
    out.put_u8(VERSION);
    out.put_u64_le(identity.cluster_id);
    out.put_u64_le(identity.member_id);
    out.freeze()
}

/// Decodes the member and cluster IDs from a segment's metadata.
pub fn decode_identity(mut metadata: &[u8]) -> Result<Identity, Error> {
    if metadata.len() != METADATA_BYTES || metadata.get_u8() != VERSION {
        return Err(Error::Metadata("unknown version or length".to_owned()));
    }
    let cluster_id = metadata.get_u64_le();
    let member_id = metadata.get_u64_le();
    if member_id == 0 {
        return Err(Error::Metadata("member 0".to_owned()));
    }
    Ok(Identity { cluster_id, member_id })
}
