//! A power cut at any moment loses nothing that was acknowledged, and leaves no part of a batch.

use std::sync::{Arc, Mutex};
use std::time::Instant;

use base::mutants;
use base::mutants::{CommitFault, ReplayFault, plant_fault};
use base::thresholds::Draw;
use graven::{Error, Options};
use harness::fake_disk::{Disk, Image, Note, Op, Sampling, crash_points};
use harness::test_size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::workload::{self, Record};

/// Opens the store, writes, and closes it. The journal has a note for each new record.
fn record_life(
    dir: &std::path::Path,
    image: &Image,
    records: &Mutex<Vec<Record>>,
    adjust: fn(Options) -> Options,
) -> Vec<Op> {
    let disk = Disk::recording(image.clone());
    let store = adjust(options_on(&disk)).open(dir).unwrap();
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
    cut_power(0, |options| options);
}

/// Each transaction of the load fills its buffer at least once.
#[test]
fn nothing_acknowledged_is_lost_if_transactions_outgrow_their_buffers() {
    cut_power(1, |options| options.member_options(|member| member.buffer_bytes = Some(100)));
}

/// Its exclusive transactions go straight to the sorted base.
#[test]
fn nothing_acknowledged_is_lost_in_direct_loads() {
    cut_power(2, |options| {
        options.member_options(|member| {
            member.buffer_bytes = Some(100);
            member.max_held_bytes = 1;
        })
    });
}

#[test]
fn an_acknowledgment_before_the_sync_is_found() {
    assert_lost_write(&first_failure(|options| options.sync_writes(false).buffer_writes(true)));
}

#[test]
fn a_log_that_is_released_before_its_checkpoint_is_found() {
    CommitFault::ReleasesApplied.plant();
    let failure = first_failure(|options| options);
    assert!(failure.contains("Corrupt"), "{failure}");
}

#[test]
fn a_replay_that_skips_entries_is_found() {
    plant_fault(Some(ReplayFault::SkipsEntry.into()));
    assert_lost_write(&first_failure(|options| options));
}

#[test]
fn a_replay_that_repeats_entries_is_found() {
    CommitFault::RepeatsEntries.plant();
    assert_lost_write(&first_failure(|options| options));
}

fn assert_lost_write(failure: &str) {
    let messages = ["lost ", "does not have the keys", "applied in part", "outlived its lease"];
    assert!(messages.iter().any(|message| failure.contains(message)), "{failure}");
}

/// The message of the first failed check. The threads decide where a planted fault shows, so this tries many seeds.
fn first_failure(adjust: fn(Options) -> Options) -> String {
    let result = std::panic::catch_unwind(|| cut_power_with_seeds(0..20, 60, adjust));
    let panic = result.expect_err("the planted fault is found");
    panic.downcast_ref::<String>().expect("the checks format their messages").clone()
}

/// Passes this thread's planted fault to the store's own thread, which reads the clock before the replay.
fn options_on(disk: &Disk) -> Options {
    let fault = mutants::planted_fault();
    workload::with_tiny_base(workload::options_on(disk)).member_options(|member| {
        member.clock = Arc::new(move || {
            mutants::plant_fault(fault);
            Instant::now()
        });
    })
}

/// Each seed shrinks the thresholds, so each test has other seeds.
fn cut_power(test: u64, adjust: fn(Options) -> Options) {
    for seed in harness::test_size::seeds(test * workload::scale()..(test + 1) * workload::scale()) {
        Draw::new(seed).run(|| cut_power_with_seeds([seed], sized(8, 60), adjust));
    }
}

#[expect(clippy::print_stdout, reason = "a failed test shows its seed and crash point")]
fn cut_power_with_seeds(
    seeds: impl IntoIterator<Item = u64>,
    images_per_life: usize,
    adjust: fn(Options) -> Options,
) {
    for seed in seeds {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let dir = harness::test_support::memory_dir();
        let mut image = Image::default();
        let mut records = Vec::new();
        // Each life begins with what a power cut has left of the previous one.
        for life in 0..3 {
            let inherited = records.len();
            let recorded = Mutex::new(records);
            let journal = record_life(dir.path(), &image, &recorded, adjust);
            records = recorded.into_inner().unwrap();
            let has = |wanted: fn(&Op) -> bool| journal.iter().any(wanted);
            assert!(has(|op| matches!(op, Op::Sync { file: harness::fake_disk::DATABASE })), "no checkpoint");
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
                    let store = options_on(&disk).open(&dir)?;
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
