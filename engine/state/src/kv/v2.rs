//! The v2 API requests with which etcd 3.5 members publish their attributes and the cluster version. They appear
//! unwrapped in an entry, and are translated to their v3 equivalents.

use api::membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest};
use prost::Message;

use super::{Operation, Proposal, ProposalDecodeError};

/// The key of the field `id`: number 1, a varint.
const ID_KEY: u8 = 0x08;

/// `etcdserverpb.Request`
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct V2Request {
    pub id: u64,
    method: String,
    /// etcd declares the path and the value as strings, but clients may write any bytes.
    path: Vec<u8>,
    value: Vec<u8>,
}

api::message!(V2Request { 1 => id: uint64, 2 => method: string, 3 => path: bytes, 4 => value: bytes });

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
    use bytes::Bytes;

    use super::*;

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
