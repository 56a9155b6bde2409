//! Decodes the most frequent requests, which contain only numbers and bytes, faster than prost does.
//!
//! Anything unusual, such as an unknown field, another order or an error, is left to prost. So the results are always
//! the same.

use bytes::Bytes;
use prost::{DecodeError, Message};

use crate::etcdserverpb::compare::TargetUnion;
use crate::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest};
use crate::fields::Fields;

/// A message without nested messages.
pub trait DecodeFlat: Message + Default {
    /// Sets the fields that follow in the order of their numbers. `fields` lies in `buffer`.
    fn set_fields(&mut self, buffer: &Bytes, fields: &mut Fields<'_>);

    /// Like `Message::decode`.
    #[inline]
    fn decode_flat(bytes: &Bytes) -> Result<Self, DecodeError> {
        Self::decode_part(bytes, bytes)
    }

    /// Decodes `part`, which must lie in `buffer`.
    #[inline]
    fn decode_part(buffer: &Bytes, part: &[u8]) -> Result<Self, DecodeError> {
        let mut message = Self::default();
        message.merge_part(buffer, part)?;
        Ok(message)
    }

    /// Like `Message::merge`. It saves moving the message.
    #[inline]
    fn merge_part(&mut self, buffer: &Bytes, part: &[u8]) -> Result<(), DecodeError> {
        let mut fields = Fields(part);
        self.set_fields(buffer, &mut fields);
        if fields.0.is_empty() { Ok(()) } else { merge_with_prost(self, buffer, fields.0) }
    }
}

#[cold]
fn merge_with_prost(message: &mut impl Message, buffer: &Bytes, rest: &[u8]) -> Result<(), DecodeError> {
    message.merge(buffer.slice_ref(rest))
}

/// Implements [`DecodeFlat`] from rows of: field number, its variable, the method of [`Fields`], and the assignment.
macro_rules! flat {
    ($message:ident, $this:ident, $buffer:ident: $($number:literal $value:ident $read:ident => $set:expr,)+) => {
        impl DecodeFlat for $message {
            #[inline]
            fn set_fields(&mut self, $buffer: &Bytes, fields: &mut Fields<'_>) {
                let $this = self;
                $(if let Some($value) = fields.$read($number) {
                    $set;
                })+
            }
        }
    };
}

flat! { RangeRequest, range, buffer:
    1 key bytes => range.key = buffer.slice_ref(key),
    2 end bytes => range.range_end = buffer.slice_ref(end),
    3 limit number => range.limit = limit.cast_signed(),
    4 revision number => range.revision = revision.cast_signed(),
    5 order number => range.sort_order = order as i32,
    6 target number => range.sort_target = target as i32,
    7 flag number => range.serializable = flag != 0,
    8 flag number => range.keys_only = flag != 0,
    9 flag number => range.count_only = flag != 0,
    10 revision number => range.min_mod_revision = revision.cast_signed(),
    11 revision number => range.max_mod_revision = revision.cast_signed(),
    12 revision number => range.min_create_revision = revision.cast_signed(),
    13 revision number => range.max_create_revision = revision.cast_signed(),
}

flat! { PutRequest, put, buffer:
    1 key bytes => put.key = buffer.slice_ref(key),
    2 value bytes => put.value = buffer.slice_ref(value),
    3 lease number => put.lease = lease.cast_signed(),
    4 flag number => put.prev_kv = flag != 0,
    5 flag number => put.ignore_value = flag != 0,
    6 flag number => put.ignore_lease = flag != 0,
}

flat! { DeleteRangeRequest, delete, buffer:
    1 key bytes => delete.key = buffer.slice_ref(key),
    2 end bytes => delete.range_end = buffer.slice_ref(end),
    3 flag number => delete.prev_kv = flag != 0,
}

flat! { Compare, compare, buffer:
    1 result number => compare.result = result as i32,
    2 target number => compare.target = target as i32,
    3 key bytes => compare.key = buffer.slice_ref(key),
    4 version number => compare.target_union = Some(TargetUnion::Version(version.cast_signed())),
    5 revision number => compare.target_union = Some(TargetUnion::CreateRevision(revision.cast_signed())),
    6 revision number => compare.target_union = Some(TargetUnion::ModRevision(revision.cast_signed())),
    7 value bytes => compare.target_union = Some(TargetUnion::Value(buffer.slice_ref(value))),
    8 lease number => compare.target_union = Some(TargetUnion::Lease(lease.cast_signed())),
    64 end bytes => compare.range_end = buffer.slice_ref(end),
}
