//! Decides which log entries may be compressed together: only requests for keys that are not secret.
//!
//! Every other entry stays uncompressed, including passwords, tokens, and anything that cannot be parsed.

use std::sync::Arc;

use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};

use super::flat_txn::{COMPARE, DELETE_RANGE, FAILURE, PUT, RANGE, SUCCESS, TXN};
use super::proposal::take_delimited;
use super::{Operation, Proposal};
use crate::compression::Compression;

/// A transaction with deeper nesting counts as secret.
const MAX_DEPTH: u32 = 8;

/// The field numbers of a message's key and range end.
#[derive(Clone, Copy)]
struct KeyFields {
    key: u32,
    range_end: Option<u32>,
}

const PUT_KEYS: KeyFields = KeyFields { key: 1, range_end: None };
/// For `RangeRequest` and `DeleteRangeRequest`.
const RANGE_KEYS: KeyFields = KeyFields { key: 1, range_end: Some(2) };
const COMPARE_KEYS: KeyFields = KeyFields { key: 3, range_end: Some(64) };

/// The filter for the log and the streams to peers, or `None` if compression is off.
pub fn entry_filter(compression: &Compression) -> Option<wal::CompressionFilter> {
    if !compression.is_enabled() {
        return None;
    }
    let compression = compression.clone();
    Some(Arc::new(move |entry| is_public_entry(&compression, entry)))
}

fn is_public_entry(compression: &Compression, entry: &[u8]) -> bool {
    let Some((operation, request)) = Proposal::sole_request(entry) else { return false };
    match operation {
        Operation::Put => has_public_keys(compression, request, PUT_KEYS),
        Operation::DeleteRange => has_public_keys(compression, request, RANGE_KEYS),
        Operation::Txn => is_public_txn(compression, request, 0),
        Operation::LeaseGrant | Operation::LeaseRevoke | Operation::LeaseCheckpoint => true,
        _ => false,
    }
}

fn is_public_txn(compression: &Compression, txn: &[u8], depth: u32) -> bool {
    let is_public_operation = |field, request| match field {
        RANGE | DELETE_RANGE => has_public_keys(compression, request, RANGE_KEYS),
        PUT => has_public_keys(compression, request, PUT_KEYS),
        TXN => depth < MAX_DEPTH && is_public_txn(compression, request, depth + 1),
        _ => false,
    };
    all_fields(txn, |field, contents| match field {
        COMPARE => has_public_keys(compression, contents, COMPARE_KEYS),
        SUCCESS | FAILURE => all_fields(contents, is_public_operation),
        _ => false,
    })
}

/// Whether the message's key or range has no key with an uncompressed prefix.
fn has_public_keys(compression: &Compression, message: &[u8], fields: KeyFields) -> bool {
    let mut key: &[u8] = &[];
    let mut end: &[u8] = &[];
    let is_valid = all_fields(message, |field, contents| {
        if field == fields.key {
            key = contents;
        } else if Some(field) == fields.range_end {
            end = contents;
        }
        true
    });
    if !is_valid || compression.is_secret(key) {
        return false;
    }

    // A range that starts with a public key reaches secret keys only if it contains their prefix.
    let is_unbounded = end == b"\0";
    let is_in_range = |prefix: &Vec<u8>| key < &prefix[..] && (is_unbounded || &prefix[..] < end);
    !compression.uncompressed_prefixes().iter().any(is_in_range)
}

/// Whether the message is valid, and `accepts` each of its length-delimited fields.
fn all_fields<'a>(mut message: &'a [u8], mut accepts: impl FnMut(u32, &'a [u8]) -> bool) -> bool {
    while !message.is_empty() {
        let is_accepted = match decode_key(&mut message) {
            Ok((field, WireType::LengthDelimited)) => {
                take_delimited(&mut message).is_ok_and(|contents| accepts(field, contents))
            }
            Ok((field, wire_type)) => {
                skip_field(wire_type, field, &mut message, DecodeContext::default()).is_ok()
            }
            Err(_) => false,
        };
        if !is_accepted {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::request_op::Request;
    use api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
    use bytes::Buf;
    use prost::Message;

    use super::*;

    fn is_compressed(operation: Operation, request: &impl Message) -> bool {
        let filter = entry_filter(&Compression::default().with_uncompressed_prefix("/vault/")).unwrap();
        let request = request.encode_to_vec();
        let mut entry = Proposal::wrap(7, operation, &request);
        filter(&entry.copy_to_bytes(entry.remaining()))
    }

    #[test]
    fn a_secret_key_anywhere_in_a_request_keeps_it_uncompressed() {
        for (key, expected) in
            [("/registry/pods/a", true), ("/registry/secrets/a", false), ("/vault/", false)]
        {
            let put = PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
            let delete = DeleteRangeRequest { key: key.into(), ..Default::default() };
            assert_eq!(is_compressed(Operation::Put, &put), expected, "{key}");
            assert_eq!(is_compressed(Operation::DeleteRange, &delete), expected, "{key}");
            let only = |request| vec![RequestOp { request: Some(request) }];
            let range = RangeRequest { key: key.into(), ..Default::default() };
            let compare = vec![Compare { key: key.into(), ..Default::default() }];
            for txn in [
                TxnRequest { compare, ..Default::default() },
                TxnRequest { success: only(Request::RequestPut(put)), ..Default::default() },
                TxnRequest { failure: only(Request::RequestRange(range)), ..Default::default() },
                TxnRequest { failure: only(Request::RequestDeleteRange(delete)), ..Default::default() },
            ] {
                assert_eq!(is_compressed(Operation::Txn, &txn), expected, "{txn:?}");
                let outer = TxnRequest { success: only(Request::RequestTxn(txn)), ..Default::default() };
                assert_eq!(is_compressed(Operation::Txn, &outer), expected, "{outer:?}");
            }
        }
    }

    #[test]
    fn a_compare_of_a_range_with_secret_keys_stays_uncompressed() {
        for (end, expected) in [("/b", true), ("/registry/secrets/", true), ("/s", false), ("\0", false)] {
            let compare = vec![Compare { key: "/a".into(), range_end: end.into(), ..Default::default() }];
            assert_eq!(
                is_compressed(Operation::Txn, &TxnRequest { compare, ..Default::default() }),
                expected,
                "{end}"
            );
        }
    }

    #[test]
    fn passwords_tokens_and_unknown_entries_stay_uncompressed() {
        for operation in [Operation::Authenticate, Operation::AuthUserAdd, Operation::AuthUserChangePassword]
        {
            assert!(!is_compressed(operation, &PutRequest::default()), "{operation:?}");
        }
        assert!(!entry_filter(&Compression::default()).unwrap()(b"\x22\xff"));
        assert!(entry_filter(&Compression::default().enabled(false)).is_none());
    }
}
