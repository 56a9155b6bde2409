//! Metrics that are sampled at each scrape.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use base::threads::lock;

use crate::Member;
use crate::apply::Handles;
use crate::config::FeatureGate;
use crate::fetch_threads::CachedRead;
use crate::metrics::{
    Families, advance_counter, count_ending_threads, init_for_member, init_for_peer, render_limits,
    render_replicas, render_stages, render_wal_sync, render_witness,
};

/// What a scrape leaves for the next one.
#[derive(Default)]
struct LastScrape {
    key_count: CachedRead,
    syncs: Mutex<Vec<u64>>,
    device_reads: Mutex<[u64; 2]>,
}

impl Member {
    /// Registers the callbacks that sample the member's state at each scrape.
    pub(crate) fn connect_metrics(self: &Arc<Self>, gates: &[FeatureGate]) {
        let metrics = self.metrics();
        let id = format!("{:x}", self.member_id());
        metrics.server_id.with_label_values(&[&id]).set(1);
        init_for_member(metrics, &id);
        metrics.server_quota_backend_bytes.set(self.handles.quota.bytes());
        self.show_membership(id);
        for cause in features::diagnosis::Overload::ALL {
            metrics.writes_delayed_total.with_label_values(&[cause.label()]);
            metrics.writes_rejected_total.with_label_values(&[cause.label()]);
        }
        for gate in gates {
            let labels = [gate.name, gate.stage];
            metrics.server_feature_enabled.with_label_values(&labels).set(gate.enabled.into());
        }

        metrics.response_memory_limit_bytes.set(signed(self.handles.budget.limit()));
        count_ending_threads();
        // The member owns the metrics.
        let (weak, last) = (Arc::downgrade(self), LastScrape::default());
        metrics.on_scrape(move |families| {
            let Some(member) = weak.upgrade() else { return };
            member.sample_device_reads(families, &mut lock(&last.device_reads));
            member.sample_raft(families);
            member.sample_store(families, &last.key_count);
            member.sample_clients(families);
            member.sample_log(families, &last.syncs);
        });
        let weak = Arc::downgrade(self);
        metrics.on_render(move |text| _ = weak.upgrade().inspect(|member| member.render_metrics(text)));
    }

    fn render_metrics(&self, text: &mut String) {
        if let Some(wal) = self.status.wal() {
            render_wal_sync(&wal.sync_latency, text);
        }
        render_stages(&self.status.stage_cpu_times(), text);
        render_limits(&self.limiter.list((self.handles.clock)()), text);
        render_replicas(&self.replica_status(), text);
        if let Some(view) = self.witness_view() {
            render_witness(&view, text);
        }
    }

    fn sample_raft(&self, families: &Families) {
        let status = &self.status;
        families.server_has_leader.set(i64::from(status.leader() != 0));
        families.server_is_leader.set(i64::from(status.is_leader()));
        families.server_is_learner.set(i64::from(status.is_learner()));
        families.server_proposals_committed_total.set(signed(status.commit()));
        families.server_proposals_applied_total.set(signed(status.applied()));
        families.server_proposals_pending.set(signed(status.proposals_pending()));
        advance_counter(&families.server_proposals_failed_total, status.proposals_failed());
        advance_counter(&families.server_leader_changes_seen_total, status.leader_changes());
        advance_counter(&families.server_heartbeat_send_failures_total, status.late_heartbeats());
        advance_counter(&families.loop_turns_total, status.inline_iterations());
        advance_counter(&families.peer_messages_dropped_total, status.messages_dropped());
        advance_counter(&families.proposals_resent_total, status.proposals_resent());
    }

    fn sample_store(&self, families: &Families, key_count: &CachedRead) {
        let Handles { reader, fetch, sizes, .. } = &self.handles;
        let (file_bytes, in_use_bytes) = sizes.uncompressed_file_and_in_use_bytes();
        families.mvcc_db_total_size_in_bytes.set(signed(file_bytes));
        families.mvcc_db_total_size_in_use_in_bytes.set(signed(in_use_bytes));
        families.db_file_bytes.set(signed(sizes.file_bytes()));
        families.db_in_use_bytes.set(signed(sizes.in_use_bytes()));
        families.db_unswept_bytes.set(signed(sizes.unswept_bytes()));
        families.quota_used_bytes.set(signed(sizes.data_bytes()));
        families.db_compressed_bytes.set(signed(sizes.compressed_bytes()));

        let view = reader.view();
        families.debugging_mvcc_current_revision.set(view.revision());
        families.debugging_mvcc_compact_revision.set(view.compact_revision());
        let count = |contents: engine::Contents<'_>| contents.count(&engine::KeyRange::all(), 0);
        if let Some(Ok(keys)) = key_count.run(reader, fetch, count) {
            families.debugging_mvcc_keys_total.set(signed(keys));
        }
    }

    fn sample_clients(&self, families: &Families) {
        let Handles { authorizer, budget, .. } = &self.handles;
        families.response_memory_used_bytes.set(signed(budget.used_bytes()));
        families.response_memory_waiting.set(signed(budget.waiting()));
        families.debugging_auth_revision.set(signed(authorizer.policy().revision));
        advance_counter(&families.passwords_compared_total, authorizer.passwords.compared());
        advance_counter(&families.logins_refused_total, authorizer.passwords.rejected());
        let watch = self.hub.counters();
        families.debugging_mvcc_watch_stream_total.set(watch.streams.load(Ordering::Relaxed));
        families.debugging_mvcc_watcher_total.set(watch.watchers.load(Ordering::Relaxed));
        families.debugging_mvcc_slow_watcher_total.set(watch.lagging.load(Ordering::Relaxed));
        advance_counter(&families.debugging_mvcc_events_total, watch.events.load(Ordering::Relaxed));
    }

    fn sample_log(&self, families: &Families, syncs_seen: &Mutex<Vec<u64>>) {
        families.disk_stall_seconds.set(self.health.log_disk.stall_duration().as_secs_f64());
        if let Some(wal) = self.status.wal() {
            families.disk_wal_write_bytes_total.set(signed(wal.bytes));
            // The method changes if the file system starts to reject it.
            families.wal_sync_method.reset();
            families.wal_sync_method.with_label_values(&[wal.chosen.method.name()]).set(1);
            let mut seen = lock(syncs_seen);
            observe_new_samples(&wal.sync_latency, &mut seen, |seconds| {
                families.disk_wal_fsync_duration_seconds.observe(seconds);
                // One call writes and syncs, so both of etcd's histograms get the same samples.
                families.disk_wal_write_duration_seconds.observe(seconds);
            });
        }
    }

    fn sample_device_reads(&self, families: &Families, seen: &mut [u64; 2]) {
        let counters = [&families.db_device_reads_total, &families.db_device_read_bytes_total];
        let totals: [u64; 2] = self.reader().view().device_reads().into();
        for ((counter, total), seen) in counters.iter().zip(totals).zip(seen) {
            // The store of a snapshot counts from zero.
            counter.inc_by(total.checked_sub(*seen).unwrap_or(total));
            *seen = total;
        }
    }

    /// Keeps the cluster version and the known peers up to date.
    fn show_membership(&self, own: String) {
        let metrics = Arc::clone(self.metrics());
        let own_id = self.member_id();
        self.members().on_change(move |membership| {
            if let Some(version) = &membership.cluster_version {
                metrics.set_cluster_version(version);
            }
            let known = |id: u64| metrics.network_known_peers.with_label_values(&[&own, &format!("{id:x}")]);
            for member in &membership.members {
                known(member.id).set(1);
            }
            for id in &membership.removed {
                known(*id).set(0);
            }
            for peer in membership.others(own_id) {
                init_for_peer(&metrics, &format!("{:x}", peer.id));
            }
        });
    }
}

/// The value of a gauge.
fn signed(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Observes the samples that a histogram of the log gained since the last scrape, at its bucket resolution.
fn observe_new_samples(latencies: &wal::Histogram, seen: &mut Vec<u64>, mut observe: impl FnMut(f64)) {
    let longest = latencies.max();
    for (at, (bound, count)) in latencies.buckets().enumerate() {
        if seen.len() <= at {
            seen.push(0);
        }
        let seconds = bound.unwrap_or(longest).as_secs_f64();
        for _ in seen[at]..count {
            observe(seconds);
        }
        seen[at] = count;
    }
}
