//! Recognizes an object that is being deleted, without the cost of decoding all others.

use crate::object::decode;
use crate::wire::Raw;

/// The fields `raw` of the envelope, `metadata` of an object, and `deletionTimestamp`.
const PATH: [u64; 3] = [2, 1, 9];

/// Whether a stored value has `metadata.deletionTimestamp`. False for ciphertext, and for anything but an object.
pub fn is_being_deleted(value: &[u8]) -> bool {
    if let Some(envelope) = value.strip_prefix(b"k8s\0") {
        return PATH
            .into_iter()
            .try_fold(Raw::Bytes(envelope), |raw, field| raw.field(field).ok()?)
            .is_some();
    }
    str::from_utf8(value).is_ok_and(|text| text.contains("\"deletionTimestamp\""))
        && decode(value).is_ok_and(|object| object.tree()["metadata"]["deletionTimestamp"].is_string())
}
