//! Snapshots for peers and for clients.

use std::fmt::Display;
use std::time::Duration;

use base::text::{ProgressReport, byte_size};
use entries::Position;
use tracing::{info, warn};

use super::{hex, local_member_id};

/// The length of the SHA-256 checksum that follows the file.
const CHECKSUM_BYTES: u64 = 32;

/// The size is not known yet, because the file is generated while it is sent.
pub fn sending(to: u64, index: u64) {
    info!(from = local_member_id(), to = hex(to), "sending merged snapshot");
    info!(snapshot_index = index, remote_peer_id = hex(to), "sending database snapshot");
}

/// A long transfer goes on. `action` is `sending` or `receiving`.
pub fn progress(action: &str, peer: u64, index: u64, report: ProgressReport) {
    info!(
        snapshot_index = index,
        remote_peer_id = hex(peer),
        bytes = report.done_bytes,
        total_bytes = report.total_bytes,
        percent = report.percent(),
        bytes_per_second = report.bytes_per_second,
        time_left = report.time_left(),
        "still {action} database snapshot"
    );
}

/// A peer has received the snapshot.
pub fn sent(to: u64, index: u64, bytes: u64, took: Duration) {
    let to = hex(to);
    let size = byte_size(bytes);
    info!(snapshot_index = index, remote_peer_id = to, bytes, size, ?took, "sent database snapshot");
    info!(from = local_member_id(), to, bytes, size, ?took, "sent merged snapshot");
}

/// A snapshot did not reach a peer.
pub fn sending_failed(to: u64, index: u64, error: impl Display) {
    warn!(snapshot_index = index, remote_peer_id = hex(to), %error, "failed to send database snapshot");
}

/// A peer has begun to send a snapshot.
pub fn receiving(from: u64, index: u64) {
    info!(
        local_member_id = local_member_id(),
        remote_snapshot_sender_id = hex(from),
        incoming_snapshot_index = index,
        "receiving database snapshot"
    );
}

/// A peer's snapshot is stored.
pub fn received(from: u64, index: u64, bytes: u64, took: Duration) {
    info!(
        local_member_id = local_member_id(),
        remote_snapshot_sender_id = hex(from),
        incoming_snapshot_index = index,
        incoming_snapshot_size_bytes = bytes,
        incoming_snapshot_size = byte_size(bytes),
        download_took = ?took,
        ?took,
        "received and saved database snapshot"
    );
}

/// A peer's snapshot could not be stored.
pub fn receiving_failed(from: u64, index: u64, error: impl Display) {
    warn!(
        local_member_id = local_member_id(),
        remote_snapshot_sender_id = hex(from),
        incoming_snapshot_index = index,
        %error,
        "failed to save incoming database snapshot"
    );
}

/// The installation of a leader's snapshot, logged at its start and at its end.
pub struct Installation {
    durable_index: u64,
    applied_index: u64,
    at: Position,
}

impl Installation {
    /// Logs the start.
    pub fn begin(store: &engine::Store, at: Position) -> Installation {
        let durable_index = store.durable_applied().index;
        let applied_index = store.applied().index;
        let installation = Installation { durable_index, applied_index, at };
        installation.log("applying snapshot");
        installation
    }

    /// Logs the end.
    pub fn end(self, revision: i64) {
        info!(snapshot_index = self.at.index, "applied incoming Raft snapshot");
        self.log("applied snapshot");
        info!(index = self.at.index, term = self.at.term, revision, "installed snapshot");
    }

    fn log(&self, message: &str) {
        info!(
            current_snapshot_index = self.durable_index,
            current_applied_index = self.applied_index,
            incoming_leader_snapshot_index = self.at.index,
            incoming_leader_snapshot_term = self.at.term,
            "{message}"
        );
    }
}

/// A client has begun to read a snapshot.
pub fn sending_to_client(total_bytes: u64, storage_version: &str, revision: i64) {
    let size = byte_size(total_bytes);
    info!(total_bytes, size, storage_version, revision, "sending database snapshot to client");
}

/// A client has read a whole snapshot.
pub fn sent_to_client(total_bytes: u64, storage_version: &str, revision: i64, took: Duration) {
    let size = byte_size(total_bytes);
    info!(total_bytes, checksum_size = CHECKSUM_BYTES, "sending database sha256 checksum to client");
    info!(
        total_bytes,
        size,
        ?took,
        storage_version,
        revision,
        "successfully sent database snapshot to client"
    );
}
