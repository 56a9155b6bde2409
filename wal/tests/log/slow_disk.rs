//! New segments on a disk with a write cache, where a write returns at once and a sync flushes all earlier ones.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::fake_disk::{Disk, Hooked, Op, Outcome};
use wal::{Fill, Io, Options, Position, Wal};

use crate::support::{append, dir, entry, metadata, open, options};

const MIB: u64 = 1 << 20;
const SEGMENT: u64 = 8 * MIB;
const SYNC_LATENCY: Duration = Duration::from_millis(2);

// Maintenance is inline, so the test's thread runs every operation. Only flushes advance its clock.
thread_local! {
    static NOW: Cell<Instant> = Cell::new(Instant::now());
    /// For the first two files.
    static COSTS: Cell<[Cost; 2]> = Cell::default();
}

#[derive(Clone, Copy, Debug, Default)]
struct Cost {
    zeros: u64,
    time: Duration,
    /// An append may have to wait this long.
    longest_flush: Duration,
}

/// `rate` is in bytes a second.
fn disk_with_cache(rate: u64) -> Disk {
    let disk = Disk::default();
    let mut files = Vec::new();
    let mut cached = 0;
    disk.set_hook(move |op| {
        let (Op::Write { file, .. } | Op::Sync { file }) = op else { return None };
        if !files.contains(file) {
            files.push(*file);
        }
        let mut costs = COSTS.get();
        let cost = costs.get_mut(files.iter().position(|known| known == file)?)?;
        if let Op::Write { bytes, .. } = op {
            cached += bytes.len() as u64;
            cost.zeros += bytes.len() as u64;
        } else {
            let time = SYNC_LATENCY + Duration::from_secs_f64(cached as f64 / rate as f64);
            cached = 0;
            NOW.set(NOW.get() + time);
            cost.time += time;
            cost.longest_flush = cost.longest_flush.max(time);
        }
        COSTS.set(costs);
        None
    });
    disk
}

fn filling_options() -> Options {
    // With this pace the log does not sleep.
    Options { fill: Fill::Zeros { pace: u64::MAX }, clock: || NOW.get(), ..options(SEGMENT) }
}

/// Returns the costs of the first segment, which the caller waits for, and of the second.
fn create(io: impl Io) -> (Wal, [Cost; 2]) {
    let wal = Wal::create(dir(), Arc::new(io), metadata(), Position::default(), filling_options()).unwrap();
    (wal, COSTS.take())
}

#[test]
fn the_cache_holds_only_the_zeros_that_it_can_flush_quickly() {
    for rate in [MIB, 4 * MIB, 20 * MIB, 500 * MIB] {
        let (_wal, [_, next]) = create(disk_with_cache(rate));
        assert_eq!(next.zeros, SEGMENT, "{rate}");
        assert!(next.longest_flush < Duration::from_millis(35), "{rate}: {next:?}");
    }
}

#[test]
fn creating_a_log_takes_about_a_second_and_its_unfilled_part_works() {
    let disk = disk_with_cache(MIB);
    let (mut wal, [first, _]) = create(disk.clone());
    assert!(first.time < Duration::from_millis(1300), "{first:?}");
    let entries = [entry(1, 1, first.zeros as usize), entry(2, 1, 100_000)];
    append(&mut wal, &entries).unwrap();
    drop(wal);
    assert_eq!(open(&disk, &filling_options()).unwrap().1.entries, entries);
}

#[test]
fn a_fast_disk_gets_all_zeros_of_the_first_segment_with_few_syncs() {
    let (_wal, [first, _]) = create(disk_with_cache(100 * MIB));
    assert_eq!(first.zeros, SEGMENT);
    assert!(first.time < Duration::from_millis(80) + 12 * SYNC_LATENCY, "{first:?}");
}

#[test]
fn a_measurement_gets_all_zeros_of_the_first_segment_and_a_paced_second_one() {
    let io = Arc::new(disk_with_cache(MIB));
    let all_zeros = Fill::Zeros { pace: 0 };
    Wal::create_with_first_fill(dir(), io, metadata(), Position::default(), filling_options(), all_zeros)
        .unwrap();
    let [first, next] = COSTS.take();
    assert_eq!(first.zeros, SEGMENT);
    assert!(next.longest_flush < Duration::from_millis(35), "{next:?}");
}

#[test]
fn a_slow_disk_gets_all_zeros_if_only_they_reserve_the_space() {
    let mut io = Hooked::around(disk_with_cache(MIB), |_, _| Ok(Outcome::Proceed));
    io.sparse_allocation = true;
    let (_wal, [first, _]) = create(io);
    assert_eq!(first.zeros, SEGMENT);
}
