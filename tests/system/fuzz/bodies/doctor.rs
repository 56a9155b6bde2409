//! What `gravenctl doctor` reads from members: metrics, and the figures in them.

use std::time::Duration;

use features::diagnosis::{Cluster, Observations, Scrape};
use server_base::admin_api::gravenpb::{
    MemberDetails, MemberReport, RecordedEvent, RecordedLoad, RecordedMember, RecordedSeries, TrafficSums,
};

pub(super) fn pages() -> Vec<Vec<u8>> {
    let page = r#"etcd_server_id{server_id="a"} 1
etcd_server_has_leader 1
etcd_server_version{server_version="3.6.5"} 1
etcd_server_quota_backend_bytes 2.1e+19
etcd_mvcc_db_total_size_in_bytes 1e19
etcd_debugging_mvcc_current_revision 1e19
etcd_debugging_mvcc_db_compaction_last -1e19
etcd_network_known_peers{Local="a",Remote="b"} 1
etcd_disk_wal_fsync_duration_seconds_bucket{le="0.5"} 1e19
etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 2e19
process_start_time_seconds -1e19
process_open_fds 1e19
process_max_fds 1
grpc_server_handled_total{grpc_code="InvalidArgument",grpc_method="Put"} 2e19
graven_peer_clock_drift_seconds{To="b"} -1e19
graven_backup_age_seconds NaN
graven_cgroup_throttled_seconds_total{limit="1",resource="cpu"} 1e19
graven_certificate_expiry_seconds{common_name="\"\\\n",file="f"} -1e19
"#;
    vec![page.into()]
}

/// No text and no figure makes a rule panic.
pub(super) fn metrics(bytes: &[u8]) {
    let scrape = Scrape::parse(&String::from_utf8_lossy(bytes));
    let mut facts = scrape.facts(1 << 40);
    facts.recent = Some(scrape.counters().since(&Default::default(), Duration::from_secs(10)));
    let report = |(id, is_learner)| MemberReport { id, is_learner, ..MemberReport::default() };
    let mut members: Vec<_> = scrape.members().into_iter().map(report).collect();
    members[0].facts = Some(facts);
    let failed_requests = scrape.failures().since(&Default::default());
    let throttling = scrape.throttled_times().since(&Default::default());
    let details = vec![MemberDetails {
        member_id: scrape.member_id(),
        failed_requests,
        throttling,
        ..Default::default()
    }];
    let (records, since) = (vec![record(scrape.member_id(), bytes)], features::diagnosis::MAX_SINCE);
    let observations = Observations { details, records, since, ..Default::default() };
    let troubles = Cluster::new(members, Vec::new()).with_observations(observations).troubles(Some(&[]), &[]);
    assert!(troubles.is_sorted_by(|worse, better| worse.finding.severity >= better.finding.severity));
}

/// A record whose times and figures are taken from the bytes, small ones and huge ones.
fn record(id: u64, bytes: &[u8]) -> RecordedMember {
    let number = |pair: &[u8; 2]| u64::from(pair[0]).rotate_left(u32::from(pair[1]) * 7);
    let mut numbers = bytes.as_chunks().0.iter().map(number).cycle();
    let mut next = move || numbers.next().unwrap_or(0);
    let series = ["errors", "requests", "write_latency", "keys", "leases", "data_bytes"].map(|name| {
        let values: Vec<_> = (0..next() % 12).map(|_| next()).collect();
        RecordedSeries {
            name: name.into(),
            kind: (next() % 5) as i32,
            counts: values.clone(),
            values,
            ..Default::default()
        }
    });
    let events = ["crash", "start", "stop", "error", "election"].map(|kind| {
        let (time_ms, last_ms) = (next().cast_signed(), next().cast_signed());
        RecordedEvent { kind: kind.into(), time_ms, last_ms, count: next(), ..Default::default() }
    });
    let sums = Some(TrafficSums { reads: next(), writes: next(), read_bytes: next(), write_bytes: next() });
    RecordedMember {
        id,
        now_ms: next().cast_signed(),
        start_ms: next().cast_signed(),
        step_ms: next(),
        recorded_ms: (0..10).map(|_| next()).collect(),
        series: series.into(),
        events: events.into(),
        loads: vec![RecordedLoad { step: next() as u32 % 12, sums, ..Default::default() }],
        ..Default::default()
    }
}
