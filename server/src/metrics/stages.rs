//! The time that writes take in their stages: the CPU time of each serial stage, and the log's syncs.
//!
//! Replication and urgent maintenance count their own time. The other stages are threads with a name of their own,
//! whose CPU time the kernel counts. That is read at each scrape and when such a thread ends.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use base::threads::lock;

use super::process::{ThreadTime, thread_times};

const NAME: &str = "graven_stage_cpu_seconds_total";

/// Each stage that is a thread, and the thread's name as the kernel truncates it.
const THREADS: [(&str, &str); 3] =
    [("writer", "graven-writer"), ("background", "graven-backgrou"), ("peers", "graven-peers")];

/// Like the `process_*` metrics, it covers all members of the process.
static TOTALS: LazyLock<Mutex<ThreadTotals>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct ThreadTotals {
    /// In the order of [`THREADS`].
    totals: [Duration; THREADS.len()],
    /// The threads at the last update.
    last: BTreeMap<(u64, u64), Duration>,
}

/// From now on, a thread that starts and ends between two scrapes is counted too.
pub(crate) fn count_ending_threads() {
    base::threads::before_each_ends(|kind| {
        if THREADS.iter().any(|(_, name)| kind.name().starts_with(name)) {
            thread_totals();
        }
    });
}

fn thread_totals() -> [Duration; THREADS.len()] {
    let mut threads = lock(&TOTALS);
    threads.update(&thread_times());
    threads.totals
}

/// `of_workers` are the stages of replication.
pub(crate) fn render_stages(of_workers: &[(&'static str, Duration)], out: &mut String) {
    let of_threads = THREADS.iter().zip(thread_totals()).map(|((stage, _), total)| (*stage, total));
    let help = "CPU time of each stage of a write that only one core can run at a time.";
    let _ = writeln!(out, "# HELP {NAME} {help}\n# TYPE {NAME} counter");
    let compact = ("compact", state::maintenance::urgent_cpu_time());
    for (stage, total) in of_workers.iter().copied().chain(of_threads).chain([compact]) {
        let _ = writeln!(out, "{NAME}{{stage=\"{stage}\"}} {}", total.as_secs_f64());
    }
}

impl ThreadTotals {
    fn update(&mut self, threads: &[ThreadTime]) {
        if threads.is_empty() {
            // They could not be read. Without `last`, the next update would count them twice.
            return;
        }
        let last = std::mem::take(&mut self.last);
        for thread in threads {
            let Some(stage) = THREADS.iter().position(|(_, name)| *name == thread.name) else { continue };
            self.totals[stage] +=
                thread.cpu.saturating_sub(last.get(&thread.id).copied().unwrap_or_default());
            self.last.insert(thread.id, thread.cpu);
        }
    }
}

const WAL_SYNC_NAME: &str = "graven_wal_sync_duration_seconds";

/// Upper bounds beyond the steps of 10 us, in milliseconds.
const COARSE: [u64; 9] = [2, 5, 10, 20, 50, 100, 200, 500, 1000];

/// `graven_wal_sync_duration_seconds`: the latency of durable log writes, in steps of 10 us up to 1 ms.
///
/// `etcd_disk_wal_fsync_duration_seconds` has etcd's buckets, the first of which ends at 1 ms. It cannot distinguish a
/// disk that takes 80 us from one that takes 800.
///
/// Writes the family in the text format.
pub(crate) fn render(latencies: &wal::Histogram, out: &mut String) {
    let fine = (1..=100).map(|step| Duration::from_micros(10 * step));
    let bounds = fine.chain(COARSE.map(Duration::from_millis));
    let _ = writeln!(out, "# HELP {WAL_SYNC_NAME} The latency distributions of durable writes of the log.");
    let _ = writeln!(out, "# TYPE {WAL_SYNC_NAME} histogram");
    let mut counted = latencies.buckets().peekable();
    let mut below = 0;
    for bound in bounds {
        // No bucket of the log's histogram straddles one of these bounds.
        while let Some((_, count)) = counted.next_if(|(end, _)| end.is_some_and(|end| end <= bound)) {
            below += count;
        }
        let _ = writeln!(out, "{WAL_SYNC_NAME}_bucket{{le=\"{}\"}} {below}", bound.as_secs_f64());
    }
    let (count, sum) = (latencies.count(), latencies.sum().as_secs_f64());
    let _ = writeln!(
        out,
        "{WAL_SYNC_NAME}_bucket{{le=\"+Inf\"}} {count}\n{WAL_SYNC_NAME}_sum {sum}\n{WAL_SYNC_NAME}_count {count}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_keeps_the_time_of_its_ended_threads() {
        let thread = |id, name: &str, secs| ThreadTime {
            id: (id, 0),
            name: name.into(),
            cpu: Duration::from_secs(secs),
        };
        let mut threads = ThreadTotals::default();
        threads.update(&[
            thread(1, "loop-0", 9),
            thread(2, "graven-writer", 2),
            thread(3, "graven-peers", 1),
        ]);
        threads.update(&[]);
        threads.update(&[thread(2, "graven-writer", 3), thread(3, "graven-peers", 1)]);
        threads.update(&[thread(1, "loop-0", 9)]);
        threads.update(&[thread(4, "graven-writer", 1)]);
        assert_eq!(threads.totals.map(|total| total.as_secs()), [4, 0, 1]);
    }

    #[test]
    fn a_thread_is_found_by_its_truncated_name() {
        let thread = base::threads::spawn(base::threads::Kind::Background, thread_times);
        assert!(thread.unwrap().join().unwrap().iter().any(|thread| thread.name == THREADS[1].1));
    }

    #[test]
    fn every_stage_has_a_series() {
        let mut text = String::new();
        render_stages(&[("apply", Duration::from_millis(1500))], &mut text);
        assert!(text.contains("\ngraven_stage_cpu_seconds_total{stage=\"apply\"} 1.5\n"), "{text}");
        assert_eq!(text.lines().count(), 2 + 2 + THREADS.len());
    }

    #[test]
    fn buckets_add_up() {
        let mut latencies = wal::Histogram::default();
        for micros in [5, 9, 10, 79, 999, 1000, 3500, 150_000, 2_000_000] {
            latencies.record(Duration::from_micros(micros));
        }
        let mut text = String::new();
        render(&latencies, &mut text);
        for line in [
            "graven_wal_sync_duration_seconds_bucket{le=\"0.00001\"} 2",
            "graven_wal_sync_duration_seconds_bucket{le=\"0.00002\"} 3",
            "graven_wal_sync_duration_seconds_bucket{le=\"0.00008\"} 4",
            "graven_wal_sync_duration_seconds_bucket{le=\"0.001\"} 5",
            "graven_wal_sync_duration_seconds_bucket{le=\"0.002\"} 6",
            "graven_wal_sync_duration_seconds_bucket{le=\"0.005\"} 7",
            "graven_wal_sync_duration_seconds_bucket{le=\"0.1\"} 7",
            "graven_wal_sync_duration_seconds_bucket{le=\"0.2\"} 8",
            "graven_wal_sync_duration_seconds_bucket{le=\"1\"} 8",
            "graven_wal_sync_duration_seconds_bucket{le=\"+Inf\"} 9",
            "graven_wal_sync_duration_seconds_count 9",
        ] {
            assert!(text.lines().any(|found| found == line), "missing: {line}\n{text}");
        }
        assert_eq!(text.lines().count(), 2 + 100 + COARSE.len() + 3);
    }
}
