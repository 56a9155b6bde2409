//! The encoding of proposals: an `InternalRaftRequest` exactly as etcd writes it, so that etcd members can apply it.
//!
//! The encoded request (`canonical.rs`) becomes one field, so wrapping is a copy and unwrapping is a slice. A member
//! cannot skip an unknown request, because it would diverge from members that know it. So only the operations of
//! `operation.rs` may enter the log.

use std::ops::Range;

use api::Fields;
use api::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use bytes::{Buf, BufMut as _, Bytes};
use entries::SpaceEffect;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::wrapped::Wrapped;
use super::{Operation, Txn};

/// The header's field number in `InternalRaftRequest`.
pub(super) const HEADER: u32 = 100;

// Fields of RequestHeader.
pub(super) const ID: u32 = 1;
pub(super) const USERNAME: u32 = 2;
pub(super) const AUTH_REVISION: u32 = 3;

/// The id and the user of a proposal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header<'a> {
    /// Unique within the cluster.
    pub id: u64,
    /// Empty without authentication.
    pub username: &'a str,
    /// The auth revision at which the request was admitted. The policy may change before the apply.
    pub auth_revision: u64,
}

impl From<u64> for Header<'_> {
    fn from(id: u64) -> Self {
        Header { id, ..Header::default() }
    }
}

impl<'a> Header<'a> {
    fn decode(mut bytes: &'a [u8]) -> Result<Header<'a>, ProposalDecodeError> {
        let mut header = Header::default();
        while !bytes.is_empty() {
            match decode_key(&mut bytes)? {
                (ID, WireType::Varint) => header.id = decode_varint(&mut bytes)?,
                (USERNAME, WireType::LengthDelimited) => {
                    let name = take_delimited(&mut bytes)?;
                    header.username =
                        std::str::from_utf8(name).map_err(|_| ProposalDecodeError::Malformed)?;
                }
                (AUTH_REVISION, WireType::Varint) => header.auth_revision = decode_varint(&mut bytes)?,
                (field, wire_type) => skip_field(wire_type, field, &mut bytes, DecodeContext::default())?,
            }
        }
        Ok(header)
    }
}

/// A proposal decoded from the log.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The kind of request.
    pub operation: Operation,
    /// The encoded request.
    pub body: Bytes,
}

impl Proposal {
    /// Wraps `request`, without copying it.
    #[inline]
    pub fn wrap<'a, H: Into<Header<'a>>>(
        header: H,
        operation: Operation,
        request: &'a [u8],
    ) -> impl Buf + use<'a, H> {
        Wrapped::new(header.into(), operation, request)
    }

    /// The bytes of [`Proposal::wrap`], for a request of `request_bytes` that `encode` appends to them.
    #[inline]
    pub fn encode_with(
        header: Header<'_>,
        operation: Operation,
        request_bytes: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> Vec<u8> {
        let field = operation as u32;
        let mut header = Wrapped::only_header(header);
        let field_bytes =
            prost::encoding::key_len(field) + prost::encoding::encoded_len_varint(request_bytes as u64);
        let length = header.remaining() + field_bytes + request_bytes;
        let mut entry = Vec::with_capacity(length);
        if field > HEADER {
            entry.put(&mut header);
        }
        prost::encoding::encode_key(field, WireType::LengthDelimited, &mut entry);
        prost::encoding::encode_varint(request_bytes as u64, &mut entry);
        encode(&mut entry);
        entry.put(header);
        assert_eq!(entry.len(), length, "the request has the announced length");
        entry
    }

    /// Detects a put by its first byte: [`Proposal::wrap`] writes the request first.
    #[inline]
    pub fn is_put(bytes: &[u8]) -> bool {
        const KEY: u8 = (Operation::Put as u8) << 3 | WireType::LengthDelimited as u8;
        bytes.first() == Some(&KEY)
    }

    /// Whether this is a v2 API request, which etcd 3.5 writes and etcd 3.7 cannot read.
    #[inline]
    pub fn is_v2(bytes: &[u8]) -> bool {
        V2Request::of(bytes).is_some()
    }

    /// Returns the id of a proposal that may enter the log: it has exactly one request, of an operation that every
    /// member knows.
    pub fn identify(bytes: &[u8]) -> Option<u64> {
        if let Some(write) = KeyWrite::decode(bytes) {
            // Without authentication, the header has only the id.
            let mut fields = Fields(write.header);
            if let Some(id) = fields.number(ID)
                && fields.0.is_empty()
            {
                return Some(id);
            }
            let header = Header::decode(write.header).ok()?;
            return Some(header.id);
        }

        if let Some(request) = V2Request::of(bytes) {
            let id = request.id;
            return request.translate().is_ok().then_some(id);
        }

        let fields = EntryFields::decode(bytes).ok()?;
        let (operation, _) = fields.request?;
        if fields.unknown.is_some() || !operation.is_proposed() {
            return None;
        }
        let header = Header::decode(fields.header).ok()?;
        Some(header.id)
    }

    /// Decodes an entry.
    pub fn decode(mut bytes: Bytes) -> Result<Proposal, ProposalDecodeError> {
        if let Some(request) = V2Request::of(&bytes) {
            return request.translate();
        }

        let fields = EntryFields::decode(&bytes)?;
        let Some((operation, position)) = fields.request else {
            return Err(match fields.unknown {
                Some(field) => ProposalDecodeError::Unknown { field },
                None => ProposalDecodeError::Nothing,
            });
        };
        bytes.truncate(position.end);
        bytes.advance(position.start);
        Ok(Proposal { operation, body: bytes })
    }

    /// The operation's effect on disk space.
    pub fn space_effect(self) -> SpaceEffect {
        if self.operation == Operation::Txn
            && let Ok(txn) = Txn::decode_committed(self.body)
            && !txn.may_put()
        {
            return SpaceEffect::Frees;
        }
        self.operation.space_effect()
    }

    /// The operation of an entry, without decoding its request.
    pub(crate) fn operation_of(bytes: &[u8]) -> Option<Operation> {
        if let Some(write) = KeyWrite::decode(bytes) {
            return Some(write.operation);
        }
        let (operation, _) = EntryFields::decode(bytes).ok()?.request?;
        Some(operation)
    }

    /// The operation and the request of an entry that has exactly one, and nothing unknown.
    pub(super) fn sole_request(bytes: &[u8]) -> Option<(Operation, &[u8])> {
        if let Some(write) = KeyWrite::decode(bytes) {
            return Some((write.operation, write.request));
        }

        let fields = EntryFields::decode(bytes).ok()?;
        if fields.unknown.is_some() {
            return None;
        }
        let (operation, position) = fields.request?;
        Some((operation, &bytes[position]))
    }

    /// Decodes the header of an entry.
    pub fn header(bytes: &[u8]) -> Result<Header<'_>, ProposalDecodeError> {
        let fields = EntryFields::decode(bytes)?;
        Header::decode(fields.header)
    }
}

/// The entry of a put, a transaction or a deletion, as [`Proposal::wrap`] and etcd encode it: the request, the header,
/// and nothing else.
pub(super) struct KeyWrite<'a> {
    pub(super) operation: Operation,
    pub(super) request: &'a [u8],
    header: &'a [u8],
}

impl<'a> KeyWrite<'a> {
    /// `None` for any other entry or encoding.
    #[inline]
    pub(super) fn decode(bytes: &'a [u8]) -> Option<KeyWrite<'a>> {
        let mut fields = Fields(bytes);
        let (operation, request) = KeyWrite::take_request(&mut fields)?;
        let header = fields.bytes(HEADER)?;
        fields.end(KeyWrite { operation, request, header })
    }

    #[inline]
    fn take_request(fields: &mut Fields<'a>) -> Option<(Operation, &'a [u8])> {
        for operation in [Operation::Put, Operation::Txn, Operation::DeleteRange] {
            if let Some(request) = fields.bytes(operation as u32) {
                return Some((operation, request));
            }
        }
        None
    }
}

/// The fields of an `InternalRaftRequest` in any encoding.
#[derive(Default)]
struct EntryFields<'a> {
    header: &'a [u8],
    /// The first operation, and the byte range of its request.
    request: Option<(Operation, Range<usize>)>,
    /// The first field that is unknown, or is a second request.
    unknown: Option<u32>,
}

impl<'a> EntryFields<'a> {
    fn decode(bytes: &'a [u8]) -> Result<EntryFields<'a>, ProposalDecodeError> {
        let mut fields = EntryFields::default();
        let mut rest = bytes;
        while !rest.is_empty() {
            let (field, wire_type) = decode_key(&mut rest)?;
            if wire_type != WireType::LengthDelimited {
                skip_field(wire_type, field, &mut rest, DecodeContext::default())?;
                fields.unknown.get_or_insert(field);
                continue;
            }

            let contents = take_delimited(&mut rest)?;
            if field == HEADER {
                fields.header = contents;
            } else if let Some(operation) = Operation::of_field(field)
                && fields.request.is_none()
            {
                let end = bytes.len() - rest.len();
                let start = end - contents.len();
                fields.request = Some((operation, start..end));
            } else if field != crate::feeds::FIELD {
                fields.unknown.get_or_insert(field);
            }
        }
        Ok(fields)
    }
}

/// Takes a length, and that many bytes.
pub(super) fn take_delimited<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], ProposalDecodeError> {
    let length = usize::try_from(decode_varint(bytes)?).map_err(|_| ProposalDecodeError::Malformed)?;
    bytes.split_off(..length).ok_or(ProposalDecodeError::Malformed)
}

/// Why an entry cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalDecodeError {
    /// It is not a protobuf message.
    #[error("it holds no InternalRaftRequest")]
    Malformed,
    /// It has no request.
    #[error("it asks for nothing")]
    Nothing,
    /// It comes from an etcd 3.5 with `--enable-v2`.
    #[error("it changes keys of the v2 API, which Graven does not have")]
    V2Keys,
    /// It has an unknown field, usually from a newer version.
    #[error("it asks for something that this version does not know (field {field} of InternalRaftRequest)")]
    Unknown {
        /// The first unknown field.
        field: u32,
    },
}

impl From<prost::DecodeError> for ProposalDecodeError {
    fn from(_: prost::DecodeError) -> ProposalDecodeError {
        ProposalDecodeError::Malformed
    }
}

/// The key of the field `id`: number 1, a varint.
const ID_KEY: u8 = 0x08;

/// The v2 API requests with which etcd 3.5 members publish their attributes and the cluster version. They appear
/// unwrapped in an entry, and are translated to their v3 equivalents.
///
/// `etcdserverpb.Request`
#[derive(Clone, PartialEq, Message)]
pub(super) struct V2Request {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    method: String,
    /// etcd declares the path and the value as strings, but clients may write any bytes.
    #[prost(bytes = "vec", tag = "3")]
    path: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    value: Vec<u8>,
}

impl V2Request {
    /// Decodes a v2 entry. It starts with its id, and has its method in a field that v3 requests do not use.
    #[inline]
    pub(super) fn of(entry: &[u8]) -> Option<V2Request> {
        if entry.first() != Some(&ID_KEY) {
            return None;
        }
        V2Request::decode(entry).ok().filter(|request| !request.method.is_empty())
    }

    /// The equivalent v3 request. One that changes nothing becomes a range, which apply skips.
    pub(super) fn translate(self) -> Result<Proposal, ProposalDecodeError> {
        let path = String::from_utf8_lossy(&self.path);
        let member = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes"));
        let (operation, body) = match (self.method.as_str(), member) {
            ("QGET" | "SYNC", _) => (Operation::Range, Vec::new()),
            ("PUT", Some(id)) => {
                let member_id = u64::from_str_radix(id, 16).map_err(|_| ProposalDecodeError::Malformed)?;
                let reported =
                    crate::snapshot::decode_member(&self.value).ok_or(ProposalDecodeError::Malformed)?;
                let member_attributes =
                    Some(Attributes { name: reported.name, client_urls: reported.client_urls });
                let request = ClusterMemberAttrSetRequest { member_id, member_attributes };
                (Operation::ClusterMemberAttrSet, request.encode_to_vec())
            }
            ("PUT", None) if path == "/0/version" => {
                let ver = String::from_utf8(self.value).map_err(|_| ProposalDecodeError::Malformed)?;
                (Operation::ClusterVersionSet, ClusterVersionSetRequest { ver }.encode_to_vec())
            }
            _ => return Err(ProposalDecodeError::V2Keys),
        };
        Ok(Proposal { operation, body: body.into() })
    }
}

#[cfg(test)]
mod tests {
    use api::etcdserverpb::{
        DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest, RequestHeader,
    };
    use prost::Message;
    use prost::encoding::{encode_key, encode_varint};

    use super::*;

    fn wrapped<'a>(header: impl Into<Header<'a>>, operation: Operation, request: &'a [u8]) -> Bytes {
        let mut wrapped = Proposal::wrap(header, operation, request);
        wrapped.copy_to_bytes(wrapped.remaining())
    }

    #[test]
    fn a_proposal_is_an_internal_raft_request() {
        let put =
            PutRequest { key: Bytes::from_static(b"k"), value: vec![1; 300].into(), ..Default::default() };
        let request = put.encode_to_vec();
        for (username, auth_revision) in
            [("", 0), ("root", 7), ("a name that is rather long, but allowed", 0)]
        {
            let header = Header { id: u64::MAX, username, auth_revision };
            let bytes = wrapped(header, Operation::Put, &request);
            let same = InternalRaftRequest {
                header: Some(RequestHeader { id: u64::MAX, username: username.into(), auth_revision }),
                put: Some(put.clone()),
                ..Default::default()
            };
            assert_eq!(bytes, same.encode_to_vec());
            assert_eq!(Proposal::header(&bytes), Ok(header));
            assert_eq!(Proposal::identify(&bytes), Some(u64::MAX));
            let back = Proposal::decode(bytes).unwrap();
            assert_eq!((back.operation, &back.body[..]), (Operation::Put, &request[..]));
        }
    }

    #[test]
    fn a_proposal_can_be_read_in_steps_of_any_size() {
        let header = Header { id: u64::MAX, username: "root", auth_revision: u64::MAX };
        for (header, operation) in
            [(header, Operation::Put), (header, Operation::AuthRoleAdd), (7.into(), Operation::Put)]
        {
            let whole = wrapped(header, operation, b"\x0a\x01k");
            assert_eq!(Proposal::header(&whole), Ok(header));
            assert_eq!(Proposal::decode(whole.clone()).unwrap().body[..], b"\x0a\x01k"[..]);
            for skipped in 0..=whole.len() {
                let mut rest = Proposal::wrap(header, operation, b"\x0a\x01k");
                rest.advance(skipped);
                assert_eq!(rest.copy_to_bytes(rest.remaining()), whole.slice(skipped..));
            }
        }
    }

    /// `put k v`, `lease grant 60` and `del k`, from the log of an etcd 3.5.1.
    #[test]
    fn entries_are_etcds_byte_for_byte() {
        let cases: [(u64, Operation, Vec<u8>, &[u8]); 3] = [
            (
                0x69f6a28bcf893f05,
                Operation::Put,
                PutRequest { key: "k".into(), value: "v".into(), ..Default::default() }.encode_to_vec(),
                b"\x22\x06\x0a\x01k\x12\x01v\xa2\x06\x0a\x08\x85\xfe\xa4\xfc\xbc\xd1\xa8\xfbi",
            ),
            (
                0x69f6a28bcf893f07,
                Operation::LeaseGrant,
                LeaseGrantRequest { ttl: 60, id: 0x69f6a28bcf893f06 }.encode_to_vec(),
                b"B\x0c\x08<\x10\x86\xfe\xa4\xfc\xbc\xd1\xa8\xfbi\xa2\x06\x0a\x08\x87\xfe\xa4\xfc\xbc\xd1\xa8\xfbi",
            ),
            (
                0x69f6a28bcf893f08,
                Operation::DeleteRange,
                DeleteRangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec(),
                b"*\x03\x0a\x01k\xa2\x06\x0a\x08\x88\xfe\xa4\xfc\xbc\xd1\xa8\xfbi",
            ),
        ];
        for (id, operation, request, entry) in cases {
            assert_eq!(wrapped(id, operation, &request), entry, "{operation:?}");
            assert_eq!(Proposal::identify(entry), Some(id));
        }
    }

    #[test]
    fn rejects_truncated_proposals() {
        let bytes = wrapped(7, Operation::ClusterVersionSet, b"\x0a\x053.7.0");
        for end in 0..bytes.len() {
            let cut = bytes.slice(..end);
            assert_eq!(Proposal::identify(&cut), None);
            // Truncated anywhere, it is malformed or has no request.
            let error = Proposal::decode(cut).unwrap_err();
            assert!(
                matches!(error, ProposalDecodeError::Malformed | ProposalDecodeError::Nothing),
                "{end}: {error}"
            );
        }
    }

    /// For every field of etcd's and some unknown ones: a proposal is accepted only if it can be applied.
    #[test]
    fn only_operations_known_to_all_members_enter_the_log() {
        for field in (1..=1400).chain([9900, 20001, 20002]) {
            let mut bytes = Vec::new();
            encode_key(field, WireType::LengthDelimited, &mut bytes);
            encode_varint(0, &mut bytes);
            let known = Operation::ALL.iter().find(|operation| **operation as u32 == field);
            let admitted = known.is_some() && ![3, 9900, 20001].contains(&field);
            assert_eq!(Proposal::identify(&bytes), admitted.then_some(0), "{field}");
            match Proposal::decode(bytes.clone().into()) {
                Ok(proposal) => assert_eq!(Some(&proposal.operation), known),
                Err(ProposalDecodeError::Nothing) => assert_eq!(field, HEADER),
                Err(error) => assert_eq!((error, known), (ProposalDecodeError::Unknown { field }, None)),
            }
            // It is also rejected beside a known request.
            bytes.extend_from_slice(&wrapped(7, Operation::Put, b""));
            assert_eq!(Proposal::identify(&bytes).is_some(), field == HEADER, "{field}");
        }
        for operation in Operation::ALL {
            let bytes = wrapped(7, *operation, b"");
            let admitted = operation.is_proposed();
            assert_eq!(Proposal::identify(&bytes), admitted.then_some(7), "{operation:?}");
        }
    }

    /// Includes some of the zero fields that etcd writes.
    fn entry(method: &str, path: &str, value: &str) -> Bytes {
        let request = V2Request { id: 7, method: method.into(), path: path.into(), value: value.into() };
        [&request.encode_to_vec()[..], b"\x28\x00\x32\x00\x38\x00"].concat().into()
    }

    #[test]
    fn names_and_versions_are_translated() {
        let published =
            entry("PUT", "/0/members/3e/attributes", r#"{"name":"m","clientURLs":["http://c:1"]}"#);
        assert!(Proposal::is_v2(&published));
        assert_eq!(Proposal::identify(&published), Some(7));
        let request = ClusterMemberAttrSetRequest::decode(Proposal::decode(published).unwrap().body).unwrap();
        let attributes = Attributes { name: "m".into(), client_urls: vec!["http://c:1".into()] };
        assert_eq!((request.member_id, request.member_attributes), (0x3e, Some(attributes)));
        let version = Proposal::decode(entry("PUT", "/0/version", "3.5.0")).unwrap();
        assert_eq!(
            (version.operation, &version.body[..]),
            (Operation::ClusterVersionSet, &b"\x0a\x053.5.0"[..])
        );
        assert_eq!(Proposal::decode(entry("SYNC", "", "")).unwrap().operation, Operation::Range);
    }

    #[test]
    fn rejects_other_v2_requests() {
        for (entry, why) in [
            (entry("PUT", "/1/key", "value"), ProposalDecodeError::V2Keys),
            (entry("PUT", "/0/members/xyz/attributes", "{}"), ProposalDecodeError::Malformed),
            (entry("PUT", "/0/members/3e/attributes", "{"), ProposalDecodeError::Malformed),
        ] {
            assert_eq!(Proposal::identify(&entry), None);
            assert_eq!(Proposal::decode(entry).unwrap_err(), why);
        }
    }
}
