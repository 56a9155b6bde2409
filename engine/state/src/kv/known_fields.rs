//! Reads committed requests that Go's decoders accept and prost rejects.
//!
//! etcd copies a client's unknown fields into the entry, and its members ignore them. These may be groups of any depth,
//! fields with oversized numbers, or known fields with another wire type. Up to 3.6 a string may also be invalid UTF-8.
//! Rejecting such an entry would make this member diverge.

use api::schema::{CALLS, Kind, Message};
use api::varint;
use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::{Operation, Proposal};

const VARINT: u64 = WireType::Varint as u64;
const FIXED_64: u64 = WireType::SixtyFourBit as u64;
const DELIMITED: u64 = WireType::LengthDelimited as u64;
const START_GROUP: u64 = WireType::StartGroup as u64;
const END_GROUP: u64 = WireType::EndGroup as u64;
const FIXED_32: u64 = WireType::ThirtyTwoBit as u64;

/// The length of a nested message is padded to this size, so that it can be filled in afterward.
const LENGTH_BYTES: usize = 5;

/// A warning shows at most this much of an invalid name.
const MAX_LOGGED_NAME_BYTES: usize = 64;

impl Proposal {
    /// The same request with only its known fields. `None` if it is not a client's request, or if Go cannot read it.
    pub(crate) fn with_known_fields(&self) -> Option<Proposal> {
        let schema = request_type(self.operation)?;
        let body = copy_known_fields(schema, &self.body)?;
        Some(Proposal { operation: self.operation, body })
    }
}

/// The schema names an operation's request after the operation.
fn request_type(operation: Operation) -> Option<&'static Message> {
    let name = format!("etcdserverpb.{operation:?}Request");
    CALLS.iter().map(|call| call.request).find(|request| request.name == name)
}

/// A message that contains the one being copied.
struct Parent<'b> {
    schema: &'static Message,
    /// Its fields after the nested message.
    rest: &'b [u8],
    /// The position of the nested message in the output.
    nested_at: usize,
}

/// Does not recurse, because transactions can be nested thousands of levels deep.
fn copy_known_fields(mut schema: &'static Message, mut rest: &[u8]) -> Option<Bytes> {
    let mut out = Vec::with_capacity(rest.len());
    let mut parents = Vec::<Parent<'_>>::new();
    loop {
        // At the end of a nested message, its length is known and its parent continues.
        if rest.is_empty() {
            let Some(parent) = parents.pop() else { return Some(out.into()) };
            fill_length(&mut out, parent.nested_at);
            schema = parent.schema;
            rest = parent.rest;
            continue;
        }

        let key = varint::take_lenient(&mut rest)?;
        let number = api::field_of_key(key);
        let Some(field) = schema.fields.iter().find(|field| u64::from(field.number) == number) else {
            skip(key, &mut rest)?;
            continue;
        };
        match (&field.kind, api::type_of_key(key)) {
            (Kind::Message(nested), DELIMITED) => {
                let contents = take_delimited(&mut rest)?;
                encode_key(field.number, WireType::LengthDelimited, &mut out);
                out.extend([0; LENGTH_BYTES]);
                parents.push(Parent { schema, rest, nested_at: out.len() });
                schema = nested;
                rest = contents;
            }
            (Kind::Bytes, DELIMITED) => {
                let contents = take_delimited(&mut rest)?;
                append_delimited(field.number, contents, &mut out);
            }
            (Kind::String, DELIMITED) => {
                let text = valid_text(take_delimited(&mut rest)?);
                append_delimited(field.number, text.as_bytes(), &mut out);
            }
            (
                Kind::Bool | Kind::Int32 | Kind::Uint32 | Kind::Int64 | Kind::Uint64 | Kind::Enum(_),
                VARINT,
            ) => {
                encode_key(field.number, WireType::Varint, &mut out);
                encode_varint(varint::take_lenient(&mut rest)?, &mut out);
            }
            _ => skip(key, &mut rest)?,
        }
    }
}

/// Replacing the invalid bytes of a name keeps the auth revision equal on all members. Every later write depends on it.
fn valid_text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| {
        tracing::warn!(
            name = %bytes[..bytes.len().min(MAX_LOGGED_NAME_BYTES)].escape_ascii(),
            "etcd accepted a user or role name that is not UTF-8, and this member replaces the invalid bytes; delete it through etcd"
        );
        String::from_utf8_lossy(bytes).into_owned()
    })
}

fn append_delimited(field: u32, contents: &[u8], out: &mut Vec<u8>) {
    api::begin_field(field, contents.len(), out);
    out.extend_from_slice(contents);
}

/// Writes the length of `out[start..]` into the space before it.
fn fill_length(out: &mut [u8], start: usize) {
    let length = out.len() - start;
    // A varint has seven bits in each byte, lowest first. The high bit says that another byte follows.
    for (index, byte) in out[start - LENGTH_BYTES..start].iter_mut().enumerate() {
        let bits = (length >> (7 * index)) as u8 & 0x7f;
        let is_last = index + 1 == LENGTH_BYTES;
        *byte = if is_last { bits } else { bits | 0x80 };
    }
}

/// Skips the value after `key`. etcd 3.6 does not compare the numbers at both ends of a group.
fn skip(mut key: u64, rest: &mut &[u8]) -> Option<()> {
    let mut depth = 0_usize;
    loop {
        match api::type_of_key(key) {
            VARINT => {
                varint::take_lenient(rest)?;
            }
            DELIMITED => {
                take_delimited(rest)?;
            }
            FIXED_64 => *rest = rest.get(size_of::<u64>()..)?,
            FIXED_32 => *rest = rest.get(size_of::<u32>()..)?,
            START_GROUP => depth += 1,
            END_GROUP => depth = depth.checked_sub(1)?,
            _ => return None,
        }
        if depth == 0 {
            return Some(());
        }
        key = varint::take_lenient(rest)?;
    }
}

fn take_delimited<'b>(rest: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = usize::try_from(varint::take_lenient(rest)?).ok()?;
    rest.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_of_a_client_has_a_schema() {
        let without = Operation::ALL.iter().filter(|operation| request_type(**operation).is_none());
        let of_members = [
            Operation::LeaseCheckpoint,
            Operation::ClusterVersionSet,
            Operation::ClusterMemberAttrSet,
            Operation::DowngradeInfoSet,
            Operation::DowngradeVersionTest,
            Operation::LeaseExpire,
        ];
        assert_eq!(without.copied().collect::<Vec<_>>(), of_members);
    }

    #[test]
    fn rejects_what_go_rejects() {
        for body in [&b"\x0a\x05k"[..], b"\x7b", b"\x7c", b"\x7e", b"\x79\x01", b"\x18\x80", &[0xff; 11]] {
            let proposal = Proposal { operation: Operation::Put, body: Bytes::copy_from_slice(body) };
            assert!(proposal.with_known_fields().is_none(), "{body:?}");
        }
    }
}
