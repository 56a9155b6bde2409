# Prometheus rules for Graven. docs/reference/ALERTS.md says what to do.
#
# The members of one cluster must share the labels `job`, and `namespace` and `cluster` if they have them.
# A job may have any name: the rules recognize it by graven_build_info, and remember that for a day.
groups:
  - name: graven-availability
    rules:
      - alert: GravenNoQuorum
        # Learners and replicas say nothing about the quorum.
        expr: count by (cluster, namespace, job) (up unless on (cluster, namespace, job, instance) last_over_time(etcd_server_is_learner[1d]) == 1) and on (cluster, namespace, job) max_over_time(graven_build_info[1d]) unless on (cluster, namespace, job) (etcd_server_has_leader == 1 unless etcd_server_is_learner == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No voter that Prometheus reaches has a leader.
          description: 'Writes and linearizable reads of {{ $labels.job }} fail.'
      - alert: GravenNoLeader
        expr: etcd_server_has_leader == 0 unless graven_replica_staleness_seconds and on (cluster, namespace, job) graven_build_info
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member has no leader.
          description: '{{ $labels.instance }} cannot serve its clients.'
      - alert: GravenAlarmActive
        expr: max by (cluster, namespace, job, alarm_type) (etcd_debugging_server_alarms) > 0 and on (cluster, namespace, job) graven_build_info
        labels: {severity: critical}
        annotations:
          summary: An alarm is active, so requests are rejected.
          description: '{{ $labels.job }} has the alarm {{ $labels.alarm_type }}.'
      - alert: GravenMemberDown
        expr: up == 0 and on (cluster, namespace, job) max_over_time(graven_build_info[1d])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape a member.
          description: '{{ $labels.instance }} is stopped, frozen or cut off.'
      - alert: GravenPeerUnreachable
        # A peer that was never connected has no series of active peers. The known peers include the member itself.
        expr: etcd_network_known_peers == 1 unless etcd_network_active_peers == 1 unless on (cluster, namespace, job, instance, Remote) label_replace(etcd_server_id, "Remote", "$1", "server_id", "(.*)") and on (cluster, namespace, job) graven_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member cannot reach another.
          description: '{{ $labels.instance }} has no connection to member {{ $labels.Remote }}.'
      - alert: GravenMetricsAbsent
        expr: count by (cluster, namespace, job) (max_over_time(graven_build_info[1d])) unless on (cluster, namespace, job) up
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: All members have disappeared from Prometheus' targets.
          description: '{{ $labels.job }} is not monitored, and may be down.'
      - alert: GravenMemberRestarts
        expr: changes(process_start_time_seconds[30m]) > 3 and on (cluster, namespace, job, instance) max_over_time(graven_build_info[1d])
        labels: {severity: warning}
        annotations:
          summary: A member restarts repeatedly.
          description: '{{ $labels.instance }} started {{ $value }} times in 30 minutes.'
      - alert: GravenLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 5 and on (cluster, namespace, job) graven_build_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member loses its leader repeatedly.
          description: '{{ $labels.instance }} found a leader {{ $value | printf "%.0f" }} times in 15 minutes.'
      - alert: GravenRequestsFail
        expr: sum by (cluster, namespace, job, instance) (rate(grpc_server_handled_total{grpc_type="unary", grpc_code=~"Unavailable|DeadlineExceeded|Internal|DataLoss"}[5m])) / sum by (cluster, namespace, job, instance) (rate(grpc_server_handled_total{grpc_type="unary"}[5m])) > 0.05 and on (cluster, namespace, job) graven_build_info
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Requests fail or time out.
          description: '{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail.'
      - alert: GravenRequestsSlow
        expr: histogram_quantile(0.99, sum by (cluster, namespace, job, instance, le) (rate(etcd_server_request_duration_seconds_bucket{type=~"Range|Put|Txn|DeleteRange"}[5m]))) > 0.5 and on (cluster, namespace, job) graven_build_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Reads or writes are slow.
          description: 'The p99 of {{ $labels.instance }} is {{ $value | humanizeDuration }}.'
      - alert: GravenHandshakesFail
        expr: increase(graven_failed_handshakes_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: TLS handshakes fail, as with an expired client certificate.
          description: 'Connections to the {{ $labels.port }} port of {{ $labels.instance }} fail.'

  - name: graven-witness
    rules:
      - alert: GravenOneCopy
        expr: graven_witness_alone == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A member is alone, so its writes have one copy.
          description: 'Start, reconnect or replace the peer of {{ $labels.instance }}.'
      - alert: GravenWitnessUnreachable
        expr: graven_witness_reachable == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The witness is unreachable, so a failure of either member would stop writes.
          description: 'The log of {{ $labels.instance }} has the error.'
      - alert: GravenWitnessChanged
        expr: graven_witness_changed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The witness has been changed, so a failure of either member would stop writes.
          description: '{{ $labels.instance }} does not trust the record. Remove the witness and add it again.'

  - name: graven-replicas
    rules:
      - alert: GravenReplicaStale
        expr: graven_replica_staleness_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A replica is cut off or behind, so it serves old data.
          description: 'The data of {{ $labels.instance }} is up to {{ $value | humanizeDuration }} old.'
      - alert: GravenLearnerBehind
        expr: graven_learner_lag_seconds > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader's writes do not reach a learner or replica.
          description: 'Member {{ $labels.member }} is {{ $value | humanizeDuration }} behind {{ $labels.instance }}.'
      - alert: GravenReplicaDiverged
        expr: graven_replica_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: A replica's data differs from the leader's, so it rejects its clients.
          description: 'Remove {{ $labels.instance }}, and add it again without data.'

  - name: graven-disk
    rules:
      - alert: GravenDiskNotResponding
        expr: graven_disk_stall_seconds > 1 or graven_database_stall_seconds > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A member's disk does not complete writes.
          description: 'A write of {{ $labels.instance }} has been waiting for {{ $value | humanizeDuration }}.'
      - alert: GravenDiskStalls
        expr: increase(graven_disk_stalls_total[15m]) + increase(graven_database_stalls_total[15m]) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A member's disk stalls repeatedly.
          description: '{{ $labels.instance }} had {{ $value | printf "%.0f" }} slow writes in 15 minutes.'
      - alert: GravenDiskFull
        expr: increase(graven_checkpoint_no_space_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: A member's disk has no space for checkpoints.
          description: '{{ $labels.instance }} will reject writes unless space is freed.'
      - alert: GravenQuotaAlmostUsed
        expr: graven_quota_used_bytes / (etcd_server_quota_backend_bytes > 0) > 0.85
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The data is close to --quota-backend-bytes.
          description: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota.'

  - name: graven-repair
    rules:
      - alert: GravenRepaired
        expr: time() - (graven_last_repair_seconds > 0) < 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: A member replaced corrupt files with the state of its peers.
          description: '{{ $labels.instance }} repaired itself {{ $value | humanizeDuration }} ago. Check its disk.'
      - alert: GravenCorruptionFound
        # A member may stop before the next scrape, and restarts with zero, so the alert outlasts the series.
        expr: max_over_time(graven_scrub_damage_total[1h]) > 0 or max_over_time(graven_log_renewals_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: Stored bytes have changed on a member's disk.
          description: '{{ $labels.instance }} found corruption. Replace its disk.'

  - name: graven-backup
    rules:
      - alert: GravenBackupTooOld
        expr: min by (cluster, namespace, job) (graven_backup_age_seconds) > 600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The continuous backup is more than 10 minutes old.
          description: 'A restore of {{ $labels.job }} would lose the last {{ $value | humanizeDuration }}.'
      - alert: GravenBackupUnhealthy
        expr: graven_backup_healthy == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The backup lags, or a member cannot reach its store.
          description: 'The log of {{ $labels.instance }} has the cause.'
      - alert: GravenBackupAtRisk
        expr: graven_backup_at_risk == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The backup would be lost together with the member. Its volume may not be mounted.
          description: '{{ $labels.instance }} has its backup on the {{ $labels.file_system }} file system.'
      - alert: GravenBackupGap
        expr: increase(graven_backup_gaps_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: Some past revisions cannot be restored.
          description: '{{ $labels.instance }} continued the backup after a gap.'

  - name: graven-certificates
    rules:
      - alert: GravenCertificateExpiresSoon
        expr: graven_certificate_expiry_seconds - time() < 14 * 24 * 3600 >= 2 * 24 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within two weeks.
          description: '{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.'
      - alert: GravenCertificateExpires
        expr: graven_certificate_expiry_seconds - time() < 2 * 24 * 3600
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A certificate expires within two days, or has expired.
          description: '{{ $labels.file }} on {{ $labels.instance }} has {{ $value | humanizeDuration }} left.'

  - name: graven-clock
    rules:
      - alert: GravenClockDrift
        expr: abs(graven_peer_clock_drift_seconds) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The clocks of two members differ.
          description: '{{ $labels.instance }} and member {{ $labels.To }} differ by {{ $value | humanizeDuration }}.'

  - name: graven-memory
    rules:
      - alert: GravenResponseMemoryExhausted
        expr: graven_response_memory_waiting > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Large responses wait for --response-memory-bytes.
          description: '{{ $value }} requests and watch streams wait on {{ $labels.instance }}.'
      - alert: GravenWritesRejectedForMemory
        expr: increase(graven_refused_for_memory_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: A member rejects writes because its checkpoints or compactions do not keep up.
          description: '{{ $labels.instance }} rejected {{ $value | printf "%.0f" }} writes in 10 minutes.'
      - alert: GravenTooManyWrites
        expr: increase(graven_writes_rejected_total{cause=~"apply|log"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A member rejects writes because apply or its log does not keep up.
          description: '{{ $labels.instance }} rejected {{ $value | printf "%.0f" }} writes in 10 minutes; the cause is {{ $labels.cause }}.'

  - name: graven-limits
    rules:
      - alert: GravenLimitRejects
        expr: sum by (cluster, namespace, job, id, measure) (rate(graven_limit_rejected_total[3m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A limit rejects requests.
          description: 'The bound on {{ $labels.measure }} of limit {{ $labels.id }} rejects {{ $value | humanize }} requests a second.'
