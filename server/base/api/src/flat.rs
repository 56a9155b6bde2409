//! Decodes the most frequent requests, which contain only numbers and bytes, faster than prost does.
//!
//! Anything unusual, such as an unknown field or an error, is left to prost. So the results are always the same.

use bytes::Bytes;
use prost::{DecodeError, Message};

use crate::etcdserverpb::compare::TargetUnion;
use crate::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest};

const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;

/// A message without nested messages.
pub trait DecodeFlat: Message + Default {
    /// `None` if there is no such field.
    fn set_number(&mut self, field: u64, value: u64) -> Option<()>;

    /// `None` if there is no such field.
    fn set_bytes(&mut self, field: u64, value: Bytes) -> Option<()>;

    /// Like `Message::decode`.
    #[inline]
    fn decode_flat(bytes: &Bytes) -> Result<Self, DecodeError> {
        Self::decode_part(bytes, bytes)
    }

    /// Decodes `part`, which must lie in `buffer`.
    #[inline]
    fn decode_part(buffer: &Bytes, part: &[u8]) -> Result<Self, DecodeError> {
        let mut message = Self::default();
        match set_fields(&mut message, buffer, part) {
            Some(()) => Ok(message),
            None => decode_with_prost(buffer, part),
        }
    }
}

#[inline]
fn set_fields(message: &mut impl DecodeFlat, buffer: &Bytes, mut rest: &[u8]) -> Option<()> {
    while !rest.is_empty() {
        let (key, value) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
        match key & 7 {
            VARINT => message.set_number(key >> 3, value)?,
            LENGTH_DELIMITED => {
                let contents = rest.split_off(..usize::try_from(value).ok()?)?;
                message.set_bytes(key >> 3, buffer.slice_ref(contents))?;
            }
            _ => return None,
        }
    }
    Some(())
}

#[cold]
fn decode_with_prost<M: Message + Default>(buffer: &Bytes, part: &[u8]) -> Result<M, DecodeError> {
    M::decode(buffer.slice_ref(part))
}

/// Up to nine bytes, which cannot overflow.
#[inline]
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for at in 0..9 {
        let byte = *rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

impl DecodeFlat for RangeRequest {
    #[inline]
    fn set_number(&mut self, field: u64, value: u64) -> Option<()> {
        match field {
            3 => self.limit = value.cast_signed(),
            4 => self.revision = value.cast_signed(),
            5 => self.sort_order = value as i32,
            6 => self.sort_target = value as i32,
            7 => self.serializable = value != 0,
            8 => self.keys_only = value != 0,
            9 => self.count_only = value != 0,
            10 => self.min_mod_revision = value.cast_signed(),
            11 => self.max_mod_revision = value.cast_signed(),
            12 => self.min_create_revision = value.cast_signed(),
            13 => self.max_create_revision = value.cast_signed(),
            _ => return None,
        }
        Some(())
    }

    #[inline]
    fn set_bytes(&mut self, field: u64, value: Bytes) -> Option<()> {
        match field {
            1 => self.key = value,
            2 => self.range_end = value,
            _ => return None,
        }
        Some(())
    }
}

impl DecodeFlat for PutRequest {
    #[inline]
    fn set_number(&mut self, field: u64, value: u64) -> Option<()> {
        match field {
            3 => self.lease = value.cast_signed(),
            4 => self.prev_kv = value != 0,
            5 => self.ignore_value = value != 0,
            6 => self.ignore_lease = value != 0,
            _ => return None,
        }
        Some(())
    }

    #[inline]
    fn set_bytes(&mut self, field: u64, value: Bytes) -> Option<()> {
        match field {
            1 => self.key = value,
            2 => self.value = value,
            _ => return None,
        }
        Some(())
    }
}

impl DecodeFlat for DeleteRangeRequest {
    #[inline]
    fn set_number(&mut self, field: u64, value: u64) -> Option<()> {
        (field == 3).then(|| self.prev_kv = value != 0)
    }

    #[inline]
    fn set_bytes(&mut self, field: u64, value: Bytes) -> Option<()> {
        match field {
            1 => self.key = value,
            2 => self.range_end = value,
            _ => return None,
        }
        Some(())
    }
}

impl DecodeFlat for Compare {
    #[inline]
    fn set_number(&mut self, field: u64, value: u64) -> Option<()> {
        match field {
            1 => self.result = value as i32,
            2 => self.target = value as i32,
            4 => self.target_union = Some(TargetUnion::Version(value.cast_signed())),
            5 => self.target_union = Some(TargetUnion::CreateRevision(value.cast_signed())),
            6 => self.target_union = Some(TargetUnion::ModRevision(value.cast_signed())),
            8 => self.target_union = Some(TargetUnion::Lease(value.cast_signed())),
            _ => return None,
        }
        Some(())
    }

    #[inline]
    fn set_bytes(&mut self, field: u64, value: Bytes) -> Option<()> {
        match field {
            3 => self.key = value,
            7 => self.target_union = Some(TargetUnion::Value(value)),
            64 => self.range_end = value,
            _ => return None,
        }
        Some(())
    }
}
