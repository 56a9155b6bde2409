# promtool's tests of Graven's alerts. Each case has series that must fire, and series that come close and must not.
rule_files: [../../../tools/package/monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: disk stalls
    interval: 1m
    input_series:
      - {series: 'graven_disk_stall_seconds{instance="log"}', values: 0+60x30}
      - {series: 'graven_database_stall_seconds{instance="log"}', values: 0x30}
      - {series: 'graven_disk_stall_seconds{instance="database"}', values: 0x30}
      - {series: 'graven_database_stall_seconds{instance="database"}', values: 0+60x30}
      - {series: 'graven_disk_stall_seconds{instance="once"}', values: 0x19 5 0}
      - {series: 'graven_disk_stalls_total{instance="often"}', values: 0+0.5x30}
      - {series: 'graven_database_stalls_total{instance="often"}', values: 0+0.5x30}
      - {series: 'graven_disk_stalls_total{instance="rarely"}', values: 500+0.5x30}
      - {series: 'graven_database_stalls_total{instance="rarely"}', values: 0x30}
    promql_expr_test:
      - expr: &firing count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenDiskNotResponding", instance="log"}', value: 1}
          - {labels: '{alertname="GravenDiskNotResponding", instance="database"}', value: 1}
          - {labels: '{alertname="GravenDiskStalls", instance="often"}', value: 1}

  - name: witness
    interval: 1m
    input_series:
      - {series: 'graven_witness_alone{instance="alone"}', values: 0x10 1x20}
      - {series: 'graven_witness_alone{instance="peer restarts"}', values: 0x17 1x3}
      - {series: 'graven_witness_reachable{instance="cut off"}', values: 1x10 0x20}
      - {series: 'graven_witness_reachable{instance="hub restarts"}', values: 1x17 0x3}
      - {series: 'graven_witness_changed{instance="deleted"}', values: 0x17 1x3}
      - {series: 'graven_witness_changed{instance="removing"}', values: 0x19 1 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenOneCopy", instance="alone"}', value: 1}
          - {labels: '{alertname="GravenWitnessUnreachable", instance="cut off"}', value: 1}
          - {labels: '{alertname="GravenWitnessChanged", instance="deleted"}', value: 1}

  - name: replicas
    interval: 1m
    input_series:
      - {series: 'up{job="far", instance="cut off"}', values: 1x30}
      - {series: 'graven_build_info{job="far", instance="cut off"}', values: 1x30}
      - {series: 'etcd_server_is_learner{job="far", instance="cut off"}', values: 1x30}
      - {series: 'etcd_server_has_leader{job="far", instance="cut off"}', values: 0x30}
      - {series: 'graven_replica_staleness_seconds{job="far", instance="cut off"}', values: 0+60x30}
      - {series: 'up{job="lost", instance="voter"}', values: 1x17 0x3}
      - {series: 'up{job="lost", instance="learner"}', values: 1x30}
      - {series: 'graven_build_info{job="lost", instance="learner"}', values: 1x30}
      - {series: 'etcd_server_is_learner{job="lost", instance="learner"}', values: 1x30}
      - {series: 'etcd_server_has_leader{job="lost", instance="learner"}', values: 1x30}
      - {series: 'graven_replica_staleness_seconds{job="near", instance="restarts"}', values: 0.5x19 Inf}
      - {series: 'graven_replica_diverged{job="near", instance="restarts"}', values: 0x30}
      - {series: 'graven_replica_diverged{job="near", instance="wrong"}', values: 0x19 1}
      - {series: 'graven_learner_lag_seconds{job="near", instance="leader"}', values: 0+60x30}
      - {series: 'graven_learner_lag_seconds{job="joining", instance="leader"}', values: 0x17 60+60x3}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenReplicaStale", job="far", instance="cut off"}', value: 1}
          - {labels: '{alertname="GravenNoQuorum", job="lost"}', value: 1}
          - {labels: '{alertname="GravenReplicaDiverged", job="near", instance="wrong"}', value: 1}
          - {labels: '{alertname="GravenLearnerBehind", job="near", instance="leader"}', value: 1}

  - name: space
    interval: 1m
    input_series:
      - {series: 'graven_checkpoint_no_space_total{instance="full"}', values: 0x15 1x15}
      - {series: 'graven_checkpoint_no_space_total{instance="freed"}', values: 0 9x30}
      - {series: 'graven_quota_used_bytes{instance="full"}', values: 90x30}
      - {series: 'etcd_server_quota_backend_bytes{instance="full"}', values: 100x30}
      - {series: 'graven_quota_used_bytes{instance="freed"}', values: 80x30}
      - {series: 'etcd_server_quota_backend_bytes{instance="freed"}', values: 100x30}
      - {series: 'graven_quota_used_bytes{instance="unlimited"}', values: 90x30}
      - {series: 'etcd_server_quota_backend_bytes{instance="unlimited"}', values: 0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenDiskFull", instance="full"}', value: 1}
          - {labels: '{alertname="GravenQuotaAlmostUsed", instance="full"}', value: 1}

  - name: repair
    interval: 1m
    input_series:
      - {series: 'graven_last_repair_seconds{instance="repaired"}', values: 0x9 600x1500}
      - {series: 'graven_last_repair_seconds{instance="sound"}', values: 0x1500}
      - {series: 'graven_scrub_damage_total{instance="stopped"}', values: 0x5 1 stale}
      - {series: 'graven_log_renewals_total{instance="restarted"}', values: 0x5 1 0x30}
      - {series: 'graven_scrub_damage_total{instance="sound"}', values: 0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenRepaired", instance="repaired"}', value: 1}
          - {labels: '{alertname="GravenCorruptionFound", instance="stopped"}', value: 1}
          - {labels: '{alertname="GravenCorruptionFound", instance="restarted"}', value: 1}
      - {expr: *firing, eval_time: 25h, exp_samples: []}

  - name: backup
    interval: 1m
    input_series:
      - {series: 'graven_backup_age_seconds{job="stuck", instance="a"}', values: 0+60x30}
      - {series: 'graven_backup_age_seconds{job="stuck", instance="b"}', values: 0+60x30}
      - {series: 'graven_backup_age_seconds{job="recent", instance="writer"}', values: 5x30}
      - {series: 'graven_backup_age_seconds{job="recent", instance="cut off"}', values: 0+60x30}
      - {series: 'graven_backup_healthy{job="recent", instance="cut off"}', values: 0x30}
      - {series: 'graven_backup_healthy{job="recent", instance="writer"}', values: 1x15 0x15}
      - {series: 'graven_backup_gaps_total{job="recent", instance="writer"}', values: 0x5 1x25}
      - {series: 'graven_backup_gaps_total{job="stuck", instance="a"}', values: 3x30}
      - {series: 'graven_backup_at_risk{job="recent", instance="writer", file_system="overlay"}', values: 1x30}
      - {series: 'graven_backup_at_risk{job="recent", instance="writer", file_system="tmpfs"}', values: 0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenBackupTooOld", job="stuck"}', value: 1}
          - {labels: '{alertname="GravenBackupUnhealthy", job="recent", instance="cut off"}', value: 1}
          - {labels: '{alertname="GravenBackupAtRisk", job="recent", instance="writer"}', value: 1}
          - {labels: '{alertname="GravenBackupGap", job="recent", instance="writer"}', value: 1}
    alert_rule_test:
      - alertname: GravenBackupTooOld
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: stuck, severity: critical}
            exp_annotations:
              summary: The continuous backup is more than 10 minutes old.
              description: A restore of stuck would lose the last 20m 0s.

  - name: certificates
    interval: 1m
    input_series:
      - {series: 'graven_certificate_expiry_seconds{instance="15 days"}', values: 1296000x30}
      - {series: 'graven_certificate_expiry_seconds{instance="13 days"}', values: 1123200x30}
      - {series: 'graven_certificate_expiry_seconds{instance="1 day"}', values: 86400x30}
      - {series: 'graven_certificate_expiry_seconds{instance="expired"}', values: 1x30}
      - {series: 'graven_certificate_expiry_seconds{instance="renewed"}', values: 86400x15 9000000x15}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenCertificateExpiresSoon", instance="13 days"}', value: 1}
          - {labels: '{alertname="GravenCertificateExpires", instance="1 day"}', value: 1}
          - {labels: '{alertname="GravenCertificateExpires", instance="expired"}', value: 1}

  - name: clocks
    interval: 1m
    input_series:
      - {series: 'graven_peer_clock_drift_seconds{instance="behind", To="1"}', values: 2x30}
      - {series: 'graven_peer_clock_drift_seconds{instance="ahead", To="2"}', values: -2+0x30}
      - {series: 'graven_peer_clock_drift_seconds{instance="close", To="3"}', values: 0.5x30}
      - {series: 'graven_peer_clock_drift_seconds{instance="booting", To="3"}', values: 0x15 60x15}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenClockDrift", instance="behind"}', value: 1}
          - {labels: '{alertname="GravenClockDrift", instance="ahead"}', value: 1}

  - name: memory
    interval: 1m
    input_series:
      - {series: 'graven_response_memory_waiting{instance="busy"}', values: 3x30}
      - {series: 'graven_response_memory_waiting{instance="burst"}', values: 0x17 50x3}
      - {series: 'graven_refused_for_memory_total{instance="busy"}', values: 0+1x30}
      - {series: 'graven_refused_for_memory_total{instance="burst"}', values: 0 9x30}
      - {series: 'graven_writes_rejected_total{instance="busy", cause="log"}', values: 0+1x30}
      - {series: 'graven_writes_rejected_total{instance="burst", cause="checkpoint"}', values: 0+1x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenResponseMemoryExhausted", instance="busy"}', value: 1}
          - {labels: '{alertname="GravenWritesRejectedForMemory", instance="busy"}', value: 1}
          - {labels: '{alertname="GravenTooManyWrites", instance="busy"}', value: 1}

  - name: limits
    interval: 1m
    input_series:
      - {series: 'graven_limit_rejected_total{job="store", instance="a", id="runaway", measure="writes"}', values: 0+9x30}
      - {series: 'graven_limit_rejected_total{job="store", instance="b", id="runaway", measure="writes"}', values: 0+9x30}
      - {series: 'graven_limit_rejected_total{job="store", instance="a", id="runaway", measure="keys"}', values: 0x30}
      - {series: 'graven_limit_rejected_total{job="store", instance="a", id="stopped", measure="writes"}', values: 0+9x15 135x15}
      - {series: 'graven_limit_rejected_total{job="store", instance="a", id="expired", measure="writes"}', values: 0+9x15 stale}
    promql_expr_test:
      - expr: count by (alertname, job, instance, id, measure) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenLimitRejects", job="store", id="runaway", measure="writes"}', value: 1}

  - name: quorum
    interval: 1m
    input_series:
      - {series: 'graven_build_info{job="minority", instance="a"}', values: 1x30}
      - {series: 'up{job="minority", instance="a"}', values: 1x30}
      - {series: 'up{job="minority", instance="b"}', values: 0x30}
      - {series: 'etcd_server_has_leader{job="minority", instance="a"}', values: 0x30}
      - {series: 'etcd_debugging_server_alarms{job="minority", instance="a", alarm_type="CORRUPT"}', values: 1x30}
      - {series: 'graven_build_info{job="all down", instance="a"}', values: 1 stale}
      - {series: 'up{job="all down", instance="a"}', values: 1 0x30}
      - {series: 'graven_build_info{job="gone", instance="a"}', values: 1 stale}
      - {series: 'up{job="gone", instance="a"}', values: 1 stale}
      - {series: 'graven_build_info{job="restart", instance="a"}', values: 1x30}
      - {series: 'up{job="restart", instance="a"}', values: 1x30}
      - {series: 'up{job="restart", instance="b"}', values: 1x17 0x5}
      - {series: 'etcd_server_has_leader{job="restart", instance="a"}', values: 1x19 0 1}
      - {series: 'etcd_debugging_server_alarms{job="restart", instance="a", alarm_type="CORRUPT"}', values: 0x30}
      - {series: 'up{job="not graven", instance="a"}', values: 0x30}
      - {series: 'etcd_server_has_leader{job="not graven", instance="b"}', values: 0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenNoQuorum", job="minority"}', value: 1}
          - {labels: '{alertname="GravenNoLeader", job="minority", instance="a"}', value: 1}
          - {labels: '{alertname="GravenAlarmActive", job="minority"}', value: 1}
          - {labels: '{alertname="GravenMemberDown", job="minority", instance="b"}', value: 1}
          - {labels: '{alertname="GravenNoQuorum", job="all down"}', value: 1}
          - {labels: '{alertname="GravenMemberDown", job="all down", instance="a"}', value: 1}
          - {labels: '{alertname="GravenMetricsAbsent", job="gone"}', value: 1}

  - name: members and requests
    interval: 1m
    input_series:
      - {series: 'up{job="store", instance="good"}', values: 1x30}
      - {series: 'etcd_server_has_leader{job="store", instance="good"}', values: 1x30}
      - {series: 'graven_build_info{job="store", instance="bad"}', values: 1x30}
      - {series: 'graven_build_info{job="store", instance="good"}', values: 1x30}
      - {series: 'etcd_network_active_peers{job="store", instance="bad"}', values: 0x30}
      - {series: 'etcd_network_active_peers{job="store", instance="good"}', values: 0x30}
      - {series: 'etcd_network_known_peers{job="store", instance="bad"}', values: 1x30}
      - {series: 'etcd_network_known_peers{job="store", instance="good"}', values: 0x30}
      - {series: 'etcd_server_id{job="store", instance="good", server_id="a"}', values: 1x30}
      - {series: 'etcd_network_known_peers{job="store", instance="good", Remote="a"}', values: 1x30}
      - {series: 'etcd_network_known_peers{job="store", instance="good", Remote="b"}', values: 1x30}
      - {series: 'etcd_network_active_peers{job="store", instance="good", Remote="b"}', values: 1x30}
      - {series: 'process_start_time_seconds{job="store", instance="bad"}', values: 0+60x30}
      - {series: 'process_start_time_seconds{job="store", instance="good"}', values: 0x10 600x20}
      - {series: 'etcd_server_leader_changes_seen_total{job="store", instance="bad"}', values: 0+1x30}
      - {series: 'etcd_server_leader_changes_seen_total{job="store", instance="good"}', values: 1x10 4x20}
      - {series: 'grpc_server_handled_total{job="store", instance="bad", grpc_type="unary", grpc_code="OK"}', values: 0+90x30}
      - {series: 'grpc_server_handled_total{job="store", instance="good", grpc_type="unary", grpc_code="OK"}', values: 0+99x30}
      - {series: 'grpc_server_handled_total{job="store", instance="bad", grpc_type="unary", grpc_code="Unavailable"}', values: 0+10x30}
      - {series: 'grpc_server_handled_total{job="store", instance="good", grpc_type="unary", grpc_code="Unavailable"}', values: 0+1x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="store", instance="bad", type="Put", le="0.256"}', values: 0+90x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="store", instance="good", type="Put", le="0.256"}', values: 0+100x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="store", instance="bad", type="Put", le="1.024"}', values: 0+100x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="store", instance="good", type="Put", le="1.024"}', values: 0+100x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="store", instance="bad", type="Put", le="+Inf"}', values: 0+100x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="store", instance="good", type="Put", le="+Inf"}', values: 0+100x30}
      - {series: 'graven_failed_handshakes_total{job="store", instance="bad"}', values: 0+1x30}
      - {series: 'graven_failed_handshakes_total{job="store", instance="good"}', values: 0x17 9x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GravenPeerUnreachable", job="store", instance="bad"}', value: 1}
          - {labels: '{alertname="GravenMemberRestarts", job="store", instance="bad"}', value: 1}
          - {labels: '{alertname="GravenLeaderChanges", job="store", instance="bad"}', value: 1}
          - {labels: '{alertname="GravenRequestsFail", job="store", instance="bad"}', value: 1}
          - {labels: '{alertname="GravenRequestsSlow", job="store", instance="bad"}', value: 1}
          - {labels: '{alertname="GravenHandshakesFail", job="store", instance="bad"}', value: 1}
