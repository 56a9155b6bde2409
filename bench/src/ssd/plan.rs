//! The bounds of a run on space, memory and writes, and the stores and threads that fit into them.

use std::time::Duration;

use super::{Arguments, MIN_SPACE_BYTES, MIN_WRITE_BYTES};
use crate::load::embedded::VALUE_COPIES;
use crate::load::job::RECORD_OVERHEAD_BYTES;
use crate::measure::units::{bytes, seconds};
use crate::measure::{Error, Result};
use crate::runner::MAX_THREADS;

const DEFAULT_SPACE_BYTES: u64 = 16 << 30;
const DEFAULT_WRITE_BYTES_PER_SECOND: f64 = (2_u64 << 30) as f64;

/// The files of an open store without data: the segments of its log, and the reserve of its database.
pub(super) const EMPTY_STORE_BYTES: u64 = 24 << 20;
/// The least space in which a store can be measured.
const MIN_STORE_SPACE_BYTES: u64 = 2 * EMPTY_STORE_BYTES;

/// The memory for changes of all stores is this fraction of the memory.
const CHANGES_DIVISOR: u64 = 16;
/// The least that the library accepts, and more than a store can use in one measurement.
const STORE_CHANGES_BYTES: (u64, u64) = (4 << 20, 1 << 30);
/// The memory of the program, of a store and of a thread, beyond changes and values.
const PROGRAM_MEMORY_BYTES: u64 = 8 << 20;
const STORE_MEMORY_BYTES: u64 = 6 << 20;
const THREAD_MEMORY_BYTES: u64 = 64 << 10;
const MAX_DEFAULT_STORES: usize = 16;
/// The most bytes of a batch that the run chooses itself.
pub(super) const MAX_BATCH_BYTES: u64 = 512 << 10;
pub(super) const KEY_BYTES: usize = 16;

/// The callers of one measurement of commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) stores: usize,
    pub(super) threads_per_store: usize,
    /// The keys of a commit.
    pub(super) batch: usize,
}

impl Shape {
    pub(super) fn threads(self) -> usize {
        self.stores * self.threads_per_store
    }
}

/// What the machine has for the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resources {
    /// The machine's memory, or the cgroup's limit.
    pub(super) memory_bytes: u64,
    pub(super) cpus: usize,
    pub(super) free_bytes: u64,
    /// What a sparse image below the directory has room for.
    pub(super) writable_bytes: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) value_bytes: Vec<u64>,
    pub(super) stores: usize,
    pub(super) threads_per_store: Option<usize>,
    pub(super) batch: Option<usize>,
    pub(super) space_bytes: u64,
    pub(super) write_bytes: u64,
    pub(super) memory_bytes: u64,
    pub(super) time: Duration,
}

impl Plan {
    /// Rejects counts that do not fit into the memory or the space. The caller checks that the space is free.
    pub(super) fn new(arguments: &Arguments, resources: Resources) -> Result<Plan> {
        let mut value_bytes = arguments.value_size.clone();
        value_bytes.sort_unstable();
        value_bytes.dedup();
        let default_space = DEFAULT_SPACE_BYTES.min(resources.free_bytes / 2).max(MIN_SPACE_BYTES);
        let default_write = (arguments.max_time.as_secs_f64() * DEFAULT_WRITE_BYTES_PER_SECOND) as u64;
        let default_write = default_write.min(resources.writable_bytes).max(MIN_WRITE_BYTES);
        let write_bytes = arguments.write.unwrap_or(default_write);
        let mut plan = Plan {
            value_bytes,
            stores: arguments.stores.unwrap_or(resources.cpus.min(MAX_DEFAULT_STORES)),
            threads_per_store: arguments.threads,
            batch: arguments.batch,
            space_bytes: arguments.space.unwrap_or(default_space.min(write_bytes)),
            write_bytes,
            memory_bytes: resources.memory_bytes,
            time: arguments.max_time,
        };
        // Each size writes the empty files of its stores several times.
        let has_budget = |plan: &Plan| plan.stores as u64 * EMPTY_STORE_BYTES <= plan.write_bytes / 16;
        while arguments.stores.is_none() && plan.stores > 1 && (plan.check().is_err() || !has_budget(&plan)) {
            plan.stores /= 2;
        }
        plan.check()?;
        Ok(plan)
    }

    pub(super) fn check(&self) -> Result<()> {
        let shape = self.least_shape();
        let Shape { stores, threads_per_store, batch } = shape;
        let value_bytes = self.value_bytes.last().copied().unwrap_or(0);
        let too_much_memory = |subject: String, shape: Shape, remedy: &str| {
            let (needed, memory) = (bytes(self.memory_for(shape, value_bytes)), bytes(self.memory_bytes));
            format!(
                "{subject} would need {needed}, which is over a quarter of the memory of {memory}: {remedy}"
            )
        };
        let least = Shape { stores: 1, threads_per_store: 1, batch: 1 };
        let without_threads = Shape { stores, ..least };
        let threads = format!("--threads {threads_per_store}")
            + &self.batch.map_or(String::new(), |_| format!(" with --batch {batch}"));
        let problem = if !self.has_memory_for(least, value_bytes) {
            let subject = format!("one store with --value-size {value_bytes}");
            too_much_memory(subject, least, "raise the memory limit")
        } else if !self.has_memory_for(without_threads, value_bytes) {
            too_much_memory(format!("--stores {stores}"), without_threads, "give fewer")
        } else if shape.threads() > MAX_THREADS {
            format!("--stores times --threads is more than {MAX_THREADS}: lower one of them")
        } else if commit_bytes(shape, value_bytes) > graven::MAX_WRITE_BYTES as u64 {
            format!(
                "--batch {batch} would write over {} at once: give fewer",
                bytes(graven::MAX_WRITE_BYTES as u64)
            )
        } else if !self.has_memory_for(shape, value_bytes) {
            too_much_memory(threads, shape, "give fewer, or a smaller --value-size")
        } else if !self.has_space_for(without_threads, value_bytes) {
            self.too_little_space(&format!("--stores {stores}"), without_threads, value_bytes)
        } else if !self.has_space_for(shape, value_bytes) {
            self.too_little_space(&threads, shape, value_bytes)
        } else {
            return Ok(());
        };
        Err(Error::Usage(problem))
    }

    fn too_little_space(&self, subject: &str, shape: Shape, value_bytes: u64) -> String {
        let (needed, space) = (bytes(min_space_for(shape, value_bytes)), bytes(self.space_bytes));
        format!(
            "{subject} would need {needed} of space, and the run has {space}: give fewer, or a larger --space"
        )
    }

    /// The fewest threads and keys that the flags allow.
    fn least_shape(&self) -> Shape {
        let (threads_per_store, batch) = (self.threads_per_store.unwrap_or(1), self.batch.unwrap_or(1));
        Shape { stores: self.stores, threads_per_store, batch }
    }

    /// The shapes to try, from one commit at a time to batches of `batch_bytes`.
    pub(super) fn shapes(&self, value_bytes: u64, batch_bytes: u64) -> Vec<Shape> {
        let least = self.least_shape();
        if self.threads_per_store.is_some() {
            return vec![least];
        }
        let batch = self.batch.unwrap_or((batch_bytes / record_bytes(value_bytes)).max(1) as usize);
        let mut shapes = vec![least];
        for (threads_per_store, batch) in [(8, least.batch), (64, least.batch), (2, batch), (8, batch)] {
            let fewer =
                |shape: &Shape| Some(Shape { threads_per_store: shape.threads_per_store / 2, ..*shape });
            let smaller = std::iter::successors(Some(Shape { threads_per_store, batch, ..least }), fewer);
            let fitting = smaller.take_while(|it| it.threads() > 0).find(|it| self.fits(*it, value_bytes));
            shapes.extend(fitting.filter(|shape| !shapes.contains(shape)));
        }
        shapes
    }

    pub(super) fn fits(&self, shape: Shape, value_bytes: u64) -> bool {
        shape.threads() <= MAX_THREADS
            && self.has_memory_for(shape, value_bytes)
            && self.has_space_for(shape, value_bytes)
    }

    /// The `memory_bytes` of each of so many stores.
    pub(super) fn changes_bytes(&self, stores: usize) -> u64 {
        let (least, most) = STORE_CHANGES_BYTES;
        (self.memory_bytes / CHANGES_DIVISOR / stores as u64).clamp(least, most)
    }

    fn memory_for(&self, shape: Shape, value_bytes: u64) -> u64 {
        let stores = shape.stores as u64 * (self.changes_bytes(shape.stores) + STORE_MEMORY_BYTES);
        let threads =
            shape.threads() as u64 * (THREAD_MEMORY_BYTES + VALUE_COPIES * commit_bytes(shape, value_bytes));
        PROGRAM_MEMORY_BYTES + stores + threads
    }

    fn has_memory_for(&self, shape: Shape, value_bytes: u64) -> bool {
        self.memory_for(shape, value_bytes) <= self.memory_bytes / 4
    }

    fn has_space_for(&self, shape: Shape, value_bytes: u64) -> bool {
        min_space_for(shape, value_bytes) <= self.space_bytes
    }

    /// A share of the run's time.
    pub(super) fn share(&self, share: f64) -> Duration {
        self.time.mul_f64(share)
    }

    pub(super) fn announcement(&self) -> String {
        format!(
            "This takes about {}. It writes at most {}, and less on a drive that is slower than {}/s. Its files take at \
             most {} at one time.",
            seconds(self.time.as_secs_f64()),
            bytes(self.write_bytes),
            bytes((self.write_bytes as f64 / self.time.as_secs_f64()) as u64),
            bytes(self.space_bytes),
        )
    }
}

/// Each thread must be able to put a few values.
fn min_space_for(shape: Shape, value_bytes: u64) -> u64 {
    shape.stores as u64 * MIN_STORE_SPACE_BYTES
        + shape.threads() as u64 * commit_bytes(shape, value_bytes) * 8
}

pub(super) fn record_bytes(value_bytes: u64) -> u64 {
    KEY_BYTES as u64 + value_bytes + RECORD_OVERHEAD_BYTES
}

fn commit_bytes(shape: Shape, value_bytes: u64) -> u64 {
    shape.batch as u64 * record_bytes(value_bytes)
}

#[cfg(test)]
pub(super) mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        arguments: Arguments,
    }

    pub(in crate::ssd) fn plan(flags: &str, memory_bytes: u64) -> Result<Plan> {
        let command = Command::parse_from(["ssd", "dir"].into_iter().chain(flags.split_whitespace()));
        Plan::new(
            &command.arguments,
            Resources { memory_bytes, cpus: 4, free_bytes: 100 << 30, writable_bytes: u64::MAX },
        )
    }

    #[test]
    fn rejects_counts_that_exceed_a_quarter_of_the_memory_or_the_space() {
        for (flags, mebibytes, expected) in [
            ("--stores 64", 1024, "--stores 64 would need"),
            ("--threads 1024", 1024, "--threads 1024 would need"),
            ("--stores 8 --threads 1024", 1 << 20, "--stores times --threads"),
            ("--stores 2 --space 64MiB", 1024, "a larger --space"),
            ("--batch 1000", 1 << 20, "--batch 1000 would write"),
            ("", 32, "raise the memory limit"),
        ] {
            let error = plan(flags, mebibytes << 20).unwrap_err().to_string();
            assert!(error.contains(expected), "{flags}: {error}");
        }
    }

    #[test]
    fn tries_threads_and_batches_within_the_flags_and_the_memory() {
        let shapes = |flags, mebibytes: u64| {
            let shapes = plan(flags, mebibytes << 20).unwrap().shapes(4000, 64 << 10);
            Vec::from_iter(
                shapes.iter().map(|it| format!("{}x{}x{}", it.stores, it.threads_per_store, it.batch)),
            )
        };
        assert_eq!(shapes("", 1 << 16), ["4x1x1", "4x8x1", "4x64x1", "4x2x16", "4x8x16"]);
        assert_eq!(shapes("--batch 5 --stores 1", 1 << 16), ["1x1x5", "1x8x5", "1x64x5", "1x2x5"]);
        assert_eq!(shapes("--threads 3", 1 << 16), ["4x3x1"]);
        assert_eq!(shapes("--threads 3 --write 1GiB", 1 << 16), ["2x3x1"]);
        assert_eq!(shapes("", 128), ["2x1x1", "2x8x1", "2x16x1", "2x2x16", "2x4x16"]);
    }

    #[test]
    fn the_stores_share_the_memory_for_changes() {
        let plan = plan("", 4 << 30).unwrap();
        assert_eq!([1, 16].map(|stores| plan.changes_bytes(stores) >> 20), [256, 16]);
        assert_eq!((plan.space_bytes, plan.write_bytes), (16 << 30, 360 << 30));
    }
}
