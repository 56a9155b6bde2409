//! Reads or changes a single field of a stored value. Protobuf keeps all its other bytes. CBOR becomes JSON, which the
//! API server reads too. The result is `None` for ciphertext, and for anything but an object.

use serde_json::Value;

use crate::kubernetes::object::{CBOR_PREFIX, PROTOBUF_PREFIX, decode};
use crate::kubernetes::wire_format::{Raw, next_field};

/// The fields `raw` of the envelope, `metadata` and `status` of an object, and `ownerReferences`.
const RAW: u64 = 2;
const METADATA: u64 = 1;
const STATUS: u64 = 3;
const OWNERS: u64 = 13;
/// The field `deletionTimestamp` of `metadata`.
const DELETION_TIME: u64 = 9;
const DELETION_TIME_NAME: &str = "deletionTimestamp";
const DELETION: [(u64, &str); 2] = [(DELETION_TIME, DELETION_TIME_NAME), (10, "deletionGracePeriodSeconds")];

/// The object without `metadata.ownerReferences`.
pub fn without_owners(value: &[u8]) -> Option<Vec<u8>> {
    match value.strip_prefix(PROTOBUF_PREFIX) {
        Some(envelope) => edit_protobuf(envelope, &[RAW, METADATA], OWNERS, &[]),
        None => edit_tree(value, |tree| tree.get_mut("metadata")?.as_object_mut()?.remove("ownerReferences")),
    }
}

/// The object with the `metadata.ownerReferences` of another version of it.
pub fn with_owners_of(value: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    let Some(envelope) = value.strip_prefix(PROTOBUF_PREFIX) else {
        let owners = decode(other).ok()?.tree()["metadata"]["ownerReferences"].clone();
        return edit_tree(value, |tree| {
            Some(tree.get_mut("metadata")?.as_object_mut()?.insert("ownerReferences".to_owned(), owners))
        });
    };
    let object = Raw::Bytes(other.strip_prefix(PROTOBUF_PREFIX)?).bytes_at(RAW).ok()?;
    let metadata = Raw::Bytes(object).bytes_at(METADATA).ok()?;
    edit_protobuf(envelope, &[RAW, METADATA], OWNERS, &split(metadata, OWNERS)?[1])
}

/// The object as if its deletion had not begun.
pub fn without_deletion(value: &[u8]) -> Option<Vec<u8>> {
    DELETION.into_iter().try_fold(value.to_vec(), |value, (number, name)| {
        match value.strip_prefix(PROTOBUF_PREFIX) {
            Some(envelope) => edit_protobuf(envelope, &[RAW, METADATA], number, &[]),
            None => edit_tree(&value, |tree| Some(tree.get_mut("metadata")?.as_object_mut()?.remove(name))),
        }
    })
}

/// The object without its `status`.
pub fn without_status(value: &[u8]) -> Option<Vec<u8>> {
    match value.strip_prefix(PROTOBUF_PREFIX) {
        Some(envelope) => edit_protobuf(envelope, &[RAW], STATUS, &[]),
        None => edit_tree(value, |tree| tree.as_object_mut()?.remove("status")),
    }
}

fn edit_tree<T>(value: &[u8], edit: impl FnOnce(&mut Value) -> Option<T>) -> Option<Vec<u8>> {
    let mut tree = decode(value).ok()?.tree().clone();
    edit(&mut tree)?;
    Some(tree.to_string().into_bytes())
}

fn edit_protobuf(envelope: &[u8], path: &[u64], field: u64, encoded: &[u8]) -> Option<Vec<u8>> {
    Some([PROTOBUF_PREFIX, &replace(envelope, path, field, encoded)?[..]].concat())
}

/// Replaces all occurrences of `field` in the message at `path`.
fn replace(message: &[u8], path: &[u64], field: u64, encoded: &[u8]) -> Option<Vec<u8>> {
    let Some((&outer, path)) = path.split_first() else {
        let [before, _, after] = split(message, field)?;
        return Some([&before[..], encoded, &after[..]].concat());
    };
    let inner = replace(Raw::Bytes(message).field(outer).ok()??.bytes().ok()?, path, field, encoded)?;
    let mut wrapped = Vec::new();
    prost::encoding::bytes::encode(outer as u32, &inner, &mut wrapped);
    replace(message, &[], outer, &wrapped)
}

/// The encoded fields with a lower number, with this number, and with a higher one.
fn split(mut message: &[u8], field: u64) -> Option<[Vec<u8>; 3]> {
    let mut parts = [Vec::new(), Vec::new(), Vec::new()];
    loop {
        let start = message;
        let Some((number, _)) = next_field(&mut message).ok()? else { return Some(parts) };
        let part = usize::from(number >= field) + usize::from(number > field);
        parts[part].extend(&start[..start.len() - message.len()]);
    }
}

/// Recognizes an object that is being deleted, without the cost of decoding all others.
///
/// The encoded `metadata.deletionTimestamp` of a stored value. `None` also for ciphertext, and for anything but an object.
pub fn deletion_timestamp(value: &[u8]) -> Option<Vec<u8>> {
    if let Some(envelope) = value.strip_prefix(PROTOBUF_PREFIX) {
        let time = [RAW, METADATA, DELETION_TIME]
            .into_iter()
            .try_fold(Raw::Bytes(envelope), |raw, field| raw.field(field).ok()?)?;
        return time.bytes().ok().map(Vec::from);
    }
    let has_field = match value.starts_with(CBOR_PREFIX) {
        true => value.windows(DELETION_TIME_NAME.len()).any(|window| window == DELETION_TIME_NAME.as_bytes()),
        false => str::from_utf8(value).ok()?.contains(DELETION_TIME_NAME),
    };
    if !has_field {
        return None;
    }
    decode(value).ok()?.tree()["metadata"][DELETION_TIME_NAME].as_str().map(Vec::from)
}
