//! What an entry of the log asks for, as far as a member needs to know that goes on without etcd.
//!
//! An entry holds an `InternalRaftRequest`, of which one field is set. Up to version 3.5 members write their names and the
//! cluster's version as requests of the v2 API, bare.

use bytes::{Buf as _, Bytes};
use prost::Message as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::members::{Change, attributes_in};
use crate::wire::{AttributesSet, ConfChange, V2Request};

/// Types of entries.
pub(crate) const NORMAL: i32 = 0;
pub(crate) const MEMBERSHIP: i32 = 1;

/// What an entry asks for.
#[derive(Debug, PartialEq)]
pub(crate) enum Asked {
    /// Nothing that would be stored, or only what each version says of itself.
    Nothing,
    /// A change of keys, leases, alarms, users or roles.
    State,
    /// A change of the members.
    Members(Change),
}

/// Of an `InternalRaftRequest`: the v2 API's request, where the client's name stands, and who set a member's name.
const V2: u32 = 2;
const HEADER: u32 = 100;
const ATTRIBUTES: u32 = 1301;
/// Puts, deletions, transactions, compactions, leases granted and revoked, alarms; users and roles.
const STATE: [u32; 18] =
    [4, 5, 6, 7, 8, 9, 10, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];
/// Reads; the remaining time of leases, which begins anew whenever a member starts; logins; versions and downgrades.
const NOTHING: [u32; 11] = [3, 11, 1012, 1013, 1102, 1106, 1107, 1202, 1300, 1302, 9900];

/// A request as a cluster of another version takes it: whole if keys, leases, alarms, users or roles depend on it, and nothing
/// if it is about versions and names. The error says what is strange about it.
pub fn portable(request: Bytes) -> Result<Bytes, String> {
    let asked = asked(NORMAL, &request)?;
    Ok(if asked == Asked::State { request } else { Bytes::new() })
}

/// The error says what is strange about the entry.
pub(crate) fn asked(kind: i32, data: &Bytes) -> Result<Asked, String> {
    match kind {
        NORMAL if data.is_empty() => Ok(Asked::Nothing),
        NORMAL => request(data),
        MEMBERSHIP => {
            let change = ConfChange::decode(data.clone()).map_err(|error| format!("is garbled: {error}"))?;
            Change::of(&change).map(Asked::Members)
        }
        other => Err(format!("has type {other}, which etcd does not write")),
    }
}

fn request(data: &Bytes) -> Result<Asked, String> {
    let fields = fields(data).ok_or("holds no request")?;
    // The v2 API's requests have their method there.
    if let Some((_, method)) = fields.iter().find(|(field, _)| *field == V2) {
        let is_bare = method.first().is_some_and(u8::is_ascii_uppercase);
        return v2(if is_bare { data.clone() } else { method.clone() });
    }
    let mut asked = Asked::Nothing;
    for (field, contents) in fields {
        match field {
            HEADER => {}
            _ if STATE.contains(&field) => asked = Asked::State,
            _ if NOTHING.contains(&field) => {}
            ATTRIBUTES => {
                let AttributesSet { member_id, attributes } =
                    AttributesSet::decode(contents).map_err(|error| format!("is garbled: {error}"))?;
                let attributes = attributes.unwrap_or_default();
                let (name, client_urls) = (attributes.name, attributes.client_urls);
                asked = Asked::Members(Change::Attributes { id: member_id, name, client_urls });
            }
            _ => return Err(format!("asks for something that only a newer etcd knows (field {field})")),
        }
    }
    Ok(asked)
}

fn v2(request: Bytes) -> Result<Asked, String> {
    let V2Request { method, path, value } =
        V2Request::decode(request).map_err(|error| format!("is garbled: {error}"))?;
    let member = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes"));
    match (method.as_str(), member) {
        ("GET" | "QGET" | "HEAD" | "SYNC", _) => Ok(Asked::Nothing),
        ("PUT", _) if path == "/0/version" => Ok(Asked::Nothing),
        ("PUT", Some(id)) => {
            let id = u64::from_str_radix(id, 16).map_err(|_| format!("names a member \"{id}\""))?;
            let (name, client_urls) = attributes_in(&value).ok_or("describes a member in no known way")?;
            Ok(Asked::Members(Change::Attributes { id, name, client_urls }))
        }
        _ => Err(format!("is a {method} of {path} by the v2 API: its keys can't be taken over")),
    }
}

/// The fields with contents of a message. Others are numbers, none of which asks for anything.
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

    /// From the logs of an etcd 3.5.1: `put k v`, `lease grant 60`, and what it says of itself as it starts.
    #[test]
    fn what_an_entry_asks_for() {
        let asked = |data: &'static [u8]| asked(NORMAL, &Bytes::from_static(data));
        assert_eq!(
            asked(b"\x22\x06\x0a\x01k\x12\x01v\xa2\x06\x0a\x08\x85\xfe\xa4\xfc\xbc\xd1\xa8\xfbi"),
            Ok(Asked::State)
        );
        assert_eq!(asked(b""), Ok(Asked::Nothing));
        assert_eq!(asked(b"\xa2\x06\x00\xa2\x51\x00"), Ok(Asked::Nothing), "the cluster's version");
        assert!(asked(b"\xa2\x7d\x00").unwrap_err().contains("field 2004"));
        assert_eq!(asked(b"\x22\x06\x0a"), Err("holds no request".into()));
    }

    #[test]
    fn requests_of_the_v2_api() {
        let v2 = |method: &str, path: &str, value: &str| {
            let request = V2Request { method: method.into(), path: path.into(), value: value.into() };
            asked(NORMAL, &[b"\x08\x01", &*request.encode_to_vec()].concat().into())
        };
        let attributes = r#"{"name":"m","clientURLs":["http://a:1"]}"#;
        let change =
            Change::Attributes { id: 0x8e9e, name: "m".into(), client_urls: vec!["http://a:1".into()] };
        assert_eq!(v2("PUT", "/0/members/8e9e/attributes", attributes), Ok(Asked::Members(change)));
        assert_eq!(v2("PUT", "/0/version", "3.5.0"), Ok(Asked::Nothing));
        assert_eq!(v2("SYNC", "", ""), Ok(Asked::Nothing));
        assert!(v2("PUT", "/1/k", "v").unwrap_err().contains("PUT of /1/k by the v2 API"));
        assert!(v2("PUT", "/0/members/xyz/attributes", attributes).is_err());
    }
}
