//! Loads of small puts in random order, which the loader sorts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use graven::{Error, Loader, Options, Store};
use harness::fake_disk::{Disk, Fault, Image, Op};
use harness::test_size::sized;
use harness::test_support::{memory_dir, poll};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::setup::{new_store, small};
use crate::workload;

const PUT_BYTES: usize = 24;
/// A load of 34 MiB may write 1 GB.
const MAX_AMPLIFICATION: usize = 28;

/// Like `memory_bytes` of 1 MiB, which is below its minimum. A batch has about 60 puts, and a sorted one about 7,000.
fn with_little_memory(options: Options) -> Options {
    options.member_options(|member| {
        member.checkpoints.dirty_bytes = 128 << 10;
        member.max_changed_bytes = Some(512 << 10);
    })
}

fn options_on(disk: &Disk) -> Options {
    with_little_memory(workload::options_on(disk))
}

/// Every tenth put overwrites a recent key.
fn key(number: u64) -> String {
    let first_put = if number % 10 == 9 { number - 5 } else { number };
    format!("{:016x}", first_put.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn put(loader: &mut Loader, number: u64) -> graven::Result<()> {
    loader.put(key(number), number.to_be_bytes())
}

fn load(store: &Store, puts: u64) -> graven::Result<()> {
    let mut loader = store.loader();
    (0..puts).try_for_each(|number| put(&mut loader, number))?;
    loader.finish().map(drop)
}

/// Asserts that the store has exactly the puts up to some point, and returns their number.
fn stored_puts(store: &Store) -> u64 {
    let mut found = BTreeMap::new();
    for entry in store.range(..).unwrap() {
        let entry = entry.unwrap();
        let number = u64::from_be_bytes(entry.value.try_into().unwrap());
        found.insert(String::from_utf8(entry.key).unwrap(), number);
    }
    let puts = found.values().max().map_or(0, |last| last + 1);
    let mut expected = BTreeMap::new();
    for number in 0..puts {
        expected.insert(key(number), number);
    }
    assert!(found == expected, "the {} keys are not those of the first {puts} puts", found.len());
    puts
}

/// The bytes that a new store writes to the log and the database, until it is closed.
fn written_bytes(fill: impl FnOnce(&Store)) -> usize {
    let disk = Disk::new(Image::default());
    let written = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&written);
    disk.set_hook(move |op| {
        if let Op::Write { bytes, .. } | Op::WriteDurable { bytes, .. } = op {
            counter.fetch_add(bytes.len(), Ordering::Relaxed);
        }
        None
    });
    let dir = memory_dir();
    let store = options_on(&disk).open(&dir).unwrap();
    fill(&store);
    store.close().unwrap();
    written.load(Ordering::Relaxed)
}

#[test]
fn a_load_in_random_order_does_not_write_a_leaf_for_each_put() {
    const PUTS: u64 = 30_000;
    let bytes = written_bytes(|store| {
        load(store, PUTS).unwrap();
        assert_eq!(stored_puts(store), PUTS);
    });
    assert!(bytes <= MAX_AMPLIFICATION * PUT_BYTES * PUTS as usize, "{bytes} bytes are written");
}

#[test]
fn a_watcher_sees_each_sorted_batch_and_a_dropped_loader_writes_the_rest() {
    let (_dir, store) = new_store(&with_little_memory(small()));
    let mut watcher = store.watch(..).unwrap();
    let mut loader = store.loader();
    (0..12_000).for_each(|number| put(&mut loader, number).unwrap());
    drop(loader);
    assert_eq!(stored_puts(&store), 12_000);

    let mut copy = BTreeMap::new();
    while let Some(events) = watcher.try_recv().unwrap() {
        copy.extend(events.iter().map(|event| (event.key().to_vec(), event.value().unwrap().to_vec())));
    }
    let stored = store.range(..).unwrap().map(Result::unwrap).map(|entry| (entry.key, entry.value));
    assert!(stored.eq(copy));
}

/// Other writes wait only for a short batch then.
#[test]
fn a_load_in_order_is_not_collected() {
    let (_dir, store) = new_store(&with_little_memory(small()));
    let ascending: Vec<u32> = (0..4000).collect();
    let descending: Vec<u32> = (0..4000).rev().collect();
    for numbers in [ascending, descending] {
        let before = store.revision().unwrap();
        let mut loader = store.loader();
        numbers.iter().for_each(|number| loader.put(number.to_be_bytes(), "").unwrap());
        assert!(loader.finish().unwrap() - before > 4000 / 64);
    }
}

#[test]
fn a_load_continues_after_a_full_disk() {
    const PUTS: u64 = 24_000;
    let disk = Disk::new(Image::default());
    let dir = memory_dir();
    let store = options_on(&disk).open(&dir).unwrap();
    let mut loader = store.loader();
    (0..4000).for_each(|number| put(&mut loader, number).unwrap());

    disk.configure(|behavior| behavior.full = true);
    let mut results = (4000..PUTS).map(|number| (number, put(&mut loader, number)));
    let (rejected, result) = results.find(|(_, result)| result.is_err()).unwrap();
    assert!(matches!(result, Err(Error::NoSpace { .. })), "{result:?}");
    assert!(stored_puts(&store) < rejected);

    disk.configure(|behavior| behavior.full = false);
    poll(|| loader.flush().ok()).expect("writes succeed again");
    assert_eq!(stored_puts(&store), rejected);
    (rejected..PUTS).for_each(|number| put(&mut loader, number).unwrap());
    loader.finish().unwrap();
    assert_eq!(stored_puts(&store), PUTS);
}

#[test]
fn an_error_and_a_power_cut_leave_the_first_puts() {
    const SORTED_PUTS: std::ops::Range<u64> = 3000..6000;
    let base = Disk::new(Image::default());
    let dir = memory_dir();
    load(&options_on(&base).open(&dir).unwrap(), SORTED_PUTS.start).unwrap();

    // Returns the number of the disk's operations for the sorted batch.
    let run = |failed_operation: Option<u64>| {
        let disk = base.fork();
        let store = options_on(&disk).open(&dir).unwrap();
        let mut loader = store.loader();
        SORTED_PUTS.for_each(|number| put(&mut loader, number).unwrap());
        let before = disk.operations();
        if let Some(number) = failed_operation {
            disk.stop_at(before + number, Fault::Torn);
        }
        let is_acknowledged = loader.finish().is_ok();
        let operations = disk.operations() - before;
        let cut = disk.power_cut(failed_operation.unwrap_or(0));
        drop(store);

        let puts = stored_puts(&options_on(&cut).open(&dir).unwrap());
        assert!(puts == SORTED_PUTS.end || (puts == SORTED_PUTS.start && !is_acknowledged), "{puts} puts");
        operations
    };
    let operations = run(None);
    for seed in harness::test_size::seeds(0..sized(4, 40)) {
        println!("seed {seed}");
        run(Some(ChaCha8Rng::seed_from_u64(seed).random_range(0..operations)));
    }
}

mod long {
    use super::*;

    /// Shows that a loader that does not sort exceeds `MAX_AMPLIFICATION` at this size.
    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_load_in_unsorted_batches_writes_far_more() {
        const PUTS: u64 = 30_000;
        let bytes = written_bytes(|store| {
            let mut loader = store.loader();
            for number in 0..PUTS {
                put(&mut loader, number).unwrap();
                if number % 60 == 0 {
                    loader.flush().unwrap();
                }
            }
        });
        assert!(bytes > 2 * MAX_AMPLIFICATION * PUT_BYTES * PUTS as usize, "{bytes} bytes are written");
    }
}
