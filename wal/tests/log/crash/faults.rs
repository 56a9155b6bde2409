//! Fails each operation of a workload once, with each fault. A failed write or sync must stop the log, and the acknowledged
//! batches must survive both a restart and a power cut.

use base::mutants::WalFault;
use harness::fake_disk::{Disk, Fault};
use harness::test_size;
use wal::exists;

use super::workload::{GROWING, OVERLAPPING, Workload};
use super::{each_seed, must_find, scaled};
use crate::support::dir;

const STEPS: u64 = 14;
const FAULTS: [Fault; 5] = [Fault::Eio, Fault::Enospc, Fault::Short, Fault::LosesData, Fault::Full];

/// Runs one workload once for each operation and fault.
fn run(seed: u64, faults: &[Fault]) -> Result<[u64; 3], String> {
    let new = || Workload { closes_in_flight: true, ..Workload::new(Disk::default(), seed) };
    let mut without_faults = new();
    without_faults.run(STEPS).map_err(|error| error.to_string())?;
    let mut stopped = 0;
    let mut survived = 0;
    let mut lost = 0;
    for number in 0..without_faults.disk.operations() {
        for &fault in faults {
            let mut workload = new();
            workload.disk.fail_at(number, fault);
            if workload.run(STEPS).is_ok() {
                survived += 1;
                continue;
            }
            stopped += 1;
            lost += u64::from(fault == Fault::LosesData);
            check_recovery(workload)
                .map_err(|message| format!("{fault:?} at operation {number}: {message}"))?;
        }
    }
    Ok([stopped, survived, lost])
}

/// Checks a power cut right after the failure, and after each of two restarts that keep the page cache.
fn check_recovery(mut workload: Workload) -> Result<(), String> {
    workload.disk.clear_faults();
    let gone = |disk: &Disk| !exists(dir(), disk).unwrap_or(true);
    if !workload.expected.created && (gone(&Disk::new(workload.disk.durable_image())) || gone(&workload.disk))
    {
        return Ok(());
    }
    let power_cut = |workload: &Workload, seed, steps| {
        Workload::again(
            Disk::new(workload.disk.durable_image()),
            workload.options.clone(),
            workload.expected.clone(),
            seed,
        )
        .resume(steps)
    };
    power_cut(&workload, 1, 3).map_err(|message| format!("power cut: {message}"))?;
    workload.resume(0).map_err(|message| format!("restart: {message}"))?;
    power_cut(&workload, 2, 3).map_err(|message| format!("restart, then power cut: {message}"))?;
    workload.resume(3).map_err(|message| format!("second restart: {message}"))?;
    // These appends went to files that the previous process had named.
    power_cut(&workload, 3, 1).map_err(|message| format!("second restart, then power cut: {message}"))
}

#[test]
fn every_operation_fails_once() {
    let seeds = test_size::seeds(0..scaled(60));
    let [stopped, survived, lost] = each_seed(seeds.clone(), |seed| run(seed, &FAULTS));
    println!("seeds {seeds:?}: {stopped} runs stopped, {survived} continued, {lost} syncs lost data");
    if test_size::has_usual_seeds() {
        assert!(stopped > scaled(4000) && survived > scaled(1500) && lost > scaled(600));
    }
}

#[test]
fn every_operation_fails_once_with_several_writes_in_flight() {
    let seeds = test_size::seeds(0..scaled(24));
    let [stopped, survived, lost] = each_seed(seeds, |seed| run(OVERLAPPING + seed, &FAULTS));
    println!("{stopped} runs stopped, {survived} continued, {lost} syncs lost data");
    if test_size::has_usual_seeds() {
        assert!(stopped > scaled(1600) && survived > scaled(600) && lost > scaled(240));
    }
}

#[test]
fn every_operation_fails_once_while_segments_grow_and_shrink() {
    let seeds = test_size::seeds(0..scaled(24));
    let [stopped, survived, lost] = each_seed(seeds, |seed| run(GROWING + seed, &FAULTS));
    println!("{stopped} runs stopped, {survived} continued, {lost} syncs lost data");
    if test_size::has_usual_seeds() {
        assert!(stopped > scaled(1600) && survived > scaled(600) && lost > scaled(240));
    }
}

/// After a failed sync, the page cache shows data that the device does not have.
#[test]
fn a_sync_that_fails_and_loses_data_stops_the_log() {
    let seeds = test_size::seeds(0..scaled(150));
    let [_, _, lost] = each_seed(seeds, |seed| run(1000 + seed, &[Fault::LosesData]));
    println!("{lost} syncs lost data");
    if test_size::has_usual_seeds() {
        assert!(lost > scaled(1500));
    }
}

#[test]
fn planted_faults_are_found() {
    for fault in [WalFault::ContinuesAfterFailure, WalFault::ReadsCache, WalFault::TrustsNames] {
        must_find(fault, 10, |seed| run(seed, &FAULTS));
    }
}
