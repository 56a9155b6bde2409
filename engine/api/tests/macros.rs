//! Compares the macros of `src/macros.rs` with prost's derive macros, on messages that have every kind of field.

use std::fmt::Debug;

use api::etcdserverpb::{self as pb, compare};
use prost::Message;

/// Messages as prost-build declares them.
mod derived {
    use std::collections::HashMap;

    use api::etcdserverpb::{self as pb, compare, watch_create_request};
    use bytes::Bytes;
    use prost::{Message, Oneof};

    #[derive(Message)]
    pub(crate) struct Compare {
        #[prost(enumeration = "compare::CompareResult", tag = "1")]
        result: i32,
        #[prost(enumeration = "compare::CompareTarget", tag = "2")]
        target: i32,
        #[prost(bytes = "bytes", tag = "3")]
        key: Bytes,
        #[prost(bytes = "bytes", tag = "64")]
        range_end: Bytes,
        #[prost(oneof = "TargetUnion", tags = "4, 5, 6, 7, 8")]
        target_union: Option<TargetUnion>,
    }

    #[derive(Oneof)]
    enum TargetUnion {
        #[prost(int64, tag = "4")]
        Version(i64),
        #[prost(int64, tag = "5")]
        CreateRevision(i64),
        #[prost(int64, tag = "6")]
        ModRevision(i64),
        #[prost(bytes, tag = "7")]
        Value(Bytes),
        #[prost(int64, tag = "8")]
        Lease(i64),
    }

    #[derive(Message)]
    pub(crate) struct WatchRequest {
        #[prost(oneof = "RequestUnion", tags = "1, 2, 3")]
        request_union: Option<RequestUnion>,
    }

    #[derive(Oneof)]
    #[expect(clippy::enum_variant_names, reason = "etcd's names")]
    enum RequestUnion {
        #[prost(message, tag = "1")]
        CreateRequest(WatchCreateRequest),
        #[prost(message, tag = "2")]
        CancelRequest(pb::WatchCancelRequest),
        #[prost(message, tag = "3")]
        ProgressRequest(pb::WatchProgressRequest),
    }

    #[derive(Message)]
    pub(crate) struct WatchCreateRequest {
        #[prost(bytes = "bytes", tag = "1")]
        key: Bytes,
        #[prost(bytes = "bytes", tag = "2")]
        range_end: Bytes,
        #[prost(int64, tag = "3")]
        start_revision: i64,
        #[prost(bool, tag = "4")]
        progress_notify: bool,
        #[prost(enumeration = "watch_create_request::FilterType", repeated, tag = "5")]
        filters: Vec<i32>,
        #[prost(bool, tag = "6")]
        prev_kv: bool,
        #[prost(int64, tag = "7")]
        watch_id: i64,
        #[prost(bool, tag = "8")]
        fragment: bool,
    }

    #[derive(Message)]
    pub(crate) struct MemberListResponse {
        #[prost(message, optional, tag = "1")]
        header: Option<pb::ResponseHeader>,
        #[prost(message, repeated, tag = "2")]
        members: Vec<Member>,
    }

    #[derive(Message)]
    pub(crate) struct Member {
        #[prost(uint64, tag = "1")]
        id: u64,
        #[prost(string, tag = "2")]
        name: String,
        #[prost(string, repeated, tag = "3")]
        peer_urls: Vec<String>,
        #[prost(string, repeated, tag = "4")]
        client_urls: Vec<String>,
        #[prost(bool, tag = "5")]
        is_learner: bool,
    }

    #[derive(Message)]
    pub(crate) struct HealthListResponse {
        #[prost(map = "string, message", tag = "1")]
        statuses: HashMap<String, api::health::HealthCheckResponse>,
    }
}

/// Every sequence of up to two fields, with known and unknown numbers and with right and wrong types.
fn inputs() -> Vec<Vec<u8>> {
    let mut fields = vec![Vec::new()];
    for key in [&[0x08][..], &[0x10], &[0x18], &[0x20], &[0x28], &[0x30], &[0x38], &[0x40], &[0x80, 0x04]] {
        fields.extend([0, 1, 99].map(|number| [key, &[number]].concat()));
        let mut key = key.to_vec();
        key[0] |= 2;
        for value in [&b""[..], b"\x01\x63", b"\xff", b"\x08\x01", b"\x12\x02\x08\x01", b"\x28\x01"] {
            fields.push([&key, &[value.len() as u8][..], value].concat());
        }
    }
    fields.iter().flat_map(|first| fields.iter().map(|second| [&first[..], second].concat())).collect()
}

/// What a caller sees of the decoded message, before and after `clear`, or of the error.
fn observe<M: Message + Debug + Default>(input: &[u8]) -> Result<[(String, Vec<u8>, usize); 2], String> {
    let show = |message: &M| (format!("{message:?}"), message.encode_to_vec(), message.encoded_len());
    let mut message = M::decode(input).map_err(|error| error.to_string())?;
    let decoded = show(&message);
    message.clear();
    Ok([decoded, show(&message)])
}

fn assert_same<Ours: Message + Debug + Default, Derived: Message + Debug + Default>() {
    for input in inputs() {
        assert_eq!(observe::<Ours>(&input), observe::<Derived>(&input), "{input:x?}");
    }
}

#[test]
fn messages_behave_as_derived_ones() {
    assert_same::<pb::Compare, derived::Compare>();
    assert_same::<pb::WatchRequest, derived::WatchRequest>();
    assert_same::<pb::WatchCreateRequest, derived::WatchCreateRequest>();
    assert_same::<pb::MemberListResponse, derived::MemberListResponse>();
    assert_same::<pb::Member, derived::Member>();
    assert_same::<api::health::HealthListResponse, derived::HealthListResponse>();
}

#[test]
fn enumerations_convert_known_numbers_only() {
    use compare::CompareResult;

    assert_eq!(CompareResult::default(), CompareResult::Equal);
    assert_eq!(CompareResult::try_from(3).map(i32::from), Ok(3));
    assert_eq!(CompareResult::try_from(4), Err(prost::UnknownEnumValue(4)));

    let mut compare = pb::Compare { result: 4, ..pb::Compare::default() };
    assert_eq!(compare.result(), CompareResult::Equal);
    compare.result = 2;
    assert_eq!(compare.result(), CompareResult::Less);
}
