//! Segments that grow with the load, and shrink again.

use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::fake_disk::{Disk, Fault, Hooked, Image, Op, Operation};
use wal::{Error, Maintenance, Options, Position, SMALL_SEGMENT_BYTES as SMALL, Wal};

use crate::support::{Model, append, contents, create, entry, metadata, open, options};

const LARGE: u64 = 2 << 20;

fn small(upkeep: Maintenance) -> Options {
    Options { upkeep, spares: 0, ..options(SMALL) }
}

fn lengths(disk: &Disk) -> Vec<u64> {
    contents(disk).values().map(|bytes| bytes.len() as u64).collect()
}

/// Appends `bytes` of data, and leaves `reserve` bytes of the log.
fn put(wal: &mut Wal, model: &mut Model, bytes: usize, reserve: u64) -> Result<(), Error> {
    wal.reserve((bytes + bytes / 32 + 512) as u64 + reserve)?;
    let entries = [entry(wal.last_index() + 1, 1, bytes)];
    append(wal, &entries).expect("the space is reserved");
    model.append(&entries, None);
    Ok(())
}

/// A log with 2 MiB of entries.
fn grown(disk: &Disk, upkeep: Maintenance) -> (Wal, Model) {
    let mut wal = create(disk, &small(upkeep)).unwrap();
    let mut model = Model::default();
    wal.grow_segments(LARGE);
    (0..256).for_each(|_| put(&mut wal, &mut model, 8 << 10, 0).unwrap());
    wal.await_idle().unwrap();
    (wal, model)
}

#[test]
fn segments_grow_to_their_limit_and_shrink_again() {
    for upkeep in [Maintenance::Inline, Maintenance::Thread] {
        let disk = Disk::default();
        let (mut wal, mut model) = grown(&disk, upkeep);
        assert_eq!(lengths(&disk), [SMALL, SMALL, 4 * SMALL, 16 * SMALL, LARGE, LARGE]);
        wal.shrink().unwrap();
        wal.await_idle().unwrap();
        assert_eq!(lengths(&disk), [SMALL, SMALL]);
        // A batch may exceed every segment.
        put(&mut wal, &mut model, 3 << 20, 0).unwrap();
        wal.shrink().unwrap();
        wal.close().unwrap();
        assert_eq!(lengths(&disk), [SMALL, SMALL]);
        let (wal, recovered) = open(&disk, &small(upkeep)).unwrap();
        assert_eq!((wal.last_index(), recovered.entries.len()), (257, 0));
    }
}

#[test]
fn shrinking_a_small_log_changes_no_file() {
    let disk = Disk::default();
    let mut wal = create(&disk, &small(Maintenance::Inline)).unwrap();
    wal.grow_segments(LARGE);
    put(&mut wal, &mut Model::default(), 100, 0).unwrap();
    wal.seal().unwrap();
    let operations = disk.operations();
    wal.shrink().unwrap();
    wal.close().unwrap();
    assert_eq!(disk.operations(), operations);
}

#[test]
fn a_grown_log_opens_with_any_segment_length() {
    for segment_bytes in [SMALL, LARGE, 2 * LARGE] {
        let disk = Disk::default();
        let (wal, mut model) = grown(&disk, Maintenance::Inline);
        drop(wal);
        let (mut wal, _) = open(&disk, &options(segment_bytes)).unwrap();
        (0..256).for_each(|_| put(&mut wal, &mut model, 8 << 10, 0).unwrap());
        drop(wal);
        model.check(&open(&disk, &options(segment_bytes)).unwrap().1, 0).unwrap();
    }
}

#[test]
fn a_log_with_long_segments_and_spares_shrinks() {
    let disk = Disk::default();
    let mut wal = create(&disk, &options(LARGE)).unwrap();
    (0..8).for_each(|_| put(&mut wal, &mut Model::default(), 1 << 20, 0).unwrap());
    wal.release_before(7).unwrap();
    wal.close().unwrap();
    let (mut wal, _) = open(&disk, &small(Maintenance::Thread)).unwrap();
    wal.grow_segments(LARGE);
    wal.shrink().unwrap();
    wal.close().unwrap();
    assert_eq!(lengths(&disk), [SMALL, SMALL]);
}

/// No file can grow or be created here, even after a removal.
#[test]
fn on_a_full_disk_the_reserve_is_left_and_released_segments_serve_again() {
    for shrinks_first in [false, true] {
        let disk = Disk::default();
        let (mut wal, mut model) = grown(&disk, Maintenance::Inline);
        if shrinks_first {
            wal.shrink().unwrap();
        }
        disk.configure(|disk| disk.full = true);
        for _ in 0..4 {
            let refused = loop {
                let reserve = wal.reserve_bytes();
                if let Err(error) = put(&mut wal, &mut model, 2000, reserve) {
                    break error;
                }
            };
            assert!(matches!(refused, Error::NoSegment { .. }), "{refused}");
            (0..100).for_each(|_| put(&mut wal, &mut model, 100, 4096).unwrap());
            // After a checkpoint.
            wal.release_before(wal.last_index() + 1).unwrap();
            wal.seal().unwrap();
            wal.await_segment().unwrap();
        }
        wal.shrink().unwrap();
        wal.close().unwrap();
        assert_eq!(lengths(&disk), [SMALL, SMALL]);
        model.check(&open(&disk, &small(Maintenance::Inline)).unwrap().1, u64::MAX).unwrap();
    }
}

#[test]
fn on_a_full_disk_a_released_segment_serves_even_if_no_spare_is_kept() {
    let disk = Disk::default();
    let mut wal = create(&disk, &small(Maintenance::Inline)).unwrap();
    let mut model = Model::default();
    wal.grow_segments(LARGE);
    disk.configure(|disk| disk.full = true);
    for _ in 0..4 {
        while put(&mut wal, &mut model, 2000, 4096).is_ok() {}
        wal.release_before(wal.last_index() + 1).unwrap();
        wal.trim_spares();
        wal.seal().unwrap();
        wal.await_segment().unwrap();
    }
}

#[test]
fn a_small_log_renames_its_next_segment_only_when_it_needs_it() {
    let options = small(Maintenance::Inline);
    let created = || {
        let disk = Disk::recording(Image::default());
        drop(create(&disk, &options).unwrap());
        disk
    };
    let fill = |disk: &Disk| {
        let mut wal = open(disk, &options).ok()?.0;
        let mut acknowledged = 0;
        for _ in 0..11 {
            let entries = [entry(wal.last_index() + 1, 1, 8 << 10)];
            if append(&mut wal, &entries).is_ok() {
                acknowledged = wal.last_index();
            }
        }
        Some(acknowledged)
    };
    let disk = created();
    let first = disk.operations();
    let journaled = disk.journal().len();
    let renames = || {
        let is_second = |op: &&Op| matches!(op, Op::Rename { to, .. } if to.ends_with("2.wal"));
        disk.journal()[journaled..].iter().filter(is_second).count()
    };
    let (mut wal, _) = open(&disk, &options).unwrap();
    wal.shrink().unwrap();
    wal.close().unwrap();
    assert_eq!(renames(), 0);
    assert_eq!((fill(&disk), renames()), (Some(11), 1));

    for number in first..disk.operations() {
        for fault in [Fault::Eio, Fault::Enospc, Fault::Emfile] {
            let disk = created();
            disk.fail_at(number, fault);
            let acknowledged = fill(&disk).unwrap_or(0);
            let (wal, _) = open(&Disk::new(disk.durable_image()), &options).unwrap();
            assert!(wal.last_index() >= acknowledged, "{fault:?} at operation {number}");
        }
    }
}

#[test]
fn opening_on_a_full_disk_keeps_the_next_segment() {
    // The next segment is longer than the tail, or as long.
    for entries in [20, 256] {
        let disk = Disk::default();
        let options = small(Maintenance::Inline);
        let mut wal = create(&disk, &options).unwrap();
        let mut model = Model::default();
        wal.grow_segments(LARGE);
        (0..entries).for_each(|_| put(&mut wal, &mut model, 8 << 10, 0).unwrap());
        drop(wal);
        disk.configure(|disk| disk.full = true);
        // The second opening finds one that is shorter than the tail.
        drop(open(&disk, &options).unwrap());
        let (mut wal, _) = open(&disk, &options).unwrap();
        wal.grow_segments(LARGE);
        while wal.stats().rotations == 0 {
            put(&mut wal, &mut model, 8 << 10, 0).unwrap();
        }
        drop(wal);
        model.check(&open(&disk, &options).unwrap().1, 0).unwrap();
    }
}

#[test]
fn the_maintenance_thread_exists_only_while_it_has_work() {
    struct ReportsExit(Sender<()>);
    impl Drop for ReportsExit {
        fn drop(&mut self) {
            let _ = self.0.send(());
        }
    }
    thread_local!(static EXIT: std::cell::OnceCell<ReportsExit> = const { std::cell::OnceCell::new() });
    let (exited, exits) = channel();
    let exited = Mutex::new(exited);
    let io = Hooked::new(move |operation| {
        if matches!(operation, Operation::Grow) && std::thread::current().name() == Some("wal-maintenance") {
            EXIT.with(|exit| _ = exit.get_or_init(|| ReportsExit(exited.lock().unwrap().clone())));
        }
        Ok(())
    });
    let dir = tempfile::tempdir().unwrap();
    let options = small(Maintenance::Thread);
    let mut wal = Wal::create(dir.path(), Arc::new(io), metadata(), Position::default(), options).unwrap();
    wal.grow_segments(LARGE);
    for rotations in 1..4 {
        exits.recv_timeout(Duration::from_secs(600)).expect("the thread exits while the log is open");
        while wal.stats().rotations < rotations {
            put(&mut wal, &mut Model::default(), 30 << 10, 0).unwrap();
        }
    }
}
