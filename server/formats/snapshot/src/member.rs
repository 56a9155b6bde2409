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

/// The context of the membership entry that begins a member's life.
pub fn context_of(member: &MemberRecord) -> Bytes {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = member.clone();
    let context = Context { id, peer_urls: Some(peer_urls), is_learner, name, client_urls };
    serde_json::to_vec(&context).expect("text and numbers have a JSON form").into()
}

/// The member that a membership entry speaks of. In logs of the first format it is the record itself.
pub fn member_in(context: &[u8]) -> Option<MemberRecord> {
    if !context.starts_with(b"{") {
        return MemberRecord::decode(context).ok();
    }
    let Context { id, peer_urls, is_learner, name, client_urls } = serde_json::from_slice(context).ok()?;
    // Go writes a list that was never made as `null`.
    Some(MemberRecord { id, name, peer_urls: peer_urls.unwrap_or_default(), client_urls, is_learner })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_described_as_etcd_does_it_and_as_the_first_format_did() {
        let member = MemberRecord {
            id: 0x8e9e_05c5_2164_694d,
            peer_urls: vec!["http://localhost:2380".into()],
            ..MemberRecord::default()
        };
        let context = context_of(&member);
        assert_eq!(context, r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"]}"#);
        assert_eq!(member_in(&context), Some(member.clone()));
        assert_eq!(member_in(&member.encode_to_vec()), Some(member.clone()));
        // As `member add --learner` of an etcd 3.5.1 writes it; later versions say more.
        let added = r#"{"id":10276657743932975437,"peerURLs":["http://localhost:2380"],"isLearner":true}"#;
        let learner = MemberRecord { is_learner: true, ..member };
        assert_eq!(context_of(&learner), added);
        let with_more = added.replace('}', r#","isPromote":false}"#);
        assert_eq!(member_in(with_more.as_bytes()), Some(learner));
        assert_eq!(member_in(b"{"), None);
    }
}
