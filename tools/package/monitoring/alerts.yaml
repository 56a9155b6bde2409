# Prometheus rules for what only Graven reports. Load etcd's rules too. docs/reference/ALERTS.md says what to do.
#
# The members of one cluster must share the labels `job`, and `namespace` and `cluster` if they have them.
groups:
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
          summary: A member rejects writes because its checkpoints do not keep up.
          description: '{{ $labels.instance }} rejected {{ $value | printf "%.0f" }} writes in 10 minutes.'
