//! Recognizes an object that is being deleted, without the cost of decoding all others.

use crate::kubernetes::cbor;
use crate::kubernetes::object::decode;
use crate::kubernetes::wire::Raw;

/// The fields `raw` of the envelope, `metadata` of an object, and `deletionTimestamp`.
const PATH: [u64; 3] = [2, 1, 9];
const FIELD: &str = "deletionTimestamp";

/// The encoded `metadata.deletionTimestamp` of a stored value. `None` also for ciphertext, and for anything but an object.
pub fn deletion_timestamp(value: &[u8]) -> Option<Vec<u8>> {
    if let Some(envelope) = value.strip_prefix(b"k8s\0") {
        let time = PATH.into_iter().try_fold(Raw::Bytes(envelope), |raw, field| raw.field(field).ok()?)?;
        return time.bytes().ok().map(Vec::from);
    }
    let has_field = match value.starts_with(cbor::PREFIX) {
        true => value.windows(FIELD.len()).any(|window| window == FIELD.as_bytes()),
        false => str::from_utf8(value).ok()?.contains(FIELD),
    };
    if !has_field {
        return None;
    }
    decode(value).ok()?.tree()["metadata"][FIELD].as_str().map(Vec::from)
}
