//! Several writes in flight: the order of completion, failures, and what recovery makes of them.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use base::mutants::{DriverFault, WalFault};
use harness::fake_disk::{Disk, Fault, Op, SECTOR};
use harness::test_size::sized;
use wal::{
    Batch, Entry, Error, MAX_WRITES_IN_FLIGHT, Method, Options, OsIo, Position, Scrub, Wal, Write,
    WriteDepth, inspect,
};

use crate::crash::must_find;
use crate::support::{append, compress, contents, create, dir, entry, metadata, open, options, similar_data};

const BLOCK: usize = 4096;
const SEGMENT: u64 = 16 * BLOCK as u64;
const FIRST: &str = "0000000000000001.wal";

fn log(disk: &Disk, options: &Options) -> Wal {
    let mut wal = create(disk, options).unwrap();
    wal.set_write_depth(WriteDepth::Fixed(MAX_WRITES_IN_FLIGHT));
    wal
}

fn try_prepare(wal: &mut Wal, entries: &[Entry]) -> Option<Write> {
    wal.prepare(&Batch { entries, hard_state: None }).unwrap()
}

/// Prepares one batch for each entry. In a new log, the write of entry `n` is block `n - 1`.
fn prepare<const N: usize>(wal: &mut Wal, first: u64) -> [Write; N] {
    std::array::from_fn(|at| try_prepare(wal, &[entry(first + at as u64, 1, 700)]).unwrap())
}

fn entries(last: u64) -> Vec<Entry> {
    (1..=last).map(|index| entry(index, 1, 700)).collect()
}

fn scrub(disk: &Disk, options: &Options) {
    let mut scrub = Scrub::new(dir(), Arc::new(disk.clone()), options.watch.clone());
    assert!(scrub.slice(100 * SEGMENT).unwrap().round_done);
}

thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

fn clock() -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + NOW.get()
}

fn advance_clock(millis: u64) {
    NOW.set(NOW.get() + Duration::from_millis(millis));
}

#[test]
fn reports_batches_in_order() {
    let mut wal = log(&Disk::default(), &options(SEGMENT));
    wal.set_write_depth(WriteDepth::Fixed(3));
    let headroom = wal.headroom();
    let [first, second, third] = prepare(&mut wal, 1);
    assert!(headroom - wal.headroom() >= 3 * 700);
    assert!(try_prepare(&mut wal, &[entry(4, 1, 10)]).is_none());
    assert_eq!((wal.complete(third).unwrap(), wal.last_index(), wal.writes_in_flight()), (0, 0, 3));
    assert!(try_prepare(&mut wal, &[entry(4, 1, 10)]).is_none(), "the third batch still counts");
    assert_eq!((wal.complete(first).unwrap(), wal.last_index(), wal.writes_in_flight()), (1, 1, 2));
    assert_eq!((wal.complete(second).unwrap(), wal.last_index(), wal.writes_in_flight()), (2, 3, 0));
}

#[test]
fn a_batch_replaces_entries_in_flight() {
    let disk = Disk::default();
    let options = options(SEGMENT);
    let mut wal = log(&disk, &options);
    let old = try_prepare(&mut wal, &[entry(1, 1, 9), entry(2, 2, 9), entry(3, 3, 9), entry(4, 3, 9)]);
    let new = try_prepare(&mut wal, &[entry(3, 4, 9)]);
    let gap = wal.prepare(&Batch { entries: &[entry(5, 4, 9)], hard_state: None });
    assert!(matches!(gap, Err(Error::Order { highest: 4, .. })));
    assert_eq!([new, old].map(|write| wal.complete(write.unwrap()).unwrap()), [0, 2]);
    let recovered = open(&disk, &options).unwrap().1;
    assert_eq!(recovered.entries, [entry(1, 1, 9), entry(2, 2, 9), entry(3, 4, 9)]);
}

/// Each of four writes is whole, missing, or lacks its first, second or an all-zero sector.
#[test]
fn recovers_the_longest_prefix_and_never_the_rest() {
    let disk = Disk::default();
    let options = options(SEGMENT);
    let mut wal = log(&disk, &options);
    let [durable] = prepare(&mut wal, 1);
    wal.complete(durable).unwrap();
    prepare::<4>(&mut wal, 2).iter_mut().for_each(Write::wait);
    let losses = [0..0, 0..8, 0..1, 1..2, 4..5];
    for case in (0..losses.len().pow(4)).step_by(sized(7, 1)) {
        let lost = [0, 1, 2, 3].map(|write| &losses[case / losses.len().pow(write) % losses.len()]);
        let crashed = disk.fork();
        let mut bytes = disk.bytes(FIRST);
        for (block, sectors) in bytes.chunks_mut(BLOCK).skip(1).zip(lost) {
            block[sectors.start * SECTOR..sectors.end * SECTOR].fill(0);
        }
        crashed.put_file(FIRST, bytes);
        let whole = lost.iter().take_while(|sectors| sectors.is_empty()).count();
        let mut expected = entries(1 + whole as u64);
        let summary = inspect(dir(), Arc::new(crashed.clone())).unwrap().rest.verdict.unwrap();
        let (mut wal, recovered) = open(&crashed, &options).unwrap();
        assert_eq!(recovered.entries, expected, "{lost:?}");
        assert_eq!((summary.last_index, &summary.torn_tail), (wal.last_index(), &recovered.torn_tail));
        let is_torn = lost[whole..].iter().any(|sectors| sectors.len() < 8);
        assert_eq!(recovered.torn_tail.is_some(), is_torn, "{lost:?}");

        // The same frame again would complete the chain to the discarded ones.
        wal.set_write_depth(WriteDepth::Fixed(2));
        let [again] = prepare(&mut wal, whole as u64 + 2);
        wal.complete(again).unwrap();
        expected.push(entry(whole as u64 + 2, 1, 700));
        scrub(&crashed, &options);
        assert_eq!(open(&crashed, &options).unwrap().1.entries, expected, "{lost:?}");
    }
}

#[test]
fn a_frame_from_before_a_release_retires_no_segment() {
    let disk = Disk::default();
    let options = options(4 * BLOCK as u64);
    let mut wal = log(&disk, &options);
    while wal.stats().segments < 2 {
        let next = wal.last_index() + 1;
        let [write] = prepare(&mut wal, next);
        wal.complete(write).unwrap();
    }
    let last = wal.last_index();
    let [before] = prepare(&mut wal, last + 1);
    wal.release_before(last).unwrap();
    let [after] = prepare(&mut wal, last + 2);
    wal.complete(before).unwrap();
    assert_eq!(open(&disk.fork(), &options).unwrap().1.entries, entries(last + 1));
    wal.complete(after).unwrap();
    assert!(!disk.names().contains(&FIRST.to_owned()));
}

#[test]
fn planted_faults_are_found() {
    let tests: [(WalFault, fn()); 3] = [
        (WalFault::ContinuesTornSegment, recovers_the_longest_prefix_and_never_the_rest),
        (WalFault::ReleasesWithEarlierFrame, a_frame_from_before_a_release_retires_no_segment),
        (WalFault::IgnoresWatermark, detects_lost_sectors_up_to_the_highest_watermark),
    ];
    for (fault, test) in tests {
        must_find(fault, 1, |_| {
            test();
            Ok(())
        });
    }
}

fn similar_entries() -> Vec<Entry> {
    let sizes = [3000, 20_000, 10, 5000, 2001, 9000];
    (1..)
        .zip(sizes)
        .map(|(index, bytes)| Entry { index, term: 1, kind: 2, data: similar_data(index, bytes).into() })
        .collect()
}

#[test]
fn a_long_frame_is_encoded_by_its_write() {
    let mut wal = log(&Disk::default(), &options(SEGMENT));
    let filtered = Arc::new(AtomicUsize::new(0));
    let calls = Arc::clone(&filtered);
    wal.compress(Arc::new(move |_| calls.fetch_add(1, Ordering::Relaxed) < usize::MAX));
    let mut write = try_prepare(&mut wal, &similar_entries()).unwrap();
    let headroom = wal.headroom();
    assert_eq!(filtered.load(Ordering::Relaxed), 0);
    write.encode();
    assert_eq!(filtered.load(Ordering::Relaxed), 6);
    assert_eq!(wal.complete(write).unwrap(), 1);
    assert!(wal.headroom() >= headroom);
}

#[test]
fn the_files_do_not_depend_on_when_and_where_frames_are_encoded() {
    let files = |encode: &dyn Fn(&mut Write), run: &dyn Fn(&mut Vec<Write>)| {
        let disk = Disk::default();
        let options = options(4 * SEGMENT);
        let mut wal = log(&disk, &options);
        compress(&mut wal);
        let mut writes = Vec::new();
        for batch in similar_entries().chunks(1) {
            let mut write = try_prepare(&mut wal, batch).unwrap();
            encode(&mut write);
            writes.push(write);
        }
        run(&mut writes);
        assert_eq!(writes.into_iter().map(|write| wal.complete(write).unwrap()).sum::<usize>(), 6);
        assert!(open(&disk, &options).unwrap().1.entries == similar_entries());
        contents(&disk)
    };
    let expected = files(&Write::encode, &|_| {});
    let reversed = |_| match files(&|_| {}, &|writes| writes.reverse()) == expected {
        true => Ok(()),
        false => Err("the files differ".to_owned()),
    };
    reversed(0).unwrap();
    must_find(DriverFault::EncodesFramesOutOfOrder, 1, reversed);
    let on_threads = |writes: &mut Vec<Write>| {
        thread::scope(|scope| {
            for write in writes.iter_mut().rev() {
                scope.spawn(|| write.encode());
            }
        })
    };
    assert!((0..20).all(|_| files(&|_| {}, &on_threads) == expected));
}

/// Six frames in blocks 0 to 5. Only the last has a watermark, which covers the first three.
fn partly_proven_log() -> Disk {
    let disk = Disk::default();
    let mut wal = log(&disk, &options(SEGMENT));
    let [first, second, third, fourth, fifth] = prepare(&mut wal, 1);
    assert_eq!([second, third, first].map(|write| wal.complete(write).unwrap()), [0, 0, 3]);
    let [sixth] = prepare(&mut wal, 6);
    assert_eq!([fourth, fifth, sixth].map(|write| wal.complete(write).unwrap()), [1, 1, 1]);
    disk
}

/// The recovered entries after each loss of one sector; `None` if the log is rejected.
fn after_each_lost_sector(disk: &Disk) -> Vec<Option<usize>> {
    let lose = |sector: usize| {
        let damaged = disk.fork();
        let mut bytes = disk.bytes(FIRST);
        bytes[sector * SECTOR..][..SECTOR].fill(0);
        damaged.put_file(FIRST, bytes);
        let opened = open(&damaged, &options(SEGMENT)).ok();
        opened.inspect(|(_, found)| assert!(found.torn_tail.is_some())).map(|(_, found)| found.entries.len())
    };
    (0..6 * 8).map(lose).collect()
}

#[test]
fn detects_lost_sectors_up_to_the_highest_watermark() {
    let disk = partly_proven_log();
    let expected: Vec<_> = (0..6 * 8).map(|sector| Some(sector / 8).filter(|&frame| frame >= 3)).collect();
    assert_eq!(after_each_lost_sector(&disk), expected);

    open(&disk, &options(SEGMENT)).unwrap().0.close().unwrap();
    assert_eq!(after_each_lost_sector(&disk), [None; 6 * 8], "a seal covers all frames");
}

#[test]
fn detects_a_flipped_bit_also_beyond_the_watermark() {
    let disk = partly_proven_log();
    for byte in (0..6 * BLOCK).step_by(7) {
        disk.flip_bits(FIRST, byte, 1 << (byte % 8));
        let verdict = open(&disk, &options(SEGMENT)).map(drop);
        assert!(matches!(verdict, Err(Error::Damaged(_))), "byte {byte}: {verdict:?}");
        disk.flip_bits(FIRST, byte, 1 << (byte % 8));
    }
}

#[test]
fn a_full_disk_forgets_every_unreported_batch() {
    let disk = Disk::default();
    let options = options(SEGMENT);
    let mut wal = log(&disk, &options);
    let [first, second, third, fourth, fifth] = prepare(&mut wal, 1);
    assert_eq!(wal.complete(first).unwrap(), 1);
    disk.fail_at(0, Fault::Full);
    assert_eq!([fifth, second, third].map(|write| wal.complete(write).unwrap()), [0, 0, 0]);
    assert!(try_prepare(&mut wal, &[entry(6, 1, 10)]).is_none());
    assert!(matches!(wal.complete(fourth), Err(Error::NoSegment { .. })));
    assert_eq!((wal.last_index(), wal.writes_in_flight()), (1, 0));

    let mut expected = entries(1);
    for index in 2..=7 {
        expected.push(entry(index, 2, 50));
        append(&mut wal, &expected[index as usize - 1..]).unwrap();
    }
    // Three forgotten frames are whole, after the end of the first segment.
    scrub(&disk, &options);
    assert_eq!(open(&disk, &options).unwrap().1.entries, expected);
}

#[test]
fn a_failed_write_poisons_the_others() {
    let disk = Disk::default();
    let mut wal = log(&disk, &options(SEGMENT));
    let [first, second, third] = prepare(&mut wal, 1);
    disk.fail_at(0, Fault::Eio);
    assert!(matches!(wal.complete(second), Err(Error::Io { offset: 4096, .. })));
    for write in [third, first] {
        assert!(matches!(wal.complete(write), Err(Error::Poisoned(_))));
    }
    assert!(matches!(wal.prepare(&Batch::default()), Err(Error::Poisoned(_))));
    assert_eq!((wal.last_index(), wal.writes_in_flight()), (0, 0));
}

#[test]
fn the_first_write_of_a_segment_runs_alone() {
    let disk = Disk::default();
    let options = options(2 * BLOCK as u64);
    let mut wal = log(&disk, &options);
    let [first, second] = prepare(&mut wal, 1);
    assert!(try_prepare(&mut wal, &[entry(3, 1, 700)]).is_none());
    assert_eq!([first, second].map(|write| wal.complete(write).unwrap()), [1, 1]);
    let [third] = prepare(&mut wal, 3);
    assert!(try_prepare(&mut wal, &[entry(4, 1, 700)]).is_none());

    // The log returns to the first segment, so it must not have released it.
    wal.release_before(3).unwrap();
    disk.fail_at(0, Fault::Full);
    assert!(matches!(wal.complete(third), Err(Error::NoSegment { .. })));
    append(&mut wal, &[entry(3, 1, 700)]).unwrap();
    assert_eq!(open(&disk, &options).unwrap().1.entries, entries(3));
}

/// With a shared file, one write's sync could consume the error of another.
#[test]
fn a_write_waits_if_it_gets_no_file_of_its_own() {
    let disk = Disk::default();
    let mut wal = log(&disk, &options(SEGMENT));
    let [first, _second] = prepare(&mut wal, 1);
    disk.set_hook(|op| matches!(op, Op::Open).then_some(Fault::Emfile));
    assert!(try_prepare(&mut wal, &[entry(3, 1, 700)]).is_none());
    wal.complete(first).unwrap();
    assert!(try_prepare(&mut wal, &[entry(3, 1, 700)]).is_some());
}

#[test]
fn the_monitor_shows_the_oldest_write() {
    let options = Options { clock, ..options(SEGMENT) };
    let mut wal = log(&Disk::default(), &options);
    let [first, second, third] = [1, 2, 3].map(|index| {
        let [write] = prepare(&mut wal, index);
        advance_clock(10);
        write
    });
    let oldest = [second, first, third].map(|write| {
        wal.complete(write).unwrap();
        options.watch.in_flight(clock()).map(|age| age.as_millis())
    });
    assert_eq!(oldest, [Some(30), Some(10), None]);
    assert_eq!((options.watch.take_slowest().as_millis(), wal.write_latency().as_millis()), (30, 20));
}

#[test]
fn the_latency_counts_from_the_encoding() {
    for bytes in [10, 5000] {
        let mut wal = log(&Disk::default(), &Options { clock, ..options(SEGMENT) });
        let mut write = try_prepare(&mut wal, &[entry(1, 1, bytes)]).unwrap();
        advance_clock(100);
        write.encode();
        advance_clock(1);
        assert_eq!((wal.complete(write).unwrap(), wal.write_latency().as_millis()), (1, 1));
    }
}

#[test]
fn a_poll_ends_the_measurement_of_a_started_write() {
    let disk = Disk::default();
    let options = Options { clock, ..options(SEGMENT) };
    disk.configure(|behavior| behavior.polls_per_write = Some(1));
    let mut wal = log(&disk, &options);
    let [mut write] = prepare(&mut wal, 1);
    assert!(write.start() && !write.has_ended());
    advance_clock(1);
    assert!(options.watch.in_flight(clock()).is_some() && write.has_ended());
    advance_clock(1000);
    assert_eq!(options.watch.in_flight(clock()), None);
    assert_eq!((wal.complete(write).unwrap(), wal.write_latency().as_millis()), (1, 1));
}

#[test]
fn adapts_to_a_slow_device_and_pads_only_on_demand() {
    let mut wal = log(&Disk::default(), &Options { clock, ..options(1 << 20) });
    wal.set_write_depth(WriteDepth::Adaptive);
    let mut write_at_once = |batches: u64| {
        let first = wal.last_index() + 1;
        let headroom = wal.headroom();
        let prepared = (first..first + batches).map_while(|at| try_prepare(&mut wal, &[entry(at, 1, 10)]));
        let writes: Vec<Write> = prepared.collect();
        advance_clock(5);
        let durable: usize = writes.into_iter().map(|write| wal.complete(write).unwrap()).sum();
        (durable, headroom - wal.headroom())
    };
    for _ in 0..20 {
        assert!(write_at_once(1).1 < 200);
    }
    let overlapped: Vec<usize> = (0..25).map(|_| write_at_once(20).0).collect();
    assert_eq!((overlapped[0], overlapped[1], overlapped[24]), (1, 2, MAX_WRITES_IN_FLIGHT));
}

#[test]
fn compression_is_skipped_while_the_device_is_faster_and_no_core_is_free() {
    fn advance_micros(micros: u64) {
        NOW.set(NOW.get() + Duration::from_micros(micros));
    }
    let compressed_frames = |depth, plain_write_micros, lacks_cpu| {
        let disk = Disk::default();
        let options = Options { clock, ..options(1 << 20) };
        let mut wal = log(&disk, &options);
        wal.set_write_depth(depth);
        options.watch.cpu_shortage().set(lacks_cpu);
        wal.compress(Arc::new(|_| {
            advance_micros(20);
            true
        }));
        let entries = Vec::from_iter((1..=100).map(|index| Entry { index, ..entry(3, 1, 2000) }));
        let is_compressed = |batch: &&[Entry]| {
            let mut write = try_prepare(&mut wal, batch).unwrap();
            let before = clock();
            write.encode();
            let is_compressed = clock() > before;
            advance_micros(if is_compressed { 10 } else { plain_write_micros });
            wal.complete(write).unwrap();
            is_compressed
        };
        let frames = entries.chunks(1).filter(is_compressed).count();
        assert!(open(&disk, &options).unwrap().1.entries == entries);
        frames
    };
    assert_eq!(compressed_frames(WriteDepth::Adaptive, 20, true), 32);
    assert_eq!(compressed_frames(WriteDepth::Adaptive, 20, false), 100);
    assert_eq!(compressed_frames(WriteDepth::Adaptive, 100, true), 98);
    assert_eq!(compressed_frames(WriteDepth::Fixed(1), 20, true), 100);
}

#[test]
fn threads_write_real_files_with_every_method() {
    for (_, method) in Method::NAMES {
        let dir = tempfile::tempdir().unwrap();
        let io = Arc::new(OsIo::new());
        let options = Options { method, ..options(SEGMENT) };
        let mut wal =
            Wal::create(dir.path(), io.clone(), metadata(), Position::default(), options.clone()).unwrap();
        wal.set_write_depth(WriteDepth::Fixed(MAX_WRITES_IN_FLIGHT));
        while wal.last_index() < 40 {
            let next = wal.last_index() + 1..=40;
            let writes: Vec<_> = next.map_while(|at| try_prepare(&mut wal, &[entry(at, 1, 700)])).collect();
            let shared = &Mutex::new(&mut wal);
            thread::scope(|scope| {
                for mut write in writes {
                    scope.spawn(move || {
                        write.start();
                        write.wait();
                        shared.lock().unwrap().complete(write).unwrap();
                    });
                }
            });
        }
        wal.close().unwrap();
        assert_eq!(Wal::open(dir.path(), io, options).unwrap().1.entries, entries(40), "{method:?}");
    }
}
