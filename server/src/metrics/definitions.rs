//! The table of metrics that other modules update, with etcd's names and help texts. Add a new metric to
//! `PrivateFamilies`, because a new field of the public struct would break programs that construct it.
//!
//! Some of etcd's gauges end in `_total`. The types here are etcd's.

use super::registry::families;

families! {
    pub struct Families;

    cluster_version: IntGaugeVec "etcd_cluster_version" "Which version is running. 1 for 'cluster_version' label with current cluster version" ["cluster_version"] ;
    debugging_auth_revision: IntGauge "etcd_debugging_auth_revision" "The current revision of auth store." [] ;
    debugging_disk_backend_commit_rebalance_duration_seconds: Histogram "etcd_debugging_disk_backend_commit_rebalance_duration_seconds" "The latency distributions of commit.rebalance called by bboltdb backend." [] (0.001, 2.0, 14);
    debugging_disk_backend_commit_spill_duration_seconds: Histogram "etcd_debugging_disk_backend_commit_spill_duration_seconds" "The latency distributions of commit.spill called by bboltdb backend." [] (0.001, 2.0, 14);
    debugging_disk_backend_commit_write_duration_seconds: Histogram "etcd_debugging_disk_backend_commit_write_duration_seconds" "The latency distributions of commit.write called by bboltdb backend." [] (0.001, 2.0, 14);
    debugging_lease_granted_total: IntCounter "etcd_debugging_lease_granted_total" "The total number of granted leases." [] ;
    debugging_lease_renewed_total: IntCounter "etcd_debugging_lease_renewed_total" "The number of renewed leases seen by the leader." [] ;
    debugging_lease_revoked_total: IntCounter "etcd_debugging_lease_revoked_total" "The total number of revoked leases." [] ;
    debugging_lease_ttl_total: Histogram "etcd_debugging_lease_ttl_total" "Bucketed histogram of lease TTLs." [] (1.0, 2.0, 24);
    debugging_mvcc_compact_revision: IntGauge "etcd_debugging_mvcc_compact_revision" "The revision of the last compaction in store." [] ;
    debugging_mvcc_current_revision: IntGauge "etcd_debugging_mvcc_current_revision" "The current revision of store." [] ;
    debugging_mvcc_db_compaction_keys_total: IntCounter "etcd_debugging_mvcc_db_compaction_keys_total" "Total number of db keys compacted." [] ;
    debugging_mvcc_db_compaction_last: IntGauge "etcd_debugging_mvcc_db_compaction_last" "The unix time of the last db compaction. Resets to 0 on start." [] ;
    debugging_mvcc_db_compaction_pause_duration_milliseconds: Histogram "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" "Bucketed histogram of db compaction pause duration." [] (1.0, 2.0, 13);
    debugging_mvcc_db_compaction_total_duration_milliseconds: Histogram "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" "Bucketed histogram of db compaction total duration." [] (100.0, 2.0, 14);
    debugging_mvcc_events_total: IntCounter "etcd_debugging_mvcc_events_total" "Total number of events sent by this member." [] ;
    debugging_mvcc_index_compaction_pause_duration_milliseconds: Histogram "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds" "Bucketed histogram of index compaction pause duration." [] (0.5, 2.0, 14);
    debugging_mvcc_keys_total: IntGauge "etcd_debugging_mvcc_keys_total" "Total number of keys." [] ;
    debugging_mvcc_pending_events_total: IntGauge "etcd_debugging_mvcc_pending_events_total" "Total number of pending events to be sent." [] ;
    debugging_mvcc_slow_watcher_total: IntGauge "etcd_debugging_mvcc_slow_watcher_total" "Total number of unsynced slow watchers." [] ;
    debugging_mvcc_total_put_size_in_bytes: IntGauge "etcd_debugging_mvcc_total_put_size_in_bytes" "The total size of put kv pairs seen by this member." [] ;
    debugging_mvcc_watch_stream_total: IntGauge "etcd_debugging_mvcc_watch_stream_total" "Total number of watch streams." [] ;
    debugging_mvcc_watcher_total: IntGauge "etcd_debugging_mvcc_watcher_total" "Total number of watchers." [] ;
    debugging_server_alarms: IntGaugeVec "etcd_debugging_server_alarms" "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for 'alarm_type' label with type of this alarm" ["server_id", "alarm_type"] ;
    debugging_server_lease_expired_total: IntCounter "etcd_debugging_server_lease_expired_total" "The total number of expired leases." [] ;
    debugging_server_watch_send_loop_control_stream_duration_seconds: Histogram "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds" "The total duration in seconds of running through the send loop control stream response." [] (0.001, 2.0, 14);
    debugging_server_watch_send_loop_progress_duration_seconds: Histogram "etcd_debugging_server_watch_send_loop_progress_duration_seconds" "The total duration in seconds of running through the progress loop control stream response." [] (0.001, 2.0, 14);
    debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds: Histogram "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds" "The average duration in seconds of running through the send loop watch stream response, per event." [] (0.001, 2.0, 14);
    debugging_server_watch_send_loop_watch_stream_duration_seconds: Histogram "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds" "The total duration in seconds of running through the send loop watch stream response all events." [] (0.001, 2.0, 14);
    debugging_snap_save_marshalling_duration_seconds: Histogram "etcd_debugging_snap_save_marshalling_duration_seconds" "The marshalling cost distributions of save called by snapshot." [] (0.001, 2.0, 14);
    debugging_snap_save_total_duration_seconds: Histogram "etcd_debugging_snap_save_total_duration_seconds" "The total latency distributions of save called by snapshot." [] (0.001, 2.0, 14);
    disk_backend_commit_duration_seconds: Histogram "etcd_disk_backend_commit_duration_seconds" "The latency distributions of commit called by backend." [] (0.001, 2.0, 14);
    disk_backend_defrag_duration_seconds: Histogram "etcd_disk_backend_defrag_duration_seconds" "The latency distribution of backend defragmentation." [] (0.1, 2.0, 13);
    disk_backend_snapshot_duration_seconds: Histogram "etcd_disk_backend_snapshot_duration_seconds" "The latency distribution of backend snapshots." [] (0.01, 2.0, 17);
    disk_defrag_inflight: IntGauge "etcd_disk_defrag_inflight" "Whether or not defrag is active on the member. 1 means active, 0 means not." [] ;
    disk_wal_fsync_duration_seconds: Histogram "etcd_disk_wal_fsync_duration_seconds" "The latency distributions of fsync called by WAL." [] (0.001, 2.0, 14);
    disk_wal_write_bytes_total: IntGauge "etcd_disk_wal_write_bytes_total" "Total number of bytes written in WAL." [] ;
    disk_wal_write_duration_seconds: Histogram "etcd_disk_wal_write_duration_seconds" "The latency distributions of write called by WAL." [] (0.001, 2.0, 14);
    mvcc_db_open_read_transactions: IntGauge "etcd_mvcc_db_open_read_transactions" "The number of currently open read transactions" [] ;
    mvcc_db_total_size_in_bytes: IntGauge "etcd_mvcc_db_total_size_in_bytes" "Total size of the underlying database physically allocated in bytes." [] ;
    mvcc_db_total_size_in_use_in_bytes: IntGauge "etcd_mvcc_db_total_size_in_use_in_bytes" "Total size of the underlying database logically in use in bytes." [] ;
    mvcc_delete_total: IntCounter "etcd_mvcc_delete_total" "Total number of deletes seen by this member." [] ;
    mvcc_hash_duration_seconds: Histogram "etcd_mvcc_hash_duration_seconds" "The latency distribution of storage hash operation." [] (0.01, 2.0, 15);
    mvcc_hash_rev_duration_seconds: Histogram "etcd_mvcc_hash_rev_duration_seconds" "The latency distribution of storage hash by revision operation." [] (0.01, 2.0, 15);
    mvcc_put_total: IntCounter "etcd_mvcc_put_total" "Total number of puts seen by this member." [] ;
    mvcc_range_total: IntCounter "etcd_mvcc_range_total" "Total number of ranges seen by this member." [] ;
    mvcc_txn_total: IntCounter "etcd_mvcc_txn_total" "Total number of txns seen by this member." [] ;
    network_active_peers: IntGaugeVec "etcd_network_active_peers" "The current number of active peer connections." ["Local", "Remote"] ;
    network_disconnected_peers_total: IntCounterVec "etcd_network_disconnected_peers_total" "The total number of disconnected peers." ["Local", "Remote"] ;
    network_known_peers: IntGaugeVec "etcd_network_known_peers" "The current number of known peers." ["Local", "Remote"] ;
    network_peer_received_bytes_total: IntCounterVec "etcd_network_peer_received_bytes_total" "The total number of bytes received from peers." ["From"] ;
    network_peer_received_failures_total: IntCounterVec "etcd_network_peer_received_failures_total" "The total number of receive failures from peers." ["From"] ;
    network_peer_round_trip_time_seconds: HistogramVec "etcd_network_peer_round_trip_time_seconds" "Round-Trip-Time histogram between peers" ["To"] (0.0001, 2.0, 16);
    network_peer_sent_bytes_total: IntCounterVec "etcd_network_peer_sent_bytes_total" "The total number of bytes sent to peers." ["To"] ;
    network_peer_sent_failures_total: IntCounterVec "etcd_network_peer_sent_failures_total" "The total number of send failures from peers." ["To"] ;
    network_server_stream_failures_total: IntCounterVec "etcd_network_server_stream_failures_total" "The total number of stream failures from the local server." ["Type", "API"] ;
    network_snapshot_receive_failures: IntCounterVec "etcd_network_snapshot_receive_failures" "Total number of snapshot receive failures" ["From"] ;
    network_snapshot_receive_inflights_total: IntGaugeVec "etcd_network_snapshot_receive_inflights_total" "Total number of inflight snapshot receives" ["From"] ;
    network_snapshot_receive_success: IntCounterVec "etcd_network_snapshot_receive_success" "Total number of successful snapshot receives" ["From"] ;
    network_snapshot_receive_total_duration_seconds: HistogramVec "etcd_network_snapshot_receive_total_duration_seconds" "Total latency distributions of v3 snapshot receives" ["From"] (0.1, 2.0, 10);
    network_snapshot_send_failures: IntCounterVec "etcd_network_snapshot_send_failures" "Total number of snapshot send failures" ["To"] ;
    network_snapshot_send_inflights_total: IntGaugeVec "etcd_network_snapshot_send_inflights_total" "Total number of inflight snapshot sends" ["To"] ;
    network_snapshot_send_success: IntCounterVec "etcd_network_snapshot_send_success" "Total number of successful snapshot sends" ["To"] ;
    network_snapshot_send_total_duration_seconds: HistogramVec "etcd_network_snapshot_send_total_duration_seconds" "Total latency distributions of v3 snapshot sends" ["To"] (0.1, 2.0, 10);
    server_feature_enabled: IntGaugeVec "etcd_server_feature_enabled" "Whether or not a feature is enabled. 1 is enabled, 0 is not." ["name", "stage"] ;
    server_has_leader: IntGauge "etcd_server_has_leader" "Whether or not a leader exists. 1 is existence, 0 is not." [] ;
    server_health_failures: IntCounter "etcd_server_health_failures" "The total number of failed health checks" [] ;
    server_health_success: IntCounter "etcd_server_health_success" "The total number of successful health checks" [] ;
    server_healthcheck: IntGaugeVec "etcd_server_healthcheck" "The result of each kind of healthcheck." ["type", "name"] ;
    server_healthchecks_total: IntCounterVec "etcd_server_healthchecks_total" "The total number of each kind of healthcheck." ["type", "name", "status"] ;
    server_heartbeat_send_failures_total: IntCounter "etcd_server_heartbeat_send_failures_total" "The total number of leader heartbeat send failures (likely overloaded from slow disk)." [] ;
    server_id: IntGaugeVec "etcd_server_id" "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID." ["server_id"] ;
    server_is_leader: IntGauge "etcd_server_is_leader" "Whether or not this member is a leader. 1 if is, 0 otherwise." [] ;
    server_is_learner: IntGauge "etcd_server_is_learner" "Whether or not this member is a learner. 1 if is, 0 otherwise." [] ;
    server_leader_changes_seen_total: IntCounter "etcd_server_leader_changes_seen_total" "The number of leader changes seen." [] ;
    server_learner_promote_failures: IntCounterVec "etcd_server_learner_promote_failures" "The total number of failed learner promotions (likely learner not ready) while this member is leader." ["Reason"] ;
    server_learner_promote_successes: IntCounter "etcd_server_learner_promote_successes" "The total number of successful learner promotions while this member is leader." [] ;
    server_proposals_applied_total: IntGauge "etcd_server_proposals_applied_total" "The total number of consensus proposals applied." [] ;
    server_proposals_committed_total: IntGauge "etcd_server_proposals_committed_total" "The total number of consensus proposals committed." [] ;
    server_proposals_failed_total: IntCounter "etcd_server_proposals_failed_total" "The total number of failed proposals seen." [] ;
    server_proposals_pending: IntGauge "etcd_server_proposals_pending" "The current number of pending proposals to commit." [] ;
    server_quota_backend_bytes: IntGauge "etcd_server_quota_backend_bytes" "Current backend storage quota size in bytes." [] ;
    server_read_indexes_failed_total: IntCounter "etcd_server_read_indexes_failed_total" "The total number of failed read indexes seen." [] ;
    server_slow_apply_total: IntCounter "etcd_server_slow_apply_total" "The total number of slow apply requests (likely overloaded from slow disk)." [] ;
    server_slow_read_indexes_total: IntCounter "etcd_server_slow_read_indexes_total" "The total number of pending read indexes not in sync with leader's or timed out read index requests." [] ;
    server_snapshot_apply_in_progress_total: IntGauge "etcd_server_snapshot_apply_in_progress_total" "1 if the server is applying the incoming snapshot. 0 if none." [] ;
    server_version: IntGaugeVec "etcd_server_version" "Which version is running. 1 for 'server_version' label with current version." ["server_version"] ;
    snap_db_fsync_duration_seconds: Histogram "etcd_snap_db_fsync_duration_seconds" "The latency distributions of fsyncing .snap.db file" [] (0.001, 2.0, 14);
    snap_db_save_total_duration_seconds: Histogram "etcd_snap_db_save_total_duration_seconds" "The total latency distributions of v3 snapshot save" [] (0.1, 2.0, 10);
    snap_fsync_duration_seconds: Histogram "etcd_snap_fsync_duration_seconds" "The latency distributions of fsync called by snap." [] (0.001, 2.0, 14);

    // Graven's own.
    passwords_compared_total: IntCounter "graven_passwords_compared_total" "Passwords verified against a bcrypt hash, which is slow." [] ;
    logins_refused_total: IntCounter "graven_logins_refused_total" "Logins rejected after too many wrong passwords." [] ;
    refused_for_memory_total: IntCounter "graven_refused_for_memory_total" "Requests rejected because checkpoints or a compaction do not keep up with the writes." [] ;
    auto_defragments_total: IntCounter "graven_auto_defragments_total" "Automatic defragmentations of the database file." [] ;
    checkpoint_no_space_total: IntCounter "graven_checkpoint_no_space_total" "Checkpoints aborted because the file system had no space for the database to grow." [] ;
    database_stalls_total: IntCounter "graven_database_stalls_total" "Times that a database write was observed to exceed --disk-stall-warning." [] ;
    database_stall_seconds: Gauge "graven_database_stall_seconds" "Elapsed time of the database write in flight; 0 if there is none." [] ;
    disk_stalls_total: IntCounter "graven_disk_stalls_total" "Times that a durable log write was observed to exceed --disk-stall-warning." [] ;
    disk_stall_seconds: Gauge "graven_disk_stall_seconds" "Elapsed time of the durable log write in flight; 0 if there is none." [] ;
    held_by_views_bytes: IntGauge "graven_held_by_views_bytes" "Memory and file space retained only for readers of an older state, such as a snapshot transfer." [] ;
    last_repair_seconds: IntGauge "graven_last_repair_seconds" "Unix time at which the member last replaced corrupt files with the state of its peers; 0 if never." [] ;
    log_renewals_total: IntCounter "graven_log_renewals_total" "Times that a corrupt log was replaced after a checkpoint had stored all its entries." [] ;
    long_views_total: IntCounter "graven_long_views_total" "Read views of the store that were held for more than ten seconds." [] ;
    loop_turns_total: IntCounter "graven_loop_turns_total" "Writes that a network loop executed inline because nothing else was in flight." [] ;
    scrub_bytes_total: IntCounter "graven_scrub_bytes_total" "Stored bytes verified by scrubbing." [] ;
    scrub_damage_total: IntCounter "graven_scrub_damage_total" "Corruptions found by scrubbing." [] ;
    scrub_last_completed_seconds: IntGauge "graven_scrub_last_completed_seconds" "Unix time at which the last full scrub completed. Resets to 0 on start." [] ;
    wal_probe_median_seconds: GaugeVec "graven_wal_probe_median_seconds" "Median latency of a durable one-block write with each method, measured at the first start on a device." ["method"] ;
    wal_sync_method: IntGaugeVec "graven_wal_sync_method" "Which durable-write method the log uses. 1 for the 'method' label in use." ["method"] ;
}

families! {
    pub(crate) struct PrivateFamilies;

    build_info: IntGaugeVec "graven_build_info" "Always 1. The labels are Graven's version and the CPU architecture." ["version", "arch"] ;
    peer_clock_drift_seconds: GaugeVec "graven_peer_clock_drift_seconds" "How far a peer's clock is ahead of this member's, at least; negative if it is behind." ["To"] ;
    certificate_expiry_seconds: IntGaugeVec "graven_certificate_expiry_seconds" "Unix time at which a certificate in use expires." ["file", "common_name", "serial"] ;
    failed_handshakes_total: IntCounterVec "graven_failed_handshakes_total" "TLS handshakes that this member or its caller rejected." ["port"] ;
    peer_messages_dropped_total: IntCounter "graven_peer_messages_dropped_total" "Raft messages from peers that were dropped: malformed, late, or without space for them." [] ;
    proposals_resent_total: IntCounter "graven_proposals_resent_total" "Proposals that were lost in a change of leader, and proposed again." [] ;
    db_compressed_bytes: IntGauge "graven_db_compressed_bytes" "What the bytes of graven_quota_used_bytes take after compression, without dictionaries." [] ;
    db_file_bytes: IntGauge "graven_db_file_bytes" "The length of the database file on disk, after compression." [] ;
    db_in_use_bytes: IntGauge "graven_db_in_use_bytes" "The bytes of graven_db_file_bytes that are in use." [] ;
    audit_dropped_lines_total: IntCounter "graven_audit_dropped_lines_total" "Lines of the audit log that were dropped because its disk was full or slow." [] ;
    quota_compactions_total: IntCounter "graven_quota_compactions_total" "Compactions that this member proposed to stay below the backend quota." [] ;
    quota_used_bytes: IntGauge "graven_quota_used_bytes" "Bytes of keys, values, history and leases, which count against the backend quota." [] ;
    peer_compressed_bytes_total: IntCounter "graven_peer_compressed_bytes_total" "Bytes of messages sent on compressed streams to peers, after compression." [] ;
    peer_uncompressed_bytes_total: IntCounter "graven_peer_uncompressed_bytes_total" "Bytes of messages sent on compressed streams to peers, before compression." [] ;
    db_device_reads_total: IntCounter "graven_db_device_reads_total" "Pages and extents of the database that were not in the page cache when they were needed or read ahead." [] ;
    db_device_read_bytes_total: IntCounter "graven_db_device_read_bytes_total" "Bytes of the database that were not in the page cache when they were needed or read ahead." [] ;
    wal_compressed_bytes_total: IntCounter "graven_wal_compressed_bytes_total" "Bytes appended to the log, after compression and without padding." [] ;
    wal_uncompressed_bytes_total: IntCounter "graven_wal_uncompressed_bytes_total" "Bytes appended to the log, before compression." [] ;
    writes_delayed_total: IntCounterVec "graven_writes_delayed_total" "Writes that had to wait for room, by the stage that did not keep up." ["cause"] ;
    writes_rejected_total: IntCounterVec "graven_writes_rejected_total" "Writes rejected with 'too many requests', by the stage that did not keep up." ["cause"] ;
    response_memory_limit_bytes: IntGauge "graven_response_memory_limit_bytes" "Bytes of responses at which large requests wait: a quarter of the memory budget." [] ;
    response_memory_used_bytes: IntGauge "graven_response_memory_used_bytes" "Bytes of the budget in responses that are being built or are not yet sent." [] ;
    response_memory_waiting: IntGauge "graven_response_memory_waiting" "Requests and watch streams that wait for the memory budget." [] ;
}
