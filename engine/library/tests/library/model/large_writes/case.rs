//! What a seed draws, and the checks after each write.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use graven::{Error, LeaseId, Options, Retention, Store};
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::contents::{Contents, NUMBERS};
use super::machine::{SmallDisk, with_peak_growth};
use super::writes::{Shape, Write, range_of};
use crate::model::TTL;

const MIB: usize = 1 << 20;
const WRITES: usize = 10;
/// Until the disk is filled, a smaller store gets more keys, so that it has something to delete.
const MIN_STORED_BYTES: usize = 2 * MIB;
/// The buffers of the log and of checkpoints, the stacks of threads, and what the allocator wastes.
const FIXED_MEMORY_BYTES: usize = 8 * MIB;
/// A request is in the test, the batch, the entry, the log's buffer and the history.
const REQUEST_COPIES: usize = 6;
/// The deletion after each write takes only a few keys, so that later writes still find a large store.
const PROBED_KEYS: usize = 40;

/// The error has the failed checks.
type Checked = Result<(), Vec<String>>;

#[derive(Debug)]
struct Limits {
    memory_bytes: usize,
    disk_bytes: usize,
    key_bytes: usize,
    retention: Retention,
    /// Another file fills the disk before the write with this number, if there is one, and leaves this much.
    filled_before: usize,
    left_bytes: usize,
}

struct Case {
    rng: ChaCha8Rng,
    limits: Limits,
    disk: SmallDisk,
    store: Store,
    contents: Contents,
    lease: LeaseId,
    /// The most memory that the changes have taken at a step of maintenance.
    peak_changed_bytes: Arc<AtomicUsize>,
}

/// Ends with the first write that fails a check.
#[expect(clippy::print_stdout, reason = "a failed test shows its limits")]
pub(super) fn run(seed: u64, dir: &Path) -> Checked {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let limits = Limits {
        // With the highest limit, the log takes writes that exceed the reserve.
        memory_bytes: *[4, 4, 64, 8].choose(&mut rng).unwrap() * MIB,
        disk_bytes: rng.random_range(32..160) * MIB,
        key_bytes: *[16, 200, 1000, 1000, 3000].choose(&mut rng).unwrap(),
        retention: *[Retention::All, Retention::Bytes(256 << 20), Retention::None].choose(&mut rng).unwrap(),
        filled_before: rng.random_range(0..=WRITES),
        left_bytes: *[0, 0, 1, 4, 12].choose(&mut rng).unwrap() * MIB,
    };
    println!("{limits:?}");

    let mut case = Case::open(rng, limits, seed % 4 == 1, dir);
    (0..WRITES).try_for_each(|number| case.step(number))?;
    case.free_all_space().map_err(|reason| vec![format!("space: {reason}")])
}

impl Case {
    fn open(rng: ChaCha8Rng, limits: Limits, puts_blindly: bool, dir: &Path) -> Case {
        let disk = SmallDisk::mount(dir, limits.disk_bytes);
        let peak_changed_bytes = Arc::<AtomicUsize>::default();
        let peak = Arc::clone(&peak_changed_bytes);
        let options = Options::new().memory_bytes(limits.memory_bytes).retention(limits.retention);
        let options = options.member_options(|member| {
            member.forces_blind_puts = puts_blindly;
            member.observer =
                Some(Arc::new(move |step| _ = peak.fetch_max(step.changed_bytes, Ordering::Relaxed)));
        });
        let store = options.open(dir.join("store")).unwrap();
        let lease = store.grant_lease(TTL).unwrap();
        let contents = Contents::new(limits.key_bytes);
        Case { rng, limits, disk, store, contents, lease, peak_changed_bytes }
    }

    #[expect(clippy::print_stdout, reason = "a failed test shows its steps")]
    fn step(&mut self, number: usize) -> Checked {
        if number <= self.limits.filled_before && self.contents.bytes() < MIN_STORED_BYTES {
            let bytes = self.rng.random_range(2 * MIN_STORED_BYTES..self.limits.disk_bytes / 6);
            self.write(Shape::ManyKeys, bytes)?;
        }
        if number == self.limits.filled_before {
            if self.rng.random() {
                // The file then has no free pages but its reserve.
                println!("a defragmentation: {:?}", self.store.defragment());
            }
            println!("another file fills the disk");
            self.disk.fill(self.limits.left_bytes);
        }

        let shape = *Shape::ALL.choose(&mut self.rng).unwrap();
        let limits = [self.limits.memory_bytes, self.limits.disk_bytes, self.disk.free_bytes().max(MIB)];
        let limit = *limits.choose(&mut self.rng).unwrap();
        let factor = 10_f64.powf(self.rng.random_range(-2.0..1.0));
        // No write gets further than the whole disk.
        let bytes = ((limit as f64 * factor) as usize).min(2 * self.limits.disk_bytes);
        self.write(shape, bytes)
    }

    #[expect(clippy::print_stdout, reason = "a failed test shows its writes")]
    fn write(&mut self, shape: Shape, bytes: usize) -> Checked {
        let write = Write::random(&mut self.rng, &self.contents, shape, bytes, self.lease);
        let revision = self.store.revision().unwrap();
        self.peak_changed_bytes.store(0, Ordering::Relaxed);
        let (result, grown_bytes) = with_peak_growth(|| write.run(&self.store, &self.contents));
        let changed_bytes = self.peak_changed_bytes.load(Ordering::Relaxed);
        println!(
            "{shape:?} of {bytes} bytes, with {} puts, {} ranges and {} deleted keys among {}: {result:?}; {} KiB of \
             changes, {} KiB more memory",
            write.puts.len(),
            write.ranges.len(),
            write.deleted_keys.len(),
            self.contents.puts.len(),
            changed_bytes >> 10,
            grown_bytes >> 10,
        );

        match result {
            Ok(()) => write.apply_to(&mut self.contents),
            Err(Error::NoSpace { .. }) if shape == Shape::Loader => self.keep_loaded_puts(&write, revision),
            Err(Error::NoSpace { .. } | Error::Rejected { .. }) => {}
            Err(Error::LeaseNotFound) if !self.has_lease() => {}
            Err(error) => panic!("{error}"),
        }
        // A full disk may refuse the next lease.
        if !self.has_lease()
            && let Ok(lease) = self.store.grant_lease(TTL)
        {
            self.lease = lease;
        }

        let checks = [
            ("contents", self.contents.compare(&self.store)),
            ("memory", self.check_memory(&write, changed_bytes, grown_bytes)),
            ("space", self.free_some_space()),
        ];
        let failed =
            checks.into_iter().filter_map(|(check, result)| Some(format!("{check}: {}", result.err()?)));
        let failed: Vec<_> = failed.collect();
        if failed.is_empty() { Ok(()) } else { Err(failed) }
    }

    fn has_lease(&self) -> bool {
        self.store.leases().unwrap().contains(&self.lease)
    }

    /// A load that fails has written its puts up to some point.
    fn keep_loaded_puts(&mut self, write: &Write, revision_before: i64) {
        let view = self.store.view().unwrap();
        let loaded = write.puts.partition_point(|put| {
            let entry = view.entry(self.contents.key(put.number)).unwrap();
            entry.is_some_and(|entry| entry.mod_revision > revision_before)
        });
        self.contents.insert(&write.puts[..loaded]);
    }

    fn check_memory(&self, write: &Write, changed_bytes: usize, grown_bytes: usize) -> Result<(), String> {
        let limit = self.limits.memory_bytes;
        // A write that has begun below the limit may take another quarter of it. And a step of the sweep may add its
        // run: a partition has a 64th of the data, and its deltas can double that.
        let run_bytes = self.store.database_bytes().unwrap() as usize / 32;
        if changed_bytes > limit + limit / 4 + run_bytes {
            return Err(format!("the changes have taken {changed_bytes} bytes"));
        }
        let allowed_bytes =
            2 * limit + FIXED_MEMORY_BYTES + REQUEST_COPIES * write.request_bytes(&self.contents);
        if grown_bytes > allowed_bytes {
            return Err(format!("the process has grown by {grown_bytes} bytes, more than {allowed_bytes}"));
        }
        Ok(())
    }

    fn free_some_space(&mut self) -> Result<(), String> {
        let keys = PROBED_KEYS.min(self.contents.puts.len() / 8);
        let numbers = range_of(&mut self.rng, &self.contents, keys);
        self.delete_and_compact(&numbers)?;
        let member = self.store.member();
        let freed = member.wait_for_compaction().and_then(|()| member.checkpoint());
        freed.map_err(|error| format!("no checkpoint frees the deleted keys: {error}"))
    }

    /// The steps of the manual.
    fn free_all_space(&mut self) -> Result<(), String> {
        self.delete_and_compact(&(0..NUMBERS))?;
        self.store.defragment().map_err(|error| format!("defragment: {error}"))?;
        harness::test_support::poll(|| self.store.put("small", "value").ok()).ok_or("no put succeeds")?;
        Ok(())
    }

    fn delete_and_compact(&mut self, numbers: &Range<u32>) -> Result<(), String> {
        loop {
            let cleared = self.store.clear_range(self.contents.range(numbers));
            let revision = self.store.revision().unwrap();
            let has_history = self.store.oldest_revision().unwrap() < revision;
            self.store.compact(revision).map_err(|error| format!("compact, after {cleared:?}: {error}"))?;
            match cleared {
                Ok(_) => break,
                Err(Error::Rejected { .. }) if has_history => {}
                Err(error) => return Err(format!("clear_range: {error}")),
            }
        }
        self.contents.delete(numbers);
        Ok(())
    }
}
