//! A member as etcd describes it: in membership entries of the log, and in snapshots.

use api::graven::MemberRecord;
use bytes::Bytes;
use prost::Message as _;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Context {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty")]
    client_urls: Vec<String>,
}

/// Encodes a member as the context of the membership entry that adds it.
pub fn encode_member(member: &MemberRecord) -> Bytes {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = member.clone();
    let context = Context { id, peer_urls: Some(peer_urls), is_learner, name, client_urls };
    serde_json::to_vec(&context).expect("text and numbers have a JSON form").into()
}

/// Decodes the member in a membership entry's context. In logs of format 1 the context is a protobuf record.
pub fn decode_member(context: &[u8]) -> Option<MemberRecord> {
    if !context.starts_with(b"{") {
        return MemberRecord::decode(context).ok();
    }
    let Context { id, peer_urls, is_learner, name, client_urls } = serde_json::from_slice(context).ok()?;
    // Go encodes a nil slice as `null`.
    Some(MemberRecord { id, name, peer_urls: peer_urls.unwrap_or_default(), client_urls, is_learner })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_like_etcd_and_decodes_format_1() {
        let member = MemberRecord {
            id: 0x8e9e_05c5_2164_694d,
            peer_urls: vec!["http://localhost:2380".into()],
            ..MemberRecord::default()
        };
        let context = encode_member(&member);
        assert_eq!(context, r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"]}"#);
        assert_eq!(decode_member(&context), Some(member.clone()));
        assert_eq!(decode_member(&member.encode_to_vec()), Some(member.clone()));
        // As `member add --learner` of etcd 3.5.1 writes it. Later versions add fields.
        let added = r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"isLearner":true}"#;
        let learner = MemberRecord { is_learner: true, ..member };
        assert_eq!(encode_member(&learner), added);
        let with_more = added.replace('}', r#","isPromote":false}"#);
        assert_eq!(decode_member(with_more.as_bytes()), Some(learner));
        assert_eq!(decode_member(b"{"), None);
    }
}
