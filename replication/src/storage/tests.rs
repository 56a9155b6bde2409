//! The log stage on real files.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use entries::{Entry, EntryKind, HardState};
use harness::fake_disk::{Hooked, Operation};

use super::*;

fn small_segments() -> wal::Options {
    wal::Options {
        segment_bytes: 8192,
        upkeep: wal::Maintenance::Inline,
        fill: wal::Fill::Allocate,
        ..wal::Options::default()
    }
}

fn put(storage: &mut Storage, bytes: usize) -> Result<(), Error> {
    let index = storage.wal().last_index() + 1;
    let entries = vec![Entry { index, term: 1, kind: EntryKind::Proposal, data: vec![7; bytes].into() }];
    storage.push(index, Persist { entries, hard_state: None, can_wait: false });
    let flushed = storage.flush();
    // As if the entry had been rejected in time.
    storage.batches = Batches::default();
    storage.no_space = None;
    flushed
}

fn tick(storage: &mut Storage) {
    storage.tick();
    storage.flush().unwrap();
}

fn restart(storage: &mut Storage) -> bool {
    storage.restart(None);
    storage.flush().unwrap();
    storage.take_restarted()
}

#[test]
fn an_idle_log_releases_its_extra_spare_segments() {
    let dir = tempfile::tempdir().unwrap();
    let options = small_segments();
    let io = Arc::new(wal::OsIo::new());
    let kept = options.spares;
    let metadata = wal::Metadata::default();
    let start = wal::Position::default();
    let wal = wal::Wal::create(dir.path(), io, metadata, start, options).unwrap();
    let mut storage = Storage::new(wal, 4096);
    for _ in 0..40 {
        put(&mut storage, 3000).unwrap();
    }
    let last = storage.wal().last_index();
    storage.release_before(last).unwrap();
    let spares = || {
        let names = std::fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().ends_with(".spare")).count()
    };
    // The first tick sees the writes, and the second seals the log.
    (0..IDLE_TICKS).for_each(|_| tick(&mut storage));
    assert!(spares() > kept, "{} spares", spares());
    assert!(storage.needs_tick());
    tick(&mut storage);
    assert_eq!(spares(), kept);
    assert!(!storage.needs_tick());
    put(&mut storage, 1).unwrap();
    assert!(storage.needs_tick());
}

/// Neither a failed seal nor a failed restart may stop the member. Both are retried.
#[test]
fn seal_and_restart_tolerate_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let full = Arc::new(AtomicBool::new(false));
    let is_full = Arc::clone(&full);
    let disk = Arc::new(Hooked::new(move |operation| match operation {
        Operation::Open(wal::Access::Create) if is_full.load(Ordering::Relaxed) => {
            Err(std::io::ErrorKind::StorageFull.into())
        }
        _ => Ok(()),
    }));
    let options = small_segments();
    let metadata = wal::Metadata::default();
    let start = wal::Position::default();
    let open = || wal::Wal::open(dir.path(), disk.clone(), options.clone()).unwrap();
    drop(wal::Wal::create(dir.path(), disk.clone(), metadata, start, options.clone()).unwrap());
    let mut storage = Storage::new(open().0, 4096);
    full.store(true, Ordering::Relaxed);
    // Fill the preallocated segment to its last byte.
    for bytes in [3000, 1000, 300, 100, 10, 1] {
        while put(&mut storage, bytes).is_ok() {}
    }
    let hard_state = HardState { term: 3, vote: 1, commit: 2 };
    let waits = Persist { entries: Vec::new(), hard_state: Some(hard_state), can_wait: true };
    storage.push(1, waits);
    for _ in 0..3 {
        tick(&mut storage);
        assert!(storage.needs_seal && !restart(&mut storage));
    }
    full.store(false, Ordering::Relaxed);
    assert!(restart(&mut storage));
    let last = storage.wal().last_index();
    drop(storage);
    let (wal, recovered) = open();
    assert_eq!((wal.last_index(), recovered.hard_state), (last, Some(hard_state)));
}
