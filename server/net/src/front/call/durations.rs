//! `grpc_server_handling_seconds`: call durations by method. Enabled by `--metrics extensive`.

use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::counters::{METHODS, add, exported_methods, labels};

const NAME: &str = "grpc_server_handling_seconds";

/// Bucket upper bounds in milliseconds: the defaults of the Prometheus client libraries.
const BOUNDS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

pub(super) type Durations = [Cells; METHODS];

pub(super) fn new_durations() -> Box<Durations> {
    Box::new(std::array::from_fn(|_| Cells::default()))
}

#[derive(Default)]
pub(super) struct Cells {
    /// The last bucket is `+Inf`.
    buckets: [AtomicU64; BOUNDS.len() + 1],
    nanos: AtomicU64,
}

impl Cells {
    pub(super) fn add(&self, elapsed: Duration) {
        add(&self.buckets[BOUNDS.partition_point(|bound| Duration::from_millis(*bound) < elapsed)], 1);
        add(&self.nanos, u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX));
    }
}

/// Writes the metric family, unless durations are disabled.
pub(super) fn render_durations(loops: &[&Durations], out: &mut String) {
    if loops.is_empty() {
        return;
    }
    let _ = writeln!(
        out,
        "# HELP {NAME} Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.\n\
         # TYPE {NAME} histogram"
    );
    for method in exported_methods() {
        let cells = || loops.iter().map(|durations| &durations[method as usize]);
        let labels = labels(method);
        let mut cumulative = 0;
        for bucket in 0..=BOUNDS.len() {
            cumulative += cells().map(|cells| cells.buckets[bucket].load(Ordering::Relaxed)).sum::<u64>();
            let bound = match BOUNDS.get(bucket) {
                Some(millis) => Duration::from_millis(*millis).as_secs_f64().to_string(),
                None => "+Inf".to_owned(),
            };
            let _ = writeln!(out, "{NAME}_bucket{{{labels},le=\"{bound}\"}} {cumulative}");
        }
        let nanos = cells().map(|cells| cells.nanos.load(Ordering::Relaxed)).sum();
        let sum = Duration::from_nanos(nanos).as_secs_f64();
        let _ = writeln!(out, "{NAME}_sum{{{labels}}} {sum}\n{NAME}_count{{{labels}}} {cumulative}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::front::call::Method;

    #[test]
    fn buckets_are_cumulative_over_all_loops() {
        let loops = [new_durations(), new_durations()];
        loops[0][Method::Put as usize].add(Duration::from_millis(5));
        loops[0][Method::Put as usize].add(Duration::from_micros(5001));
        loops[1][Method::Put as usize].add(Duration::from_secs(11));
        let mut text = String::new();
        render_durations(&[&loops[0], &loops[1]], &mut text);
        let labels = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        for (bound, count) in [("0.005", 1), ("0.01", 2), ("2.5", 2), ("10", 2), ("+Inf", 3)] {
            let line = format!("{NAME}_bucket{{{labels},le=\"{bound}\"}} {count}");
            assert!(text.lines().any(|found| found == line), "missing: {line}\n{text}");
        }
        assert!(text.contains(&format!("{NAME}_sum{{{labels}}} 11.010001\n{NAME}_count{{{labels}}} 3\n")));
        let mut text = String::new();
        render_durations(&[], &mut text);
        assert_eq!(text, "");
    }
}
