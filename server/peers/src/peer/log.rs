//! The log lines about a peer and its streams, with etcd's messages and fields. Start scripts wait for some of them.

use std::time::Instant;

use tracing::{info, warn};

use super::Peer;
use crate::codec::StreamKind;
use crate::error::Error;

/// This member's end of a stream.
#[derive(Clone, Copy)]
pub(crate) enum StreamEnd {
    Reader(StreamKind),
    Writer(StreamKind),
}

impl StreamEnd {
    /// The values of `stream-reader-type` and `stream-writer-type`.
    fn types(self) -> (Option<&'static str>, Option<&'static str>) {
        let name = |kind| match kind {
            StreamKind::Appends => Some("stream MsgApp v2"),
            StreamKind::Messages => Some("stream Message"),
        };
        match self {
            StreamEnd::Reader(kind) => (name(kind), None),
            StreamEnd::Writer(kind) => (None, name(kind)),
        }
    }
}

pub(crate) fn peer_added(peer: &Peer, urls: &[String]) {
    let (local_member_id, remote_peer_id) = (&peer.local_label, &peer.label);
    info!(remote_peer_id, "starting remote peer");
    info!(local_member_id, remote_peer_id, "started HTTP pipelining with remote peer");
    for (stream_reader_type, _) in StreamKind::ALL.map(|kind| StreamEnd::Reader(kind).types()) {
        info!(local_member_id, remote_peer_id, "started stream writer with remote peer");
        info!(stream_reader_type, local_member_id, remote_peer_id, "started stream reader with remote peer");
    }
    info!(remote_peer_id, "started remote peer");
    info!(local_member_id, remote_peer_id, remote_peer_urls = list(urls), "added remote peer");
}

pub(crate) fn peer_updated(peer: &Peer, urls: &[String]) {
    let (local_member_id, updated_remote_peer_id) = (&peer.local_label, &peer.label);
    info!(
        local_member_id,
        updated_remote_peer_id,
        updated_remote_peer_urls = list(urls),
        "updated remote peer"
    );
}

pub(crate) fn peer_stopped(peer: &Peer) {
    let (local_member_id, remote_peer_id) = (&peer.local_label, &peer.label);
    info!(remote_peer_id, "stopping remote peer");
    info!(local_member_id, remote_peer_id, "stopped HTTP pipelining with remote peer");
    for (stream_reader_type, _) in StreamKind::ALL.map(|kind| StreamEnd::Reader(kind).types()) {
        info!(stream_reader_type, local_member_id, remote_peer_id, "stopped stream reader with remote peer");
    }
    info!(remote_peer_id, "stopped remote peer");
}

pub(crate) fn peer_removed(peer: &Peer) {
    info!(local_member_id = peer.local_label, removed_remote_peer_id = peer.label, "removed remote peer");
}

pub(crate) fn stream_established(peer: &Peer, end: StreamEnd) {
    let (stream_reader_type, stream_writer_type) = end.types();
    if peer.stream_lines.allow_line(Instant::now()).is_some() {
        info!(
            stream_reader_type,
            stream_writer_type,
            local_member_id = peer.local_label,
            remote_peer_id = peer.label,
            "established TCP streaming connection with remote peer"
        );
    }
}

pub(crate) fn stream_ended(peer: &Peer, end: StreamEnd, error: &Error) {
    let (stream_reader_type, stream_writer_type) = end.types();
    let (verb, error) =
        if matches!(error, Error::Stopped) { ("closed", None) } else { ("lost", Some(error.to_string())) };
    if peer.stream_lines.allow_line(Instant::now()).is_some() {
        warn!(
            name: "starting",
            stream_reader_type,
            stream_writer_type,
            local_member_id = peer.local_label,
            remote_peer_id = peer.label,
            error,
            "{verb} TCP streaming connection with remote peer"
        );
    }
}

pub(crate) fn messages_dropped(peer: &Peer, count: usize) {
    if peer.drop_lines.allow_line(Instant::now()).is_some() {
        warn!(
            local_member_id = peer.local_label,
            from = peer.local_label,
            remote_peer_id = peer.label,
            remote_peer_active = peer.active_since().is_some(),
            count,
            "dropped internal Raft message since sending buffer is full"
        );
    }
}

/// The member's logger writes bytes as a JSON value.
fn list(urls: &[String]) -> Box<[u8]> {
    serde_json::Value::from(urls).to_string().into_bytes().into()
}
