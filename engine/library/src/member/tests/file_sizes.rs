//! The files follow the data, and neither a nearly full disk nor the read-back makes writes wait for long.

use std::io;
use std::sync::Condvar;

use harness::fake_disk::FailingFile;
use harness::test_size::sized;
use harness::test_support::memory_dir;

use super::*;
use crate::{Options, Store};

fn bytes_of(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| bytes_of(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

/// Overwrites `keys` values of 10,000 bytes, and returns the largest size of the open store and that of the closed one.
fn overwrite(keys: u64, writes: u64, next_key: impl Fn(u64) -> u64) -> (u64, u64) {
    let dir = memory_dir();
    let large_memory = |settings: &mut Settings| settings.read_memory = Arc::new(|| 64 << 30);
    let store = Options::new().member_options(large_memory).open(&dir).unwrap();
    let value = incompressible(10_000);
    let mut peak = 0;
    for first in (0..writes).step_by(20) {
        let mut batch = Batch::new();
        (first..first + 20).for_each(|number| _ = batch.put((next_key(number) % keys).to_string(), &value));
        store.write(&batch).unwrap();
        peak = peak.max(bytes_of(dir.path()));
    }
    let database = store.member().sizes();
    store.close().unwrap();
    let closed = bytes_of(dir.path());
    println!("{keys} keys: up to {peak} bytes, {closed} when closed; {database:?}");
    (peak, closed)
}

fn scattered(number: u64) -> u64 {
    let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 31).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32
}

mod long {
    use super::*;

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_cache_of_10_mb_takes_100_mb_open_and_30_mb_closed() {
        for next_key in [|number| number, scattered] {
            let (open, closed) = overwrite(1000, sized(30_000, 200_000), next_key);
            assert!(open <= 100_000_000 && closed <= 30_000_000, "{open} open, {closed} closed");
        }
    }

    #[test]
    #[ignore = "long: run by .ci/run long"]
    fn a_store_under_overwrites_takes_three_times_its_data_and_80_mb() {
        let (open, _) = overwrite(10_000, 120_000, scattered);
        assert!(open <= 3 * 100_000_000 + 80_000_000, "{open}");
    }
}

/// A growth of the file borrows the freelist, without which the gaps for a large value are unknown.
#[test]
fn a_background_write_on_a_nearly_full_disk_causes_no_checkpoint() {
    let dir = memory_dir();
    let file = Arc::new(FailingFile::open(&dir.path().join("db")));
    file.max_bytes.store(200 << 20, Ordering::SeqCst);
    let mut settings = Settings { database: Some(file), limits_files: false, ..options() };
    let _stands_still = manual_clock(&mut settings);
    let member = try_open(&dir.path().join("store"), settings).unwrap();
    let value = incompressible(70_000);
    (0..200).for_each(|key| _ = put(&member, &key.to_string(), &value).unwrap());
    let queue = member.proposals.queue().unwrap();
    assert_eq!(queue.with_committer(|committer| Ok(committer.store().durable_applied().index)), Ok(0));
}

/// A buffered file. While `wanted` is above 0, each read of data waits until that many have been in flight together.
struct MeetingReads {
    file: engine::OsFile,
    wanted: AtomicU64,
    /// The reads in flight, and the most so far.
    reads: Mutex<(u64, u64)>,
    arrived: Condvar,
}

impl engine::File for MeetingReads {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn map(&self, reserve: u64) -> io::Result<engine::Map> {
        self.file.map(reserve)
    }

    fn writes_directly(&self) -> bool {
        false
    }

    fn read_device_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let is_meta_page = offset < 2 * 4096;
        if !is_meta_page {
            let mut reads = self.reads.lock().unwrap();
            *reads = (reads.0 + 1, reads.1.max(reads.0 + 1));
            self.arrived.notify_all();
            let is_alone = |reads: &mut (u64, u64)| reads.1 < self.wanted.load(Ordering::SeqCst);
            self.arrived.wait_timeout_while(reads, TIMEOUT, is_alone).unwrap().0.0 -= 1;
            self.wanted.store(0, Ordering::SeqCst);
        }
        self.file.read_device_at(offset, bytes)
    }
}

#[test]
fn scattered_pages_are_read_back_together() {
    const KEYS: usize = 4000;
    let dir = memory_dir();
    let file = Arc::new(MeetingReads {
        file: engine::OsFile::open(&dir.path().join("db")).unwrap().with_buffered_writes(),
        wanted: AtomicU64::new(0),
        reads: Mutex::default(),
        arrived: Condvar::new(),
    });
    let mut settings = Settings { database: Some(file.clone()), ..options() };
    let _stands_still = manual_clock(&mut settings);
    let store: Store =
        Options::new().member_options(|options| *options = settings).open(dir.path().join("store")).unwrap();
    let change = |first: usize, step: usize| {
        let mut batch = Batch::new();
        (first..KEYS).step_by(step).for_each(|key| _ = batch.put(format!("{key:05}{:>900}", ""), ""));
        store.write(&batch).unwrap();
    };
    // The second change leaves single free pages, which the third fills.
    for (first, step) in [(0, 1), (0, 30)] {
        change(first, step);
        store.member().checkpoint().unwrap();
    }
    change(15, 30);
    *file.reads.lock().unwrap() = (0, 0);
    file.wanted.store(4, Ordering::SeqCst);
    store.member().checkpoint().unwrap();
    assert!(file.reads.lock().unwrap().1 >= 4);
}
