//! A power cut at any moment loses nothing that was acknowledged, and leaves no part of a batch.

use std::sync::Mutex;

use fake_disk::{Disk, Image, Note, Op, Sampling, crash_points};
use graven::{Error, Options};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use test_size::sized;

use crate::workload::{self, Record};

/// Opens the store, writes, and closes it. The journal has a note for each new record.
fn record_life(
    dir: &std::path::Path,
    image: &Image,
    records: &Mutex<Vec<Record>>,
    adjust: fn(Options) -> Options,
) -> Vec<Op> {
    let disk = Disk::recording(image.clone());
    let store = adjust(workload::options_on(&disk)).open(dir).unwrap();
    let errors = workload::run(&store, 36, &|record| {
        let mut records = records.lock().unwrap();
        records.push(record);
        disk.note(Note::Expectation(records.len()));
    });
    assert_eq!(errors, []);
    store.close().unwrap();
    disk.journal()
}

#[test]
fn nothing_acknowledged_is_lost() {
    cut_power(|options| options);
}

/// Each transaction of the load fills its buffer at least once.
#[test]
fn nothing_acknowledged_is_lost_if_transactions_outgrow_their_buffers() {
    cut_power(|options| options.buffer_bytes(100));
}

#[expect(clippy::print_stdout, reason = "a failed test shows its seed and crash point")]
fn cut_power(adjust: fn(Options) -> Options) {
    let images_per_life = sized(8, 60);
    for seed in test_size::seeds(0..workload::scale()) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let dir = test_support::memory_dir();
        let mut image = Image::default();
        let mut records = Vec::new();
        // Each life begins with what a power cut has left of the previous one.
        for life in 0..3 {
            let inherited = records.len();
            let recorded = Mutex::new(records);
            let journal = record_life(dir.path(), &image, &recorded, adjust);
            records = recorded.into_inner().unwrap();
            let has = |wanted: fn(&Op) -> bool| journal.iter().any(wanted);
            assert!(has(|op| matches!(op, Op::Sync { file: fake_disk::DATABASE })), "no checkpoint");
            assert!(
                has(|op| matches!(op, Op::Rename { to, .. } if to.ends_with(".spare"))),
                "no segment is released"
            );

            let points = journal.iter().filter(|op| op.is_sync()).count();
            let heir = rng.random_range(points / 2..points);
            let mut next = None;
            crash_points(image.clone(), &journal, |point| {
                if point.number != heir && rng.random_range(0..points) >= images_per_life {
                    return Ok(());
                }
                let known = inherited + point.notes.len();
                let sampling = Sampling { exhaustive_up_to: 0, samples: 1 };
                point.images(&mut rng, sampling, |image| {
                    println!("seed {seed}, life {life}, crash point {} of {points}", point.number);
                    let disk = Disk::new(image.clone());
                    let store = workload::options_on(&disk).open(&dir)?;
                    workload::check(&store, &records[..known])?;
                    if point.number == heir {
                        next = Some((image.clone(), known));
                    }
                    store.close()?;
                    workload::check_database(&disk);
                    Ok::<(), Error>(())
                })?;
                Ok::<(), Error>(())
            })
            .unwrap();
            let known;
            (image, known) = next.unwrap();
            records.truncate(known);
        }
    }
}
