//! The headers by which members introduce themselves. Ids are in hexadecimal.

use std::ops::Range;

use http::HeaderMap;

use crate::{Options, Request};

pub(crate) const CLUSTER: &str = "X-Etcd-Cluster-ID";
pub(crate) const FROM: &str = "X-Server-From";
pub(crate) const TO: &str = "X-Raft-To";
pub(crate) const VERSION: &str = "X-Server-Version";
pub(crate) const URLS: &str = "X-PeerURLs";
const VERSION_MIN: &str = "X-Min-Cluster-Version";

/// On the request for a stream: how snapshots for its sender may be compressed. etcd ignores it.
pub(crate) const OFFER: &str = "X-Graven-Accept-Snapshot";
/// On a snapshot: how it is compressed.
pub(crate) const ENCODING: &str = "Content-Encoding";
pub(crate) const ZSTD: &str = "zstd";
/// On a snapshot: `SnapshotHead::history`, as `start-end`. etcd ignores it.
pub(crate) const HISTORY: &str = "X-Graven-History";

/// The oldest version that etcd 3 talks to.
const OLDEST: &str = "3.0.0";

pub(crate) fn introduce(request: Request, options: &Options) -> Request {
    request
        .header(FROM, &hex(options.member_id))
        .header(VERSION, &options.version)
        .header(VERSION_MIN, OLDEST)
        .header(CLUSTER, &hex(options.cluster_id))
        .header(URLS, &options.peer_urls.join(","))
}

/// Whether each side is at least as new as the other demands.
pub(crate) fn is_compatible(headers: &HeaderMap, own_version: &str) -> bool {
    let demanded = release(text(headers, VERSION_MIN).unwrap_or(OLDEST));
    text(headers, VERSION).and_then(release) >= release(OLDEST)
        && demanded.is_some()
        && demanded <= release(own_version)
}

fn release(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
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
