//! What compression saves, what it leaves alone, and how much a segment holds. `crash` and `model` cover faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base::mutants::WalFault;
use harness::fake_disk::{Disk, Hooked, Operation, Outcome};
use wal::{Entry, Error, Fill, Options, Position, Wal};

use crate::crash::must_find;
use crate::support::{append, compress, contents, create, dir, entry, metadata, open, options, similar_data};

fn similar(index: u64, bytes: usize) -> Entry {
    Entry { index, term: 1, kind: 2, data: similar_data(index, bytes).into() }
}

#[test]
fn entries_are_compressed_across_frames_contexts_and_restarts() {
    let disk = Disk::default();
    let options = options(16 << 20);
    let entries: Vec<Entry> = (1..=1200).map(|index| similar(index, 8000)).collect();
    let mut wal = create(&disk, &options).unwrap();
    for half in entries.chunks(600) {
        compress(&mut wal);
        half.chunks(3).for_each(|batch| append(&mut wal, batch).unwrap());
        drop(wal);
        let recovered;
        (wal, recovered) = open(&disk, &options).unwrap();
        assert!(recovered.entries.ends_with(half));
    }
    let (uncompressed, stored) = options.watch.frame_bytes();
    assert!(uncompressed > 1200 * 8000 && stored < uncompressed / 30, "{stored} of {uncompressed}");
    drop(wal);
    let (wal, _, summary) = Wal::open_without_entries(dir(), Arc::new(disk), options).unwrap();
    let mut read = Vec::new();
    wal.read_entries(dir(), &summary, 700, &mut |entry| read.push(entry)).unwrap();
    assert!(read == entries[700..]);
}

#[test]
fn the_length_of_the_segments_bounds_their_entries() {
    let disk = Disk::default();
    let options = options(64 << 10);
    let mut wal = create(&disk, &options).unwrap();
    for index in 1..=100 {
        if index % 3 == 0 {
            let headroom = wal.headroom();
            drop(wal);
            wal = open(&disk, &options).unwrap().0;
            assert_eq!(wal.headroom(), headroom);
        }
        compress(&mut wal);
        append(&mut wal, &[similar(index, 8000)]).unwrap();
    }
    assert!(Wal::read_headers(dir(), &(Arc::new(disk) as _)).unwrap().1 >= 100 * 8000);
}

#[test]
fn incompressible_entries_of_any_length_fit_as_without_compression() {
    for bytes in 7400..7480 {
        let disk = Disk::default();
        let options = options(8192);
        let mut wal = create(&disk, &options).unwrap();
        compress(&mut wal);
        let entries = [entry(1, 1, bytes), similar(2, 2000)];
        match append(&mut wal, &entries[..1]) {
            Err(Error::TooLarge { limit, .. }) => assert!(bytes as u64 + 100 > limit),
            appended => {
                appended.and_then(|()| append(&mut wal, &entries[1..])).unwrap();
                drop(wal);
                assert!(open(&disk, &options).unwrap().1.entries == entries, "{bytes}");
            }
        }
    }
}

/// Appends a secret between two guesses of it, and returns the stored bytes.
fn stored_bytes(secret: &[u8], guess: &[u8]) -> u64 {
    let disk = Disk::default();
    let options = options(64 << 10);
    let mut wal = create(&disk, &options).unwrap();
    wal.compress(Arc::new(|data| !data.starts_with(b"secret")));
    let guess = [&[b'.'; 2000][..], guess].concat();
    let data = [guess.clone(), secret.to_vec(), guess];
    let entries: Vec<_> =
        (1..).zip(data).map(|(index, data)| Entry { index, term: 1, kind: 2, data: data.into() }).collect();
    append(&mut wal, &entries).unwrap();
    drop(wal);
    assert_eq!(open(&disk, &options).unwrap().1.entries, entries);
    assert!(contents(&disk).values().all(|file| !file.windows(100).any(|bytes| bytes == [b'.'; 100])));
    options.watch.frame_bytes().1
}

#[test]
fn the_size_does_not_show_whether_a_guess_of_a_secret_is_right() {
    let secret = |index| [&b"secret"[..], &entry(index, 1, 64).data].concat();
    let check = |_| match (stored_bytes(&secret(1), &secret(1)), stored_bytes(&secret(2), &secret(1))) {
        (right, wrong) if right == wrong => Ok(()),
        sizes => Err(format!("{sizes:?}")),
    };
    check(0).unwrap();
    must_find(WalFault::CompressesSecrets, 1, check);
}

#[test]
fn a_new_segment_is_filled_only_as_far_as_frames_are_expected() {
    let fill_writes = |data: fn(u64) -> Entry| {
        let writes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&writes);
        let io = Hooked::around(Disk::default(), move |operation, _| {
            counted.fetch_add(usize::from(operation == Operation::Write), Ordering::Relaxed);
            Ok(Outcome::Proceed)
        });
        let options = Options { fill: Fill::Zeros { pace: 0 }, ..options(2 << 20) };
        let mut wal = Wal::create(dir(), Arc::new(io), metadata(), Position::default(), options).unwrap();
        compress(&mut wal);
        writes.store(0, Ordering::Relaxed);
        while wal.stats().rotations < 2 {
            let next = data(wal.last_index() + 1);
            append(&mut wal, &[next]).unwrap();
        }
        writes.load(Ordering::Relaxed)
    };
    // A segment takes eight writes of zeros.
    assert_eq!(fill_writes(|index| similar(index, 50_000)), 2);
    assert_eq!(fill_writes(|index| Entry { index, ..entry(3 * index + 1, 1, 50_000) }), 16);
}
