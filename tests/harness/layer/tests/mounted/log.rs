//! The write-ahead log on a mount.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use layer::{Cut, Layer, Options};
use wal::{Batch, Entry, Metadata, Method, OsIo, Position, Wal, WriteDepth};

/// A clock that runs 1,000 times slower, so that the probe's time budget also suffices on a busy machine.
fn slow_clock() -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + START.elapsed() / 1000
}

fn options(method: Method) -> wal::Options {
    wal::Options { segment_bytes: 1 << 20, method, ..wal::Options::default() }
}

/// Durable writes return at once and flush nothing. Acknowledged entries survive a power cut with every requested
/// method, and the probe picks a method that flushes.
#[test]
fn acknowledged_entries_survive_a_power_cut() {
    for requested in
        [None, Some(Method::Ring), Some(Method::DirectDsync), Some(Method::Dsync), Some(Method::Auto)]
    {
        let (backing, mountpoint) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut settings = Options { volatile: Some(64 << 20), ..Options::default() };
        settings.set("durable-writes", "no").unwrap();
        // Only a method that flushes is slow.
        settings.set("sync-latency", "2ms").unwrap();
        let layer = Layer::mount(backing.path(), mountpoint.path(), &settings).unwrap();
        let dir: &Path = layer.path();
        let io = Arc::new(OsIo::new());
        let method = requested.unwrap_or_else(|| {
            let picked = wal::probe(dir, &*io, slow_clock).picked;
            assert_eq!(picked, Method::Fdatasync);
            picked
        });
        let mut wal =
            Wal::create(dir, io, Metadata::default(), Position::default(), options(method)).unwrap();
        let entries: Vec<Entry> =
            (1..=20).map(|index| Entry { index, term: 1, kind: 0, data: vec![7; 3000].into() }).collect();
        for entry in entries.chunks(1) {
            let batch = Batch { entries: entry, hard_state: None };
            // Alternates synchronous and asynchronous appends.
            if entry[0].index % 2 == 0 {
                wal.append(&batch).unwrap();
            } else {
                wal.begin(&batch).unwrap();
                wal.finish().unwrap();
            }
        }
        let chosen = wal.stats().chosen;
        assert_eq!(chosen.method, Method::Fdatasync, "{requested:?}");
        assert!(requested.is_none() || chosen.refused.is_some(), "the fallback has a reason: {chosen:?}");
        layer.cut(Cut::Lost, 1).unwrap();
        drop(wal);
        let (_, recovered) = Wal::open(backing.path(), Arc::new(OsIo::new()), options(Method::Auto)).unwrap();
        assert!(recovered.entries == entries, "{requested:?}: {} of them", recovered.entries.len());
    }
}

/// The kernel would run the syncs of one inode one at a time.
#[test]
fn writes_in_flight_use_separate_inodes_of_one_file() {
    let mount = crate::mount(&[("volatile", "64MiB")]);
    let (dir, io) = (mount.layer.path(), Arc::new(OsIo::new()));
    let mut wal =
        Wal::create(dir, io.clone(), Metadata::default(), Position::default(), options(Method::Auto))
            .unwrap();
    wal.set_write_depth(WriteDepth::Fixed(4));
    let entries: Vec<Entry> =
        (1..=4).map(|index| Entry { index, term: 1, kind: 0, data: vec![7; 300].into() }).collect();
    let (mut writes, mut inodes) = (Vec::new(), std::collections::BTreeSet::new());
    for entry in entries.chunks(1) {
        writes.push(wal.prepare(&Batch { entries: entry, hard_state: None }).unwrap().unwrap());
        inodes.insert(std::fs::metadata(mount.path("0000000000000001.wal")).unwrap().ino());
    }
    assert_eq!(inodes.len(), 4);
    let durable: Vec<usize> = writes.into_iter().rev().map(|write| wal.complete(write).unwrap()).collect();
    assert_eq!(durable, [0, 0, 0, 4]);
    mount.layer.cut(Cut::Lost, 1).unwrap();
    drop(wal);
    assert_eq!(Wal::open(mount.backing.path(), io, options(Method::Auto)).unwrap().1.entries, entries);
}
