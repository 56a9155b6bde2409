//! The proxy's own metrics. Those that start with `etcd_` have etcd's names and types.

use std::fmt::Write;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Default)]
pub(super) struct Metric(AtomicI64);

impl Metric {
    pub(super) fn add(&self, count: i64) {
        self.0.fetch_add(count, Relaxed);
    }

    pub(super) fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

#[derive(Default)]
pub(super) struct Metrics {
    pub(super) cache_hits: Metric,
    pub(super) cache_misses: Metric,
    pub(super) watchers: Metric,
    /// Watchers at members.
    pub(super) watch_groups: Metric,
    pub(super) events_coalescing: Metric,
    pub(super) watcher_pauses: Metric,
    pub(super) keep_alives_coalesced: Metric,
}

impl Metrics {
    /// Writes the Prometheus text format.
    #[rustfmt::skip]
    pub(super) fn render(&self, cache_entries: usize, connected: usize, out: &mut String) {
        for (name, kind, value, help) in [
            ("etcd_grpc_proxy_cache_hits_total", "gauge", self.cache_hits.get(), "Reads served from the cache."),
            ("etcd_grpc_proxy_cache_keys_total", "gauge", cache_entries as i64, "Entries in the cache."),
            ("etcd_grpc_proxy_cache_misses_total", "gauge", self.cache_misses.get(), "Serializable reads sent to a member."),
            ("etcd_grpc_proxy_events_coalescing_total", "counter", self.events_coalescing.get(), "Events that a member did not have to send."),
            ("etcd_grpc_proxy_watchers_coalescing_total", "gauge", (self.watchers.get() - self.watch_groups.get()).max(0), "Watchers that a member does not have to serve."),
            ("graven_proxy_connected_endpoints", "gauge", connected as i64, "Endpoints with a working connection."),
            ("graven_proxy_keep_alives_coalesced_total", "counter", self.keep_alives_coalesced.get(), "Keep-alives that shared another one's renewal."),
            ("graven_proxy_watcher_pauses_total", "counter", self.watcher_pauses.get(), "Times a watcher was paused because its client did not read."),
            ("graven_proxy_watchers", "gauge", self.watchers.get(), "Watchers of clients."),
        ] {
            let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}");
        }
    }
}
