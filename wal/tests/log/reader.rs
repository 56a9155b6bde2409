//! Reads entries of a log that is open.

use base::thresholds::Draw;
use harness::fake_disk::Disk;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use wal::Entry;

use crate::support::{Model, append, compress, create, dir, entry, open, options, similar_data};

#[test]
fn returns_the_current_entries_across_truncations_restarts_and_releases() {
    for seed in harness::test_size::seeds(0..10) {
        Draw::new(seed).run(|| read_at_random(seed));
    }
}

fn read_at_random(seed: u64) {
    let disk = Disk::default();
    let options = options(64 << 10);
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut wal = create(&disk, &options).unwrap();
    let mut model = Model::default();
    // Like a leader, the test reads only entries that are never replaced.
    let mut reader = wal.entry_reader(dir());
    let mut term = 1;
    let mut committed = 0;
    let mut next = 1;
    for _ in 0..200 {
        let mut first = wal.last_index() + 1;
        match rng.random_range(0..20) {
            0..3 => {
                first = rng.random_range(committed + 1..=first);
                term += 1;
            }
            3 => {
                drop(wal);
                wal = open(&disk, &options).unwrap().0;
                compress(&mut wal);
            }
            4 => wal.release_before(committed.saturating_sub(60)).unwrap(),
            _ => {}
        }
        let bytes = rng.random_range(0..3000);
        let new = |index| Entry { data: similar_data(index + term, bytes).into(), ..entry(index, term, 0) };
        let entries: Vec<Entry> = (first..first + rng.random_range(1..6)).map(new).collect();
        append(&mut wal, &entries).unwrap();
        model.append(&entries, None);
        committed = committed.max(wal.last_index().saturating_sub(rng.random_range(0..20)));
        if next < wal.first_index() || rng.random_ratio(1, 5) {
            next = rng.random_range(wal.first_index()..=committed + 1);
        }
        if next <= committed {
            let term_at = |index: u64| model.entries[index as usize - 1].term;
            let read = reader.read(wal.segment_of(next), next..committed + 1, 8000, &term_at);
            let read = read.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert!(!read.is_empty() && model.entries[next as usize - 1..].starts_with(&read), "seed {seed}");
            next += read.len() as u64;
        }
    }
}

#[test]
fn reads_a_frame_of_many_chunks_and_fails_on_a_released_segment() {
    let disk = Disk::default();
    let mut wal = create(&disk, &options(1 << 20)).unwrap();
    let entries: Vec<Entry> = (1..=4).map(|index| entry(index, 1, 700_000)).collect();
    entries.chunks(1).for_each(|batch| append(&mut wal, batch).unwrap());
    let mut reader = wal.entry_reader(dir());
    let segment = wal.segment_of(1);
    assert!(reader.read(segment, 1..5, u64::MAX, &|_| 1).unwrap() == entries);
    assert_eq!(wal.bytes_between(1..4), 3 << 20);
    wal.release_before(4).unwrap();
    wal.await_idle().unwrap();
    assert!(reader.read(segment, 1..5, u64::MAX, &|_| 1).is_err());
}
