//! Every disk operation of every script fails once: with EIO, with ENOSPC, or as a short write. Writing stops and
//! reading continues. Whichever unsynced writes survive, the store opens to the last completed checkpoint or the one in
//! progress.

use std::collections::{BTreeMap, BTreeSet};

use base::mutants::EngineFault;
use engine::Error;
use harness::fake_disk::{Disk, Fault, Image, Note, Op, Sampling, crash_points};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::power_cuts::{open, recover};
use super::script::Step::{Batch, BeginSweeps, Checkpoint, Compact, Lend};
use super::script::Values::Large;
use super::script::{Runner, Step, fingerprint};
use super::scripts::{BASE_SCRIPTS, SCRIPTS};
use crate::campaign::{by_size, on_all_cores, plant};
use crate::crash_loop::ImageLoader;

const SAMPLING: Sampling = Sampling { exhaustive_up_to: 2, samples: 4 };

/// The result of a run: the fingerprints by state, and the error with the store that returned it.
struct RunResult {
    states: BTreeMap<u64, u32>,
    failure: Option<(Error, Option<Runner>)>,
}

fn drive(disk: &Disk, script: &[Step], seed: u64) -> RunResult {
    let mut left = RunResult { states: BTreeMap::from([(0, 0)]), failure: None };
    let begin = |seed| open(disk).map(|store| Runner::new(disk.clone(), store, seed));
    let mut runner = match begin(seed) {
        Ok(runner) => runner,
        Err(e) => {
            left.states = empty();
            left.failure = Some((e, None));
            return left;
        }
    };
    for (number, step) in script.iter().enumerate() {
        let mut result = runner.step(*step);
        left.states.extend(runner.states.iter());
        if let Err(Error::NoSpace { .. }) = result {
            // Running out of space has no effect, so retry the step.
            result = runner.step(*step);
            left.states.extend(runner.states.iter());
        }
        match result {
            Err(e) => {
                left.failure = Some((e, Some(runner)));
                return left;
            }
            Ok(()) if *step == Step::Reopen => {
                drop(runner);
                runner = match begin(number as u64 + 2) {
                    Ok(runner) => runner,
                    Err(e) => {
                        left.failure = Some((e, None));
                        return left;
                    }
                };
            }
            Ok(()) => {}
        }
    }
    left
}

fn empty() -> BTreeMap<u64, u32> {
    let disk = Disk::recording(Image::default());
    let store = open(&disk).unwrap();
    BTreeMap::from([(0, fingerprint(&store.reader().view()).unwrap())])
}

/// Runs a script in which operation `number` fails. Returns false if it has fewer operations.
fn fail(loader: &mut ImageLoader, script: &[Step], number: u64, fault: Fault) -> Result<bool, String> {
    let disk = Disk::recording(Image::default());
    disk.note(Note::Durable(0));
    disk.fail_at(number, fault);
    // The runner compresses with seed 2, and not with seed 1.
    let left = drive(&disk, script, if matches!(fault, Fault::Eio) { 1 } else { 2 });
    let Some(failed) = disk.failed() else {
        return left.failure.map_or(Ok(false), |(e, _)| Err(format!("failed without a fault: {e}")));
    };
    // ENOSPC while growing the file or writing free pages is recoverable: the engine retries later or with less.
    let recoverable = fault == Fault::Enospc && failed.takes_space();
    match left.failure {
        None if recoverable => {}
        None => return Err("the failure was not noticed".into()),
        Some((Error::NoSpace { .. }, None)) if recoverable => {}
        Some((Error::Io { .. }, None)) => {}
        Some((Error::Io { .. }, Some(runner))) => {
            let early =
                script.iter().any(|step| matches!(step, Step::Extents(_) | Step::Lend(_) | Step::Sweep));
            poisoned(&disk, runner, &failed, early)?;
        }
        Some((error, _)) => return Err(format!("the failure became: {error}")),
    }
    let journal = disk.journal();
    let mut allowed = Vec::new();
    let mut images = vec![disk.image()];
    let random = &mut ChaCha8Rng::seed_from_u64(number);
    crash_points(Image::default(), &journal, |point| {
        // Only the last crash point matters here. The power cut tests cover the others.
        allowed = point.checkpoints();
        images = vec![disk.image(), point.durable.clone()];
        point.images(random, SAMPLING, |image| {
            images.push(image.clone());
            Ok::<_, String>(())
        })?;
        Ok::<_, String>(())
    })?;
    for image in images {
        recover(loader, &image, &left.states, &allowed, true)?;
    }
    Ok(true)
}

/// Checks that writing has stopped and reading continues, even after the kernel drops the unsynced writes. Only extents
/// and runs that were written `early` may then be reported as corrupt.
fn poisoned(disk: &Disk, mut runner: Runner, failed: &Op, early: bool) -> Result<(), String> {
    let view = runner.store.reader().view();
    let before = fingerprint(&view).map_err(|e| format!("after the failure: {e}"))?;
    let rejected = runner.store.begin().put(b"k", b"v", 0).map(drop);
    if !matches!(rejected, Err(Error::Poisoned)) {
        return Err(format!("a put after the failure: {rejected:?}"));
    }
    if runner.store.begin_checkpoint().is_some() {
        return Err("a checkpoint after the failure".into());
    }
    if matches!(failed, Op::Sync { .. }) {
        disk.drop_unsynced_pages();
        match fingerprint(&view) {
            Ok(after) if before == after => {}
            Ok(_) => return Err("a view has changed when what was not synced was lost".into()),
            Err(Error::Damaged { .. }) if early => {}
            Err(e) => return Err(format!("after losing what was not synced: {e}")),
        }
    }
    Ok(())
}

/// Runs the scripts and returns the number of failures injected.
pub(crate) fn campaign() -> Result<u64, String> {
    // At the full size each operation fails in one of the three ways, and at the quick size only a sample.
    let scripts = Vec::from_iter(SCRIPTS.iter().copied().step_by(by_size(4, 1, 1)));
    run(&scripts, &[Fault::Eio, Fault::Enospc, Fault::Short], by_size(12, 3, 1))
}

/// Fails every operation with EIO, because a sample may miss the few syncs that follow an early write.
pub(crate) fn eio_campaign() -> Result<u64, String> {
    let mut scripts = SCRIPTS.to_vec();
    // The scripts with early writes come first.
    scripts.sort_by_key(|(_, steps)| !steps.iter().any(|step| matches!(step, Step::Extents(_))));
    run(&scripts, &[Fault::Eio], 1)
}

/// Injects each of `faults` at one of `stride` operations.
fn run(scripts: &[(&str, &[Step])], faults: &[Fault], stride: u64) -> Result<u64, String> {
    let runs = on_all_cores(0..scripts.len() as u64, |at| {
        let (name, script) = scripts[at as usize];
        let mut loader = ImageLoader::new();
        let mut runs = 0;
        for (turn, &fault) in (0..).zip(faults) {
            for number in ((turn + at) % stride..).step_by(stride as usize) {
                let injected = fail(&mut loader, script, number, fault)
                    .map_err(|e| format!("{name}, {fault:?} at operation {number}: {e}"))?;
                if !injected {
                    break;
                }
                runs += 1;
            }
        }
        Ok(runs)
    })?;
    Ok(runs.iter().sum())
}

#[test]
fn a_failure_at_every_operation_of_every_script() {
    assert!(SCRIPTS.len() >= 60, "{} scripts", SCRIPTS.len());
    let names: BTreeSet<_> = SCRIPTS.iter().map(|(name, _)| name).collect();
    let steps: BTreeSet<_> = SCRIPTS.iter().map(|(_, steps)| format!("{steps:?}")).collect();
    assert_eq!((names.len(), steps.len()), (SCRIPTS.len(), SCRIPTS.len()), "names and scripts are unique");
    plant(EngineFault::DenseLabels);
    let all = campaign().unwrap();
    println!("{all} failures");
    assert!(all >= by_size(60, 1000, 3000), "{all}");
}

#[test]
fn a_failure_at_every_operation_of_a_sweep_to_lent_pages() {
    plant(EngineFault::DenseLabels);
    let all = run(BASE_SCRIPTS, &[Fault::Eio, Fault::Enospc, Fault::Short], by_size(6, 3, 1)).unwrap();
    println!("{all} failures");
    assert!(all >= by_size(30, 60, 180), "{all}");
}

/// The log no longer has the data of a run, so the store must stop before it relies on one that was not written.
#[test]
fn a_lost_write_of_a_run_is_found_before_the_run_is_installed() {
    for lost in 0.. {
        let disk = Disk::default();
        let mut runner = Runner::new(disk.clone(), open(&disk).unwrap(), 1);
        let script = [Batch(16, Large), Compact(100), Checkpoint, Lend(512), BeginSweeps];
        script.into_iter().for_each(|step| runner.step(step).unwrap());
        let before = fingerprint(&runner.store.reader().view()).unwrap();

        disk.fail_at(lost, Fault::Ignored);
        let result = runner.step(Step::RunSweeps).and_then(|()| runner.step(Step::EndSweeps));
        if disk.operations() <= lost {
            assert!(lost > 0 && result.is_ok(), "no run was written");
            break;
        }
        assert!(matches!(result, Err(Error::Damaged { .. })), "write {lost}: {result:?}");
        assert!(runner.store.begin_checkpoint().is_none());
        drop(runner);
        assert_eq!(fingerprint(&open(&disk).unwrap().reader().view()).unwrap(), before);
    }
}
