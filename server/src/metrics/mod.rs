//! The metrics, under etcd's names. To add one, list it in `definitions.rs`.
//!
//! There are three kinds: `prometheus` handles that other modules update ([`Families`]), the front end's per-call
//! [`Counters`], and per-thread request latencies (`Times`). [`Metrics::render`] writes all of them for `/metrics`.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use crate::architectures::arch_name;
use base::text::{Progress, ProgressReport, since_epoch};
use base::threads::lock;
pub(crate) use definitions::Families;
pub(crate) use feature_series::{render_limits, render_replicas, render_witness};
use features::diagnosis::Overload;
use features::usage::{Figure, Figures};
pub(crate) use initial_series::{init_for_member, init_for_peer};
use net::front::Counters;
use net::front::grpc::CallId;
use net::front::loops::LoopId;
use net::spans::Span;
pub(crate) use process::{open_and_max_files, render_throttling};
use prometheus::core::Collector;
use prometheus::{Encoder, Registry, TextEncoder};
pub(crate) use registry::gauge_series;
use replication::RejectReason;
pub(crate) use requests::{Operations, ReadTimes, Request, Times};
pub(crate) use stages::{count_ending_threads, render as render_wal_sync, render_stages};

mod definitions;
mod feature_series;
mod initial_series;
mod latencies;
mod process;
mod registry;
mod requests;
mod stages;

/// Default of `--warning-apply-duration`.
const SLOW_APPLY: Duration = Duration::from_millis(100);
/// Default of `--warning-unary-request-duration`.
const SLOW_REQUEST: Duration = Duration::from_millis(300);
/// For each cause.
const OVERLOAD_LOG_INTERVAL: Duration = Duration::from_secs(10);

type Refresh = Box<dyn Fn(&Families) + Send + Sync>;

type Text = Box<dyn Fn(&mut String) + Send + Sync>;

/// All metrics of a member.
pub(crate) struct Metrics {
    families: Families,
    registry: Registry,
    front: Arc<Counters>,
    /// One for each event loop, and the last for the apply stage.
    times: Box<[OnceLock<Box<Times>>]>,
    /// The spans of traced calls that wait for their proposals.
    pub(crate) traced: Traced,
    /// By cause.
    overload_logged_at: Mutex<[Option<Instant>; 4]>,
    pub(crate) statistics: Arc<features::usage::Statistics>,
    pub(crate) transfers: Transfers,
    backup: OnceLock<feature_series::BackupReader>,
    /// `--warning-apply-duration`.
    pub(crate) slow_apply: Duration,
    /// `--warning-unary-request-duration`.
    pub(crate) slow_request: Duration,
    refresh: Mutex<Vec<Refresh>>,
    texts: Mutex<Vec<Text>>,
}

impl std::ops::Deref for Metrics {
    type Target = Families;

    fn deref(&self) -> &Families {
        &self.families
    }
}

impl Metrics {
    /// Creates all metrics at zero, for `loops` event loops. `server_version` is etcd's, for example `3.7.1`.
    pub(crate) fn new(loops: usize, server_version: &str) -> Metrics {
        let registry = Registry::new();
        let families = Families::register(&registry);
        families.server_version.with_label_values(&[server_version]).set(1);
        initial_series::init_at_start(&families);
        families.build_info.with_label_values(&[env!("CARGO_PKG_VERSION"), arch_name()]).set(1);
        Metrics {
            families,
            registry,
            front: Arc::new(Counters::new(loops)),
            times: (0..loops.max(1) + 1).map(|_| OnceLock::new()).collect(),
            traced: Traced::default(),
            overload_logged_at: Mutex::default(),
            statistics: Arc::default(),
            slow_apply: SLOW_APPLY,
            slow_request: SLOW_REQUEST,
            transfers: Transfers::default(),
            backup: OnceLock::new(),
            refresh: Mutex::default(),
            texts: Mutex::default(),
        }
    }

    /// Enables `--metrics extensive`.
    pub(crate) fn extensive(self) -> Metrics {
        let front = Arc::new(Counters::new(self.times.len() - 1).with_durations());
        Metrics { front, ..self }
    }

    /// The version of the cluster, for example `3.7.0`; the label shows `3.7`.
    pub(crate) fn set_cluster_version(&self, version: &str) {
        let shown = version.rsplit_once('.').map_or(version, |(shown, _)| shown);
        self.families.cluster_version.reset();
        self.families.cluster_version.with_label_values(&[shown]).set(1);
    }

    pub(crate) fn applying(&self) -> &Times {
        self.times[self.times.len() - 1].get_or_init(Box::default)
    }

    /// A loop that has never run has none.
    fn used_times(&self) -> Vec<&Times> {
        self.times.iter().filter_map(|times| Some(&**times.get()?)).collect()
    }

    /// The histograms of an event loop. Use them only on its thread.
    #[inline]
    pub(crate) fn of_loop(&self, at: LoopId) -> &Times {
        self.times[at.index().min(self.times.len() - 2)].get_or_init(Box::default)
    }

    /// Counts a slow apply, and returns whether this one was slow.
    #[inline]
    pub(crate) fn note_apply(&self, took: Duration) -> bool {
        let slow = took > self.slow_apply;
        if slow {
            self.families.server_slow_apply_total.inc();
        }
        slow
    }

    /// Records the time at which a physical compaction finished.
    pub(crate) fn compaction_ended(&self) {
        self.families.debugging_mvcc_db_compaction_last.set(since_epoch().as_secs().cast_signed());
    }

    /// Calls `refresh` before each scrape, for gauges that are cheaper to sample than to maintain.
    pub(crate) fn on_scrape(&self, refresh: impl Fn(&Families) + Send + Sync + 'static) {
        lock(&self.refresh).push(Box::new(refresh));
    }

    /// Calls `write` at each scrape, to add families in the text format.
    pub(crate) fn on_render(&self, write: impl Fn(&mut String) + Send + Sync + 'static) {
        lock(&self.texts).push(Box::new(write));
    }

    /// Samples the gauges of `on_scrape`.
    pub(crate) fn refresh(&self) {
        self.used_times().iter().for_each(|times| times.reads.report(&self.families));
        for refresh in &*lock(&self.refresh) {
            refresh(&self.families);
        }
    }

    /// Renders all metrics in the text format, version 0.0.4.
    pub(crate) fn render(&self) -> String {
        self.refresh();
        let mut text = Vec::with_capacity(128 << 10);
        TextEncoder::new()
            .encode(&self.registry.gather(), &mut text)
            .expect("registered families have values of their own type");
        let mut text = with_go_bounds(&String::from_utf8(text).expect("the text format is UTF-8"));
        initial_series::declare_empty(&self.families, &mut text);
        self.front.render(&mut text);
        requests::render(&self.used_times(), &mut text);
        process::render(&mut text);
        for write in &*lock(&self.texts) {
            write(&mut text);
        }
        if let Some((health, risk)) = self.backup() {
            feature_series::render_health(health, &mut text);
            feature_series::render_risk(risk, &mut text);
        }
        text
    }

    /// The content type of `render`.
    pub(crate) const CONTENT_TYPE: &'static str = "text/plain; version=0.0.4; charset=utf-8";

    /// The front end's counters.
    pub(crate) fn front(&self) -> Arc<Counters> {
        Arc::clone(&self.front)
    }
}

/// Bucket bounds are labels, so their spelling matters: Go writes a million and more with an exponent.
fn with_go_bounds(text: &str) -> String {
    const LABEL: &str = "le=\"";
    let mut out = String::with_capacity(text.len() + (64 << 10));
    for (number, part) in text.split(LABEL).enumerate() {
        if number == 0 {
            out.push_str(part);
            continue;
        }
        out.push_str(LABEL);
        let (bound, rest) = part.split_once('"').unwrap_or((part, ""));
        match bound.parse::<f64>() {
            Ok(value) if value.is_finite() && value >= 1e6 => {
                let text = format!("{value:e}");
                let (digits, exponent) = text.split_once('e').expect("written with an exponent");
                out.push_str(&format!("{digits}e+{exponent:0>2}"));
            }
            _ => out.push_str(bound),
        }
        out.push('"');
        out.push_str(rest);
    }
    out
}

/// Begins a family in the text format. Its name says whether it is a counter or a gauge.
fn declare(text: &mut String, name: &str, help: &str) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    *text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
}

/// Writes a family that has one series, without labels.
fn render_value(text: &mut String, name: &str, help: &str, value: impl std::fmt::Display) {
    declare(text, name, help);
    *text += &format!("{name} {value}\n");
}

/// Advances a counter to a total that is kept elsewhere.
pub(crate) fn advance_counter(counter: &prometheus::IntCounter, total: u64) {
    counter.inc_by(total.saturating_sub(counter.get()));
}

/// The spans of traced calls whose proposals are in flight, so that apply can add its phases to them.
#[derive(Default)]
pub(crate) struct Traced {
    /// Avoids the lock when no call is traced, which is the usual case.
    count: AtomicUsize,
    spans: Mutex<HashMap<CallId, Span>>,
}

impl Traced {
    /// Call this before proposing.
    pub(crate) fn add(&self, call: CallId, span: Span) {
        let mut spans = lock(&self.spans);
        spans.insert(call, span);
        self.count.store(spans.len(), Ordering::Relaxed);
    }

    /// Removes the span when its proposal is applied or rejected.
    pub(crate) fn take(&self, call: CallId) -> Option<Span> {
        // Relaxed is enough: passing the proposal to this thread already ordered the store before this load.
        if self.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut spans = lock(&self.spans);
        let span = spans.remove(&call);
        self.count.store(spans.len(), Ordering::Relaxed);
        span
    }
}

/// The snapshots that this member is sending or receiving, for its log and for `gravenctl doctor`.
#[derive(Default)]
pub(crate) struct Transfers(Mutex<Vec<Running>>);

struct Running {
    /// Sender and receiver.
    members: (u64, u64),
    /// Tells two transfers between the same members apart.
    number: u64,
    began: Instant,
    progress: Progress,
    done_bytes: u64,
}

/// A transfer is listed until this is dropped.
pub(crate) struct Transfer<'t> {
    transfers: &'t Transfers,
    number: u64,
}

impl Transfers {
    pub(crate) fn begin(&self, members: (u64, u64), total_bytes: u64, now: Instant) -> Transfer<'_> {
        let mut running = lock(&self.0);
        let number = running.last().map_or(0, |last| last.number + 1);
        running.push(Running {
            members,
            number,
            began: now,
            progress: Progress::new(total_bytes, now),
            done_bytes: 0,
        });
        Transfer { transfers: self, number }
    }

    /// When the transfer to `member` began, if one is running.
    pub(crate) fn receiving_since(&self, member: u64) -> Option<Instant> {
        lock(&self.0).iter().find(|one| one.members.1 == member).map(|one| one.began)
    }

    /// Each with its sender and receiver.
    pub(crate) fn reports(&self, now: Instant) -> Vec<((u64, u64), ProgressReport)> {
        lock(&self.0).iter().map(|one| (one.members, one.progress.report(one.done_bytes, now))).collect()
    }
}

impl Transfer<'_> {
    /// Returns a report if one is due in the log.
    pub(crate) fn advance(&self, done_bytes: u64, now: Instant) -> Option<ProgressReport> {
        let mut running = lock(&self.transfers.0);
        let own = running.iter_mut().find(|one| one.number == self.number)?;
        own.done_bytes = done_bytes;
        own.progress.poll(done_bytes, now)
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        lock(&self.transfers.0).retain(|one| one.number != self.number);
    }
}

/// Counts and logs the writes that get `too many requests`.
impl Metrics {
    /// `reason` says why the write does not wait.
    pub(crate) fn write_rejected(&self, cause: Overload, reason: &str, now: Instant) {
        let rejected = self.writes_rejected_total.with_label_values(&[cause.label()]);
        rejected.inc();
        self.refused_for_memory_total.inc_by(cause.is_of_database().into());
        let mut logged_at = lock(&self.overload_logged_at);
        if logged_at[cause as usize].is_none_or(|at| now >= at + OVERLOAD_LOG_INTERVAL) {
            logged_at[cause as usize] = Some(now);
            drop(logged_at);
            let (total, remedy) = (rejected.get(), cause.remedy());
            tracing::warn!(
                cause = cause.label(),
                reason,
                total,
                remedy,
                "too many requests: {}",
                cause.summary()
            );
        }
    }

    /// Raft has rejected a proposal that cannot wait.
    pub(crate) fn proposal_rejected(&self, why: RejectReason, now: Instant) {
        if why == RejectReason::TooMany {
            self.write_rejected(Overload::Log, "raft accepts no more proposals", now);
        }
    }

    /// As the failed requests of a diagnosis.
    pub(crate) fn rejected_writes(&self) -> [(&'static str, &'static str, u64); 4] {
        let count = |label| self.writes_rejected_total.with_label_values(&[label]).get();
        Overload::ALL.map(|cause| (Overload::METHOD, cause.label(), count(cause.label())))
    }
}

/// The metrics that the member's record keeps.
impl Metrics {
    /// Unlike a scrape, this reads no file outside `/proc`.
    pub(crate) fn figures(&self) -> Figures {
        let mut figures = Figures::default();
        let (by_method, [received_bytes, sent_bytes, connections, unsent_bytes]) = self.front.totals();
        by_method.into_iter().for_each(|(method, count)| figures.add(Figure::Requests, method, count));
        // Streams usually end by being canceled.
        for (method, code, count) in self.front.failed_calls().into_iter().filter(|call| call.1 != "Canceled")
        {
            figures.add(Figure::Errors, &format!("{method} {code}"), count);
        }
        for (figure, value) in [
            (Figure::ReceivedBytes, received_bytes),
            (Figure::SentBytes, sent_bytes),
            (Figure::Connections, connections),
            (Figure::UnsentBytes, unsent_bytes),
            (Figure::LockWaiters, self.front.open_calls(net::front::grpc::Method::Lock)),
            (Figure::Puts, self.mvcc_put_total.get()),
            (Figure::Deletes, self.mvcc_delete_total.get()),
            (Figure::LeasesGranted, self.debugging_lease_granted_total.get()),
            (Figure::LeasesExpired, self.debugging_server_lease_expired_total.get()),
            (Figure::BackupFailures, self.backup().map_or(0, |(health, _)| health.failures)),
            (Figure::AuditDropped, self.audit_dropped_lines_total.get()),
        ] {
            figures.add(figure, "", value);
        }
        for series in
            self.network_peer_sent_bytes_total.collect().iter().flat_map(|family| family.get_metric())
        {
            figures.add(Figure::PeerSentBytes, "", series.get_counter().get_value() as u64);
        }
        let disconnects = self.network_disconnected_peers_total.collect();
        for series in disconnects.iter().flat_map(|family| family.get_metric()) {
            let peer = series.get_label().last().map_or("", |label| label.value());
            figures.add(Figure::PeerDisconnects, peer, series.get_counter().get_value() as u64);
        }
        self.add_round_trips(&mut figures);
        requests::add_latencies(&self.used_times(), &mut figures);
        process::add_figures(&mut figures);
        figures
    }

    fn add_round_trips(&self, figures: &mut Figures) {
        let micros = |seconds: f64| (seconds * 1e6) as u64;
        let families = self.network_peer_round_trip_time_seconds.collect();
        for series in families.iter().flat_map(|family| family.get_metric()) {
            let (histogram, mut below) = (series.get_histogram(), 0);
            let bounded = histogram.get_bucket().iter();
            let bounded = bounded.map(|bucket| (micros(bucket.upper_bound()), bucket.cumulative_count()));
            let buckets = bounded.chain([(8_000_000, histogram.get_sample_count())]);
            let buckets = buckets
                .map(|(bound, total)| (bound, total.saturating_sub(std::mem::replace(&mut below, total))));
            let peer = series.get_label().first().map_or("", |label| label.value());
            figures.add_latencies(Figure::PeerRoundTrip, peer, micros(histogram.get_sample_sum()), buckets);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All families appear in `/metrics` before the first request.
    #[test]
    fn every_family_is_there_from_the_start() {
        let metrics = Metrics::new(1, "3.7.1");
        metrics.set_cluster_version("3.7.0");
        init_for_member(&metrics, "8e9e05c52164694d");
        let text = metrics.render();
        let named = include_str!("definitions.rs").lines().filter_map(|line| line.split('"').nth(1));
        let named: Vec<&str> = named.filter(|name| name.starts_with("etcd_")).collect();
        assert!(named.len() > 80);
        // These depend on the member's id and flags.
        for name in ["apply", "range", "request"].map(|part| format!("etcd_server_{part}_duration_seconds")) {
            assert!(
                text.contains(&format!("\n# TYPE {name} histogram\n{name}_bucket{{")),
                "{name} is missing"
            );
        }
        let later = [
            "etcd_server_id",
            "etcd_server_feature_enabled",
            "etcd_server_healthcheck",
            "etcd_server_healthchecks_total",
        ];
        for name in named.iter().filter(|name| !later.contains(name)) {
            assert!(text.contains(&format!("\n# TYPE {name} ")), "{name} is missing");
        }
        assert!(text.contains("\n# TYPE etcd_server_client_requests_total counter\n"));
        for bound in ["524288", "1.048576e+06", "8.388608e+06", "+Inf"] {
            let line = format!("\netcd_debugging_lease_ttl_total_bucket{{le=\"{bound}\"}} 0\n");
            assert!(text.contains(&line), "{line}");
        }
    }

    #[test]
    fn the_text_has_every_family_once_with_its_type() {
        let metrics = Metrics::new(2, "3.7.1");
        metrics.set_cluster_version("3.7.0");
        metrics.mvcc_put_total.inc_by(3);
        metrics.server_proposals_applied_total.set(9);
        metrics.disk_wal_fsync_duration_seconds.observe(0.003);
        metrics.applying().apply(Request::Put, true, Duration::from_millis(100), 1);
        metrics.on_scrape(|families| families.debugging_mvcc_keys_total.set(42));
        let text = metrics.render();
        let mut names: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
        let families = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), families, "a family was written twice");
        for line in [
            "etcd_server_version{server_version=\"3.7.1\"} 1",
            "etcd_cluster_version{cluster_version=\"3.7\"} 1",
            "# TYPE etcd_mvcc_put_total counter",
            "etcd_mvcc_put_total 3",
            "# TYPE etcd_server_proposals_applied_total gauge",
            "etcd_server_proposals_applied_total 9",
            "# TYPE etcd_disk_wal_write_bytes_total gauge",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.002\"} 0",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.004\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_count 1",
            "etcd_server_apply_duration_seconds_count{op=\"Put\",success=\"true\",version=\"v3\"} 1",
            "etcd_debugging_mvcc_keys_total 42",
            "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Watch\",grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 0",
            "grpc_server_msg_sent_total{grpc_method=\"Snapshot\",grpc_service=\"etcdserverpb.Maintenance\",grpc_type=\"server_stream\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "missing: {line}\n{text}");
        }
        assert!(text.contains("\nprocess_resident_memory_bytes "));
        assert!(text.ends_with('\n'));
    }
}
