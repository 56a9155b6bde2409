//! A member as etcd describes it: in membership entries of the log, and in snapshots.

use api::graven::MemberRecord;
use bytes::Bytes;
use nojson::{JsonParseError, RawJson};
use prost::Message as _;

/// Encodes a member as the context of the membership entry that adds it.
pub fn encode_member(member: &MemberRecord) -> Bytes {
    let MemberRecord { id, name, peer_urls, client_urls, is_learner } = member;
    let json = nojson::object(|object| {
        object.member("id", id)?;
        object.member("peerURLs", peer_urls)?;
        if *is_learner {
            object.member("isLearner", true)?;
        }
        if !name.is_empty() {
            object.member("name", name)?;
        }
        if !client_urls.is_empty() {
            object.member("clientURLs", client_urls)?;
        }
        Ok(())
    });
    json.to_string().into()
}

/// Decodes the member in a membership entry's context. In logs of format 1 the context is a protobuf record.
pub fn decode_member(context: &[u8]) -> Option<MemberRecord> {
    if !context.starts_with(b"{") {
        return MemberRecord::decode(context).ok();
    }
    let json = str::from_utf8(context).ok()?;
    member_from_json(json).ok()
}

fn member_from_json(text: &str) -> Result<MemberRecord, JsonParseError> {
    let json = RawJson::parse(text)?;
    let mut member = MemberRecord::default();
    for (name, value) in json.value().to_object()? {
        match &*name.to_unquoted_string_str()? {
            "id" => member.id = value.try_into()?,
            // Go encodes a nil slice as `null`.
            "peerURLs" if !value.kind().is_null() => member.peer_urls = value.try_into()?,
            "isLearner" => member.is_learner = value.try_into()?,
            "name" => member.name = value.try_into()?,
            "clientURLs" => member.client_urls = value.try_into()?,
            _ => {}
        }
    }
    Ok(member)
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

    /// Members of all releases must store the same bytes.
    #[test]
    fn every_character_is_encoded_as_by_serde_json() {
        let member = MemberRecord {
            id: u64::MAX,
            name: (char::MIN..=char::MAX).collect(),
            peer_urls: Vec::new(),
            client_urls: vec!["a".into(), "b".into()],
            is_learner: true,
        };
        let name = serde_json::to_string(&member.name).unwrap();
        let expected = format!(
            r#"{{"id":18446744073709551615,"peerURLs":[],"isLearner":true,"name":{name},"clientURLs":["a","b"]}}"#
        );
        assert!(encode_member(&member) == expected);
        assert!(decode_member(expected.as_bytes()) == Some(member));
    }

    #[test]
    fn a_changed_byte_is_decoded_as_by_serde_json() {
        let json =
            br#"{"id":17,"peerURLs":null,"name":"\u003c\ud83d\ude00\n","clientURLs":["a"],"x":[{},1.5]}"#;
        assert_eq!(decode_member(json).unwrap().name, "<\u{1f600}\n");
        for (at, byte) in (1..json.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut changed = *json;
            changed[at] = byte;
            let parsed = serde_json::from_slice::<serde_json::Value>(&changed).ok();
            let expected = parsed.and_then(|value| decode_member(value.to_string().as_bytes()));
            assert_eq!(decode_member(&changed), expected, "{}", changed.escape_ascii());
        }
    }

    #[test]
    fn wrong_types_and_deep_nesting_are_rejected() {
        for id in ["-1", "1.0", "18446744073709551616", "null", r#""1""#, &"[".repeat(100_000)] {
            assert_eq!(decode_member(format!(r#"{{"id":{id}}}"#).as_bytes()), None);
        }
    }
}
