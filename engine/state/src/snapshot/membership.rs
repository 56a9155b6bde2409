//! The membership in a snapshot, and members as etcd describes them. A member of the same cluster keeps
//! it; a restore discards it.

use std::collections::BTreeSet;

use api::graven::MemberRecord;
use bytes::Bytes;
use engine::{Store, SystemBucket};
use nojson::{JsonParseError, RawJson};
use prost::Message as _;

use crate::bolt::{Reader, Source};
use crate::snapshot::{DOWNGRADE_KEY, Error, VERSION_KEY, each_record, invalid_record};

/// The buckets `members`, `members_removed` and `cluster`.
#[derive(Debug, Default)]
pub struct Membership {
    /// The snapshot's consistent index.
    pub index: u64,
    /// With old versions of etcd, this may include removed members and miss promotions.
    pub members: Vec<MemberRecord>,
    /// Ids that are never used again.
    pub removed: BTreeSet<u64>,
    /// The keys and the values of the cluster version and the downgrade status.
    versions: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Membership {
    /// Reads the buckets from a snapshot.
    pub fn read<S: Source>(snapshot: &Reader<S>) -> Result<Membership, Error> {
        let mut found = Membership::default();
        each_record(snapshot, "meta", |key, value| {
            if key == b"consistent_index" {
                let index = value.try_into().map_err(|_| invalid_record("meta", key))?;
                found.index = u64::from_be_bytes(index);
            }
            Ok(())
        })?;
        each_record(snapshot, "members", |key, json| {
            let member = decode_member(json).ok_or_else(|| invalid_record("members", key))?;
            found.members.push(member);
            Ok(())
        })?;
        each_record(snapshot, "members_removed", |key, _| {
            let id = u64::from_str_radix(&String::from_utf8_lossy(key), 16);
            found.removed.insert(id.map_err(|_| invalid_record("members_removed", key))?);
            Ok(())
        })?;
        each_record(snapshot, "cluster", |key, value| {
            if key == VERSION_KEY || key == DOWNGRADE_KEY {
                found.versions.push((key.to_vec(), value.to_vec()));
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// The cluster version, if it is set.
    pub fn version(&self) -> Option<String> {
        let (_, version) = self.versions.iter().find(|(key, _)| key == VERSION_KEY)?;
        Some(String::from_utf8_lossy(version).into_owned())
    }

    /// Replaces the cluster version.
    pub fn set_version(&mut self, version: &str) {
        self.versions.retain(|(key, _)| key != VERSION_KEY);
        self.versions.push((VERSION_KEY.to_vec(), version.into()));
    }

    /// Writes them to a store that has no membership.
    pub fn put_into(&self, store: &mut Store) -> Result<(), engine::Error> {
        for member in &self.members {
            store.system_put(SystemBucket::Members, &member.id.to_be_bytes(), &member.encode_to_vec())?;
        }
        for id in &self.removed {
            store.system_put(SystemBucket::MembersRemoved, &id.to_be_bytes(), b"removed")?;
        }
        for (key, value) in &self.versions {
            store.system_put(SystemBucket::Cluster, key, value)?;
        }
        Ok(())
    }
}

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
