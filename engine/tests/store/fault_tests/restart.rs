//! A process dies during a checkpoint: it is killed, or its sync fails. The OS keeps running, so the next process opens
//! what the page cache holds and continues. Then the power fails. The second process releases its WAL based on the
//! state that it opened, so no older state may come back.

use std::sync::Arc;

use base::mutants::EngineFault;
use engine::{Error, Store};
use harness::fake_disk::{Disk, Fault, Image, Note, Op, Sampling, crash_points};
use harness::test_size;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::power_cuts::recover;
use super::script::{Runner, Step, options, random_script};
use crate::campaign::{on_all_cores, plant, scaled};
use crate::crash_loop::ImageLoader;

const RUNS: u64 = 40;
const SAMPLING: Sampling = Sampling { exhaustive_up_to: 2, samples: 5 };

fn open(disk: &Disk, seed: u64) -> Result<Runner, Error> {
    let store = Store::open(Arc::new(disk.database()), options())?;
    disk.note(Note::Durable(store.applied().term));
    Ok(Runner::new(disk.clone(), store, seed))
}

fn run(disk: &Disk, script: &[Step]) -> Result<(), Error> {
    let mut runner = open(disk, 1)?;
    script.iter().try_for_each(|step| runner.step(*step))
}

/// Restarts the process and runs a script, with a power cut at each of its syncs. Returns the number of states tried.
fn restart_and_cut(
    random: &mut ChaCha8Rng,
    loader: &mut ImageLoader,
    disk: &Disk,
    script: &[Step],
) -> Result<usize, String> {
    disk.clear_faults();
    let mut runner = open(disk, random.random()).map_err(|e| format!("open: {e}"))?;
    let is_sync = |op: &&Op| matches!(op, Op::Sync { .. } | Op::SyncDir);
    let before = disk.journal().iter().filter(is_sync).count();
    script.iter().try_for_each(|step| runner.step(*step)).map_err(|e| format!("continuing: {e}"))?;
    let states = std::mem::take(&mut runner.states);
    drop(runner);
    let mut tried = 0;
    crash_points(Image::default(), &disk.journal(), |point| {
        if point.number < before {
            return Ok(());
        }
        let allowed = point.checkpoints();
        tried += point
            .images(random, SAMPLING, |image| recover(loader, image, &states, &allowed, false).map(drop))
            .map_err(|e| format!("crash point {}: {e}", point.number))?;
        Ok::<_, String>(())
    })?;
    Ok(tried)
}

/// Returns the number of process deaths and of states tried.
pub(crate) fn campaign(seeds: std::ops::Range<u64>) -> Result<[usize; 2], String> {
    let all = on_all_cores(seeds, |seed| {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let without_reopening = |random: &mut ChaCha8Rng, steps| {
            let mut script = random_script(random, steps);
            script.retain(|step| *step != Step::Reopen);
            script
        };
        let first = without_reopening(random, 14);
        let mut second = without_reopening(random, 6);
        second.push(Step::Checkpoint);
        let whole = Disk::recording(Image::default());
        run(&whole, &first).map_err(|e| format!("seed {seed}: {e}"))?;
        let journal = whole.journal();
        let operations = journal.iter().filter(|op| !matches!(op, Op::Note(_)));
        let syncs = operations.enumerate().filter(|(_, op)| matches!(op, Op::Sync { .. }));
        let mut loader = ImageLoader::new();
        let mut count = [0, 0];
        for (number, _) in syncs {
            for end in [Fault::Eio, Fault::LosesData] {
                let disk = Disk::recording(Image::default());
                disk.stop_at(number as u64, end);
                run(&disk, &first).err().ok_or("the process has not ended")?;
                count[0] += 1;
                count[1] += restart_and_cut(random, &mut loader, &disk, &second)
                    .map_err(|e| format!("seed {seed}, {end:?} at operation {number}: {e}"))?;
            }
        }
        Ok(count)
    })?;
    Ok(std::array::from_fn(|at| all.iter().map(|count| count[at]).sum()))
}

#[test]
fn the_state_that_a_restart_opens_is_durable() {
    plant(EngineFault::DenseLabels);
    let runs = scaled(RUNS);
    let [ended, tried] = campaign(test_size::seeds(0..runs)).unwrap();
    println!("{ended} processes ended at a sync, {tried} states after the next one");
    if test_size::has_usual_seeds() {
        assert!(ended >= runs as usize * 4 && tried >= ended * 5, "{ended}, {tried}");
    }
}
