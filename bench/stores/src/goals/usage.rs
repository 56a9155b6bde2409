//! Measures what this process uses during one operation.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result};
use graven::Store;

/// The pause between two samples of the memory, and between two puts of the other writer.
const INTERVAL: Duration = Duration::from_millis(5);
const OTHER_KEY: &str = "other writer";

pub struct Usage {
    time: Duration,
    /// The largest sample. The kernel records only a peak that includes mapped files.
    anonymous_bytes: u64,
    /// As the kernel counts them for a block device. On tmpfs there are none.
    written_bytes: u64,
    longest_other_put: Option<Duration>,
}

impl Usage {
    pub fn of(operation: impl FnOnce() -> Result<()>) -> Result<Usage> {
        let mut anonymous_kib = 0;
        let sample = || {
            anonymous_kib = anonymous_kib.max(read_number("/proc/self/status", "RssAnon:")?);
            Ok(())
        };
        let written_before = written_bytes()?;
        let time = repeat_during(sample, || {
            let start = Instant::now();
            operation()?;
            Ok(start.elapsed())
        })?;
        Ok(Usage {
            time,
            anonymous_bytes: anonymous_kib << 10,
            written_bytes: written_bytes()? - written_before,
            longest_other_put: None,
        })
    }

    /// Another thread puts one key again and again, and its bytes count too. The key is deleted afterward.
    pub fn beside_a_writer(store: &Store, operation: impl FnOnce() -> Result<()>) -> Result<Usage> {
        let mut longest = Duration::ZERO;
        let put = || {
            let start = Instant::now();
            store.put(OTHER_KEY, "")?;
            longest = longest.max(start.elapsed());
            Ok(())
        };
        let usage = repeat_during(put, || Usage::of(operation))?;
        store.delete(OTHER_KEY)?;
        Ok(Usage { longest_other_put: Some(longest), ..usage })
    }

    pub fn print_header() {
        println!("| | keys | s | ns a key | anonymous MiB | MB written | another writer's longest put, ms |");
        println!("|---|{}", "---:|".repeat(6));
    }

    pub fn print(&self, title: &str, keys: u64) {
        let seconds = self.time.as_secs_f64();
        let nanos_per_key = self.time.as_nanos() / u128::from(keys);
        let memory = self.anonymous_bytes >> 20;
        let written = self.written_bytes / 1_000_000;
        let other_put = self.longest_other_put.map(|time| time.as_millis().to_string()).unwrap_or_default();
        println!(
            "| {title} | {keys} | {seconds:.2} | {nanos_per_key} | {memory} | {written} | {other_put} |"
        );
    }
}

/// Another thread calls `step` at least once, and until `operation` has returned.
fn repeat_during<T>(
    mut step: impl FnMut() -> Result<()> + Send,
    operation: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (running, ended) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let repeater = scope.spawn(move || {
            step()?;
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                step()?;
            }
            anyhow::Ok(())
        });
        let result = operation();
        drop(running);
        let repeated = repeater.join().expect("a panic aborts");
        let value = result?;
        repeated?;
        Ok(value)
    })
}

fn written_bytes() -> Result<u64> {
    read_number("/proc/self/io", "write_bytes:")
}

/// The number after `name` at the start of a line.
fn read_number(path: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let number = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(number.with_context(|| format!("{path} has no {name}"))?.parse()?)
}
