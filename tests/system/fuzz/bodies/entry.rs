//! The proposals that a peer forwards.

use state::kv::Proposal;

/// Every proposal that is admitted to the log must decode, or it would stop all members.
pub(super) fn request(bytes: &[u8]) {
    let decoded = Proposal::decode(bytes.to_vec().into());
    assert!(decoded.is_ok() || Proposal::identify(bytes).is_none(), "{decoded:?}");
}

/// A put, and two requests that etcd 3.5 makes through the v2 API.
pub(super) fn requests() -> Vec<Vec<u8>> {
    vec![
        b"\x22\x06\x0a\x01k\x12\x01v\xa2\x06\x02\x08\x07".to_vec(),
        b"\x08\x07\x12\x03PUT\x1a\x0a/0/version\x22\x053.5.0".to_vec(),
        b"\x08\x07\x12\x03PUT\x1a\x18/0/members/3e/attributes\x22\x0c{\"name\":\"m\"}".to_vec(),
    ]
}
