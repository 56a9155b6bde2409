//! Entries of log format 1. They are decoded and applied, but never written or sent.
//!
//! ```text
//! proposals:   version u8 = 1 | 24 bytes | count u32 | count x (length u32 | bytes)
//! membership:  a protobuf raft ConfChange { 2: type, 3: member id, 4: context }, where the context is
//!              version u8 = 1 | 24 bytes | kind u8 | member id u64 | bytes
//! ```
//!
//! Numbers are little-endian. The 24 bytes identified the entry to its callers, and are now ignored.

use bytes::{Buf, Bytes};

use crate::error::Error;
use crate::membership::{ConfChange, MembershipChange, MembershipKind};

const VERSION: u8 = 1;
const ENTRY_ID_BYTES: usize = 3 * 8;
/// The kind and the member ID in the context of a membership change.
const CHANGE_FIELDS_BYTES: usize = 1 + 8;

fn malformed(what: &'static str, why: impl Into<String>) -> Error {
    Error::Malformed { what, why: why.into() }
}

const BATCH: &str = "batch of proposals";
const CHANGE: &str = "membership entry";

fn skip_header(data: &mut Bytes, what: &'static str) -> Result<(), Error> {
    if data.len() < 1 + ENTRY_ID_BYTES {
        return Err(malformed(what, "too short"));
    }
    let version = data.get_u8();
    if version != VERSION {
        return Err(malformed(what, format!("version {version}, expected {VERSION}")));
    }
    data.advance(ENTRY_ID_BYTES);
    Ok(())
}

/// An iterator over the proposals of one entry, sharing its memory. `decode` validates all lengths first.
#[derive(Debug)]
pub struct BatchV1 {
    rest: Bytes,
    left: u32,
}

impl BatchV1 {
    /// Fails unless the proposals fill `data` exactly.
    pub fn decode(mut data: Bytes) -> Result<BatchV1, Error> {
        skip_header(&mut data, BATCH)?;
        let count = data.try_get_u32_le().map_err(|_| malformed(BATCH, "too short"))?;
        let mut rest: &[u8] = &data;
        for number in 0..count {
            let length = rest.try_get_u32_le().map(|length| length as usize);
            match length {
                Ok(length) if length <= rest.len() => rest.advance(length),
                _ => return Err(malformed(BATCH, format!("proposal {number} of {count} is truncated"))),
            }
        }
        if !rest.is_empty() {
            return Err(malformed(BATCH, format!("{} bytes after the last proposal", rest.len())));
        }
        Ok(BatchV1 { rest: data, left: count })
    }
}

impl Iterator for BatchV1 {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.left = self.left.checked_sub(1)?;
        let length = self.rest.get_u32_le() as usize;
        Some(self.rest.split_to(length))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left as usize, Some(self.left as usize))
    }
}

impl ExactSizeIterator for BatchV1 {}

/// Decodes a membership entry. The fields outside the context repeat the same information for raft.
pub fn decode_change(data: &[u8]) -> Result<MembershipChange, Error> {
    let mut context = ConfChange::read(data)?.context.unwrap_or_default();
    skip_header(&mut context, CHANGE)?;
    if context.len() < CHANGE_FIELDS_BYTES {
        return Err(malformed(CHANGE, "too short"));
    }
    let kind = match context.get_u8() {
        0 => MembershipKind::AddVoter,
        1 => MembershipKind::Remove,
        2 => MembershipKind::AddLearner,
        3 => MembershipKind::Update,
        other => return Err(malformed(CHANGE, format!("kind {other}"))),
    };
    let member_id = context.get_u64_le();
    if member_id == 0 {
        return Err(malformed(CHANGE, "member 0"));
    }
    Ok(MembershipChange { id: 0, kind, member_id, context })
}

/// The encoder of format 1, for tests.
#[cfg(any(test, feature = "testing"))]
pub mod writer {
    use bytes::{BufMut, BytesMut};
    use prost::Message;

    use super::*;

    fn header() -> BytesMut {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        out.put_bytes(0x5a, ENTRY_ID_BYTES);
        out
    }

    pub fn batch<'a>(proposals: impl IntoIterator<Item = &'a [u8], IntoIter: ExactSizeIterator>) -> Bytes {
        let proposals = proposals.into_iter();
        let mut out = header();
        out.put_u32_le(proposals.len() as u32);
        for proposal in proposals {
            out.put_u32_le(proposal.len() as u32);
            out.put_slice(proposal);
        }
        out.freeze()
    }

    pub fn change(change: &MembershipChange) -> Bytes {
        let (number, raft_type) = match change.kind {
            MembershipKind::AddVoter => (0, 0),
            MembershipKind::Remove => (1, 1),
            MembershipKind::AddLearner => (2, 2),
            MembershipKind::Update => (3, 0),
        };
        let mut context = header();
        context.put_u8(number);
        context.put_u64_le(change.member_id);
        context.put_slice(&change.context);
        let node_id = if change.kind == MembershipKind::Update { 0 } else { change.member_id };
        let context = Some(context.freeze());
        let written = ConfChange { id: None, change_type: Some(raft_type), node_id: Some(node_id), context };
        written.encode_to_vec().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposals_round_trip() {
        let proposals: [&[u8]; 3] = [b"one", b"", b"three"];
        let batch = BatchV1::decode(writer::batch(proposals)).unwrap();
        assert_eq!(batch.len(), 3);
        assert!(batch.eq(proposals));
    }

    #[test]
    fn rejects_truncated_data_and_trailing_bytes() {
        let good = writer::batch([&b"one"[..], b"two"]);
        for length in 0..good.len() {
            assert!(BatchV1::decode(good.slice(..length)).is_err(), "truncated to {length}");
        }
        let mut long = good.to_vec();
        long.push(0);
        assert!(BatchV1::decode(long.into()).is_err());
    }

    #[test]
    fn rejects_an_unknown_version() {
        let mut data = writer::batch([&b"one"[..]]).to_vec();
        data[0] = 2;
        let error = BatchV1::decode(data.into()).unwrap_err();
        assert!(error.to_string().contains("version 2"), "{error}");
    }

    #[test]
    fn membership_changes_round_trip() {
        for kind in [
            MembershipKind::AddVoter,
            MembershipKind::AddLearner,
            MembershipKind::Remove,
            MembershipKind::Update,
        ] {
            let change =
                MembershipChange { id: 0, kind, member_id: 0x8e9e, context: Bytes::from_static(b"who") };
            let data = writer::change(&change);
            assert_eq!(decode_change(&data).unwrap(), change);
            for length in 0..data.len() {
                assert!(decode_change(&data[..length]).is_err(), "{kind:?} truncated to {length}");
            }
        }
    }
}
