//! Power cuts of store and WAL together. Whichever unsynced sectors and directory entries survive, every acknowledged
//! entry is applied completely and exactly once.

use std::collections::BTreeMap;

use fake_disk::{CrashPoint, Disk, Image, Note, Op, Sampling, crash_points};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::member::{Failure, Mistake, open};
use crate::campaign::{by_size, on_all_cores, scaled};
use crate::crash_loop::{DEPTH, Tried, sum};
use crate::fault_tests::script::{Step, random_script};

/// The number of runs, and the minimum number of crash states.
const RUNS: u64 = 120;
const MIN_STATES: u64 = 60_000;

pub(crate) struct Recorded {
    start: Image,
    journal: Vec<Op>,
    /// The fingerprints of the client-visible state, by last index.
    seen: BTreeMap<u64, u32>,
}

/// Opens the image `start` and records a script on it.
pub(crate) fn record(
    random: &mut ChaCha8Rng,
    start: Image,
    script: &[Step],
    mistake: Mistake,
) -> Result<Recorded, Failure> {
    let disk = Disk::recording(start.clone());
    let mut member = open(&disk, random.random(), mistake)?;
    let mut seen = BTreeMap::new();
    for step in script {
        member.runner.step(*step)?;
        if *step == Step::Reopen {
            seen.append(&mut member.runner.log.seen);
            let last = member.runner.store.applied().index;
            let seed = member.runner.random.random();
            member.runner.step(Step::Release)?;
            drop(member);
            member = open(&disk, seed, mistake)?;
            let again = member.runner.log.seen.get(&last);
            if member.last != last || again != seen.get(&last) {
                return Err(Failure::Lost(format!("reopened at {last}: {} is there", member.last)));
            }
        }
    }
    seen.append(&mut member.runner.log.seen);
    Ok(Recorded { start, journal: disk.journal(), seen })
}

/// The last indexes that recovery may find. `before` is the last index at the start of the run.
pub(crate) fn allowed(point: &CrashPoint<'_>, before: u64) -> Vec<u64> {
    let acknowledged = point.notes.iter().rposition(|note| matches!(note, Note::Acknowledged(_)));
    let mut allowed = match acknowledged.map(|at| point.notes[at]) {
        Some(Note::Acknowledged(index)) => vec![index],
        _ => vec![before],
    };
    let since = &point.notes[acknowledged.map_or(0, |at| at + 1)..];
    allowed.extend(since.iter().filter_map(|note| match note {
        Note::Offered(index) => Some(*index),
        _ => None,
    }));
    allowed
}

/// Opens a crash image and checks that store and WAL agree and hold all acknowledged entries.
pub(crate) fn recover(
    image: &Image,
    seen: &BTreeMap<u64, u32>,
    allowed: &[u64],
    audited: bool,
    mistake: Mistake,
) -> Result<u64, String> {
    let disk = Disk::recording(image.clone());
    let member = open(&disk, 0, mistake).map_err(|e| e.to_string())?;
    if !allowed.contains(&member.last) {
        return Err(format!("entry {} is the last where {allowed:?} were possible", member.last));
    }
    // Opening writes nothing, so a crash while opening is harmless.
    if member.changes > 0 {
        return Err(format!("opening made {} changes", member.changes));
    }
    let found = member.runner.log.seen.get(&member.last);
    if found != seen.get(&member.last) {
        return Err(format!("after entry {} clients see something else", member.last));
    }
    let last = member.last;
    if audited {
        drop(member);
        let member = open(&disk, 1, mistake).map_err(|e| format!("a second time: {e}"))?;
        if member.runner.log.seen.get(&member.last) != seen.get(&last) {
            return Err("a second opening gives something else".into());
        }
        let findings = member.runner.store.reader().view().audit().map_err(|e| e.to_string())?;
        if !findings.is_empty() {
            return Err(format!("audit: {findings:?}"));
        }
        let report = engine::check(&disk.database()).map_err(|e| e.to_string())?;
        if !report.findings.is_empty() {
            return Err(format!("check: {:?}", report.findings));
        }
    }
    Ok(last)
}

fn crash(
    random: &mut ChaCha8Rng,
    run: &Recorded,
    before: u64,
    depth: usize,
    mistake: Mistake,
    tried: &mut Tried,
) -> Result<(), String> {
    let sampling = [
        Sampling { exhaustive_up_to: 4, samples: 12 },
        Sampling { exhaustive_up_to: 2, samples: 4 },
        Sampling { exhaustive_up_to: 1, samples: 2 },
    ][depth];
    crash_points(run.start.clone(), &run.journal, |point| {
        let allowed = allowed(point, before);
        let mut at = 0;
        let mut survivor = None;
        let survives = random.random_range(0..2);
        let mut chances = random.clone();
        tried[depth] += point
            .images(&mut chances, sampling, |image| {
                let last = recover(image, &run.seen, &allowed, at % 8 == 0, mistake)?;
                if at <= survives {
                    survivor = Some((image.clone(), last));
                }
                at += 1;
                Ok::<_, String>(())
            })
            .map_err(|e| format!("depth {}, crash point {}: {e}", depth + 1, point.number))?
            as u64;
        *random = chances;
        let continues = depth + 1 < DEPTH && random.random_range(0..12) == 0;
        if let Some((image, last)) = survivor.filter(|_| continues) {
            let script = random_script(random, 5);
            let again =
                record(random, image, &script, mistake).map_err(|e| format!("after the crash: {e}"))?;
            crash(random, &again, last, depth + 1, mistake, tried)
                .map_err(|e| format!("after the crash: {e}"))?;
        }
        Ok(())
    })
}

fn campaign(seeds: std::ops::Range<u64>, mistake: Mistake) -> Result<Tried, String> {
    let tried = on_all_cores(seeds, |seed| {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let script = random_script(random, 30);
        let first = record(random, Image::default(), &script, mistake).map_err(|e| e.to_string())?;
        let mut tried = Tried::default();
        crash(random, &first, 0, 0, mistake, &mut tried)?;
        Ok(tried)
    })?;
    Ok(sum(&tried))
}

#[test]
fn nothing_acknowledged_is_lost() {
    let runs = by_size(1, 10, scaled(RUNS));
    let tried = campaign(test_size::seeds(0..runs), Mistake::None).unwrap();
    let all: u64 = tried.iter().sum();
    println!("{all} states of database and log, by crashes in a row: {tried:?}");
    if test_size::has_usual_seeds() {
        assert!(all >= MIN_STATES * runs / RUNS, "{all}");
        assert!((tried[1] + tried[2]) * 10 >= all, "{tried:?}");
    }
}

#[test]
fn mistakes_between_log_and_store_are_found() {
    let mistakes = [
        Mistake::AcknowledgesEarly,
        Mistake::ReleasesApplied,
        Mistake::SkipsAnEntry,
        Mistake::RepeatsAnEntry,
    ];
    for mistake in mistakes {
        let error = campaign(0..RUNS, mistake).expect_err("a planted mistake");
        println!("{mistake:?}: {error}");
    }
}
