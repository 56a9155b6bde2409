//! This member's own facts. A figure that is also a metric must agree with `diagnosis::Scrape`, which reads it from the
//! metrics of etcd, and for a caller without a login.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::{ChangeKind, KeyRange, View};
use features::backup::Health;
use features::diagnosis::{add_backup_risk, replica_facts, summarize_loads, witness_facts};
use features::usage::Scope;
use prometheus::IntGauge;
use replication::Lag;
use rustix::io::Errno;
use server_base::admin_api::gravenpb::clients_request::Order;
use server_base::admin_api::gravenpb::{
    AlarmFacts, BackupFacts, CertificateFacts, ClientName, ClientsRequest, LoadFacts, MemberFacts, PeerFacts,
    TrafficRequest, TrafficResponse, WatcherFacts,
};
use state::alarm::AlarmName;
use wal::NextSegment;

use crate::Member;
use crate::metrics::{Metrics, gauge_series, open_and_max_files};
use crate::services::usage::clients;

/// A row has 2 % of the load or more, so these are all.
const TRAFFIC_ROWS: u32 = 64;
const SLOW_CLIENTS: u32 = 5;
/// With less free space, the database may fail to grow by its reserve and its next changes.
const GROWTH_BYTES: u64 = 128 << 20;

pub(super) async fn own_facts(member: &Member) -> MemberFacts {
    let (disk_free_bytes, disk_bytes) = member.health.history.disk_space().await.unwrap_or_default();
    let loads = loads(member).await;
    let (settings, membership, alarms) =
        (member.health.history.settings(), member.members().get(), member.handles.alarms.get());
    let alarms = alarms.all().iter();
    let mut facts = MemberFacts {
        member_id: member.member_id(),
        cluster_id: member.cluster_id(),
        graven_version: env!("CARGO_PKG_VERSION").to_owned(),
        etcd_version: member.members().options().version.clone(),
        cluster_version: membership.version().map(|version| version.to_string()).unwrap_or_default(),
        downgrade_version: membership.downgrade.clone().unwrap_or_default(),
        time_ms: member.environment.unix_time().as_millis() as i64,
        uptime_ms: settings.started.map_or(0, |started| member.elapsed(started).as_millis() as u64),
        advertised_peer_urls: settings.advertised_peer_urls,
        leader: member.status.leader(),
        term: member.status.term(),
        is_lagging: member.status.lag().is_some(),
        peers: peers(member),
        alarms: alarms
            .map(|one| AlarmFacts { member_id: one.member_id, name: AlarmName(one.alarm).to_string() })
            .collect(),
        has_auto_compaction: settings.has_auto_compaction,
        quota_bytes: member.handles.quota.enforced_bytes().unwrap_or(0),
        disk_bytes,
        disk_free_bytes,
        is_disk_full: is_disk_full(member, disk_free_bytes),
        recent: member.recent_facts(),
        loads,
        slow_watchers: slow_watchers(member),
        replica: replica_facts(&member.replica_status()),
        witness: member.witness_view().as_ref().map(witness_facts),
        ..figures(member.metrics())
    };
    if let Some((health, risk)) = member.metrics().backup() {
        facts.backup = Some(backup_facts(health, settings.backup_max_lag));
        if let Some(risk) = risk {
            add_backup_risk(&mut facts, risk);
        }
    }
    facts
}

/// The facts that are kept in gauges and counters.
fn figures(metrics: &Metrics) -> MemberFacts {
    metrics.refresh();
    let count = |gauge: &IntGauge| gauge.get().max(0).cast_unsigned();
    let stall_seconds = metrics.disk_stall_seconds.get().max(metrics.database_stall_seconds.get());
    let (open_files, max_open_files) = open_and_max_files().unwrap_or_default();
    let expiries = gauge_series(&metrics.certificate_expiry_seconds, ["common_name", "file", "serial"]);
    let certificates = expiries.into_iter().map(|([common_name, file, _], seconds)| CertificateFacts {
        file,
        common_name,
        expires_at_ms: millis(seconds),
    });
    MemberFacts {
        commit_index: count(&metrics.server_proposals_committed_total),
        applied_index: count(&metrics.server_proposals_applied_total),
        revision: metrics.debugging_mvcc_current_revision.get(),
        compact_revision: metrics.debugging_mvcc_compact_revision.get().max(0),
        compacted_at_ms: metrics.debugging_mvcc_db_compaction_last.get().saturating_mul(1000),
        keys: count(&metrics.debugging_mvcc_keys_total),
        file_bytes: count(&metrics.db_file_bytes),
        in_use_bytes: count(&metrics.db_in_use_bytes),
        quota_used_bytes: count(&metrics.quota_used_bytes),
        stall_ms: millis(stall_seconds).cast_unsigned(),
        corruptions: metrics.scrub_damage_total.get() + metrics.log_renewals_total.get(),
        repaired_at_ms: metrics.last_repair_seconds.get().saturating_mul(1000),
        open_files,
        max_open_files,
        watchers: count(&metrics.debugging_mvcc_watcher_total),
        certificates: certificates.collect(),
        ..MemberFacts::default()
    }
}

fn millis(seconds: f64) -> i64 {
    (seconds * 1000.0) as i64
}

/// Sorted by the hexadecimal text of their ids, as in the metrics.
fn peers(member: &Member) -> Vec<PeerFacts> {
    let progress = member.status.peers();
    let drifts = gauge_series(&member.metrics().peer_clock_drift_seconds, ["To"]);
    let facts_of = |id: u64| {
        let drift = drifts.iter().find(|([to], _)| *to == format!("{id:x}"));
        PeerFacts {
            id,
            is_connected: member.is_connected_to(id),
            is_active: progress.iter().any(|known| known.id == id && known.is_active),
            clock_drift_ms: drift.map_or(0, |(_, seconds)| millis(*seconds)),
            url_error: String::new(),
        }
    };
    let mut peers: Vec<_> =
        member.members().get().others(member.member_id()).map(|peer| facts_of(peer.id)).collect();
    peers.sort_by_key(|peer| format!("{:x}", peer.id));
    peers
}

fn backup_facts(health: Health, max_lag: Duration) -> BackupFacts {
    BackupFacts {
        is_restorable: health.restorable.is_some(),
        age_ms: health.restorable.map_or(0, |point| point.time.age().as_millis() as u64),
        revision: health.restorable.map_or(0, |point| point.revision),
        max_lag_ms: max_lag.as_millis() as u64,
        failures: health.failures,
    }
}

/// Whether requests are rejected for this member's disk. Without a next segment, the log may still have room.
fn is_disk_full(member: &Member, free_bytes: u64) -> bool {
    let no_space = [Errno::NOSPC, Errno::DQUOT].map(|errno| Some(errno.raw_os_error()));
    let next_segment = member.status.wal().map(|wal| wal.next_segment);
    let cannot_grow = free_bytes < GROWTH_BYTES
        || matches!(next_segment, Some(NextSegment::Refused { errno, .. }) if no_space.contains(&errno));
    // All members know that the leader rejects requests, also those that have space.
    member.status.lag() == Some(Lag::DiskFull) || (member.status.is_out_of_space() && cannot_grow)
}

async fn loads(member: &Member) -> Vec<LoadFacts> {
    let request = TrafficRequest { limit: TRAFFIC_ROWS, ..TrafficRequest::default() };
    let traffic = member.metrics().statistics.traffic(&request, &Scope::ROOT);
    let rate = |sum: u64| sum.saturating_mul(1000).div_ceil(traffic.duration_ms.max(1000));
    let loads = traffic.rows.iter().map(|row| {
        let sums = row.sums.unwrap_or_default();
        LoadFacts {
            prefix: row.prefix.clone(),
            client: client_name(row.top_client.as_ref()),
            reads: rate(sums.reads),
            read_bytes: rate(sums.read_bytes),
            writes: rate(sums.writes),
            write_bytes: rate(sums.write_bytes),
        }
    });
    let loads = only_repeated_reads(member, loads.collect()).await;
    with_field_manager(summarize_loads(&loads), &member.reader().view())
}

fn slow_watchers(member: &Member) -> Vec<WatcherFacts> {
    if member.hub.counters().lagging.load(Ordering::Relaxed) == 0 {
        return Vec::new();
    }
    let request = ClientsRequest { order: Order::Lag.into(), limit: SLOW_CLIENTS, by_connection: false };
    let clients = clients(member, &request).clients.into_iter().filter(|client| client.slow_watchers > 0);
    let slow = clients.map(|client| WatcherFacts {
        client: client_name(client.name.as_ref()),
        watchers: client.slow_watchers,
        lag_revisions: client.watch_lag_revisions,
    });
    slow.collect()
}

fn client_name(name: Option<&ClientName>) -> String {
    name.map(features::diagnosis::client_name).unwrap_or_default()
}

/// Only recent changes are read, which are in memory.
const RECENT_CHANGES: usize = 200;
const MIN_WRITE_BYTES_PER_SECOND: u64 = 10_000;
/// Kubernetes' own limit.
const MAX_NAME_BYTES: usize = 128;

/// Names the program behind a load of writes under Kubernetes, where the client is always the API server.
///
/// Adds the writer in `managedFields` to the client of the largest load of writes. `loads` are sorted.
fn with_field_manager(mut loads: Vec<LoadFacts>, view: &View) -> Vec<LoadFacts> {
    if let Some(load) = loads.iter_mut().find(|load| load.write_bytes >= MIN_WRITE_BYTES_PER_SECOND)
        && let Some(name) = last_manager(view, &load.prefix)
    {
        load.client += &format!("{}{name}", features::diagnosis::FIELD_MANAGER);
    }
    loads
}

/// Of the largest object below `prefix` that has just been written, in quotes.
fn last_manager(view: &View, prefix: &[u8]) -> Option<String> {
    let mut changes =
        view.changes((view.revision() + 1 - RECENT_CHANGES as i64).max(view.contents().oldest_change()));
    let changes = std::iter::from_fn(|| changes.try_next().ok()?).take(RECENT_CHANGES);
    let puts = changes.filter(|change| change.kind == ChangeKind::Put && change.key.starts_with(prefix));
    let largest =
        puts.filter_map(|put| view.get(put.key, 0).ok()?).max_by_key(|item| item.value_len().ok())?;
    let object = server_base::kubernetes::decode(largest.value().ok()?).ok()?;
    object
        .last_manager()
        .filter(|name| name.len() <= MAX_NAME_BYTES)
        .map(|name| base::text::quote(name.as_bytes()))
}

const WINDOW_SECONDS: u32 = 60;
/// Three API servers that start together list a prefix less often than this.
const MIN_LISTS: u64 = 4;
/// A smaller load is no part of a finding.
const MIN_BYTES_PER_SECOND: u64 = 100_000;
/// A prefix with more keys is not measured.
const MAX_MEASURED_KEYS: u64 = 1_000_000;
/// For all prefixes together. The disk may be stalled.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

/// Tells a client that lists a prefix again and again from one that lists it once, as an API server does at its start.
///
/// Removes the reads of the loads that do not repeat them.
async fn only_repeated_reads(member: &Member, mut loads: Vec<LoadFacts>) -> Vec<LoadFacts> {
    let started = member.now();
    for load in loads.iter_mut().filter(|load| features::diagnosis::has_large_reads(load)) {
        let time_left = MEASURE_TIMEOUT.saturating_sub(member.elapsed(started));
        if load.read_bytes < MIN_BYTES_PER_SECOND || !is_repeated(member, load, time_left).await {
            (load.reads, load.read_bytes) = (0, 0);
        }
    }
    loads
}

async fn is_repeated(member: &Member, load: &LoadFacts, time_left: Duration) -> bool {
    let prefix = load.prefix.clone();
    let request = TrafficRequest {
        prefix,
        depth: 1,
        seconds: WINDOW_SECONDS,
        limit: 1,
        with_steps: true,
        ..Default::default()
    };
    let traffic = member.metrics().statistics.traffic(&request, &Scope::ROOT);
    if is_sustained(&traffic, load) {
        return true;
    }
    let sums = traffic.total.and_then(|total| total.sums).unwrap_or_default();
    let reader = member.reader().clone();
    let is_small =
        move || is_at_most(&reader.view().for_random_reads(), &request.prefix, sums.read_bytes / MIN_LISTS);
    sums.reads >= MIN_LISTS
        && !time_left.is_zero()
        && member.within(time_left, member.run_blocking(is_small)).await == Some(Some(true))
}

/// Whether the load has lasted for most of the window. It may then repeat a small part of a large prefix.
fn is_sustained(traffic: &TrafficResponse, load: &LoadFacts) -> bool {
    let step_bytes = load.read_bytes.saturating_mul(traffic.step_ms) / 1000;
    let steps = traffic.total.iter().flat_map(|total| &total.steps);
    let busy_steps = steps.filter(|step| step.read_bytes >= step_bytes / 4).count() as u64;
    busy_steps * traffic.step_ms >= u64::from(WINDOW_SECONDS) * 750
}

/// Whether the keys below `prefix` have at most `max` bytes.
fn is_at_most(view: &View, prefix: &[u8], max: u64) -> bool {
    let (keys, mut sum) = (KeyRange::prefix(prefix), 0);
    let add = |_: &[u8], bytes: i64| {
        sum += bytes.unsigned_abs();
        if sum > max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    view.count(&keys, 0).is_ok_and(|count| count <= MAX_MEASURED_KEYS)
        && view.contents().live_sizes(&keys, add).is_ok_and(|flow| flow.is_continue())
}
