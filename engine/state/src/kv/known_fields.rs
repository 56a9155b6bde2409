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

/// The length of a nested message is padded to this size, so that it can be filled in afterwards.
const LENGTH_BYTES: usize = 5;

impl Proposal {
    /// The same request with only its known fields. `None` if it is not a client's request, or if Go cannot read it.
    pub fn with_known_fields(&self) -> Option<Proposal> {
        let body = copy_known_fields(request_type(self.operation)?, &self.body)?;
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
    of: &'static Message,
    rest: &'b [u8],
    /// The position of the nested message in the output.
    nested_at: usize,
}

/// Does not recurse, because transactions can be nested thousands of levels deep.
fn copy_known_fields(mut of: &'static Message, mut rest: &[u8]) -> Option<Bytes> {
    let mut out = Vec::with_capacity(rest.len());
    let mut parents = Vec::<Parent<'_>>::new();
    loop {
        if rest.is_empty() {
            let Some(parent) = parents.pop() else { return Some(out.into()) };
            fill_length(&mut out, parent.nested_at);
            of = parent.of;
            rest = parent.rest;
            continue;
        }
        let key = varint::take_lenient(&mut rest)?;
        let Some(field) = of.fields.iter().find(|field| u64::from(field.number) == key >> 3) else {
            skip(key, &mut rest)?;
            continue;
        };
        match (&field.kind, key & 7) {
            (Kind::Message(nested), DELIMITED) => {
                let contents = delimited(&mut rest)?;
                encode_key(field.number, WireType::LengthDelimited, &mut out);
                out.extend([0; LENGTH_BYTES]);
                parents.push(Parent { of, rest, nested_at: out.len() });
                of = nested;
                rest = contents;
            }
            (Kind::Bytes, DELIMITED) => append_delimited(field.number, delimited(&mut rest)?, &mut out),
            (Kind::String, DELIMITED) => {
                append_delimited(field.number, text(delimited(&mut rest)?).as_bytes(), &mut out);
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
fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| {
        tracing::warn!(
            name = %bytes[..bytes.len().min(64)].escape_ascii(),
            "etcd accepted a user or role name that is not UTF-8, and this member replaces the invalid bytes; delete it through etcd"
        );
        String::from_utf8_lossy(bytes).into_owned()
    })
}

fn append_delimited(field: u32, contents: &[u8], out: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(contents.len() as u64, out);
    out.extend_from_slice(contents);
}

/// Writes the length of `out[start..]` into the space before it.
fn fill_length(out: &mut [u8], start: usize) {
    let length = out.len() - start;
    for (at, byte) in out[start - LENGTH_BYTES..start].iter_mut().enumerate() {
        let more = if at + 1 < LENGTH_BYTES { 0x80 } else { 0 };
        *byte = (length >> (7 * at)) as u8 & 0x7f | more;
    }
}

/// Skips the value after `key`. etcd 3.6 does not compare the numbers at both ends of a group.
fn skip(mut key: u64, rest: &mut &[u8]) -> Option<()> {
    let mut depth = 0_usize;
    loop {
        match key & 7 {
            VARINT => _ = varint::take_lenient(rest)?,
            FIXED_64 => _ = rest.split_off(..8)?,
            DELIMITED => _ = delimited(rest)?,
            START_GROUP => depth += 1,
            END_GROUP => depth = depth.checked_sub(1)?,
            FIXED_32 => _ = rest.split_off(..4)?,
            _ => return None,
        }
        if depth == 0 {
            return Some(());
        }
        key = varint::take_lenient(rest)?;
    }
}

fn delimited<'b>(rest: &mut &'b [u8]) -> Option<&'b [u8]> {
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
