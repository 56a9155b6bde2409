//! One line of the table: what an operation has used, and how long another writer has waited.

use std::time::Duration;

use anyhow::Result;
use graven::Store;

use crate::usage::{Usage, repeat_during, timed};

/// The pause between two puts of the other writer.
const PUT_INTERVAL: Duration = Duration::from_millis(5);
const OTHER_KEY: &str = "other writer";

pub struct Cost {
    usage: Usage,
    longest_other_put: Option<Duration>,
}

impl Cost {
    pub fn of(operation: impl FnOnce() -> Result<()>) -> Result<Cost> {
        let ((), usage) = Usage::of(operation)?;
        Ok(Cost { usage, longest_other_put: None })
    }

    /// Another thread puts one key again and again, and its bytes count too. The key is deleted afterward.
    pub fn beside_a_writer(store: &Store, operation: impl FnOnce() -> Result<()>) -> Result<Cost> {
        let mut longest = Duration::ZERO;
        let put = || {
            let (_, time) = timed(|| Ok(store.put(OTHER_KEY, "")?))?;
            longest = longest.max(time);
            Ok(())
        };
        let cost = repeat_during(PUT_INTERVAL, put, || Cost::of(operation))?;
        store.delete(OTHER_KEY)?;
        Ok(Cost { longest_other_put: Some(longest), ..cost })
    }

    pub fn print_header() {
        println!("| | keys | s | ns a key | anonymous MiB | MB written | another writer's longest put, ms |");
        println!("|---|{}", "---:|".repeat(6));
    }

    pub fn print(&self, title: &str, keys: u64) {
        let seconds = self.usage.time.as_secs_f64();
        let nanos_per_key = self.usage.time.as_nanos() / u128::from(keys);
        let memory = self.usage.anonymous_bytes >> 20;
        let written = self.usage.written_bytes / 1_000_000;
        let other_put = self.longest_other_put.map(|time| time.as_millis().to_string()).unwrap_or_default();
        println!(
            "| {title} | {keys} | {seconds:.2} | {nanos_per_key} | {memory} | {written} | {other_put} |"
        );
    }
}
