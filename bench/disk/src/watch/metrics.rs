//! The Prometheus metrics of `watch`.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use prometheus::{
    Encoder, Gauge, Histogram, HistogramOpts, IntCounter, IntGaugeVec, Opts, Registry, TextEncoder,
};

use super::Arguments;

/// The start of the metrics text.
pub(super) const PREFIX: &str = "# HELP graven_disk_watch_";

/// The bucket bounds within each decade. With etcd's buckets (1 ms, doubling), every good disk falls into the first.
const STEPS: [f64; 7] = [1.0, 1.5, 2.0, 3.0, 4.0, 6.0, 8.0];

/// From 10 us to 10 s.
fn buckets() -> Vec<f64> {
    let mut bounds: Vec<f64> =
        (-5..1).flat_map(|decade| STEPS.map(|step| step * 10_f64.powi(decade))).map(rounded).collect();
    bounds.push(10.0);
    bounds
}

/// Gives `0.00015` instead of `0.00015000000000000001`.
fn rounded(bound: f64) -> f64 {
    (bound * 1e6).round() / 1e6
}

/// Shared between the probe loop and the exporters.
pub(super) struct Metrics {
    registry: Registry,
    syncs: Histogram,
    errors: IntCounter,
    stalls: IntCounter,
    missed: IntCounter,
    in_flight: Gauge,
    last_success: Gauge,
    info: IntGaugeVec,
    stall: Duration,
    /// The values of the `bytes` and `rate` labels.
    settings: [String; 2],
    started: Mutex<Option<Instant>>,
}

impl Metrics {
    pub(super) fn new(arguments: &Arguments) -> Metrics {
        let settings = [arguments.bytes.to_string(), arguments.rate.to_string()];
        Metrics::of(&arguments.dir, arguments.stall, settings)
    }

    /// `settings` are the values of the `bytes` and `rate` labels.
    pub(super) fn of(dir: &Path, stall: Duration, settings: [String; 2]) -> Metrics {
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        let labels = HashMap::from([("dir".to_owned(), dir.display().to_string())]);
        let options = |name: &str, help: &str| {
            Opts::new(format!("graven_disk_watch_{name}"), help).const_labels(labels.clone())
        };
        const VALID: &str = "metric names and labels are valid";
        let counter = |name, help| IntCounter::with_opts(options(name, help)).expect(VALID);
        let gauge = |name, help| Gauge::with_opts(options(name, help)).expect(VALID);
        let histogram =
            HistogramOpts::from(options("sync_duration_seconds", "How long durable writes took."));
        let info = options("info", "The settings of the probe, as labels; always 1.");
        let metrics = Metrics {
            registry: Registry::new(),
            syncs: Histogram::with_opts(histogram.buckets(buckets())).expect(VALID),
            errors: counter("errors_total", "Durable writes that failed."),
            stalls: counter(
                "stalls_total",
                "Durable writes that took longer than --stall, or failed after it.",
            ),
            missed: counter(
                "missed_total",
                "Durable writes that were skipped because an earlier one took too long.",
            ),
            in_flight: gauge("in_flight_seconds", "The age of the write in flight; 0 between writes."),
            last_success: gauge("last_success_timestamp_seconds", "When a durable write last succeeded."),
            info: IntGaugeVec::new(info, &["method", "bytes", "rate"]).expect(VALID),
            stall,
            settings,
            started: Mutex::new(None),
        };
        let all: [Box<dyn prometheus::core::Collector>; 7] = [
            Box::new(metrics.syncs.clone()),
            Box::new(metrics.errors.clone()),
            Box::new(metrics.stalls.clone()),
            Box::new(metrics.missed.clone()),
            Box::new(metrics.in_flight.clone()),
            Box::new(metrics.last_success.clone()),
            Box::new(metrics.info.clone()),
        ];
        for collector in all {
            metrics.registry.register(collector).expect("metric names are unique");
        }
        metrics
    }

    /// Publishes the sync method in use.
    pub(super) fn describe(&self, method: &str) {
        let [bytes, rate] = &self.settings;
        self.info.with_label_values(&[method, bytes, rate]).set(1);
    }

    pub(super) fn begin(&self) {
        *self.started.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Records the end of a write. `took` is `None` if it failed.
    pub(super) fn end(&self, took: Option<Duration>) {
        let started = self.started.lock().unwrap_or_else(PoisonError::into_inner).take();
        match took {
            Some(took) => {
                self.syncs.observe(took.as_secs_f64());
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                self.last_success.set(now.as_secs_f64());
            }
            None => self.errors.inc(),
        }
        if took.or(started.map(|started| started.elapsed())).is_some_and(|took| took > self.stall) {
            self.stalls.inc();
        }
    }

    pub(super) fn miss(&self) {
        self.missed.inc();
    }

    pub(super) fn text(&self) -> Vec<u8> {
        let started = *self.started.lock().unwrap_or_else(PoisonError::into_inner);
        self.in_flight.set(started.map_or(0.0, |started| started.elapsed().as_secs_f64()));
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text).expect("writing to a Vec cannot fail");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_fine_below_a_millisecond() {
        let bounds = buckets();
        assert_eq!((bounds[0], bounds[1], bounds[bounds.len() - 1]), (0.000_01, 0.000_015, 10.0));
        assert!(bounds.windows(2).all(|pair| pair[0] < pair[1] && pair[1] / pair[0] <= 1.51), "{bounds:?}");
        assert!(bounds.iter().filter(|bound| **bound < 0.001).count() >= 14);
    }
}
