//! The HTTP headers of the peer protocol. IDs are hexadecimal.

use std::ops::Range;

use http::HeaderMap;

pub(crate) const CLUSTER: &str = "X-Etcd-Cluster-ID";
pub(crate) const FROM: &str = "X-Server-From";
pub(crate) const TO: &str = "X-Raft-To";
pub(crate) const VERSION: &str = "X-Server-Version";
pub(crate) const URLS: &str = "X-PeerURLs";
pub(crate) const MIN_VERSION: &str = "X-Min-Cluster-Version";

/// On a stream request: the snapshot compression that the requester accepts. etcd ignores it.
pub(crate) const ACCEPT_COMPRESSION: &str = "X-Graven-Accept-Snapshot";
/// On a stream's response, and on a posted message: names the form, besides etcd's, in which the sender
/// accepts snapshots. On a snapshot: names its form, unless that is etcd's. etcd ignores it.
pub(crate) const STORED_FORM: &str = "X-Graven-Stored-Form";
/// On a stream request: the requester can read a compressed stream. On the response: the stream is compressed. etcd
/// ignores it.
pub(crate) const STREAM_COMPRESSION: &str = "X-Graven-Stream-Compression";
/// On a snapshot: its compression.
pub(crate) const ENCODING: &str = "Content-Encoding";
pub(crate) const ZSTD: &str = "zstd";
/// On a snapshot: `SnapshotHeader::history` as `start-end`. etcd ignores it.
pub(crate) const HISTORY: &str = "X-Graven-History";
/// On requests between members, and on the responses to those that have it: `MEMBER-RANDOM`, which differs for every
/// start of a member. etcd ignores it.
pub(crate) const PROCESS: &str = "X-Graven-Process";
/// On requests between members and on streams: the sender can run beside a witness. etcd ignores it.
pub(crate) const WITNESS: &str = "X-Graven-Witness";
pub(crate) const WITNESS_VERSION: &str = "1";

/// The oldest version that etcd 3 accepts.
pub(crate) const OLDEST_VERSION: &str = "3.0.0";

/// Whether each side meets the other's minimum version.
pub(crate) fn is_compatible(headers: &HeaderMap, own_version: &str) -> bool {
    let required = major_minor(text(headers, MIN_VERSION).unwrap_or(OLDEST_VERSION));
    text(headers, VERSION).and_then(major_minor) >= major_minor(OLDEST_VERSION)
        && required.is_some()
        && required <= major_minor(own_version)
}

fn major_minor(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

pub(crate) fn has_stream_compression(headers: &HeaderMap) -> bool {
    text(headers, STREAM_COMPRESSION) == Some(ZSTD)
}

pub(crate) fn supports_witness(headers: &HeaderMap) -> bool {
    text(headers, WITNESS) == Some(WITNESS_VERSION)
}

pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(crate) fn id(headers: &HeaderMap, name: &str) -> Option<u64> {
    u64::from_str_radix(text(headers, name)?, 16).ok()
}

pub(crate) fn range(headers: &HeaderMap, name: &str) -> Option<Range<u64>> {
    let (start, end) = text(headers, name)?.split_once('-')?;
    Some(start.parse().ok()?..end.parse().ok()?)
}

pub(crate) fn hex(id: u64) -> String {
    format!("{id:x}")
}
