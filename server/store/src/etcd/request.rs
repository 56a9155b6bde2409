//! Classifies etcd's log entries by their effect on the state.
//!
//! An entry contains an `InternalRaftRequest` with one field set. Up to version 3.5, members publish their attributes
//! and the cluster version as bare v2 requests.

use bytes::{Buf as _, Bytes};
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::etcd::members::{Change, decode_attributes};
use crate::etcd::wire::{AttributesSet, V2Request, VersionSet};

/// Types of entries.
pub(crate) const NORMAL: i32 = 0;
pub(crate) const MEMBERSHIP: i32 = 1;

#[derive(Debug, PartialEq)]
pub(crate) enum Effect {
    /// No stored effect, or only a version change.
    Nothing,
    /// A change of keys, leases, alarms, users or roles.
    State,
    Members(Change),
    /// A change of the v2 API's keys or users, which only etcd 3.5 and earlier can apply.
    V2Keys,
}

/// Fields of `InternalRaftRequest`: the v2 request, the header with the user name, the cluster version and the member
/// attributes.
const V2: u32 = 2;
const HEADER: u32 = 100;
const VERSION: u32 = 1300;
const ATTRIBUTES: u32 = 1301;
/// Puts, deletions, transactions, compactions, leases granted and revoked, alarms; users and roles.
const STATE: [u32; 18] =
    [4, 5, 6, 7, 8, 9, 10, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];
/// Reads; lease checkpoints, because TTLs restart with the member; authentication; versions and downgrades.
const NO_EFFECT: [u32; 11] = [3, 11, 1012, 1013, 1102, 1106, 1107, 1202, VERSION, 1302, 9900];

/// Prepares a request for a cluster of another version. Returns it unchanged if it affects keys, leases, alarms, users
/// or roles, and empty if it concerns versions or member attributes. The error describes an invalid request.
pub(crate) fn portable(request: Bytes) -> Result<Bytes, String> {
    let effect = effect_of(NORMAL, &request)?;
    Ok(if effect == Effect::State { request } else { Bytes::new() })
}

/// The error describes an invalid entry.
pub(crate) fn effect_of(kind: i32, data: &Bytes) -> Result<Effect, String> {
    match kind {
        NORMAL if data.is_empty() => Ok(Effect::Nothing),
        NORMAL => request(data),
        MEMBERSHIP => Change::decode(data).map(Effect::Members),
        other => Err(format!("has type {other}, which etcd does not write")),
    }
}

fn request(data: &Bytes) -> Result<Effect, String> {
    let fields = fields(data).ok_or("holds no request")?;
    if let Some(request) = v2_request(data, &fields) {
        return v2(request);
    }
    let mut effect = Effect::Nothing;
    for (field, contents) in fields {
        match field {
            HEADER => {}
            _ if STATE.contains(&field) => effect = Effect::State,
            _ if NO_EFFECT.contains(&field) => {}
            ATTRIBUTES => {
                let AttributesSet { member_id, attributes } =
                    AttributesSet::decode(contents).map_err(|error| format!("is garbled: {error}"))?;
                let (name, client_urls) = (attributes.name, attributes.client_urls);
                effect = Effect::Members(Change::Attributes { id: member_id, name, client_urls });
            }
            _ => return Err(format!("contains a request of a newer etcd (field {field})")),
        }
    }
    Ok(effect)
}

/// The cluster version that a request sets.
pub(crate) fn version_set_by(data: &Bytes) -> Option<String> {
    let fields = fields(data)?;
    if let Some(request) = v2_request(data, &fields) {
        let V2Request { method, path, value } = V2Request::decode(request).ok()?;
        return (method == "PUT" && path == b"/0/version").then(|| String::from_utf8_lossy(&value).into());
    }
    let (_, request) = fields.into_iter().find(|(field, _)| *field == VERSION)?;
    Some(VersionSet::decode(request).ok()?.version)
}

/// Whether the entry is a request of the v2 API.
pub(crate) fn is_v2(data: &Bytes) -> bool {
    fields(data).is_some_and(|fields| v2_request(data, &fields).is_some())
}

/// A bare v2 request has its method in the field that otherwise holds the whole request.
fn v2_request(data: &Bytes, fields: &[(u32, Bytes)]) -> Option<Bytes> {
    let (_, method) = fields.iter().find(|(field, _)| *field == V2)?;
    let is_bare = method.first().is_some_and(u8::is_ascii_uppercase);
    Some(if is_bare { data.clone() } else { method.clone() })
}

fn v2(request: Bytes) -> Result<Effect, String> {
    let V2Request { method, path, value } =
        V2Request::decode(request).map_err(|error| format!("is garbled: {error}"))?;
    let (path, value) = (String::from_utf8_lossy(&path), String::from_utf8_lossy(&value));
    let member = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes"));
    match (method.as_str(), member) {
        ("GET" | "QGET" | "HEAD" | "SYNC", _) => Ok(Effect::Nothing),
        ("PUT", _) if path == "/0/version" => Ok(Effect::Nothing),
        ("PUT", Some(id)) => {
            let id = u64::from_str_radix(id, 16).map_err(|_| format!("names a member \"{id}\""))?;
            let (name, client_urls) =
                decode_attributes(&value).ok_or("describes a member in an unknown format")?;
            Ok(Effect::Members(Change::Attributes { id, name, client_urls }))
        }
        _ => Ok(Effect::V2Keys),
    }
}

/// A message's length-delimited fields. The others are numbers, which carry no request.
fn fields(data: &Bytes) -> Option<Vec<(u32, Bytes)>> {
    let (mut rest, mut fields) = (data.clone(), Vec::new());
    while rest.has_remaining() {
        let (field, wire_type) = decode_key(&mut rest).ok()?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, field, &mut rest, DecodeContext::default()).ok()?;
            continue;
        }
        let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
        if length > rest.len() {
            return None;
        }
        fields.push((field, rest.split_to(length)));
    }
    Some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the log of an etcd 3.5.1: `put k v`, `lease grant 60`, and its entries at startup.
    #[test]
    fn classifies_entries() {
        let effect_of = |data: &'static [u8]| effect_of(NORMAL, &Bytes::from_static(data));
        assert_eq!(
            effect_of(b"\x22\x06\x0a\x01k\x12\x01v\xa2\x06\x0a\x08\x85\xfe\xa4\xfc\xbc\xd1\xa8\xfbi"),
            Ok(Effect::State)
        );
        assert_eq!(effect_of(b""), Ok(Effect::Nothing));
        assert_eq!(effect_of(b"\xa2\x06\x00\xa2\x51\x00"), Ok(Effect::Nothing), "the cluster's version");
        assert!(effect_of(b"\xa2\x7d\x00").unwrap_err().contains("field 2004"));
        assert_eq!(effect_of(b"\x22\x06\x0a"), Err("holds no request".into()));
    }

    #[test]
    fn requests_of_the_v2_api() {
        let v2 = |method: &str, path: &str, value: &str| {
            let request = V2Request { method: method.into(), path: path.into(), value: value.into() };
            effect_of(NORMAL, &[b"\x08\x01", &*request.encode_to_vec()].concat().into())
        };
        let attributes = r#"{"name":"m","clientURLs":["http://a:1"]}"#;
        let change =
            Change::Attributes { id: 0x8e9e, name: "m".into(), client_urls: vec!["http://a:1".into()] };
        assert_eq!(v2("PUT", "/0/members/8e9e/attributes", attributes), Ok(Effect::Members(change)));
        assert_eq!(v2("PUT", "/0/version", "3.5.0"), Ok(Effect::Nothing));
        assert_eq!(v2("SYNC", "", ""), Ok(Effect::Nothing));
        assert_eq!(v2("PUT", "/1/k", "v"), Ok(Effect::V2Keys));
        assert!(v2("PUT", "/0/members/xyz/attributes", attributes).is_err());
        let not_utf8 = Bytes::from_static(b"\x08\x01\x12\x03PUT\x1a\x04/1/\xff\x22\x01\xff");
        assert_eq!(effect_of(NORMAL, &not_utf8), Ok(Effect::V2Keys));
    }
}
