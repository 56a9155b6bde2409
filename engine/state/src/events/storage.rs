//! Checkpoints, compaction, defragmentation, hashes and leases.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use base::text::{LogRateLimiter, byte_size};
use engine::{DefragmentFinished, DefragmentStarted, HashKv};
use tracing::{info, warn};

use super::{database_path, hex, local_member_id};

/// A checkpoint lets the log be released, as etcd's raft snapshot does.
pub(crate) fn checkpoint_written(engine::Applied { index, term }: engine::Applied) {
    info!(snapshot_index = index, index, term, "saved snapshot to disk");
}

/// The hash at a compaction is ready.
pub(crate) fn compaction_hashed(HashKv { hash, revision, compact_revision }: HashKv) {
    info!(hash, revision, compact_revision, "storing new hash");
}

/// A compaction has hashed only its changes, so the value is not etcd's.
pub(crate) fn changes_hashed(HashKv { hash, revision, compact_revision }: HashKv) {
    info!(hash, revision, compact_revision, "storing hash of the compacted changes");
}

/// A compaction has removed all its records.
pub(crate) fn compaction_finished(
    revision: i64,
    took: Duration,
    removed: u64,
    file_bytes: u64,
    in_use_bytes: u64,
) {
    info!(
        compact_revision = revision,
        ?took,
        number_of_keys_compacted = removed,
        current_db_size_bytes = file_bytes,
        current_db_size = byte_size(file_bytes),
        current_db_size_in_use_bytes = in_use_bytes,
        current_db_size_in_use = byte_size(in_use_bytes),
        "finished scheduled compaction"
    );
}

/// A defragmentation begins.
pub fn defragmenting(DefragmentStarted { automatic, before }: DefragmentStarted) {
    info!(
        path = database_path(),
        current_db_size_bytes = before.file_bytes,
        current_db_size = byte_size(before.file_bytes),
        current_db_size_in_use_bytes = before.in_use_bytes,
        current_db_size_in_use = byte_size(before.in_use_bytes),
        automatic,
        "defragmenting"
    );
}

/// A defragmentation has ended.
pub fn defragmented(DefragmentFinished { before, after, took }: &DefragmentFinished) {
    info!(
        path = database_path(),
        current_db_size_bytes_diff = after.file_bytes.cast_signed() - before.file_bytes.cast_signed(),
        current_db_size_bytes = after.file_bytes,
        current_db_size = byte_size(after.file_bytes),
        current_db_size_in_use_bytes_diff =
            after.in_use_bytes.cast_signed() - before.in_use_bytes.cast_signed(),
        current_db_size_in_use_bytes = after.in_use_bytes,
        current_db_size_in_use = byte_size(after.in_use_bytes),
        ?took,
        "finished defragmenting directory"
    );
}

/// The corruption check at startup begins.
pub fn initial_check_starting(timeout: Duration) {
    info!(local_member_id = local_member_id(), ?timeout, "starting initial corruption check");
}

/// The corruption check at startup found no difference.
pub fn initial_check_passed(peers: usize) {
    info!(
        local_member_id = local_member_id(),
        number_of_peers_checked = peers,
        "initial corruption checking passed; no corruption"
    );
}

/// The periodic corruption check is on.
pub fn periodic_check_enabled(interval: Duration) {
    info!(local_member_id = local_member_id(), ?interval, "enabled corruption checking");
}

/// A comparison of compaction hashes begins.
pub fn compaction_check_starting(timeout: Duration) {
    info!(local_member_id = local_member_id(), ?timeout, "starting compact hash check");
}

/// `checked` of the `peers` had a comparable hash, and all of those are equal.
pub fn compaction_checked(checked: usize, peers: usize, revision: i64, compact_revision: i64) {
    if checked == peers {
        let message = "successfully checked hash on whole cluster";
        info!(number_of_peers_checked = checked, revision, compactRevision = compact_revision, "{message}");
    } else {
        warn!(
            name: "starting",
            number_of_peers_checked = checked,
            number_of_peers = peers,
            revision,
            compactRevision = compact_revision,
            "skipped revision in compaction hash check; was not able to check all peers"
        );
    }
}

/// A peer did not return its hash.
pub fn hash_request_failed(peer: u64, revision: i64, error: &str) {
    warn!(
        local_member_id = local_member_id(),
        requested_revision = revision,
        error,
        remote_peer_id = hex(peer),
        revision,
        "failed hash kv request"
    );
}

/// The revocations of these expired leases failed.
pub(crate) fn revocations_failed(leases: impl IntoIterator<Item = i64>, error: &str) {
    static LIMIT: LazyLock<LogRateLimiter> = LazyLock::new(LogRateLimiter::default);
    let now = Instant::now();
    for id in leases {
        if LIMIT.allow_line(now).is_some() {
            warn!(lease_id = format!("{id:016x}"), error, "failed to revoke lease");
        }
    }
}
