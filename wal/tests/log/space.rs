//! The log on a full disk: `headroom` is reliable, a rejected append changes nothing, failed preallocations are
//! retried, and unneeded files are removed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use harness::fake_disk::{Disk, Fault, Hooked, Operation, Outcome};
use harness::test_size;
use harness::test_size::sized;
use wal::{
    Access, Batch, Entry, Error, Fill, Io, Maintenance, Method, NextSegment, Options, Position, Scrub, Wal,
};

use crate::support::{Model, append, contents, create, dir, entry, metadata, open, options};

const SEGMENT: u64 = 16 << 10;
/// An entry's data. With framing and the unused end of a segment, it needs less than twice this.
const DATA: usize = 700;

fn put(wal: &mut Wal, model: &mut Model) -> Result<(), Error> {
    let entries = [entry(wal.last_index() + 1, 1, DATA)];
    append(wal, &entries)?;
    model.append(&entries, None);
    Ok(())
}

/// Waits until the next segment's file appears without being requested, and then until the log has it.
fn await_next(io: &Disk, wal: &mut Wal) {
    // The first segment is 1.
    let name = format!("{:016x}.wal", wal.stats().rotations + 2);
    let started = Instant::now();
    while !io.names().contains(&name) {
        assert!(started.elapsed() < Duration::from_secs(60), "{name} does not appear");
        std::thread::sleep(Duration::from_millis(1));
    }
    wal.await_segment().unwrap();
    assert_eq!(wal.stats().next_segment, NextSegment::Ready);
}

#[test]
fn a_segment_that_was_released_before_a_crash_is_reused_on_a_full_disk() {
    let disk = Disk::default();
    let options = Options { spares: 0, ..options(SEGMENT) };
    let fails_renames = Arc::new(AtomicBool::new(false));
    let fails = Arc::clone(&fails_renames);
    let io = Hooked::around(disk.clone(), move |operation, _| {
        if operation == Operation::Rename && fails.load(Ordering::Relaxed) {
            return Err(std::io::ErrorKind::StorageFull.into());
        }
        Ok(Outcome::Proceed)
    });
    let mut wal = Wal::create(dir(), Arc::new(io), metadata(), Position::default(), options.clone()).unwrap();
    let mut model = Model::default();
    disk.configure(|disk| disk.full = true);
    while wal.stats().rotations == 0 {
        put(&mut wal, &mut model).unwrap();
    }
    fails_renames.store(true, Ordering::Relaxed);
    wal.release_before(wal.last_index()).unwrap();
    put(&mut wal, &mut model).unwrap();
    drop(wal);
    assert!(disk.names().contains(&format!("{:016x}.wal", 1)), "{:?}", disk.names());
    let (mut wal, _) = open(&disk, &options).unwrap();
    wal.await_segment().unwrap();
}

#[test]
fn a_segment_whose_first_write_was_torn_is_cleared_and_reused_on_a_full_disk() {
    for upkeep in [Maintenance::Inline, Maintenance::Thread] {
        let disk = Disk::default();
        let options = Options { spares: 0, ..options(SEGMENT) };
        let mut wal = create(&disk, &options).unwrap();
        let mut model = Model::default();
        disk.configure(|disk| disk.full = true);
        while wal.stats().rotations == 0 {
            put(&mut wal, &mut model).unwrap();
        }
        drop(wal);
        // The last write has lost its first sector.
        let name = format!("{:016x}.wal", 2);
        let mut torn = disk.bytes(&name);
        torn[..512].fill(0);
        assert!(torn.iter().any(|byte| *byte != 0));
        disk.put_file(&name, torn);
        model.entries.pop();

        let (mut wal, _) = open(&disk, &Options { upkeep, ..options.clone() }).unwrap();
        wal.await_segment().unwrap();
        assert!(disk.bytes(&name).iter().all(|byte| *byte == 0), "{upkeep:?}");
        put(&mut wal, &mut model).unwrap();
        drop(wal);
        model.check(&open(&disk, &options).unwrap().1, 0).unwrap();
    }
}

#[test]
fn headroom_can_be_appended_on_a_full_disk() {
    for upkeep in [Maintenance::Inline, Maintenance::Thread] {
        let io = Disk::default();
        let options = Options { upkeep, ..options(SEGMENT) };
        let mut wal = create(&io, &options).unwrap();
        let mut model = Model::default();
        await_next(&io, &mut wal);
        io.configure(|disk| disk.full = true);
        let mut before = wal.headroom();
        assert!(before > SEGMENT * 19 / 10 && before < SEGMENT * 2, "{before} bytes");
        while wal.headroom() >= 2 * DATA as u64 {
            put(&mut wal, &mut model).unwrap();
            // A rotation wastes the rest of a segment; otherwise an append uses only its frame.
            assert!(before - wal.headroom() < 2 * DATA as u64, "{before} to {}", wal.headroom());
            before = wal.headroom();
        }
        let error = loop {
            if let Err(error) = put(&mut wal, &mut model) {
                break error;
            }
        };
        assert!(
            matches!(&error, Error::NoSegment { source, .. } if source.raw_os_error() == Some(28)),
            "{error}"
        );
        let NextSegment::Refused { errno: Some(28), reason } = wal.stats().next_segment else {
            panic!("{:?}", wal.stats().next_segment)
        };
        assert!(reason.contains("allocate /log/0000000000000003.new"), "{reason}");
        assert!(
            !io.names().iter().any(|name| name.ends_with(".new")),
            "the unfinished file is removed: {:?}",
            io.names()
        );
        // A batch that fits is still accepted.
        let small = [entry(wal.last_index() + 1, 1, 1)];
        if wal.headroom() > 200 {
            append(&mut wal, &small).unwrap();
            model.append(&small, None);
        }
        let left = contents(&io);
        put(&mut wal, &mut model).unwrap_err();
        assert!(contents(&io) == left, "a rejected append writes nothing");

        io.configure(|disk| disk.full = false);
        if upkeep == Maintenance::Thread {
            // The thread retries without a request.
            await_next(&io, &mut wal);
            assert!(wal.headroom() > SEGMENT * 9 / 10);
            let waits = wal.stats().waits;
            put(&mut wal, &mut model).unwrap();
            assert_eq!(wal.stats().waits, waits, "no append waited for it");
        }
        put(&mut wal, &mut model).unwrap();
        drop(wal);
        let (_, recovered) = open(&io, &options).unwrap();
        model.check(&recovered, 0).unwrap();
    }
}

/// On a disk that stays full, released segments let the log continue.
#[test]
fn reuses_released_segments_on_a_full_disk() {
    for upkeep in [Maintenance::Inline, Maintenance::Thread] {
        let io = Disk::default();
        let options = Options { upkeep, ..options(SEGMENT) };
        let mut wal = create(&io, &options).unwrap();
        let mut model = Model::default();
        while wal.stats().rotations < 3 {
            put(&mut wal, &mut model).unwrap();
        }
        io.configure(|disk| disk.full = true);
        while put(&mut wal, &mut model).is_ok() {}
        let released_before = wal.last_index() - 5;
        for _ in 0..2 {
            wal.release_before(released_before).unwrap();
            // The release is recorded by a small frame that still fits.
            wal.seal().unwrap();
        }
        await_next(&io, &mut wal);
        for _ in 0..20 {
            put(&mut wal, &mut model).unwrap();
        }
        drop(wal);
        let (_, recovered) = open(&io, &options).unwrap();
        model.check(&recovered, released_before).unwrap();
    }
}

#[test]
fn removes_unneeded_files() {
    let io = Disk::default();
    let options = options(SEGMENT);
    let mut wal = create(&io, &options).unwrap();
    let mut model = Model::default();
    while wal.stats().rotations < 2 {
        put(&mut wal, &mut model).unwrap();
    }
    drop(wal);
    let written = io.clone();
    // A torn first write into the preallocated file, without the header.
    let (mut wal, _) = open(&io, &options).unwrap();
    let io = loop {
        let before = io.fork();
        put(&mut wal, &mut model.clone()).unwrap();
        if wal.stats().rotations > 0 {
            break before;
        }
        model.append(&[entry(wal.last_index(), 1, DATA)], None);
    };
    drop(wal);
    let mut torn = io.bytes("0000000000000004.wal");
    torn[512..].copy_from_slice(&written.bytes("0000000000000004.wal")[512..]);
    io.put_file("0000000000000004.wal", torn);
    // Files of processes that exited during preallocation.
    io.put_file("0000000000000005.new", vec![0; 5000]);
    io.put_file("0000000000000009.new", vec![0; 16384]);

    let (mut wal, recovered) = open(&io, &options).unwrap();
    model.check(&recovered, 0).unwrap();
    assert!(io.bytes("0000000000000004.wal").iter().all(|&byte| byte == 0), "the file is recreated");
    wal.release_before(10).unwrap();
    put(&mut wal, &mut model).unwrap();
    drop(wal);
    let names = io.names();
    assert!(names.iter().all(|name| name.ends_with(".wal") || name.ends_with(".spare")), "{names:?}");
    assert!(!names.contains(&"0000000000000004.spare".to_owned()), "{names:?}");
}

/// Fails operation `number` (from 1) while a log with spares writes three more segments. Returns the result and the
/// trace.
fn continue_with_fault(number: u64, fault: Fault) -> (Result<(), Error>, Wal, Vec<String>) {
    let io = Disk::default();
    let mut wal = create(&io, &options(SEGMENT)).unwrap();
    let mut model = Model::default();
    while wal.stats().rotations < 3 {
        put(&mut wal, &mut model).unwrap();
    }
    wal.release_before(wal.last_index() - 2).unwrap();
    io.fail_at(number - 1, fault);
    let mut result = Ok(());
    while wal.stats().rotations < 6 && result.is_ok() {
        result = put(&mut wal, &mut model);
    }
    (result, wal, io.trace())
}

/// A failing spare is dropped and a new file is built. Only a failed append or sync stops the log.
#[test]
fn skips_an_unusable_spare() {
    let mut dropped = 0;
    let mut skipped = 0;
    let mut stopped = 0;
    for number in 1.. {
        let (result, wal, trace) = continue_with_fault(number, Fault::Eio);
        let Some(failed) = trace.get(number as usize - 1) else { break };
        if failed.starts_with("write durably")
            && let Err(error) = &result
        {
            let of_append = matches!(error, Error::Io { operation: "write", path, .. } if path.extension().is_some_and(|name| name == "wal"));
            assert!(of_append, "{failed}: {error}");
            stopped += 1;
            continue;
        }
        if failed.starts_with("sync ") {
            // Near the end of the script, the failed segment is never needed.
            let failed_next = matches!(wal.stats().next_segment, NextSegment::Failed { errno: Some(5), .. });
            assert!(failed_next && result.err().is_none_or(|error| error.is_fatal()), "{failed}");
            stopped += 1;
            continue;
        }
        result
            .unwrap_or_else(|error| panic!("{failed} must be retried before the segment is needed: {error}"));
        skipped += 1;
        if let Some((_, spare)) = failed.rsplit_once(' ').filter(|(_, name)| name.ends_with(".spare")) {
            // The spare is removed, so that it is not retried for every segment.
            let removed = trace.contains(&format!("remove {spare}"));
            assert!(removed || failed.starts_with("remove"), "{failed}: {trace:?}");
            dropped += u64::from(removed);
        }
    }
    assert!(dropped >= 2 && skipped >= 5 && stopped >= 5, "{dropped}, {skipped}, {stopped}");
}

/// After a failed sync the directory's state is unknown, and a second sync would hide that.
#[test]
fn never_retries_a_failed_directory_sync() {
    let mut met = 0;
    let mut stopped = 0;
    for number in 1.. {
        let (result, wal, trace) = continue_with_fault(number, Fault::Eio);
        let Some(failed) = trace.get(number as usize - 1) else { break };
        if failed != "sync log" {
            continue;
        }
        met += 1;
        assert!(!trace[number as usize..].contains(failed), "{trace:?}");
        assert!(matches!(wal.stats().next_segment, NextSegment::Failed { errno: Some(5), .. }));
        // Near the end of the script, the failed segment is never needed.
        let Err(error) = result else { continue };
        assert!(matches!(&error, Error::Io { operation: "sync", path, .. } if path == dir()), "{error}");
        stopped += 1;
    }
    assert!(met >= 4 && stopped >= 3, "{met}, {stopped}");
}

/// A lack of file descriptors is retried like a lack of space.
#[test]
fn survives_running_out_of_descriptors() {
    let mut met = 0;
    for number in 1.. {
        let (result, _, trace) = continue_with_fault(number, Fault::Emfile);
        let Some(failed) = trace.get(number as usize - 1) else { break };
        met += u64::from(failed.starts_with("open ") || failed == "sync log");
        result.unwrap_or_else(|error| panic!("{failed}: {error}"));
    }
    assert!(met >= 5, "{met}");
}

/// The preallocated segment's name may not be durable: the process that renamed it was killed before the sync.
#[test]
fn an_adopted_segment_keeps_its_name() {
    let io = Disk::default();
    let options = options(SEGMENT);
    let mut wal = create(&io, &options).unwrap();
    put(&mut wal, &mut Model::default()).unwrap();
    drop(wal);
    let preallocated = "0000000000000002.wal";
    let temporary = dir().join("0000000000000002.new");
    let path = dir().join(preallocated);
    io.rename(&path, &temporary).unwrap();
    io.sync_dir(dir()).unwrap();
    io.rename(&temporary, &path).unwrap();
    assert!((0..20).any(|seed| !io.power_cut(seed).names().contains(&preallocated.to_owned())));
    let (wal, _) = open(&io, &options).unwrap();
    assert_eq!(wal.stats().next_segment, NextSegment::Ready);
    for seed in test_size::seeds(0..20) {
        assert!(io.power_cut(seed).names().contains(&preallocated.to_owned()), "seed {seed}");
    }
}

/// With every method: zeros in the page cache would reach the device in one burst, and stall the appends.
#[test]
fn files_are_filled_directly() {
    for method in [Method::Auto, Method::Ring, Method::DirectDsync, Method::Dsync, Method::Fdatasync] {
        let (sender, created_with) = std::sync::mpsc::channel();
        let io = Hooked::around(Disk::default(), move |operation, method| {
            if operation == Operation::Open(Access::Create) {
                sender.send(method).unwrap();
            }
            Ok(Outcome::Proceed)
        });
        let options = Options { method, fill: Fill::Zeros { pace: 0 }, ..options(SEGMENT) };
        Wal::create(dir(), Arc::new(io), metadata(), Position::default(), options).unwrap();
        assert_eq!(created_with.try_iter().collect::<Vec<_>>(), [Method::DirectDsync; 2], "{method:?}");
    }
}

/// Segments are filled with zeros only where that speeds up appends.
#[test]
fn segments_are_filled_where_that_helps() {
    let operations = |fill, copies_on_write| {
        let io = Disk::default();
        io.configure(|disk| disk.copy_on_write = copies_on_write);
        drop(create(&io, &Options { fill, ..options(SEGMENT) }).unwrap());
        io.operations()
    };
    let zeros = Fill::Zeros { pace: 0 };
    let allocated = operations(Fill::Allocate, false);
    // Two segments, the one in use and the next.
    assert!(operations(zeros, false) >= allocated + 2);
    assert_eq!(operations(zeros, true), allocated);
}

/// A waiting append cuts the fill short, unless only the fill reserves the space.
#[test]
fn fills_completely_if_allocation_is_sparse() {
    const BYTES: u64 = 8 << 20;
    let fills = |sparse_allocation| {
        let fills = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&fills);
        let mut io = Hooked::new(move |operation| {
            counted.fetch_add(usize::from(operation == Operation::Write), Ordering::Relaxed);
            Ok(())
        });
        io.sparse_allocation = sparse_allocation;
        let dir = tempfile::tempdir().unwrap();
        let fill = Fill::Zeros { pace: 16 << 20 };
        let options = Options { segment_bytes: BYTES, fill, ..Options::default() };
        let mut wal =
            Wal::create(dir.path(), Arc::new(io), metadata(), Position::default(), options).unwrap();
        while wal.stats().rotations < 3 {
            // Waits at once, so that the result does not depend on how fast the appends are.
            wal.await_segment().unwrap();
            let data = vec![7; 1 << 20].into();
            let entry = Entry { index: wal.last_index() + 1, term: 1, kind: 0, data };
            wal.append(&Batch { entries: &[entry], hard_state: None }).unwrap();
        }
        drop(wal);
        fills.load(Ordering::Relaxed)
    };
    let taken = fills(false);
    let sparse = fills(true);
    assert!(taken < sparse, "{taken} fill writes, {sparse} with sparse allocation");
}

#[test]
fn the_monitor_reports_a_wait_for_the_next_segment() {
    let held = Arc::new(AtomicBool::new(false));
    let hangs = Arc::clone(&held);
    let io = Hooked::new(move |operation| {
        while operation == Operation::Grow && hangs.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        Ok(())
    });
    let dir = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 1 << 20, ..Options::default() };
    let watch = options.watch.clone();
    let mut wal = Wal::create(dir.path(), Arc::new(io), metadata(), Position::default(), options).unwrap();
    wal.await_segment().unwrap();
    held.store(true, Ordering::SeqCst);
    std::thread::scope(|scope| {
        let appends = scope.spawn(|| {
            while wal.stats().rotations < 2 {
                let entry = entry(wal.last_index() + 1, 1, 100 << 10);
                wal.append(&Batch { entries: &[entry], hard_state: None }).unwrap();
            }
        });
        let begun = Instant::now();
        // No write takes this long; the wait lasts until the monitor shows it.
        while watch.in_flight(Instant::now()).is_none_or(|wait| wait < Duration::from_secs(1)) {
            assert!(begun.elapsed() < Duration::from_secs(60), "the monitor does not report the wait");
            std::thread::yield_now();
        }
        held.store(false, Ordering::SeqCst);
        appends.join().unwrap();
    });
}

/// Counts the rotations on a full disk, and returns the trace. Operation `fault` (from 1) fails once with `ENOSPC`.
fn rotations_on_a_full_disk(fault: Option<u64>) -> (u64, Vec<String>) {
    let io = Disk::default();
    let options = options(SEGMENT);
    let mut wal = create(&io, &options).unwrap();
    let mut model = Model::default();
    while wal.stats().rotations < 6 {
        put(&mut wal, &mut model).unwrap();
    }
    let released_before = wal.last_index() - 2;
    wal.release_before(released_before).unwrap();
    put(&mut wal, &mut model).unwrap();
    io.configure(|disk| disk.full = true);
    io.fail_at(fault.map_or(u64::MAX, |number| number - 1), Fault::Enospc);
    let mut rejections = 0;
    while rejections < 3 {
        match put(&mut wal, &mut model) {
            Ok(()) => {}
            Err(Error::NoSegment { .. }) => rejections += 1,
            Err(error) => panic!("{fault:?}: {error}"),
        }
    }
    let rotations = wal.stats().rotations;
    drop(wal);
    let trace = io.trace();
    io.clear_faults();
    let (_, recovered) = open(&io, &options).unwrap();
    model.check(&recovered, released_before).unwrap();
    (rotations - 6, trace)
}

/// On a full disk the spares are the only space, so one that fails to be recycled is retried. Only an append that fails
/// costs its segment.
#[test]
fn no_spare_is_lost_on_a_full_disk() {
    let (expected, operations) = rotations_on_a_full_disk(None);
    assert!(expected > 2, "the preallocated segment and the spares: {expected}");
    let mut appends = 0;
    let mut others = 0;
    for number in 1..=operations.len() {
        let (rotations, operations) = rotations_on_a_full_disk(Some(number as u64));
        let failed = &operations[number - 1];
        if failed.starts_with("write durably") {
            assert!((expected - 1..=expected).contains(&rotations), "{failed}: {rotations} of {expected}");
            appends += 1;
        } else {
            assert_eq!(rotations, expected, "{failed}");
            others += 1;
        }
    }
    assert!(appends >= 20 && others >= 6, "{appends} appends, {others} others");
}

/// On a full copy-on-write file system, an append fails even in a preallocated segment, and any part of it may be on
/// disk. The log stays valid: while it is open, when it is reopened, and when there is space again.
#[test]
fn survives_a_full_copy_on_write_disk() {
    let mut rejected = 0;
    let mut found = 0;
    let seeds = sized(30, 200);
    for seed in test_size::seeds(0..seeds) {
        let mut io = Disk::default();
        io.configure(|disk| disk.copy_on_write = true);
        io.configure(|disk| disk.seed = seed * 1000);
        let upkeep = if seed % 10 == 0 { Maintenance::Thread } else { Maintenance::Inline };
        let options = Options { upkeep, ..options(SEGMENT) };
        let mut wal = create(&io, &options).unwrap();
        let mut model = Model::default();
        for _ in 0..5 + seed % 30 {
            put(&mut wal, &mut model).unwrap();
        }
        for round in 0..3 {
            io.configure(|disk| disk.full = true);
            let next = [entry(wal.last_index() + 1, 2 + round, DATA + 1000 * (seed % 3) as usize)];
            let mut with = model.clone();
            with.append(&next, None);
            for _ in 0..2 {
                let batch = Batch { entries: &next, hard_state: None };
                let written = if seed % 2 == 0 {
                    wal.append(&batch)
                } else {
                    wal.begin(&batch).and_then(|()| wal.finish())
                };
                let error = written.unwrap_err();
                assert!(
                    matches!(&error, Error::NoSegment { source, .. } if source.raw_os_error() == Some(28)),
                    "{error}"
                );
                assert_eq!(wal.last_index() + 1, next[0].index, "seed {seed}");
                rejected += 1;
            }
            // The same process continues, or a new one opens the log on the full disk.
            if (seed + round) % 3 != 0 {
                io = if (seed + round) % 3 == 1 { io.fork() } else { io.power_cut(seed) };
                io.configure(|disk| disk.copy_on_write = true);
                io.configure(|disk| disk.full = true);
                let recovered;
                (wal, recovered) = open(&io, &options).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                if with.check(&recovered, 0).is_ok() {
                    model = with;
                    found += 1;
                } else {
                    model.check(&recovered, 0).unwrap_or_else(|lost| panic!("seed {seed}: {lost}"));
                }
                put(&mut wal, &mut model).unwrap_err();
            }
            io.configure(|disk| disk.full = false);
            put(&mut wal, &mut model).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
        // The scrub does not report the skipped frames as corruption.
        let mut scrub = Scrub::new(dir(), Arc::new(io.clone()), options.watch.clone());
        while !scrub.slice(1 << 20).unwrap_or_else(|error| panic!("seed {seed}: {error}")).round_done {}
        drop(wal);
        let (_, recovered) = open(&io, &options).unwrap();
        model.check(&recovered, 0).unwrap_or_else(|lost| panic!("seed {seed}: {lost}"));
    }
    println!("{rejected} appends rejected, {found} of them recovered");
    if test_size::has_usual_seeds() {
        assert!(rejected == 6 * seeds && found > 0);
    }
}
