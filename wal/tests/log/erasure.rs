//! After an erasure the files have only the entries that were kept, and a crash during it loses none of these.

use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use harness::fake_disk::{Disk, Hooked, Image, Operation, Outcome, Sampling, crash_points};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use wal::{Access, Entry, Erasure, Maintenance, Options, Position, SegmentContent, Wal};

use crate::support::{append, compress, contents, create, dir, entry, metadata, open, options};

const SEGMENT_BYTES: u64 = 32 << 10;
const MARK: &[u8] = b"gonegone";
const MARKED: u64 = 60;

/// A log with spares, recycled segments and compressed frames, which all have marks. Returns its later entries too.
fn with_marks(disk: &Disk, options: &Options, later: u64) -> (Wal, Vec<Entry>) {
    let mut wal = create(disk, options).unwrap();
    compress(&mut wal);
    for index in 1..=MARKED {
        let data = [MARK.repeat(500), vec![0; index as usize % 5]].concat().into();
        append(&mut wal, &[Entry { index, term: 1, kind: 0, data }]).unwrap();
        if index % 25 == 0 {
            wal.release_before(index).unwrap();
        }
    }
    let later: Vec<_> = (MARKED + 1..=MARKED + later).map(|index| entry(index, 1, 100)).collect();
    append(&mut wal, &later).unwrap();
    wal.await_idle().unwrap();
    (wal, later)
}

/// The files with a mark in their frames, or with anything but zeros behind these.
fn files_with_old_bytes(disk: &Disk) -> Vec<String> {
    let mut files = contents(&Disk::new(disk.durable_image()));
    for segment in wal::inspect(dir(), Arc::new(disk.clone())).unwrap().segments {
        let SegmentContent::Frames { frames, end, .. } = segment.content else { continue };
        if !frames.iter().flat_map(|frame| &frame.entries).any(|entry| entry.data.starts_with(MARK)) {
            let bytes = files.get_mut(segment.file.file_name().unwrap().to_str().unwrap()).unwrap();
            bytes.drain(..end.next_multiple_of(4096) as usize);
        }
    }
    files.into_iter().filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0)).map(|(name, _)| name).collect()
}

#[test]
fn only_the_later_entries_remain_also_on_a_full_disk() {
    for upkeep in [Maintenance::Inline, Maintenance::Thread] {
        for (later, is_full) in [(0, false), (3, false), (0, true), (3, true)] {
            println!("{upkeep:?}, {later} later entries, full: {is_full}");
            let disk = Disk::new(Image::default());
            let options = Options { upkeep, ..options(SEGMENT_BYTES) };
            let (mut wal, mut later) = with_marks(&disk, &options, later);
            assert!(files_with_old_bytes(&disk).len() > 2);
            disk.configure(|behavior| behavior.full = is_full);
            assert_eq!(wal.erase(MARKED, &later).unwrap(), Erasure::Done);
            assert_eq!(files_with_old_bytes(&disk), [""; 0]);
            later.push(entry(wal.last_index() + 1, 1, 100));
            append(&mut wal, &later[later.len() - 1..]).unwrap();
            drop(wal);
            assert_eq!(open(&disk, &options).unwrap().1.entries, later);
        }
    }
}

#[test]
fn a_crash_during_an_erasure_loses_no_later_entry() {
    let before = Disk::new(Image::default());
    let options = options(SEGMENT_BYTES);
    let (_, later) = with_marks(&before, &options, 3);
    let disk = Disk::recording(before.image());
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    assert_eq!(open(&disk, &options).unwrap().0.erase(MARKED, &later).unwrap(), Erasure::Done);
    crash_points(before.image(), &disk.journal(), |point| {
        let check = |image: &Image| {
            let (_, recovered) = open(&Disk::new(image.clone()), &options).unwrap();
            recovered.entries.ends_with(&later).then_some(()).ok_or(point.number)
        };
        point.images(&mut rng, Sampling { exhaustive_up_to: 3, samples: 6 }, check).map(drop)
    })
    .unwrap();
}

#[test]
fn a_log_without_space_for_a_second_segment_says_so_and_continues() {
    let disk = Disk::new(Image::default());
    let options = options(SEGMENT_BYTES);
    drop(create(&disk, &options).unwrap());
    disk.remove_files(|name| name.ends_with("2.wal"));
    disk.configure(|behavior| behavior.full = true);
    let (mut wal, _) = open(&disk, &options).unwrap();
    assert!(matches!(wal.erase(0, &[]).unwrap(), Erasure::Failed(_)));
    append(&mut wal, &[entry(1, 1, 100)]).unwrap();
}

#[test]
fn appends_continue_while_an_erasure_waits_for_a_segment() {
    let pause = Arc::new(Mutex::new(None::<Receiver<()>>));
    let next_pause = Arc::clone(&pause);
    let io = Hooked::around(Disk::default(), move |operation, _| {
        let resumed = next_pause.lock().unwrap().take_if(|_| operation == Operation::Open(Access::Create));
        if let Some(resumed) = resumed {
            // The timeout only ends a test that fails.
            let _ = resumed.recv_timeout(Duration::from_secs(100));
        }
        Ok(Outcome::Proceed)
    });
    let options = Options { upkeep: Maintenance::Thread, ..options(SEGMENT_BYTES) };
    let mut wal = Wal::create(dir(), Arc::new(io), metadata(), Position::default(), options).unwrap();
    append(&mut wal, &[entry(1, 1, 100)]).unwrap();
    wal.await_idle().unwrap();
    let (resume, resumed) = channel();
    let waits = wal.stats().waits;
    *pause.lock().unwrap() = Some(resumed);

    wal.begin_erasure();
    assert_eq!(wal.continue_erasure(1).unwrap(), Erasure::Pending);
    append(&mut wal, &[entry(2, 1, 100)]).unwrap();
    assert_eq!(wal.stats().waits, waits);
    assert!(!wal.is_erasure_blocked(1), "a reset would wait too");

    drop(resume);
    wal.await_idle().unwrap();
    assert!(wal.is_erasure_blocked(1));
    wal.continue_erasure(3).unwrap();
    wal.await_idle().unwrap();
    assert_eq!(wal.continue_erasure(3).unwrap(), Erasure::Done);
    assert_eq!(wal.first_index(), 3);
}
