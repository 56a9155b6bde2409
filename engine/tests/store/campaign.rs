//! Support for test campaigns: their size, their threads and planted faults. The unit tests include this file too.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use base::mutants;
use base::mutants::EngineFault;
use base::thresholds::Draw;
use engine::OsFile;
use harness::test_size::{sized, variable};

/// `amount` times `GRAVEN_CRASH_SCALE`, whose default depends on the size of the tests.
pub(crate) fn scaled(amount: u64) -> u64 {
    let scale = variable("GRAVEN_CRASH_SCALE").unwrap_or(sized(0.02, 0.25));
    (amount as f64 * scale).ceil() as u64
}

/// The value for the size of the tests, or `campaign` if `GRAVEN_CRASH_SCALE` is set.
pub(crate) fn by_size<T>(quick: T, full: T, campaign: T) -> T {
    if variable::<f64>("GRAVEN_CRASH_SCALE").is_some() { campaign } else { sized(quick, full) }
}

/// Runs `work` for every seed on all cores, with the thresholds that the seed draws and the fault that is planted in this
/// thread. Returns the results in any order, or the first failure.
pub(crate) fn on_all_cores<T: Send>(
    seeds: Range<u64>,
    work: impl Fn(u64) -> Result<T, String> + Sync,
) -> Result<Vec<T>, String> {
    on_all_cores_with_real_thresholds(seeds, |seed| Draw::new(seed).run(|| work(seed)))
}

/// For a campaign that asserts which paths its workload takes.
pub(crate) fn on_all_cores_with_real_thresholds<T: Send>(
    seeds: Range<u64>,
    work: impl Fn(u64) -> Result<T, String> + Sync,
) -> Result<Vec<T>, String> {
    let next = AtomicU64::new(seeds.start);
    let results = Mutex::new(Ok(Vec::new()));
    // The quick size has few seeds, and usually finds a planted fault with the first.
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = by_size(1, cores, cores);
    let fault = mutants::planted_fault();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                mutants::plant_fault(fault);
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || results.lock().unwrap().is_err() {
                        return;
                    }
                    // Report a panic like any other failure, with its seed.
                    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(seed)))
                        .unwrap_or_else(|panic| Err(text(&*panic)));
                    let mut results = results.lock().unwrap();
                    match (result, &mut *results) {
                        (Ok(result), Ok(all)) => all.push(result),
                        (Err(error), Ok(_)) => *results = Err(format!("seed {seed}: {error}")),
                        (_, Err(_)) => {}
                    }
                }
            });
        }
    });
    results.into_inner().unwrap()
}

fn text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
}

pub(crate) fn memory_file() -> OsFile {
    OsFile::new(harness::fake_disk::memory_file())
}

pub(crate) fn plant(fault: EngineFault) {
    mutants::plant_fault(Some(fault.into()));
}

/// Part of a campaign. An error means that it has found a fault.
pub(crate) type Campaign = fn() -> Result<(), String>;

/// Asserts that each planted fault is found by the named campaign next to it.
pub(crate) fn assert_all_found(table: &[(EngineFault, &str, Campaign)]) {
    for (fault, name, campaign) in table {
        plant(*fault);
        // A panic counts as found, because the engine's assertions stay on in production.
        match std::panic::catch_unwind(campaign) {
            Ok(Ok(())) => panic!("{fault:?} was not found by {name}"),
            Ok(Err(finding)) => println!("{fault:?}: {name}: {}", finding.lines().next().unwrap_or_default()),
            Err(_) => println!("{fault:?}: {name}: the engine panicked"),
        }
    }
}
