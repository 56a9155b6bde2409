//! Every disk operation of store and WAL fails once in every script: with EIO, with ENOSPC, or as a short write. The
//! error is typed, all acknowledged entries survive a restart, and the member continues from there.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use fake_disk::{DATABASE, Disk, Fault, Image, Op, Sampling, crash_points};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::member::{Failure, Member, Mistake, open, visible};
use super::power_cuts::{allowed, record, recover};
use crate::campaign::{by_size, on_all_cores};
use crate::fault_tests::script::Step::{
    self, Batch, Checkpoint, CheckpointUnderLoad, Compact, Defragment, DeleteRange, Hold, Release,
    ReleaseMemory, Reopen, Repack, Slice, Slices,
};
use crate::fault_tests::script::Values::{Large, Mixed, Small};
use crate::fault_tests::script::{Entry, options};

const FAULTS: [Fault; 3] = [Fault::Eio, Fault::Enospc, Fault::Torn];
const SAMPLING: Sampling = Sampling { exhaustive_up_to: 2, samples: 4 };

/// The kind of the operations that change nothing. The WAL's own tests cover their failures.
const READ: &str = "read";

const SCRIPTS: &[(&str, &[Step])] = &[
    ("create", &[Batch(1, Small), Checkpoint]),
    ("create and reopen", &[Reopen, Batch(1, Small), Reopen, Checkpoint, Reopen, Batch(1, Small), Reopen]),
    ("only the log", &[Batch(3, Small), Batch(9, Mixed), Reopen, Batch(9, Mixed), Reopen]),
    ("rotation", &[Batch(200, Small), Batch(200, Small), Batch(200, Small), Reopen, Batch(200, Small)]),
    (
        "rotation and release",
        &[
            Batch(300, Small),
            Batch(300, Small),
            Batch(300, Small),
            Batch(300, Small),
            Batch(300, Small),
            Batch(300, Small),
            Batch(300, Small),
            Batch(300, Small),
            Batch(300, Small),
            Checkpoint,
            Batch(300, Small),
            Batch(300, Small),
            Checkpoint,
        ],
    ),
    (
        "rotation during a checkpoint",
        &[Batch(200, Small), CheckpointUnderLoad(3), Batch(200, Small), Checkpoint],
    ),
    (
        "release, reopen, rotate",
        &[Batch(300, Small), Checkpoint, Reopen, Batch(300, Small), Checkpoint, Reopen, Batch(300, Small)],
    ),
    ("growth", &[Batch(6, Large), Checkpoint, Batch(12, Large), Checkpoint, Batch(20, Large), Checkpoint]),
    (
        "checkpoints under load",
        &[Batch(20, Mixed), CheckpointUnderLoad(2), Reopen, CheckpointUnderLoad(3), Reopen],
    ),
    (
        "compaction",
        &[Batch(30, Mixed), Compact(60), Slice(9), Checkpoint, Reopen, Slices, Checkpoint, Batch(5, Mixed)],
    ),
    (
        "compaction and repacking",
        &[
            Batch(60, Mixed),
            Checkpoint,
            Compact(80),
            Slices,
            Repack(10),
            CheckpointUnderLoad(1),
            Reopen,
            Checkpoint,
        ],
    ),
    (
        "defragment",
        &[
            Batch(20, Large),
            Checkpoint,
            DeleteRange,
            Compact(100),
            Slices,
            Defragment(9),
            Batch(5, Mixed),
            Reopen,
        ],
    ),
    (
        "defragment under a view",
        &[Batch(20, Large), Checkpoint, Hold, Compact(100), Slices, Defragment(30), Release, Defragment(30)],
    ),
    (
        "everything",
        &[
            Batch(100, Mixed),
            CheckpointUnderLoad(1),
            DeleteRange,
            Compact(90),
            Slice(20),
            Checkpoint,
            Reopen,
            Slices,
            Repack(10),
            Defragment(20),
            ReleaseMemory,
            Batch(200, Small),
            CheckpointUnderLoad(2),
            Reopen,
            Batch(3, Mixed),
        ],
    ),
];

/// The entries offered so far, and the fingerprints that clients saw.
#[derive(Default)]
struct Run {
    offered: BTreeMap<u64, Entry>,
    seen: BTreeMap<u64, u32>,
}

impl Run {
    fn keep(&mut self, member: &mut Member) {
        self.offered.append(&mut member.runner.log.offered);
        self.seen.append(&mut member.runner.log.seen);
    }

    /// Computes the fingerprint after entry `last`, if the run ended before that was published.
    fn expect(&mut self, last: u64) -> Result<(), engine::Error> {
        if self.seen.contains_key(&last) {
            return Ok(());
        }
        let mut store = engine::Store::open(Arc::new(Disk::default().database()), options())?;
        for (index, entry) in self.offered.range(..=last) {
            entry.apply(&mut store, *index, 0)?;
        }
        store.publish();
        self.seen.insert(last, visible(&store.reader().view())?);
        Ok(())
    }
}

/// Whether the failure is a lack of space, which has no effect and can be retried.
fn is_out_of_space(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Engine(engine::Error::NoSpace { .. }) | Failure::Wal(wal::Error::NoSegment { .. })
    )
}

/// Runs a script until a fatal failure.
fn drive(disk: &Disk, script: &[Step], mistake: Mistake, run: &mut Run) -> Result<(), Failure> {
    let reopen = |seed| match open(disk, seed, mistake) {
        Err(failure) if is_out_of_space(&failure) => open(disk, seed, mistake),
        other => other,
    };
    let mut member = reopen(1)?;
    for (number, step) in script.iter().enumerate() {
        let mut result = member.runner.step(*step);
        if result.as_ref().is_err_and(is_out_of_space) {
            result = member.runner.step(*step);
        }
        if *step == Reopen && result.is_ok() {
            result = member.runner.step(Release);
        }
        run.keep(&mut member);
        if let Err(failure) = result {
            stopped(&mut member, &failure).map_err(Failure::Lost)?;
            return Err(failure);
        }
        if *step == Reopen {
            drop(member);
            member = reopen(number as u64 + 2)?;
        }
    }
    run.keep(&mut member);
    Ok(())
}

/// Checks that the failed component rejects further writes as poisoned.
fn stopped(member: &mut Member, failure: &Failure) -> Result<(), String> {
    let store = &mut member.runner.store;
    let rejection = match failure {
        Failure::Engine(engine::Error::Io { .. }) => {
            if store.begin_checkpoint().is_some() {
                return Err("a checkpoint after the failure".into());
            }
            let rejection = store.begin().put(b"k", b"v", 0);
            matches!(rejection, Err(engine::Error::Poisoned)).then_some(()).ok_or(format!("{rejection:?}"))
        }
        Failure::Wal(wal::Error::Io { .. }) => {
            let rejection = member.runner.step(Batch(1, Small));
            let poisoned = matches!(rejection, Err(Failure::Wal(wal::Error::Poisoned { .. })));
            poisoned.then_some(()).ok_or(format!("{rejection:?}"))
        }
        other => Err(other.to_string()),
    };
    rejection.map_err(|e| format!("after {failure}: {e}"))
}

fn kind(op: &Op) -> &'static str {
    match op {
        Op::Write { file: DATABASE, .. } => "database write",
        Op::Sync { file: DATABASE } => "database sync",
        Op::SetLen { file: DATABASE, .. } => "database length",
        Op::Write { .. } => "log write",
        Op::Sync { .. } => "log sync",
        Op::SetLen { .. } => "log length",
        Op::Create { .. } => "create",
        Op::Rename { .. } => "rename",
        Op::Remove { .. } => "remove",
        Op::SyncDir => "directory sync",
        _ => READ,
    }
}

/// Runs a script in which operation `number` fails. Returns `None` if it has fewer operations.
fn fail(
    script: &[Step],
    number: u64,
    fault: Fault,
    mistake: Mistake,
) -> Result<Option<&'static str>, String> {
    let disk = Disk::recording(Image::default());
    disk.fail_at(number, fault);
    let mut run = Run::default();
    let result = drive(&disk, script, mistake, &mut run);
    let Some(failed) = disk.failed() else {
        return result.map(|()| None).map_err(|e| format!("failed without a fault: {e}"));
    };
    let kind = kind(&failed);
    if kind == READ {
        return Ok(Some(READ));
    }
    let recoverable = fault == Fault::Enospc && failed.takes_space();
    match result {
        // Preallocating and removing segments may be postponed. The check below detects lost entries.
        Ok(()) if matches!(kind, "database write" | "database sync") && !recoverable => {
            return Err(format!("a failed {kind} was not noticed"));
        }
        Ok(()) | Err(Failure::Engine(engine::Error::Io { .. }) | Failure::Wal(wal::Error::Io { .. })) => {}
        Err(failure) => return Err(format!("a failed {kind} became: {failure}")),
    }
    let journal = disk.journal();
    let random = &mut ChaCha8Rng::seed_from_u64(number);
    let mut possible = Vec::new();
    let mut images = Vec::new();
    crash_points(Image::default(), &journal, |point| {
        // Only the last crash point matters here. The power cut tests cover the others.
        possible = allowed(point, 0);
        images = vec![disk.image(), point.durable.clone()];
        point.images(random, SAMPLING, |image| {
            images.push(image.clone());
            Ok::<_, String>(())
        })?;
        Ok::<_, String>(())
    })?;
    possible.iter().try_for_each(|last| run.expect(*last)).map_err(|e| e.to_string())?;
    let after = |e| format!("after a failed {kind}: {e}");
    for image in &images {
        recover(image, &run.seen, &possible, true, mistake).map_err(after)?;
    }
    // Restart the process without a power cut, and continue.
    let continuation = [Batch(3, Mixed), Checkpoint, Reopen, Batch(2, Small), Reopen];
    record(random, disk.image(), &continuation, mistake).map_err(|e| after(format!("continuing: {e}")))?;
    Ok(Some(kind))
}

/// Runs all scripts and returns the number of failures injected, by kind.
fn campaign(mistake: Mistake) -> Result<BTreeMap<&'static str, u64>, String> {
    // Without `GRAVEN_CRASH_SCALE`, each operation fails in only one of the three ways.
    let stride: u64 = by_size(3, 3, 1);
    let runs = on_all_cores(0..SCRIPTS.len() as u64, |at| {
        let (name, script) = SCRIPTS[at as usize];
        let mut injected = BTreeMap::<_, u64>::new();
        for (turn, fault) in (0..).zip(FAULTS) {
            for number in ((turn + at) % stride..).step_by(stride as usize) {
                let kind = fail(script, number, fault, mistake)
                    .map_err(|e| format!("{name}, {fault:?} at operation {number}: {e}"))?;
                let Some(kind) = kind else { break };
                *injected.entry(kind).or_default() += 1;
            }
        }
        injected.remove(READ);
        Ok(injected)
    })?;
    let mut all = BTreeMap::new();
    for (kind, injected) in runs.into_iter().flatten() {
        *all.entry(kind).or_default() += injected;
    }
    Ok(all)
}

/// Fails the last operation of each kind, in the script that has all kinds.
fn fail_each_kind_once() {
    let (_, script) = SCRIPTS.iter().find(|(name, _)| *name == "rotation and release").unwrap();
    let disk = Disk::recording(Image::default());
    let kinds = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&kinds);
    disk.set_hook(move |op| {
        recorded.lock().unwrap().push(kind(op));
        None
    });
    drive(&disk, script, Mistake::None, &mut Run::default()).unwrap_or_else(|failure| panic!("{failure}"));
    let mut last_numbers: BTreeMap<_, u64> = kinds.lock().unwrap().iter().copied().zip(0..).collect();
    last_numbers.remove(READ);
    assert_eq!(last_numbers.len(), 10, "{last_numbers:?}");
    for ((kind, number), fault) in last_numbers.into_iter().zip(FAULTS.into_iter().cycle()) {
        assert_eq!(
            fail(script, number, fault, Mistake::None),
            Ok(Some(kind)),
            "{fault:?} at operation {number}"
        );
    }
}

#[test]
fn a_failure_at_every_operation_loses_nothing_acknowledged() {
    if by_size(true, false, false) {
        return fail_each_kind_once();
    }
    let injected = campaign(Mistake::None).unwrap();
    let all: u64 = injected.values().sum();
    println!("{all} failures in {} scripts of database and log: {injected:?}", SCRIPTS.len());
    assert!(all >= by_size(500, 500, 1500), "{all}");
    assert_eq!(injected.len(), 10, "every kind of operation has failed: {injected:?}");
}

#[test]
fn mistakes_after_a_failure_are_found() {
    for mistake in [Mistake::AcknowledgesEarly, Mistake::IgnoresFailure] {
        let error = campaign(mistake).expect_err("a planted mistake");
        println!("{mistake:?}: {error}");
    }
}
