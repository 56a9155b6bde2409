//! Reads and writes the protobuf record of a key without the generated types.

use api::etcdserverpb::RangeRequest;
use api::etcdserverpb::range_request::SortTarget;
use api::varint;
use bytes::BytesMut;
use engine::{Head, Item};
use prost::encoding::WireType;

use crate::wire;

// Fields of mvccpb.KeyValue.
const KEY: u32 = 1;
const CREATE: u32 = 2;
const MODIFIED: u32 = 3;
const VERSION: u32 = 4;
const VALUE: u32 = 5;
const LEASE: u32 = 6;

const VARINT: u64 = WireType::Varint as u64;
const DELIMITED: u64 = WireType::LengthDelimited as u64;

/// What a response contains for each key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Projection {
    /// The whole stored record.
    Record,
    /// Everything but the value.
    WithoutValue,
    /// Everything but the value, from the index alone.
    Key,
}

impl Projection {
    /// The projection that a request asks for.
    pub(crate) fn of(request: &RangeRequest) -> Projection {
        if !request.keys_only {
            Projection::Record
        } else if request.sort_target == SortTarget::Value as i32 {
            Projection::WithoutValue
        } else {
            Projection::Key
        }
    }

    /// Empty if the response does not need the record. A compressed value is decompressed into `buffer`.
    #[inline]
    pub(crate) fn read_record<'b>(
        self,
        item: &Item<'_, 'b>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<&'b [u8], engine::Error> {
        if self == Projection::Key { Ok(&[]) } else { item.read_record(buffer) }
    }

    /// Appends the beginning of a key's field, and returns the stored bytes that complete it.
    #[inline]
    pub(crate) fn begin<'v>(
        self,
        out: &mut BytesMut,
        tag: u32,
        key: &[u8],
        head: &Head,
        record: &'v [u8],
    ) -> &'v [u8] {
        match self {
            Projection::Record => wire::begin_bytes(out, tag, record.len()),
            Projection::WithoutValue => append_without_value(out, tag, record),
            Projection::Key => append_key(out, tag, key, head),
        }
        if self == Projection::Record { record } else { &[] }
    }
}

/// The bytes of a record on both sides of its value field.
struct AroundValue<'r> {
    before: &'r [u8],
    after: &'r [u8],
}

/// `None` if the record has no value field.
fn split_at_value(record: &[u8]) -> Option<AroundValue<'_>> {
    let mut rest = record;
    while !rest.is_empty() {
        let before = &record[..record.len() - rest.len()];
        let key = varint::take_lenient(&mut rest)?;
        match api::type_of_key(key) {
            DELIMITED => {
                let length = usize::try_from(varint::take_lenient(&mut rest)?).ok()?;
                rest = rest.get(length..)?;
                if api::field_of_key(key) == u64::from(VALUE) {
                    return Some(AroundValue { before, after: rest });
                }
            }
            VARINT => {
                varint::take_lenient(&mut rest)?;
            }
            _ => return None,
        }
    }
    None
}

/// Appends a stored record as field `tag`, without its value.
pub(crate) fn append_without_value(out: &mut BytesMut, tag: u32, record: &[u8]) {
    let Some(AroundValue { before, after }) = split_at_value(record) else {
        return wire::bytes(out, tag, record);
    };
    wire::begin_bytes(out, tag, before.len() + after.len());
    out.extend_from_slice(before);
    out.extend_from_slice(after);
}

/// Appends a key without its value as field `tag`. Unlike in etcd 3.7 it has its lease, on which clients rely.
pub(crate) fn append_key(out: &mut BytesMut, tag: u32, key: &[u8], head: &Head) {
    let numbers =
        [(CREATE, head.create), (MODIFIED, head.modified), (VERSION, head.version), (LEASE, head.lease)];
    let mut length = api::bytes_len(key.len());
    for (field, number) in numbers {
        length += wire::int64_len(field, number);
    }

    wire::begin_bytes(out, tag, length);
    wire::bytes(out, KEY, key);
    for (field, number) in numbers {
        wire::int64(out, field, number);
    }
}

#[cfg(test)]
mod tests {
    use api::mvccpb::KeyValue;
    use prost::Message;

    use super::*;

    fn record(value: &'static [u8], lease: i64) -> KeyValue {
        KeyValue {
            key: b"k".as_slice().into(),
            create_revision: 2,
            mod_revision: 300,
            version: 1,
            value: value.into(),
            lease,
        }
    }

    #[derive(Clone, PartialEq, prost::Message)]
    struct Holder {
        #[prost(message, repeated, tag = "2")]
        kvs: Vec<KeyValue>,
    }

    #[test]
    fn parts_of_a_record() {
        for (value, lease) in [(&b"value"[..], 7), (b"", -7), (b"v", 0), (b"", 0)] {
            let kv = record(value, lease);
            let bytes = kv.encode_to_vec();
            let mut out = BytesMut::new();
            wire::bytes(&mut out, 2, &bytes);
            append_without_value(&mut out, 2, &bytes);
            let head = Head { create: 2, modified: 300, sub: 0, version: 1, lease };
            append_key(&mut out, 2, b"k", &head);
            let without = KeyValue { value: Default::default(), ..kv.clone() };
            assert_eq!(Holder::decode(out.freeze()).unwrap().kvs, [kv, without.clone(), without]);
        }
    }
}
